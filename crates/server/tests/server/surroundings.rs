//! A member whose machine refuses threads or IPv6, whose log is not read, or whose snapshots are deleted.

use std::{
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use oarlock_tests::{
    Client, Flags, Member, Outcome, Process, Scratch, eventually, require, scenario,
};

use crate::sysexits::EX_IOERR;

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_mins(1);

/// Builds `surroundings.c`, which says what it does.
fn build_library(compiler: &Path, scratch: &Scratch) -> Outcome<PathBuf> {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/server/surroundings.c");
    let library = scratch.path().join("surroundings.so");
    let mut command = Command::new(compiler);
    let output =
        command.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(source).arg("-ldl").output()?;
    assert!(output.status.success(), "{output:?}");
    Ok(library)
}

/// Lets a member that `command` starts serve, grow, and save a backup, and stops it. Only its start may fail.
fn live_a_life(scratch: &Scratch, flags: &Flags, command: &mut Command) -> Outcome {
    let mut first = Process::spawn("m1", command, &scratch.path().join("m1.log"))?;
    let client = Client::new(&flags.client_url(), Duration::from_secs(8))?;
    let ended = eventually("a put", BOUND, || match first.ended() {
        Some(status) => Some(Some(status)),
        None => client.put("key", "value").is_ok().then_some(None),
    })?;
    if let Some(status) = ended {
        assert_eq!(status.code(), Some(EX_IOERR), "O59: {}", first.log_text());
        return Ok(());
    }

    let mut second = Member::new(scratch, Flags::new(scratch.path(), "m2")?)?;
    second.flags.initial_cluster = format!("{},{}", flags.as_initial(), second.flags.as_initial());
    second.flags.initial_cluster_state = "existing";
    client.member_add(&second.flags.peer_url(), true)?;
    second.spawn()?;
    let learner = second.client()?;
    let copied = eventually("the key", BOUND, || learner.get_serializable("key").ok()?);
    assert!(copied.is_ok(), "O59: the learner stays empty: {}", first.log_text());

    let backup = scratch.path().join("backup.db");
    eventually("a backup", BOUND, || {
        let mut save = Command::new(BINARY);
        save.args(["snapshot", "save", "--endpoints", &flags.client_url()]).arg(&backup);
        save.output().ok().filter(|output| output.status.success())
    })?;

    first.terminate()?;
    assert_eq!(first.wait(BOUND)?.code(), Some(0), "O59: {}", first.log_text());
    Ok(())
}

/// Without `OARLOCK_LONG`, it tries a sample of the places.
#[test]
fn each_start_of_a_thread_may_fail() {
    let Some(compiler) = require("cc") else { return };
    let stride = if std::env::var_os("OARLOCK_LONG").is_some() { 1 } else { 7 };

    for number in (0..1000).step_by(stride) {
        let mut was_refused = false;
        scenario(&format!("thread {number}"), |scratch| {
            let marker = scratch.path().join("refused");
            let flags = Flags::new(scratch.path(), "m1")?;
            let mut command = flags.command(BINARY.as_ref());
            command.env("LD_PRELOAD", build_library(&compiler, scratch)?);
            command.env("REFUSED_THREAD", number.to_string()).env("REFUSAL_MARKER", &marker);
            command.env("TOKIO_WORKER_THREADS", "2");

            live_a_life(scratch, &flags, &mut command)?;
            was_refused = marker.exists();
            Ok(())
        });
        if !was_refused {
            return assert!(number > 14, "only {number} threads were started");
        }
    }
    panic!("the member starts threads without end");
}

#[test]
fn without_ipv6_its_wildcard_serves_ipv4() {
    let Some(compiler) = require("cc") else { return };
    for beside in ["", ",http://127.0.0.1:PORT"] {
        scenario("without IPv6", |scratch| {
            let flags = Flags::new(scratch.path(), "m1")?;
            let urls =
                format!("http://[::]:PORT{beside}").replace("PORT", &flags.client_port.to_string());
            let mut command = flags.command(BINARY.as_ref());
            command.arg(format!("--listen-client-urls={urls}"));
            command.env("LD_PRELOAD", build_library(&compiler, scratch)?).env("WITHOUT_IPV6", "1");

            let mut member = Process::spawn("m1", &mut command, &scratch.path().join("m1.log"))?;
            member.wait_for_log("ready to serve client requests", BOUND)?;
            assert!(member.log_text().contains("this kernel has no IPv6"));
            Client::new(&flags.client_url(), BOUND)?.put("key", "value")?;
            Ok(())
        });
    }
}

#[test]
fn a_member_whose_log_is_not_read_serves_and_stops() {
    scenario("blocked log", |scratch| {
        let (mut reader, writer) = io::pipe()?;
        rustix::fs::fcntl_setfl(&writer, rustix::fs::OFlags::NONBLOCK).map_err(io::Error::from)?;
        let _full = io::copy(&mut io::repeat(b'.'), &mut &writer);
        rustix::fs::fcntl_setfl(&writer, rustix::fs::OFlags::empty()).map_err(io::Error::from)?;

        let flags = Flags::new(scratch.path(), "m1")?;
        let mut member =
            flags.command(BINARY.as_ref()).stdout(Stdio::null()).stderr(writer).spawn()?;
        let client = Client::new(&flags.client_url(), Duration::from_secs(2))?;
        let put = eventually("a put", BOUND / 3, || client.put("key", "value").ok());

        Command::new("kill").arg(member.id().to_string()).status()?;
        let ended = eventually("the end", BOUND / 3, || member.try_wait().ok()?);
        member.kill()?;
        member.wait()?;
        assert!(put.is_ok() && ended.is_ok_and(|status| status.success()), "S12");

        let mut text = String::new();
        reader.read_to_string(&mut text)?;
        assert!(text.bytes().all(|byte| byte == b'.'), "the pipe was not full");
        Ok(())
    });
}

#[test]
fn an_idle_member_replaces_a_deleted_snapshot_before_a_restart_needs_it() {
    scenario("deleted snapshots", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.flags.extra.push("--snapshot-count=5".into());
        member.start()?;
        for number in 0..20 {
            member.client()?.put("key", &number.to_string())?;
        }

        let dir = member.flags.data_dir.join("member/snap");
        let has_snapshot = || {
            let mut files = fs::read_dir(&dir).ok()?.flatten();
            files.find(|file| file.path().extension().is_some_and(|it| it == "snap"))
        };
        eventually("a snapshot", BOUND, has_snapshot)?;
        member.start()?;
        eventually("the removal", BOUND, || fs::remove_dir_all(&dir).ok())?;

        assert!(eventually("another snapshot", BOUND / 3, has_snapshot).is_ok(), "W22");
        assert!(member.log_text().contains("is made again"));
        member.start()?;
        assert_eq!(member.client()?.get("key")?.expect("it was put").value, "19");
        Ok(())
    });
}
