//! Backups: saved from an etcd and from oarlock, checked, and restored to clusters that serve them.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
    thread,
    time::{Duration, Instant, SystemTime},
};

use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::{
    SnapshotView,
    bootstrap::{BootError, bootstrap_from_backup},
};
use oarlock_tests::{
    Cluster, Failure, Flags, Member, Outcome, Process, Scratch, etcdctl, eventually, require,
    scenario, server_binary,
};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::sysexits::{EX_DATAERR, EX_IOERR, EX_USAGE};

mod exclusion;
mod export;
mod import;
mod owner;
mod users;

const BOUND: Duration = Duration::from_secs(20);

/// Runs `oarlock snapshot` with these arguments.
fn snapshot(args: &[&str]) -> Outcome<Output> {
    let mut command = Command::new(server_binary()?);
    command.env_clear().arg("snapshot").args(args).stdin(Stdio::null());
    Ok(command.output()?)
}

/// Runs `oarlock snapshot`, which must succeed, and returns its output.
fn prints(args: &[&str]) -> Outcome<String> {
    let output = snapshot(args)?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(Failure::new(format!("{args:?}: {}", text(&output.stderr)))),
    }
}

/// Runs `oarlock snapshot`, and returns its exit code and the last line on stderr.
fn fails(args: &[&str]) -> Outcome<(i32, Value)> {
    let output = snapshot(args)?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    let last = serde_json::from_str(text.lines().last().unwrap_or_default())?;
    Ok((output.status.code().unwrap_or(-1), last))
}

/// The arguments of a restore that keeps the backup's revision, as etcd's does.
fn restore_flags<'a>(backup: &'a str, flags: &'a Flags, peer_url: &'a str) -> Vec<&'a str> {
    let mut args = etcd_restore_flags(backup, flags, peer_url);
    args.push("--bump-revision=0");
    args
}

/// The arguments by which every etcd since 3.4 restores a member: those of its start, as far as `restore` has them.
fn etcd_restore_flags<'a>(backup: &'a str, flags: &'a Flags, peer_url: &'a str) -> Vec<&'a str> {
    vec![
        "restore",
        backup,
        "--data-dir",
        text(&flags.data_dir),
        "--name",
        &flags.name,
        "--initial-cluster",
        &flags.initial_cluster,
        "--initial-cluster-token",
        &flags.token,
        "--initial-advertise-peer-urls",
        peer_url,
    ]
}

fn text(path: &Path) -> &str {
    path.to_str().expect("the tests' directories are text")
}

/// The hash and the time of the last change of every file below `dir`. Links are not followed.
fn files(dir: &Path) -> Outcome<BTreeMap<PathBuf, (Vec<u8>, SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir)? {
        let (path, kind) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if kind.is_dir() {
            found.extend(files(&path)?);
        } else {
            let bytes = if kind.is_file() { fs::read(&path)? } else { Vec::new() };
            found.insert(path, (Sha256::digest(bytes).to_vec(), kind.modified()?));
        }
    }
    Ok(found)
}

/// Copies a directory as an operator does, with its links as links.
fn copy(from: &Path, to: &Path) -> Outcome {
    assert!(Command::new("cp").arg("-RP").args([from, to]).status()?.success());
    Ok(())
}

/// A real etcd, alone in its cluster.
struct Etcd {
    flags: Flags,
    process: Process,
    ctl: PathBuf,
}

impl Etcd {
    /// Starts an etcd with keys that were changed, deleted and compacted.
    fn start(scratch: &Scratch, etcd: &Path, ctl: &Path) -> Outcome<Self> {
        let flags = Flags::new(scratch.path(), "etcd")?;
        let log = scratch.path().join("etcd.log");
        let process = Process::spawn("etcd", &mut flags.command(etcd), &log)?;
        let this = Self { flags, process, ctl: ctl.to_owned() };
        eventually("an answer of etcd", BOUND, || this.ctl(&["get", "a"]).ok())?;
        for n in 0..40 {
            this.ctl(&["put", &format!("key {}", n % 15), &format!("value {n}")])?;
        }
        this.ctl(&["compact", "20"])?;
        this.ctl(&["del", "key 3"])?;
        this.ctl(&["put", "key 4", "the last"])?;
        Ok(this)
    }

    fn ctl(&self, args: &[&str]) -> Outcome<String> {
        etcdctl(&self.ctl, &self.flags.client_url(), args)
    }
}

/// All keys with their revisions, versions and values, at a revision.
fn keys(ctl: &Path, url: &str, revision: u64) -> Outcome<(u64, Value)> {
    let revision = format!("--rev={revision}");
    let answer = etcdctl(ctl, url, &["get", "", "--prefix", &revision, "-w", "json"])?;
    let mut answer: Value = serde_json::from_str(&answer)?;
    let latest = answer["header"]["revision"].as_u64();
    Ok((latest.ok_or_else(|| Failure::new("no revision"))?, answer["kvs"].take()))
}

#[test]
fn a_cluster_restored_from_an_etcd_serves_every_key_at_its_revision() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("restore from etcd", |scratch| {
        let etcd = Etcd::start(scratch, &etcd, &ctl)?;
        let backup = scratch.path().join("backup.db");
        let backup = text(&backup);
        let saved = prints(&["save", backup, "--endpoints", &etcd.flags.client_url()])?;
        assert_eq!(saved, format!("Snapshot saved at {backup}\n"));
        let expected: Vec<_> = [0, 20, 30, 41]
            .into_iter()
            .map(|revision| keys(&ctl, &etcd.flags.client_url(), revision))
            .collect::<Outcome<_>>()?;
        assert_eq!(expected[0].1.as_array().map(Vec::len), Some(14), "it has keys");
        drop(etcd);

        let mut cluster = Cluster::prepare(scratch.path(), 3, &[], &server_binary()?)?;
        for member in &cluster.members {
            prints(&restore_flags(backup, &member.flags, &member.flags.peer_url()))?;
        }
        cluster.start_all()?;
        let same = |member: &Member| -> Outcome {
            for (at, expected) in [0, 20, 30, 41].into_iter().zip(&expected) {
                let found = keys(&ctl, &member.flags.client_url(), at)?;
                assert_eq!(&found, expected, "{} at revision {at}", member.flags.name);
            }
            Ok(())
        };
        cluster.members.iter().try_for_each(same)?;

        // A fourth member joins, which gets the backup from the others.
        let mut fourth = Flags::new(scratch.path(), "m4")?;
        let add = ["member", "add", "m4", "--peer-urls", &fourth.peer_url()];
        eventually("a member to be added", BOUND, || {
            // Refused until the members have been connected for a while.
            etcdctl(&ctl, &cluster.endpoints(), &add).ok()
        })?;
        fourth.initial_cluster =
            format!("{},{}", cluster.members[0].flags.initial_cluster, fourth.as_initial());
        fourth.initial_cluster_state = "existing";
        let mut fourth = Member::new(scratch, fourth)?;
        fourth.start()?;
        same(&fourth)?;
        cluster.members.push(fourth);

        // All of them are killed, and go on with what was written since.
        let put = etcdctl(&ctl, &cluster.endpoints(), &["put", "new", "one"])?;
        assert_eq!(put, "OK\n");
        for member in &mut cluster.members {
            member.kill();
        }
        cluster.start_all()?;
        for member in &cluster.members {
            let (revision, found) = keys(&ctl, &member.flags.client_url(), 0)?;
            assert_eq!(revision, expected[0].0 + 1);
            assert_eq!(found.as_array().map(Vec::len), Some(15));
        }
        Ok(())
    });
}

/// Follows the advice that `etcd_data.rs` gives when oarlock is started on an etcd's directory.
#[test]
fn data_of_an_etcd_comes_over_in_both_ways_that_are_named() {
    let (Some(etcd), Some(ctl)) = (require("etcd"), require("etcdctl")) else { return };
    scenario("move from etcd", |scratch| {
        let mut etcd = Etcd::start(scratch, &etcd, &ctl)?;
        let expected = keys(&ctl, &etcd.flags.client_url(), 0)?;
        let saved = scratch.path().join("backup.db");
        etcd.ctl(&["snapshot", "save", text(&saved)])?;
        etcd.process.terminate()?;
        etcd.process.wait(BOUND)?;

        let mut wrong = Member::new(scratch, Flags { name: "wrong".into(), ..etcd.flags.clone() })?;
        wrong.flags.initial_cluster = wrong.flags.as_initial();
        let status = wrong.spawn()?.wait(BOUND)?;
        let log = wrong.log_text();
        let db = etcd.flags.data_dir.join("member/snap/db");
        assert_eq!(status.code(), Some(EX_USAGE), "{log}");
        assert!(log.contains("etcdctl snapshot save backup.db"), "{log}");
        let copied = format!("oarlock snapshot restore {} --skip-hash-check", db.display());
        assert!(log.contains(&copied), "{log}");

        let (code, last) = fails(&["restore", text(&db), "--data-dir", "never"])?;
        assert_eq!((code, &last["kind"]), (EX_DATAERR, &"damaged".into()));
        assert!(last["help"].to_string().contains("--skip-hash-check"), "{last}");
        for (name, backup, extra) in
            [("saved", &saved, None), ("copied", &db, Some("--skip-hash-check"))]
        {
            let mut member = Member::new(scratch, Flags::new(scratch.path(), name)?)?;
            let peer_url = member.flags.peer_url();
            let mut args = restore_flags(text(backup), &member.flags, &peer_url);
            args.extend(extra);
            prints(&args)?;
            member.start()?;
            assert_eq!(keys(&ctl, &member.flags.client_url(), 0)?, expected, "{name}");
        }
        Ok(())
    });
}

#[test]
fn a_backup_of_oarlock_is_told_and_restored_as_by_etcd() {
    let Some(ctl) = require("etcdctl") else { return };
    scenario("backup of oarlock", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let url = member.flags.client_url();
        let levels = || member.metric("oarlock_machine_level").is_ok_and(|level| level >= 1.0);
        eventually("machine level 1", BOUND, || levels().then_some(()))?;
        for n in 0..10 {
            etcdctl(&ctl, &url, &["put", "a", &n.to_string()])?;
        }
        let path = scratch.path().join("backup.db");
        let backup = text(&path);
        fs::write(&path, "an older backup")?;
        prints(&["save", backup, "--endpoints", url.trim_start_matches("http://")])?;
        assert_eq!(fs::metadata(&path)?.permissions().mode() & 0o777, 0o600);
        assert!(!path.with_extension("db.part").exists());

        let peer_url = member.flags.peer_url();
        let (code, last) = fails(&["save", backup, "--endpoints", &peer_url])?;
        assert!(code == EX_IOERR && last["help"].to_string().contains("not a peer URL"), "{last}");
        let database = path.with_extension("copy");
        let bytes = fs::read(&path)?;
        fs::write(&database, &bytes[..bytes.len() - 32])?;
        let told = snapshot(&["status", text(&database)])?;
        let told = (told.status.success(), String::from_utf8_lossy(&told.stderr).into_owned());
        assert!(told.0 && told.1.contains("has no checksum"), "{told:?}");

        // The same fields as etcd's tools, of which 3.4 and 3.5 count all entries as keys.
        let ours: Value = serde_json::from_str(&prints(&["status", backup, "-w", "json"])?)?;
        assert_eq!((&ours["revision"], &ours["totalKey"]), (&11.into(), &1.into()));
        let theirs = etcdctl(&ctl, &url, &["snapshot", "status", backup, "-w", "json"])?;
        let theirs: Value = serde_json::from_str(&theirs)?;
        for field in ["hash", "revision", "totalSize"] {
            assert_eq!(ours[field], theirs[field], "{field}");
        }
        let simple = prints(&["status", backup])?;
        let theirs = etcdctl(&ctl, &url, &["snapshot", "status", backup])?;
        let parts = |line: &str| line.trim().split(", ").map(str::to_owned).collect::<Vec<_>>();
        let (ours, theirs) = (parts(&simple), parts(&theirs));
        assert_eq!((ours.len(), &ours[2]), (theirs.len(), &"1".to_owned()));
        assert_eq!((&ours[..2], &ours[3]), (&theirs[..2], &theirs[3]));
        let table = prints(&["status", backup, "--write-out=table"])?;
        let theirs = etcdctl(&ctl, &url, &["snapshot", "status", backup, "-w", "table"])?;
        let without_keys = |table: &str| -> Vec<String> {
            let cells = table.lines().map(|line| line.split('|').map(str::to_owned));
            let cells = cells.map(|line| line.enumerate().filter(|(at, _)| *at != 3));
            cells.map(|line| line.map(|(_, cell)| cell).collect()).collect()
        };
        assert_eq!(without_keys(&table), without_keys(&theirs), "{table}{theirs}");

        // Clients that know later revisions read all keys again.
        etcdctl(&ctl, &url, &["put", "a", "after the backup"])?;
        drop(member);
        let mut restored = Member::new(scratch, Flags::new(scratch.path(), "m2")?)?;
        let peer_url = restored.flags.peer_url();
        let mut args = restore_flags(backup, &restored.flags, &peer_url);
        args.extend(["--bump-revision", "1000", "--mark-compacted"]);
        prints(&args)?;
        restored.start()?;
        let url = restored.flags.client_url();
        assert_eq!(etcdctl(&ctl, &url, &["get", "a"])?, "a\n9\n");
        assert_eq!(keys(&ctl, &url, 0)?.0, 1011);
        let missed = etcdctl(&ctl, &url, &["watch", "a", "--rev=13"]).err();
        let missed = missed.map(|failure| failure.to_string()).unwrap_or_default();
        assert!(missed.contains("required revision has been compacted"), "{missed}");
        Ok(())
    });
}

#[test]
fn what_cannot_be_saved_or_restored_changes_nothing_and_says_why() {
    scenario("refused backups", |scratch| {
        let path = |name: &str| scratch.path().join(name).to_str().expect("text").to_owned();
        let (backup, data) = (path("backup.db"), path("data"));
        fs::write(&backup, "an older backup")?;
        let (code, last) = fails(&["save", &backup, "--endpoints", "127.0.0.1:1"])?;
        assert_eq!((code, &last["kind"]), (EX_IOERR, &"io".into()), "{last}");
        assert_eq!(fs::read_to_string(&backup)?, "an older backup");
        assert!(!Path::new(&path("backup.db.part")).exists());
        assert_eq!(fails(&["save", &backup, "--endpoints", "a:1,b:1"])?.0, EX_USAGE);

        let long = "0".repeat(512);
        for (content, expected) in
            [("", EX_DATAERR), ("an older backup", EX_DATAERR), (&*long, EX_DATAERR)]
        {
            fs::write(&backup, content)?;
            let (code, last) = fails(&["restore", &backup, "--data-dir", &data])?;
            assert_eq!(code, expected, "{last}");
            assert_eq!(last["file"], backup.as_str());
            assert!(!Path::new(&data).exists(), "nothing was written");
            assert_eq!(fails(&["status", &backup])?.0, EX_DATAERR);
        }
        assert_eq!(fails(&["restore", &path("none"), "--data-dir", &data])?.0, EX_USAGE);
        for wrong in [
            &["--bump-revision", "5", "--mark-compacted=false"][..],
            &["--bump-revision=0", "--mark-compacted"],
            &["--name", "a", "--initial-cluster", "b=http://127.0.0.1:2380"],
            &[
                "--initial-advertise-peer-urls",
                "http://127.0.0.1:2381",
                "--initial-cluster",
                "default=http://127.0.0.1:2380",
            ],
        ] {
            let args = [&["restore", &backup, "--data-dir", &data], wrong].concat();
            assert_eq!(fails(&args)?.0, EX_USAGE, "{wrong:?}");
        }
        fs::create_dir(&data)?;
        fs::write(Path::new(&data).join("file"), "something")?;
        let (code, last) = fails(&["restore", &backup, "--data-dir", &data])?;
        assert_eq!(code, EX_USAGE);
        assert!(last["error"].to_string().contains("not empty"), "{last}");
        Ok(())
    });
}

#[test]
fn a_restore_names_a_compressed_file_takes_a_new_volume_and_warns_of_the_quota() {
    scenario("ordinary restores", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        member.client()?.put("key", &"v".repeat(2000))?;
        let [backup, packed, volume] =
            ["backup", "packed", "volume"].map(|it| scratch.path().join(it));
        prints(&["save", text(&backup), "--endpoints", &member.flags.client_url()])?;
        let mut gzip =
            flate2::write::GzEncoder::new(fs::File::create(&packed)?, Default::default());
        std::io::copy(&mut fs::File::open(&backup)?, &mut gzip)?;
        gzip.finish()?;
        let (code, last) = fails(&["restore", text(&packed), "--data-dir", text(&volume)])?;
        assert!(code == EX_USAGE && last["error"].to_string().contains("with gzip"), "{last}");

        fs::create_dir_all(volume.join("lost+found"))?;
        let quota = "--quota-backend-bytes=2000";
        let restored = snapshot(&["restore", text(&backup), "--data-dir", text(&volume), quota])?;
        let log = String::from_utf8_lossy(&restored.stderr);
        assert!(restored.status.success() && log.contains("more than the quota of 2000"), "{log}");
        member.flags.extra = vec![quota.to_owned()];
        member.spawn()?.wait_for_log("so puts will be refused", BOUND)
    });
}

/// A pipe without a writer holds the restore up before it has read a byte.
#[test]
fn no_member_starts_while_a_backup_is_read_and_a_pipe_is_refused() {
    scenario("restore from a pipe", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        let (pipe, dir) = (scratch.path().join("pipe"), member.flags.data_dir.clone());
        assert!(Command::new("mkfifo").arg(&pipe).status()?.success());
        let mut command = Command::new(server_binary()?);
        command.env_clear().args(["snapshot", "restore", text(&pipe), "--data-dir", text(&dir)]);
        let mut restore = Process::spawn("restore", &mut command, &pipe.with_extension("log"))?;
        eventually("the mark", BOUND, || dir.join("restore.unfinished").exists().then_some(()))?;
        assert_eq!(member.spawn()?.wait(BOUND)?.code(), Some(EX_DATAERR));

        let _writer = fs::File::options().write(true).open(&pipe)?;
        let (status, said) = (restore.wait(BOUND)?, restore.log_text());
        assert!(status.code() == Some(EX_USAGE) && said.contains("not a regular file"), "{said}");
        assert!(!dir.exists(), "a refused restore has left its directory");
        Ok(())
    });
}

#[test]
fn a_restore_warns_that_it_does_not_read_the_variable_of_the_data_dir() {
    scenario("restore with a variable", |scratch| {
        for (flags, is_warned) in [(&[][..], true), (&["--data-dir", "other"], false)] {
            let mut command = Command::new(server_binary()?);
            command.current_dir(scratch.path()).env("ETCD_DATA_DIR", "data");
            let output = command.args(["snapshot", "restore", "backup"]).args(flags).output()?;
            let log = String::from_utf8_lossy(&output.stderr);
            assert_eq!(log.contains("give --data-dir to restore to data"), is_warned, "{log}");
        }
        Ok(())
    });
}

/// A killed restore leaves no files, a directory that is refused as unfinished, or a complete member.
#[test]
fn a_restore_that_is_killed_is_never_taken_for_a_member_without_data() {
    let Some(ctl) = require("etcdctl") else { return };
    scenario("killed restores", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        let url = member.flags.client_url();
        let value = "v".repeat(100_000);
        for n in 0..100 {
            etcdctl(&ctl, &url, &["put", &format!("key {n}"), &value])?;
        }
        let backup = scratch.path().join("backup.db");
        let backup = text(&backup);
        prints(&["save", backup, "--endpoints", &url])?;
        drop(member);

        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m2")?)?;
        let (peer_url, dir) = (member.flags.peer_url(), member.flags.data_dir.clone());
        let flags = member.flags.clone();
        let args = restore_flags(backup, &flags, &peer_url);
        let began = Instant::now();
        prints(&args)?;
        let whole = began.elapsed();
        let (mut nothing, mut unfinished, mut complete) = (0, 0, 0);
        for round in 0..48 {
            if round >= 24 && unfinished > 0 {
                break;
            }
            fs::remove_dir_all(&dir)?;
            let mut restore = Command::new(server_binary()?);
            restore.env_clear().arg("snapshot").args(&args);
            let mut restore = restore.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
            if round < 24 {
                thread::sleep(whole.mul_f64(f64::from(round) / 20.0));
            } else {
                // The machine's speed has changed, so that all timed kills have missed.
                while !dir.join("restore.unfinished").exists() && restore.try_wait()?.is_none() {
                    thread::yield_now();
                }
            }
            restore.kill()?;
            restore.wait()?;
            if fs::read_dir(&dir).map_or(0, Iterator::count) == 0 {
                nothing += 1;
                fs::create_dir_all(&dir)?;
                continue;
            }
            if dir.join("restore.unfinished").exists() {
                let status = member.spawn()?.wait(BOUND)?;
                let log = member.log_text();
                assert_eq!(status.code(), Some(EX_DATAERR), "round {round}: {log}");
                assert!(log.contains("has not finished"), "round {round}: {log}");
                assert_eq!(fails(&args)?.0, EX_DATAERR, "it is not taken up either");
                unfinished += 1;
                continue;
            }
            member.start()?;
            let names = ["get", "", "--prefix", "--keys-only"];
            let names = etcdctl(&ctl, &member.flags.client_url(), &names)?;
            let count = names.lines().filter(|line| line.starts_with("key ")).count();
            assert_eq!(count, 100, "round {round}");
            member.kill();
            complete += 1;
        }
        assert!(unfinished > 0, "{nothing} nothing, {unfinished} unfinished, {complete} complete");
        fs::remove_dir_all(&dir)?;
        prints(&args)?;
        member.start()
    });
}

/// An image ends with its own CRC, so a CRC of the whole would not tell these two apart.
#[test]
fn an_image_that_changes_but_keeps_its_length_is_refused() {
    struct InTurn(Vec<Vec<u8>>);
    impl SnapshotView for InTurn {
        fn write_to(&mut self, to: &mut dyn std::io::Write) -> std::io::Result<()> {
            to.write_all(&self.0.remove(0))
        }
    }
    let images = [10, 11].map(|revisions| {
        let (mut store, mut image) = (oarlock_kv::Store::default(), Vec::new());
        store.skip_revisions(revisions).expect("a small number");
        oarlock_etcd_api::snapshot_content(store).write_to(&mut image).expect("memory");
        image
    });
    assert_ne!(images[0], images[1]);
    assert_eq!(images[0].len(), images[1].len());

    let founders = oarlock_membership::Cluster::from_initial("t", &[("a", ["http://127.0.0.1:1"])]);
    let founders = founders.expect("a valid list");
    let id = founders.members().next().expect("one").id;
    let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
    let refused =
        bootstrap_from_backup(&mut log, &snapshots, id, &founders, &mut InTurn(images.into()));
    assert!(matches!(refused, Err(BootError::BackupChanges)), "{refused:?}");
}
