//! `oarlock` in the unit file of an etcd: its flags, variables, directories and service manager.

use std::{
    collections::BTreeMap,
    fs,
    os::{linux::net::SocketAddrExt, unix::net::SocketAddr, unix::net::UnixDatagram},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use oarlock_tests::{Flags, Member, Outcome, Process, eventually, http_get, require, scenario};
use serde_json::Value;

use crate::sysexits::EX_USAGE;

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_secs(20);

/// Runs `command` to its end. Returns the exit code and the last line on stderr.
fn run(command: &mut Command) -> Outcome<(Option<i32>, Value)> {
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    Ok((output.status.code(), serde_json::from_str(stderr.lines().last().unwrap_or_default())?))
}

/// Every file below `dir`, with its length.
fn files(dir: &Path) -> Outcome<BTreeMap<PathBuf, u64>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.extend(self::files(&path)?);
        } else {
            files.insert(path.clone(), path.metadata()?.len());
        }
    }
    Ok(files)
}

fn healthy(port: u16) -> bool {
    http_get(port, "/health").is_ok_and(|answer| answer.status == 200)
}

/// An empty cluster with the old URLs would look like the loss of every key.
#[test]
fn the_data_of_a_real_etcd_is_refused_and_left_alone() {
    let Some(etcd) = require("etcd") else { return };
    scenario("data of etcd", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        let mut real =
            Process::spawn("etcd", &mut flags.command(&etcd), &scratch.path().join("etcd.log"))?;
        eventually("etcd serves", BOUND, || healthy(flags.client_port).then_some(()))?;
        real.terminate()?;
        real.wait(BOUND)?;

        let before = files(&flags.data_dir)?;
        assert!(before.keys().any(|path| path.ends_with("member/snap/db")), "{before:?}");

        for state in ["new", "existing"] {
            let flags = Flags { initial_cluster_state: state, ..flags.clone() };
            let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
            assert_eq!((code, last["kind"].as_str()), (Some(EX_USAGE), Some("usage")), "{last}");
            let named = flags.data_dir.join("member/snap/db");
            assert_eq!(last["file"].as_str(), named.to_str(), "{last}");
            assert!(
                last["help"].as_str().is_some_and(|help| help.contains("oarlock snapshot restore")),
                "{last}"
            );
        }
        assert_eq!(files(&flags.data_dir)?, before);
        Ok(())
    });
}

/// Without `--data-dir`, etcd's data is in `<name>.etcd` in the current directory.
#[test]
fn the_default_directory_of_etcd_is_not_passed_over() {
    scenario("default directory", |scratch| {
        let snap = scratch.path().join("m1.etcd/member/snap");
        fs::create_dir_all(&snap)?;
        fs::write(snap.join("db"), "keys")?;
        let mut command = Command::new(BINARY);
        let (code, last) =
            run(command.env_clear().current_dir(scratch.path()).args(["-name", "m1"]))?;
        assert_eq!(code, Some(EX_USAGE), "{last}");
        assert_eq!(last["file"], "m1.etcd/member/snap/db");
        assert!(!scratch.path().join("m1.oarlock").exists(), "nothing was bootstrapped");
        Ok(())
    });
}

/// The spellings that Ansible, Helm and people use, and that etcd accepts.
#[test]
fn variables_and_flags_are_spelled_as_for_etcd() {
    scenario("spelling", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        let mut command = flags.command(Path::new(BINARY));
        command.env("ETCD_STRICT_RECONFIG_CHECK", "True").env("ETCD_PRE_VOTE", "1");
        command.env("ETCD_MAX_WALS", "5").env("ETCD_FEATURE_GATES", "SetMemberLocalAddr=true");
        command.args(["-snapshot-count", "10_000", "-client-cert-auth=false"]);
        let mut member = Process::spawn("m1", &mut command, &scratch.path().join("m1.log"))?;
        eventually("it serves", BOUND, || healthy(flags.client_port).then_some(()))?;
        let log = member.log_text();
        assert!(log.contains("ETCD_FEATURE_GATES is etcd's and has no effect"), "{log}");
        assert!(!log.contains("ETCD_MAX_WALS is"), "{log}");
        member.terminate()?;
        assert_eq!(member.wait(BOUND)?.code(), Some(0));
        Ok(())
    });
}

#[test]
fn settings_that_must_not_be_ignored_exit_64() {
    for (variable, value) in [
        ("ETCD_ENABLE_LOG_ROTATION", "true"),
        ("ETCD_MEMORY_MLOCK", "true"),
        ("ETCD_AUTH_TOKEN", "jwt,pub-key=k"),
        ("ETCD_DISCOVERY_ENDPOINTS", "127.0.0.1:1"),
    ] {
        let (code, last) =
            run(Command::new(BINARY).env_clear().env(variable, value)).expect("it runs");
        assert_eq!(code, Some(EX_USAGE), "{last}");
        assert!(last["error"].as_str().is_some_and(|error| error.contains(variable)), "{last}");
        assert!(last["help"].is_string(), "{last}");
    }
}

/// The units of distributions have `Type=notify`, and founders are started one after the other.
#[test]
fn systemd_is_told_once_the_ports_answer_without_a_quorum() {
    scenario("READY=1", |scratch| {
        let name = format!("oarlock-tests-{}", std::process::id());
        let manager = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        manager.set_read_timeout(Some(BOUND))?;

        let mut flags = Flags::new(scratch.path(), "m1")?;
        let others = ["m2", "m3"].map(|name| Flags::new(scratch.path(), name));
        for other in others {
            flags.initial_cluster += &format!(",{}", other?.as_initial());
        }
        flags.extra.push("--bootstrap-with-majority".into());

        let mut command = flags.command(Path::new(BINARY));
        command.env("NOTIFY_SOCKET", format!("@{name}"));
        let mut first = Process::spawn("m1", &mut command, &scratch.path().join("m1.log"))?;

        let mut message = [0; 100];
        let length =
            manager.recv(&mut message).map_err(|_| first.failure("told systemd nothing"))?;
        assert_eq!(message[..length].trim_ascii_end(), b"READY=1");
        let health = http_get(flags.client_port, "/health")?;
        assert_eq!(health.status, 503, "there is no quorum: {}", health.body);

        first.terminate()?;
        assert_eq!(first.wait(BOUND)?.code(), Some(0));
        Ok(())
    });
}

/// Release 33947b4 could bootstrap a cluster beside etcd's files. Its data must still be served.
#[test]
fn own_data_beside_that_of_etcd_is_served() {
    scenario("beside etcd's", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        member.client()?.put("k", "v")?;
        member.kill();
        fs::write(member.flags.data_dir.join("member/snap/db"), "keys of etcd")?;
        member.start()?;
        assert_eq!(member.client()?.get("k")?.expect("written").value, "v");
        assert!(
            member.log_text().contains("data of etcd's beside oarlock's own"),
            "{}",
            member.log_text()
        );
        Ok(())
    });
}
