//! Programs of other projects, which use the members as their store or watch over them.

use crate::require::look_for;
use crate::{Outcome, Process};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The path of `program` on the `PATH`, or else its name as the error.
pub(super) fn find(program: &'static str) -> Result<PathBuf, &'static str> {
    look_for(program, &std::env::var_os("PATH").unwrap_or_default()).ok_or(program)
}

/// A command that runs `program` in `home` with a clean environment: it finds no proxy, and no settings of the user.
pub(super) fn command(program: &Path, home: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("LC_ALL", "C.UTF-8").env("HOME", home).current_dir(home);
    command
}

/// Runs `command`, which must succeed within `bound`, and appends its output to `log`.
pub(super) fn run(name: &str, command: &mut Command, log: &Path, bound: Duration) -> Outcome {
    let mut process = Process::spawn(name, command, log)?;
    if process.wait(bound)?.success() { Ok(()) } else { Err(process.failure("failed")) }
}

/// As [`command`], for a program on the `PATH`.
pub(super) fn installed(program: &'static str, home: &Path) -> Outcome<Command> {
    let found = find(program).map_err(|name| crate::Failure::new(format!("{name} is missing")))?;
    Ok(command(&std::path::absolute(found)?, home))
}
