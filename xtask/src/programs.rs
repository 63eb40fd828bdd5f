//! The programs that cargo builds, test binaries among them, and where their packages are.

use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The README's program, an example of `oarlock-service`. Its ports are fixed, so it is built but not run. The package
/// `oarlock-smoke` runs its text on free ports.
pub(crate) const README_PROGRAM: &str = "two_members";

/// A program that cargo has built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Program {
    /// The name of the target. Unit tests have the name of their library.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The directory of its package, in which cargo would start it.
    pub(crate) package: PathBuf,
    pub(crate) kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It has a test harness.
    Tests,
    /// It checks its own results, and exits with 0 if they are right.
    Example,
    /// Tests may start it.
    Binary,
}

impl Program {
    /// Package and name, for messages.
    pub(crate) fn title(&self) -> String {
        let package = self.package.file_name().unwrap_or_default().to_string_lossy();
        format!("{package}, {}", self.name)
    }

    /// The command that starts it as cargo would: in its package, and with the paths of the binaries among `built`.
    pub(crate) fn command(&self, built: &[Self]) -> Command {
        let mut command = Command::new(&self.path);
        command.current_dir(&self.package);
        for binary in built.iter().filter(|program| program.kind == Kind::Binary) {
            command.env(format!("CARGO_BIN_EXE_{}", binary.name), &binary.path);
        }
        command
    }
}

/// One line of cargo's `--message-format=json`, as far as it is of interest here.
#[derive(Deserialize)]
struct Message {
    executable: Option<PathBuf>,
    manifest_path: Option<PathBuf>,
    target: Option<Target>,
    profile: Option<Profile>,
}

#[derive(Deserialize)]
struct Target {
    name: String,
    kind: Vec<String>,
}

#[derive(Deserialize)]
struct Profile {
    test: bool,
}

/// Runs the build command `cargo`, and returns the programs that it built. Diagnostics go to the standard error if the
/// command inherits it, and otherwise into the returned error.
pub(crate) fn build(cargo: &mut Command) -> Result<Vec<Program>, String> {
    let output = cargo.arg("--message-format=json-render-diagnostics").output();
    let output = output.map_err(|error| format!("cannot run cargo: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    programs(&String::from_utf8_lossy(&output.stdout))
}

fn programs(messages: &str) -> Result<Vec<Program>, String> {
    let mut programs = Vec::new();
    for line in messages.lines().filter(|line| line.starts_with('{')) {
        let message: Message = serde_json::from_str(line)
            .map_err(|error| format!("cargo says what cannot be read: {error}: {line}"))?;

        if let Message {
            executable: Some(path),
            manifest_path: Some(manifest),
            target: Some(target),
            profile: Some(profile),
        } = message
        {
            let package = manifest.parent().unwrap_or(Path::new("/")).to_owned();
            let kind = match (profile.test, target.kind == ["example"]) {
                (true, _) => Kind::Tests,
                (false, true) => Kind::Example,
                (false, false) => Kind::Binary,
            };

            if programs.iter().any(|other: &Program| other.path == path && other.package != package)
            {
                return Err(format!(
                    "two packages build {}, so only one of them would run: rename one",
                    path.display()
                ));
            }
            programs.push(Program { name: target.name, path, package, kind });
        }
    }
    Ok(programs)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_found_among_cargos_messages() {
        let output = concat!(
            r#"{"reason":"compiler-artifact","manifest_path":"/w/wal/Cargo.toml","#,
            r#""target":{"name":"wal","kind":["lib"]},"profile":{"test":false},"executable":null}"#,
            "\n",
            r#"{"reason":"compiler-artifact","manifest_path":"/w/wal/Cargo.toml","#,
            r#""target":{"name":"log","kind":["test"]},"profile":{"test":true},"executable":"/t/log-1e"}"#,
            "\n",
            r#"{"reason":"build-finished","success":true}"#,
            "\n",
        );

        let log = Program {
            name: "log".into(),
            path: "/t/log-1e".into(),
            package: "/w/wal".into(),
            kind: Kind::Tests,
        };
        assert_eq!(programs(output), Ok(vec![log]));

        programs(&(output.to_owned() + &output.replace("/w/wal", "/w/kv")))
            .expect_err("one path for two");
        programs("{not json").expect_err("unreadable");
    }
}
