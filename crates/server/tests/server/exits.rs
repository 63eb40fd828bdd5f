//! The exit code and the last line on stderr when the server cannot serve.

use std::{net::TcpListener, path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Member, Outcome, Scratch, eventually, scenario};
use serde_json::Value;

use crate::sysexits::{EX_CONFIG, EX_DATAERR, EX_IOERR, EX_TEMPFAIL, EX_USAGE};

const BINARY: &str = env!("CARGO_BIN_EXE_oarlock");
const BOUND: Duration = Duration::from_secs(20);

/// Runs `command` to its end. Returns the exit code and the last line on stderr.
fn run(command: &mut Command) -> Outcome<(i32, Value)> {
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("ETCD_")) {
        if !command.get_envs().any(|(set, _)| set.to_str() == Some(name.as_str())) {
            command.env_remove(name);
        }
    }
    let output = command.output()?;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    let last = stderr.lines().last().unwrap_or_default();
    let last = serde_json::from_str(last)
        .unwrap_or_else(|error| panic!("{error} in the last line of\n{stderr}"));
    Ok((output.status.code().unwrap_or(-1), last))
}

fn flags(scratch: &Scratch, name: &str) -> Outcome<Flags> {
    Flags::new(scratch.path(), name)
}

fn served_once(scratch: &Scratch, flags: &Flags, keys: usize) -> Outcome {
    let mut member = Member::new(scratch, flags.clone())?;
    member.start()?;
    let client = member.client()?;
    for key in 0..keys {
        client.put(&format!("k{key}"), &"v".repeat(200))?;
    }
    member.process()?.terminate()?;
    assert_eq!(member.process()?.wait(BOUND)?.code(), Some(0));
    Ok(())
}

#[test]
fn wrong_flags_exit_64() {
    for (args, word) in [
        (&["--no-such-flag"][..], "--no-such-flag"),
        (&["snapshot", "restore"], "were not provided: <FILE>"),
        (&["--election-timeout", "100"], "--heartbeat-interval"),
        (&["--listen-client-urls", "http://127.0.0.1:1"], "--advertise-client-urls"),
        (&["wal", "dump", "--data-dir", "/nonexistent"], "no log in"),
        (&["wal", "verify", "/nonexistent"], "no log in /nonexistent/member/wal"),
        (&["wal", "verify", BINARY], "is a file"),
        (&["wal", "dump", BINARY], "is a file"),
        (&["wal", "repair", BINARY], "is a file"),
        (&["wal", "dump", "--from", "22", "--to", "20", "/a"], "nothing between"),
        (&["wal", "verify", "/a", "--data-dir", "/b"], "--data-dir"),
    ] {
        let (code, last) = run(Command::new(BINARY).args(args)).expect("it runs");

        assert_eq!((code, last["exit"].as_i64()), (EX_USAGE, Some(EX_USAGE.into())), "{args:?}");
        assert!(
            last["error"].as_str().is_some_and(|error| error.contains(word)),
            "{args:?}: {last}"
        );
    }
}

/// The error appears once for people and once for machines.
#[test]
fn a_usage_error_is_said_once() {
    let output = Command::new(BINARY).arg("--no-such-flag").output().expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(stderr.matches("unexpected argument").count(), 2, "{stderr}");
    assert!(stderr.contains("Usage:"), "{stderr}");
}

#[test]
fn flag_and_variable_at_once_exit_64() {
    let (code, last) =
        run(Command::new(BINARY).args(["--name", "a"]).env("ETCD_NAME", "b")).expect("it runs");
    assert_eq!(code, EX_USAGE);
    let error = last["error"].as_str().unwrap_or_default();
    assert_eq!(
        error,
        "conflicting environment variable \"ETCD_NAME\" is shadowed by corresponding command-line flag"
    );
}

/// A directory whose name ends with a carriage return is another one, which has no data.
#[test]
fn windows_line_ends_exit_64() {
    let mut variable = Command::new(BINARY);
    variable.env("ETCD_DATA_DIR", "/nonexistent\r");
    let mut flag = Command::new(BINARY);
    flag.args(["wal", "verify", "--data-dir", "/nonexistent\r"]);
    for mut command in [variable, flag] {
        let (code, last) = run(&mut command).expect("it runs");
        assert_eq!(code, EX_USAGE, "{last}");
        assert!(last["error"].to_string().contains("carriage return"), "{last}");
    }
}

#[test]
fn help_and_version_exit_0() {
    for flag in ["--help", "--version"] {
        let output = Command::new(BINARY).arg(flag).output().expect("it runs");
        assert!(output.status.success() && !output.stdout.is_empty(), "{flag}");
    }
}

/// The unit restarts after this code, so the member comes up once its disk is mounted.
#[test]
fn a_link_to_a_disk_that_is_not_mounted_exits_74() {
    scenario("late mount", |scratch| {
        let [link, disk] = ["link", "disk"].map(|name| scratch.path().join(name));
        std::os::unix::fs::symlink(&disk, &link)?;
        let mut with_log = flags(scratch, "m1")?;
        with_log.extra.push(format!("--wal-dir={}/wal", link.display()));
        std::fs::create_dir(&disk)?;
        served_once(scratch, &with_log, 1)?;
        std::fs::rename(&disk, disk.with_extension("away"))?;

        let at_link = Flags { data_dir: link.clone(), ..flags(scratch, "m2")? };
        for flags in [at_link, Flags::new(&link, "m3")?, with_log] {
            let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
            assert!(code == EX_IOERR && last["help"].to_string().contains("mount what"), "{last}");
        }
        Ok(())
    });
}

#[test]
fn a_data_dir_that_is_none_exits_64() {
    scenario("no directory", |scratch| {
        let mut flags = flags(scratch, "m1")?;
        std::fs::write(&flags.data_dir, "a file")?;
        let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
        assert_eq!((code, last["kind"].as_str()), (EX_USAGE, Some("usage")), "{last}");

        let file = flags.data_dir.display().to_string();
        for (suffix, expected) in [
            ("/", format!("--data-dir {file} is not a directory")),
            ("/further/down", format!("below {file}, which is not a directory")),
        ] {
            flags.data_dir = format!("{file}{suffix}").into();
            let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
            assert!(code == EX_USAGE && last["error"].to_string().contains(&expected), "{last}");
        }
        Ok(())
    });
}

#[test]
fn taken_port_exits_75() {
    scenario("taken port", |scratch| {
        let flags = flags(scratch, "m1")?;
        let _taken = TcpListener::bind(("127.0.0.1", flags.client_port))?;
        let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
        assert_eq!((code, last["kind"].as_str()), (EX_TEMPFAIL, Some("in_use")));
        assert!(
            last["help"].as_str().is_some_and(|help| help.contains("--listen-client-urls")),
            "{last}"
        );
        assert!(!flags.data_dir.join("member/wal").exists(), "nothing was bootstrapped");
        Ok(())
    });
}

#[test]
fn locked_directory_exits_75() {
    scenario("locked directory", |scratch| {
        let first = flags(scratch, "m1")?;
        let mut member = Member::new(scratch, first.clone())?;
        member.start()?;
        let second = Flags { data_dir: first.data_dir.clone(), ..flags(scratch, "m2")? };
        let (code, last) = run(&mut second.command(Path::new(BINARY)))?;
        assert_eq!((code, last["kind"].as_str()), (EX_TEMPFAIL, Some("in_use")), "{last}");
        member.client()?.put("still", "served")?;
        Ok(())
    });
}

/// The server is waiting for peers that do not answer, in order to join them.
#[test]
fn a_stop_before_anything_is_served_is_a_stop() {
    scenario("stopped while it starts", |scratch| {
        let mut flags = flags(scratch, "m1")?;
        // A listener that never answers.
        let silent = TcpListener::bind("127.0.0.1:0")?;
        flags.initial_cluster =
            format!("{},m2=http://{}", flags.as_initial(), silent.local_addr()?);
        flags.initial_cluster_state = "existing";
        let mut member = Member::new(scratch, flags)?;
        let process = member.spawn()?;
        let (_asked, _) = silent.accept()?; // the server has begun to ask
        process.terminate()?;
        assert_eq!(process.wait(BOUND)?.code(), Some(0), "{}", member.log_text());
        assert!(member.log_text().contains("before anything was served"), "{}", member.log_text());
        Ok(())
    });
}

/// The server logs this at once, not only when it gives up. It then adds that an etcd, which does not answer either,
/// cannot be joined.
#[test]
fn who_cannot_join_yet_says_whom_it_asks() {
    scenario("nobody to join", |scratch| {
        let mut flags = flags(scratch, "m1")?;
        let nobody = format!("127.0.0.1:{}", oarlock_tests::free_port()?);
        flags.initial_cluster = format!("{},m2=http://{nobody}", flags.as_initial());
        flags.initial_cluster_state = "existing";
        let mut member = Member::new(scratch, flags)?;
        member.spawn()?;

        let expected =
            format!("waiting to join or bootstrap a cluster: http://{nobody} does not answer");
        eventually("it says whom it asks", BOUND, || {
            member.log_text().contains(&expected).then_some(())
        })?;
        assert_eq!(
            member.process()?.wait(BOUND)?.code(),
            Some(EX_TEMPFAIL),
            "{}",
            member.log_text()
        );

        let log = member.log_text();
        let mut later = log.lines().skip_while(|line| !line.contains(&expected)).skip(1);
        assert!(later.any(|line| line.contains("an etcd cannot be joined")), "{log}");
        Ok(())
    });
}

#[test]
fn founder_outside_its_own_list_exits_64() {
    scenario("not in the list", |scratch| {
        let mut flags = flags(scratch, "m1")?;
        flags.initial_cluster = "other=http://127.0.0.1:1".into();
        let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
        assert_eq!(code, EX_USAGE, "{last}");
        Ok(())
    });
}

/// A flipped bit in the proven part of the log is reported with file and offset, by the server and by the tool.
#[test]
fn damaged_log_exits_65_and_names_the_place() {
    scenario("damaged log", |scratch| {
        let flags = flags(scratch, "m1")?;
        served_once(scratch, &flags, 50)?;
        let wal = flags.data_dir.join("member/wal");
        let segment = wal.join("00000001.wal");

        let verify = || {
            let mut command = Command::new(BINARY);
            command.args(["wal", "verify", "--data-dir"]).arg(&flags.data_dir);
            command
        };
        assert!(verify().status()?.success(), "whole before");

        let mut bytes = std::fs::read(&segment)?;
        let needle = [b'v'; 64];
        let place = bytes.windows(64).position(|window| window == needle).expect("a value");
        bytes[place] ^= 1;
        std::fs::write(&segment, &bytes)?;

        for command in [&mut flags.command(Path::new(BINARY)), &mut verify()] {
            let (code, last) = run(command)?;
            assert_eq!((code, last["kind"].as_str()), (EX_DATAERR, Some("damaged")), "{last}");
            assert_eq!(last["file"].as_str(), segment.to_str());
            let offset = last["offset"].as_u64().expect("where") as usize;
            assert!(offset <= place && place - offset < 1024, "{offset} is not near {place}");
        }
        Ok(())
    });
}

/// The same in a sealed segment, which is normally opened by its footer.
#[test]
fn damage_in_a_left_segment_names_the_place_too() {
    scenario("damage in a left segment", |scratch| {
        let flags = flags(scratch, "m1")?;
        let mut member = Member::new(scratch, flags.clone())?;
        member.start()?;
        let client = member.client()?;

        let [segment, next] = [1, 2].map(|n| flags.data_dir.join(format!("member/wal/{n:08}.wal")));
        let large = "v".repeat(500_000);
        for key in 0..60 {
            client.put(&format!("k{key}"), &large)?;
        }
        assert!(next.exists(), "it has rolled");
        member.process()?.terminate()?;
        assert_eq!(member.process()?.wait(BOUND)?.code(), Some(0));

        let mut bytes = std::fs::read(&segment)?;
        bytes[2_000_000] ^= 1;
        std::fs::write(&segment, &bytes)?;

        let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
        assert_eq!((code, last["kind"].as_str()), (EX_DATAERR, Some("damaged")), "{last}");
        assert_eq!(last["file"].as_str(), segment.to_str(), "{last}");
        let offset = last["offset"].as_u64().expect("where");
        assert!((1_400_000..=2_000_000).contains(&offset), "{last}");
        let error = last["error"].as_str().unwrap_or_default();
        let dir = segment.parent().expect("a directory").display().to_string();
        assert!(error.contains(&dir) && error.contains("last good entry"), "{last}");
        Ok(())
    });
}

/// A founder that lost its data would vote again in a cluster that has counted its votes.
#[test]
fn wiped_founder_is_refused_while_its_peers_know_it() {
    scenario("wiped founder", |scratch| {
        let mut cluster = oarlock_tests::Cluster::start(scratch, 3)?;
        cluster.members[0].kill();
        let flags = cluster.members[0].flags.clone();
        std::fs::remove_dir_all(&flags.data_dir)?;
        let (code, last) = run(&mut flags.command(Path::new(BINARY)))?;
        assert_eq!(code, EX_CONFIG, "{last}");
        assert!(
            last["error"].as_str().is_some_and(|error| error.contains("already been bootstrapped")),
            "{last}"
        );
        Ok(())
    });
}

/// The member could not be reached, and with a copied directory there would be two with the same id.
#[test]
fn data_of_another_member_exits_78() {
    scenario("swapped directories", |scratch| {
        let mut cluster = oarlock_tests::Cluster::start(scratch, 3)?;
        let dirs = [0, 1].map(|member| {
            cluster.members[member].kill();
            cluster.members[member].flags.data_dir.clone()
        });

        for (member, own, other) in [(0, &dirs[0], &dirs[1]), (1, &dirs[1], &dirs[0])] {
            let member = &mut cluster.members[member];
            member.flags.data_dir.clone_from(other);
            let end = member.spawn()?.wait(BOUND)?;
            let log = member.log_text();
            assert_eq!(end.code(), Some(EX_CONFIG), "{log}");
            assert!(log.contains("claims the peer URLs of member"), "{log}");
            member.flags.data_dir.clone_from(own);
        }

        cluster.start_all()?; // with their own directories, they serve
        cluster.client(0)?.put("k", "v")?;
        Ok(())
    });
}

#[test]
fn a_setting_that_is_misspelt_or_ignored_is_named_at_any_log_level() {
    scenario("misspelt", |scratch| {
        let check = |word: &std::ffi::OsStr, file: String| -> Outcome<_> {
            std::fs::write(scratch.path().join("file"), file)?;
            let mut command = Command::new(env!("CARGO_BIN_EXE_oarlock"));
            let output =
                command.current_dir(scratch.path()).arg("check-config").arg(word).output()?;
            Ok((output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned()))
        };

        for (word, file, code, text) in [
            (&b"--log-level=warning"[..], String::new(), EX_USAGE, "is not a level"),
            (b"--log-level=oarlock_wal,warn", String::new(), 0, ""),
            (b"--name=\xff", String::new(), EX_USAGE, "not UTF-8"),
            (
                b"--config-file=file",
                "log-level: error\ncert-file: server.pem".into(),
                0,
                "has no effect",
            ),
            (b"--config-file=file", "max-wals: 5\n".repeat(1001), EX_USAGE, "line 1001"),
        ] {
            let (found, log) = check(std::os::unix::ffi::OsStrExt::from_bytes(word), file)?;
            assert!(found == Some(code) && log.contains(text), "{found:?}: {log}");
        }
        Ok(())
    });
}
