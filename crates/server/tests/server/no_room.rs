//! A full disk, a quota or a file size limit: the member reports it, and works again afterwards.

use std::{path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Process, scenario};
use serde_json::Value;

use crate::sysexits::EX_IOERR;

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_secs(20);

/// The server's command, run by a shell after `first`.
fn after(first: &str, flags: &Flags) -> Command {
    let inner = flags.command(Path::new(BINARY));
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{first} && exec \"$@\""), "sh"]);
    command.arg(inner.get_program()).args(inner.get_args());
    command
}

/// By default, `ulimit -f` and `LimitFSIZE=` end a process with a signal and without a message.
#[test]
fn a_limit_on_the_size_of_files_is_named() {
    scenario("file size limit", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        let log = scratch.path().join("limited.log");
        // The unit is 512 bytes, as in POSIX, so the first segment does not fit.
        let mut limited = Process::spawn("m1", &mut after("ulimit -f 2000", &flags), &log)?;
        let end = limited.wait(BOUND)?;
        assert_eq!(end.code(), Some(EX_IOERR), "{end}: {}", limited.log_text());
        let text = limited.log_text();
        let last: Value = serde_json::from_str(text.lines().last().unwrap_or_default())?;
        assert!(last["file"].as_str().is_some_and(|file| file.ends_with("00000001.wal")), "{last}");
        assert!(last["help"].as_str().is_some_and(|help| help.contains("LimitFSIZE=")), "{last}");
        Ok(())
    });
}
