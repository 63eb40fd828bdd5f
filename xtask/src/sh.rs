//! Runs other programs, in an explicit directory, and checks their exit status.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// The root of this workspace.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("xtask lives in the workspace").to_owned()
}

/// Where cargo puts what it builds for the workspace at `root`.
pub(crate) fn target_dir(root: &Path) -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), |dir| root.join(dir))
}

/// `cargo`, run in `dir`.
///
/// The variables by which `cargo run` describes xtask's package are taken out of its environment. ring's build script
/// watches them, so ring and all that depends on it would be built again whenever cargo is started from a shell in
/// between.
pub(crate) fn cargo(dir: &Path) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(dir).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command
}

/// `cargo`, run in `dir`, which is outside the workspace at `root`, with that workspace's target directory.
///
/// A dependency with the same version, features and profile is built once. Any other build gets other file names from
/// cargo, and so does not replace the workspace's.
pub(crate) fn cargo_sharing_target(root: &Path, dir: &Path) -> Command {
    let mut command = cargo(dir);
    command.env("CARGO_TARGET_DIR", target_dir(root));
    command
}

/// Runs clippy on what `selection` chooses in the workspace at `root`. A warning is an error.
pub(crate) fn clippy(root: &Path, selection: &[&str]) -> Result<(), String> {
    run(cargo(root).args(["clippy", "--quiet"]).args(selection).args(["--", "-D", "warnings"]))
}

/// Whether a missing tool is a failure, as in CI, and no reason to skip a step.
pub(crate) fn forbids_skips() -> bool {
    std::env::var("OARLOCK_REQUIRE").is_ok_and(|value| value == "all")
}

/// For `map_err`: puts `path` in front of the error.
pub(crate) fn io_error(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Whether there is a real protoc, which raft-proto's prost codec needs. `PROTOC` says nothing about that: it names
/// `.cargo/protoc-wrapper`, which always reports a version.
pub(crate) fn has_protoc() -> bool {
    capture(Command::new("protoc").arg("--version")).is_ok()
}

/// Runs `command` with our standard output and error.
pub(crate) fn run(command: &mut Command) -> Result<(), String> {
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(format!("{} ended with {status}", show(command))),
        Err(error) => Err(format!("cannot run {}: {error}", show(command))),
    }
}

/// Runs `command` and returns its standard output. An error contains both streams.
pub(crate) fn capture(command: &mut Command) -> Result<String, String> {
    let output =
        command.output().map_err(|error| format!("cannot run {}: {error}", show(command)))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!("{} ended with {}\n{stdout}{stderr}", show(command), output.status))
}

/// Runs `command` for at most `limit`. Returns its status (`None` if it had to be killed) and its output on both
/// streams.
pub(crate) fn run_within(
    limit: Duration,
    command: &mut Command,
) -> Result<(Option<ExitStatus>, String), String> {
    // A file, since a pipe stays open for as long as a child of the command lives.
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let name = format!("output-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let output_file = &target_dir(&root()).join(name);
    let fault = |error| format!("{}: {error}", output_file.display());
    let file = fs::File::create(output_file).map_err(fault)?;

    command.stdin(Stdio::null()).stderr(file.try_clone().map_err(fault)?).stdout(file);
    let spawned = command.spawn();
    let mut child = spawned.map_err(|error| format!("cannot run {}: {error}", show(command)))?;

    let deadline = Instant::now() + limit;
    let status = loop {
        match child.try_wait().map_err(|error| error.to_string())? {
            Some(status) => break Some(status),
            None if Instant::now() > deadline => {
                let _ = child.kill();
                let _ = child.wait();
                break None;
            }
            None => thread::sleep(Duration::from_millis(5)),
        }
    };

    let output =
        fs::read(output_file).map_err(|error| format!("{}: {error}", output_file.display()))?;
    let _ = fs::remove_file(output_file);
    Ok((status, String::from_utf8_lossy(&output).into_owned()))
}

/// The files that git tracks below `root`.
pub(crate) fn tracked(root: &Path) -> Result<Vec<PathBuf>, String> {
    let listing = capture(Command::new("git").current_dir(root).args(["ls-files", "-z"]))?;
    Ok(listing.split('\0').filter(|name| !name.is_empty()).map(PathBuf::from).collect())
}

/// The files below `root` that exist and that git does not ignore, tracked or not.
pub(crate) fn working_files(root: &Path) -> Result<BTreeSet<PathBuf>, String> {
    let args = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
    let listing = capture(Command::new("git").current_dir(root).args(args))?;
    // A deleted file may still be in git's index.
    Ok(listing.split('\0').map(PathBuf::from).filter(|file| root.join(file).is_file()).collect())
}

/// The path of `tool` in the first directory of `PATH` that has it.
pub(crate) fn find(tool: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|dir| dir.join(tool)).find(|file| file.is_file())
}

fn show(command: &Command) -> String {
    let words = std::iter::once(command.get_program()).chain(command.get_args());
    let words: Vec<_> = words.map(OsStr::to_string_lossy).collect();
    format!("`{}`", words.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    /// Runs the wrapper as raft-proto's build does, with a protoc that only prints its arguments.
    fn call_wrapper(name: &str, codec: &str, checksum: &str) -> (String, Option<Vec<u8>>) {
        let fixture = Fixture::empty(name)
            .with("eraftpb.proto", "")
            .with("protoc.sh", "#!/bin/sh\necho \"$@\"\n")
            .with("cksum.sh", &format!("#!/bin/sh\necho {checksum}\n"));
        // A file that this process has written may be open in another test's child, and then cannot be run.
        for files in [["cksum.sh", "cksum"], ["protoc.sh", "protoc"]] {
            run(Command::new("install").current_dir(fixture.root()).args(files)).expect("copied");
        }

        let path = format!("{}:{}", fixture.root().display(), std::env::var("PATH").expect("set"));
        let mut wrapper = Command::new(root().join(".cargo/protoc-wrapper"));
        wrapper.current_dir(fixture.root()).env("PATH", path).env(codec, "1");
        let printed = capture(wrapper.args(["-o", "the output", "./eraftpb.proto"])).expect("runs");
        (printed, fs::read(fixture.root().join("the output")).ok())
    }

    #[test]
    fn the_wrapper_answers_only_for_the_known_file_and_the_default_codec() {
        const KNOWN: &str = "1756425031 7118";
        const PROTOBUF: &str = "CARGO_FEATURE_PROTOBUF_CODEC";
        let descriptor = fs::read(root().join(".cargo/eraftpb.desc")).expect("checked in");
        let passed_on = ("-o the output ./eraftpb.proto\n".to_owned(), None);

        assert_eq!(call_wrapper("known", PROTOBUF, KNOWN), (String::new(), Some(descriptor)));
        assert_eq!(call_wrapper("changed", PROTOBUF, "1 2"), passed_on);
        assert_eq!(call_wrapper("prost", "CARGO_FEATURE_PROST_CODEC", KNOWN), passed_on);
    }
}
