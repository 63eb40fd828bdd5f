//! Tools that a test needs and a machine may not have.

use crate::{Failure, Outcome};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The path of `tool`, or `None` if this machine does not have it: then the test returns early.
///
/// The skip is written down, for `cargo xtask test` to count by name at its end. Under `OARLOCK_REQUIRE=all`, which CI
/// sets, there are no skips.
///
/// # Panics
/// If the tool is missing and `OARLOCK_REQUIRE` is `all`.
#[must_use]
pub fn require(tool: &str) -> Option<PathBuf> {
    let found = look_for(tool, &std::env::var_os("PATH").unwrap_or_default());
    oarlock_ports::require_that(found.is_some(), tool)?;
    found
}

/// Runs `etcdctl` of the distribution against `endpoints`, bounded, and returns what it printed.
///
/// # Errors
/// With both of its streams if it fails.
pub fn etcdctl(program: &Path, endpoints: &str, args: &[&str]) -> Outcome<String> {
    let mut command = Command::new(program);
    command.env_clear().env("ETCDCTL_API", "3").stdin(Stdio::null());
    command
        .args(["--command-timeout=10s", "--dial-timeout=5s", "--endpoints", endpoints])
        .args(args);
    let output = command.output()?;
    // Debian's etcdctl 3.5.30 draws its tables with other characters than etcd's own builds.
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stdout =
        stdout.replace('│', "|").replace('─', "-").replace(|it| "┌┬┐├┼┤└┴┘".contains(it), "+");
    if output.status.success() {
        return Ok(stdout);
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("etcdctl {}: {}\n{stdout}{stderr}", args.join(" "), output.status)))
}

pub(crate) fn look_for(tool: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    std::env::split_paths(path).map(|dir| dir.join(tool)).find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_that_is_there_is_found() {
        assert!(look_for("sh", "/nowhere:/bin:/usr/bin".as_ref()).is_some());
        assert_eq!(look_for("no-such-tool-anywhere", "/bin:/usr/bin".as_ref()), None);
    }
}
