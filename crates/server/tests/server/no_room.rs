//! A full disk, a quota or a file size limit: the member reports it, and works again afterwards.

use std::{path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Member, Process, scenario};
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

#[test]
fn a_rescue_without_room_for_its_snapshot_names_the_flag_that_needs_none() {
    scenario("rescue without room", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let last = member.client()?.put("k", &"v".repeat(1_200_000))?;
        member.stop(BOUND)?;

        member.flags.extra.push("--force-new-cluster".into());
        let log = scratch.path().join("limited.log");
        let mut limited = Process::spawn("m1", &mut after("ulimit -f 2000", &member.flags), &log)?;
        assert_eq!(limited.wait(BOUND)?.code(), Some(EX_IOERR), "{}", limited.log_text());
        assert!(limited.log_text().contains("--bump-revision=0"), "{}", limited.log_text());

        member.flags.extra.push("--bump-revision=0".into());
        member.start()?;
        assert_eq!(member.client()?.put("k", "v")?, last + 1);
        assert!(!member.log_text().contains("is ignored"), "{}", member.log_text());
        Ok(())
    });
}
