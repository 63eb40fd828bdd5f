//! etcd's restore procedure: members start on the directories that etcd's own tool has made.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Instant,
};

use oarlock_server::MemberConfig;
use oarlock_tests::{
    Client, Cluster, Flags, Member, Outcome, Process, Scratch, etcdctl, eventually,
    failpoint_binary, require, scenario, server_binary, unpack,
};
use serde_json::Value;

use super::{BOUND, Etcd, copy, etcd_restore_flags, files, keys, prints, text};
use crate::sysexits::{EX_CONFIG, EX_TEMPFAIL, EX_USAGE};

/// The name of etcd's only segment.
const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Unpacks what etcdutl 3.5.30 restored without flags for the member, as kubeadm's runbook does, but with
/// `--bump-revision 1000 --mark-compacted`. At revision 4, `colour` is `green`, and `leased` has a lease. The segment
/// is cut to 4 KiB.
fn unpack_restored(dir: &Path) -> Outcome {
    unpack(&golden("restored-by-etcdutl"), dir)
}

fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden").join(name)
}

fn restored_member(scratch: &Scratch, name: &str) -> Outcome<Member> {
    let member = Member::new(scratch, Flags::new(scratch.path(), name)?)?;
    unpack_restored(&member.flags.data_dir)?;
    Ok(member)
}

fn colour(member: &Member) -> Outcome<Option<String>> {
    Ok(member.client()?.get("colour")?.map(|found| found.value))
}

/// Starts a member that must end by itself with `code`, and with `words` in its error.
fn refuses(member: &mut Member, code: i32, words: &str) -> Outcome {
    let status = member.spawn()?.wait(BOUND).ok().and_then(|status| status.code());
    let log = member.log_text();
    let last = log.lines().last().unwrap_or_default();
    assert!(status == Some(code) && last.contains(words), "D6: not refused for {words:?}: {log}");
    Ok(())
}

/// Restores with `etcdutl`, or with `etcdctl` for etcd 3.4, which has no `etcdutl`.
fn restore_by_etcd(ctl: &Path, backup: &Path, flags: &Flags, extra: &[&str]) -> Outcome {
    let tool = Some(ctl.with_file_name("etcdutl")).filter(|tool| tool.exists());
    let mut command = Command::new(tool.as_deref().unwrap_or(ctl));
    command.env_clear().env("ETCDCTL_API", "3").arg("snapshot");
    let output = command
        .args(etcd_restore_flags(text(backup), flags, &flags.peer_url()))
        .args(extra)
        .output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn a_restored_directory_is_imported_once_and_etcds_files_stay() {
    scenario("import", |scratch| {
        let mut member = restored_member(scratch, "m1")?;
        let dir = member.flags.data_dir.clone();
        let mut before = files(&dir)?;
        before.retain(|path, _| !path.ends_with("snap/db"));
        // etcd's snapshot is named like one of ours, and must not be purged.
        member.flags.extra = vec!["--snapshot-count=5".into()];
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("green"));
        assert_eq!(member.client()?.put("colour", "blue")?, 1_000_001_005, "D9: both bumps count");
        for n in 0..30 {
            member.client()?.put("n", &n.to_string())?;
        }
        member.kill();
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("blue"));
        member.stop(BOUND)?;
        let after = files(&dir)?;
        assert!(before.iter().all(|(path, file)| after.get(path) == Some(file)), "D5: {after:?}");
        assert!(!dir.join("member/snap/db").exists(), "D5: a backup job would copy it");

        // The tools find the log, and a copy is served, also without the database.
        let verify = Command::new(server_binary()?).args(["wal", "verify", text(&dir)]).output()?;
        assert!(verify.status.success(), "{verify:?}");
        member.flags.data_dir = scratch.path().join("copy");
        copy(&dir, &member.flags.data_dir)?;
        member.start()?;
        fs::remove_file(member.flags.data_dir.join("member/snap/imported.db"))?;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("blue"));

        member.flags.data_dir.clone_from(&dir);
        fs::remove_dir_all(dir.join("member/oarlock"))?;
        let ended = member.spawn()?.wait(BOUND).ok().and_then(|status| status.code());
        assert_eq!(
            ended,
            Some(EX_USAGE),
            "D5: the backup is served again, without the later writes"
        );
        assert!(member.log_text().contains("was imported before"), "D5: the loss is not named");
        for name in ["snap", "wal"] {
            fs::remove_dir_all(dir.join("member").join(name))?;
        }
        refuses(&mut member, EX_USAGE, "was imported before")
    });
}

#[test]
fn an_import_bumps_once_and_a_watch_begins_there_if_the_levels_allow() {
    let Some(ctl) = require("etcdctl") else { return };
    for (flag, bumped, is_served) in [
        ("--snapshot-count=5", 1_000_001_004, true),
        ("--bump-revision=7", 1011, true),
        ("--force-new-cluster", 1_000_001_004, true),
        ("--max-levels=7.1", 1_000_001_004, false),
    ] {
        scenario("import bumps", |scratch| {
            let mut member = restored_member(scratch, "m1")?;
            member.flags.extra = vec![flag.into()];
            member.start()?;
            assert_eq!(member.client()?.put("colour", "blue")?, bumped + 1, "D9: {flag}");
            member.start()?;
            assert_eq!(member.client()?.put("colour", "red")?, bumped + 2, "D9: {flag}");
            let is_warned = member.log_text().contains("--bump-revision has no effect");
            assert_eq!(is_warned, flag.starts_with("--bump"));

            let mut command = Command::new(&ctl);
            command.env_clear().args(["--endpoints", &member.flags.client_url()]);
            command.args(["watch", "colour", &format!("--rev={bumped}")]);
            let watch = Process::spawn("watch", &mut command, &scratch.path().join("watch.log"))?;
            let seen = eventually("an answer", BOUND, || {
                ["blue", "compacted"].into_iter().find(|word| watch.log_text().contains(word))
            })?;
            assert_eq!(seen == "blue", is_served, "D9: a watch with {flag}");
            Ok(())
        });
    }
}

#[test]
fn the_same_backup_restored_again_is_refused_or_imported() {
    scenario("same restore", |scratch| {
        let mut member = restored_member(scratch, "m1")?;
        let dir = member.flags.data_dir.clone();
        member.start()?;
        member.client()?.put("colour", "blue")?;
        member.stop(BOUND)?;

        // As a copy of a directory that an earlier release has imported.
        fs::remove_file(dir.join("member/.touch/database-renamed"))?;
        fs::rename(dir.join("member/snap/imported.db"), dir.join("member/snap/db"))?;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("blue"));
        let log = member.log_text();
        assert!(log.contains("is taken for a copy"), "{log}");
        assert!(!dir.join("member/snap/db").exists());
        member.stop(BOUND)?;

        unpack_restored(&dir)?;
        refuses(&mut member, EX_USAGE, "is a new restore of the database")?;
        fs::remove_dir_all(dir.join("member/oarlock/wal"))?;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("green"));

        let mut own = Member::new(scratch, Flags::new(scratch.path(), "own")?)?;
        own.start()?;
        own.stop(BOUND)?;
        unpack_restored(&own.flags.data_dir)?;
        refuses(&mut own, EX_USAGE, "is a restore beside oarlock's own log")
    });
}

#[test]
fn an_imported_log_is_not_taken_for_an_empty_wal_dir() {
    scenario("import without its data directory", |scratch| {
        let mut member = restored_member(scratch, "m1")?;
        member.flags.extra = vec![format!("--wal-dir={}", text(&scratch.path().join("log")))];
        member.start()?;
        member.client()?.put("colour", "blue")?;
        member.stop(BOUND)?;
        let mounted =
            std::mem::replace(&mut member.flags.data_dir, scratch.path().join("unmounted"));
        refuses(&mut member, EX_USAGE, "holds a log that does not belong to")?;
        member.flags.data_dir = mounted;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("blue"));
        Ok(())
    });
}

/// Each round goes on in the directory that the killed one has left.
#[test]
fn an_import_that_is_killed_is_made_again() {
    scenario("killed imports", |scratch| {
        let steps = ["oarlock", "oarlock/wal/LOCK", "oarlock/imported", ".touch"];
        for (round, step) in
            steps.into_iter().chain(["bootBeforeSave", "bootAfterSave"]).enumerate()
        {
            let mut flags = Flags::new(scratch.path(), &format!("m{round}"))?;
            if round % 2 == 0 {
                flags.extra = vec![format!("--wal-dir={}.wal", text(&flags.data_dir))];
            }
            unpack_restored(&flags.data_dir)?;
            let path = flags.data_dir.join("member").join(step);
            let mut member = Member::with_binary(scratch.path(), flags, failpoint_binary()?);

            if step.starts_with("boot") {
                member.flags.failpoints = format!("{step}=return(abort)");
                assert_eq!(member.spawn()?.wait(BOUND)?.code(), None, "{step} aborts");
                member.flags.failpoints.clear();
            } else {
                member.spawn()?;
                let deadline = Instant::now() + BOUND;
                while !path.exists() {
                    assert!(Instant::now() < deadline, "{}", member.log_text());
                    std::thread::yield_now();
                }
            }

            member.start()?;
            assert_eq!(colour(&member)?.as_deref(), Some("green"), "D5: killed at {step}");
            assert!(member.flags.data_dir.join("member/.touch").is_dir(), "killed at {step}");
        }
        Ok(())
    });
}

#[test]
fn another_restore_replaces_the_member_or_is_refused() {
    scenario("second restore", |scratch| {
        // An interrupted import has left the snapshot of the first backup.
        let flags = Flags::new(scratch.path(), "m1")?;
        let dir = flags.data_dir.clone();
        let mut member = Member::with_binary(scratch.path(), flags, failpoint_binary()?);
        unpack_restored(&dir)?;
        member.flags.failpoints = "bootBeforeSave=return(abort)".into();
        member.spawn()?.wait(BOUND)?;
        member.flags.failpoints.clear();
        unpack(&golden("restored-by-etcdutl-older"), &dir)?;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("red"));
        member.kill();

        unpack_restored(&dir)?;
        refuses(&mut member, EX_USAGE, "is not the database that was imported")?;
        fs::rename(dir.join("member"), dir.join("member.old"))?;
        unpack_restored(&dir)?;
        member.start()?;
        assert_eq!(colour(&member)?.as_deref(), Some("green"));
        Ok(())
    });
}

#[test]
fn what_is_not_a_fresh_restore_for_these_flags_is_refused_and_left_alone() {
    scenario("refused imports", |scratch| {
        let mut member = restored_member(scratch, "m1")?;
        let (dir, flags) = (member.flags.data_dir.clone(), member.flags.clone());
        let (db, segment) = (dir.join("member/snap/db"), dir.join("member/wal").join(SEGMENT));
        let log = fs::read(&segment)?;
        let mut leaves_alone = |flags: Flags, code, words| {
            let before = files(&dir)?;
            member.flags = flags;
            refuses(&mut member, code, words)?;
            assert!(files(&dir)? == before && !dir.join("member/oarlock").exists(), "{words}");
            Outcome::Ok(())
        };
        let initial_cluster = format!("{},m2=http://127.0.0.1:1", flags.initial_cluster);
        leaves_alone(Flags { initial_cluster, ..flags.clone() }, EX_USAGE, "a cluster of 1")?;
        let extra = vec!["--max-levels=4.4".into()];
        leaves_alone(Flags { extra, ..flags.clone() }, EX_USAGE, "use --max-levels=7.4")?;

        let open = fs::File::open(&db)?;
        open.lock()?;
        leaves_alone(flags.clone(), EX_TEMPFAIL, "an etcd, or one of its tools")?;
        drop(open);

        fs::write(&segment, [&log[..], &[1]].concat())?;
        leaves_alone(flags.clone(), EX_USAGE, "an etcd has run on it")?;
        fs::remove_file(&segment)?;
        leaves_alone(flags.clone(), EX_USAGE, "nor in --wal-dir")?;
        fs::write(&segment, log)?;
        let of_a_member_that_ran = "../kv/tests/golden/etcd-3.5.db";
        fs::copy(Path::new(env!("CARGO_MANIFEST_DIR")).join(of_a_member_that_ran), &db)?;
        leaves_alone(flags, EX_USAGE, "with another log")
    });
}

/// etcd's runbook gives neither the restore nor the start a `--data-dir`.
#[test]
fn etcds_default_directory_is_imported_unless_there_is_a_choice() {
    scenario("default directory", |scratch| {
        let flags = Flags::new(scratch.path(), "m1")?;
        unpack_restored(&scratch.path().join("m1.etcd"))?;
        let start = || {
            let mut command = Command::new(server_binary()?);
            command.env_clear().current_dir(scratch.path()).args(["--name", "m1"]);
            command.args(["--listen-peer-urls", &flags.peer_url()]);
            for flag in ["--listen-client-urls", "--advertise-client-urls"] {
                command.args([flag, &flags.client_url()]);
            }
            Process::spawn("m1", &mut command, &scratch.path().join("m1.log"))
        };

        let client = Client::new(&flags.client_url(), BOUND)?;
        for expected in ["green", "blue"] {
            let _member = start()?;
            let found = eventually("an answer", BOUND, || client.get("colour").ok())?;
            assert_eq!(found.map(|it| it.value).as_deref(), Some(expected));
            client.put("colour", "blue")?;
        }

        fs::create_dir_all(scratch.path().join("m1.oarlock/member"))?;
        let mut member = start()?;
        assert_eq!(member.wait(BOUND)?.code(), Some(EX_USAGE));
        assert!(member.log_text().contains("Choose one with --data-dir"));
        Ok(())
    });
}

#[test]
fn an_embedded_member_imports_too() {
    scenario("embedded import", |scratch| {
        let dir = scratch.path().join("data");
        unpack_restored(&dir)?;
        let member = MemberConfig::new().data_dir(dir).start()?;
        let found = Client::new(&member.endpoints()[0], BOUND)?.get("colour")?;
        assert_eq!(found.expect("restored").value, "green");
        Ok(())
    });
}

#[test]
fn three_members_follow_etcds_runbook_with_users_and_leases() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("runbook", |scratch| {
        let etcd = Etcd::start(scratch, &etcd, &ctl)?;
        let [older, backup] = ["older.db", "backup.db"].map(|name| scratch.path().join(name));
        etcd.ctl(&["snapshot", "save", text(&older)])?;
        let granted = etcd.ctl(&["lease", "grant", "3600"])?;
        let lease = granted.split(' ').nth(1).unwrap_or_default();
        etcd.ctl(&["put", "leased", "yes", "--lease", lease])?;
        let (revision, kvs) = keys(&ctl, &etcd.flags.client_url(), 0)?;
        let expected = (revision + 1_000_000_000, kvs);
        for line in ["user add root:secret", "auth enable"] {
            etcd.ctl(&line.split(' ').collect::<Vec<_>>())?;
        }
        etcd.ctl(&["--user=root:secret", "snapshot", "save", text(&backup)])?;
        drop(etcd);

        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        let [m1, m2, m3] = &mut cluster.members[..] else { unreachable!("three members") };
        let wal_dir = format!("--wal-dir={}", text(&scratch.path().join("m2.wal")));
        restore_by_etcd(&ctl, &backup, &m1.flags, &[])?;
        restore_by_etcd(&ctl, &backup, &m2.flags, &[&wal_dir])?;
        restore_by_etcd(&ctl, &older, &m3.flags, &[])?;
        std::mem::swap(&mut m1.flags.data_dir, &mut m3.flags.data_dir);
        refuses(m1, EX_USAGE, "was restored for the member m3")?;
        std::mem::swap(&mut m1.flags.data_dir, &mut m3.flags.data_dir);

        // The directory decides, and not these flags.
        m1.flags.initial_cluster = m1.flags.as_initial();
        m1.flags.token = "another".into();
        m2.flags.initial_cluster_state = "existing";
        m2.flags.extra = vec![wal_dir];
        m1.spawn()?;
        m2.start()?;
        m1.wait_healthy(BOUND)?;
        refuses(m3, EX_CONFIG, "different backups")?;

        // Our own restore makes the same member.
        fs::remove_dir_all(&m3.flags.data_dir)?;
        let printed = prints(&etcd_restore_flags(text(&backup), &m3.flags, &m3.flags.peer_url()))?;
        assert!(printed.contains("--bump-revision=2000000000"), "{printed}");
        m2.kill();
        cluster.start_all()?;
        let all = cluster.endpoints();
        let denied = etcdctl(&ctl, &all, &["get", "leased"]).expect_err("users are enabled");
        assert!(denied.to_string().contains("user name is empty"), "{denied}");
        etcdctl(&ctl, &all, &["--user=root:secret", "auth", "disable"])?;
        let left = etcdctl(&ctl, &all, &["lease", "timetolive", lease, "--keys"])?;
        assert!(left.contains("attached keys([leased])"), "{left}");
        for member in &cluster.members {
            let found = eventually("users to be disabled", BOUND, || {
                keys(&ctl, &member.flags.client_url(), 0).ok()
            })?;
            assert_eq!(found, expected, "{}", member.flags.name);
        }
        Ok(())
    });
}

#[test]
fn etcd_and_oarlock_do_not_take_turns_in_a_directory() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("turns", |scratch| {
        let backup = scratch.path().join("backup.db");
        Etcd::start(scratch, &etcd, &ctl)?.ctl(&["snapshot", "save", text(&backup)])?;
        let pair = |name| -> Outcome<_> {
            let flags = Flags::new(scratch.path(), name)?;
            restore_by_etcd(&ctl, &backup, &flags, &[])?;
            let real = Member::with_binary(scratch.path(), flags.clone(), etcd.clone());
            Ok((real, Member::new(scratch, flags)?))
        };
        let write_and_kill = |member: &mut Member| {
            member.start()?;
            member.client()?.put("colour", "blue")?;
            member.kill();
            Outcome::Ok(())
        };
        let (mut real, mut ours) = pair("before")?;
        write_and_kill(&mut real)?;
        refuses(&mut ours, EX_USAGE, "whose log may hold writes")?;

        let (mut real, mut ours) = pair("after")?;
        write_and_kill(&mut ours)?;
        assert!(!real.spawn()?.wait(BOUND)?.success());
        assert!(real.log_text().contains("member/.touch"), "{}", real.log_text());
        ours.start()?;
        assert_eq!(colour(&ours)?.as_deref(), Some("blue"));
        ours.kill();
        let member = ours.flags.data_dir.join("member");
        fs::remove_dir_all(member.join(".touch"))?;
        fs::rename(member.join("snap/imported.db"), member.join("snap/db"))?;
        write_and_kill(&mut real)?;
        refuses(&mut ours, EX_USAGE, "each may hold writes that the other lacks")?;
        let last: Value = serde_json::from_str(ours.log_text().lines().last().unwrap_or_default())?;
        assert_eq!(last["file"].as_str(), ours.flags.data_dir.join("member/wal").to_str());
        Ok(())
    });
}
