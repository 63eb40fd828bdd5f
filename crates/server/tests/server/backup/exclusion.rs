//! A restore beside a member that starts, and beside the other tools (S8).

use super::*;
use crate::sysexits::EX_TEMPFAIL;

/// Two founders, of which the first runs, and waits for the second.
fn waiting_founder(scratch: &Scratch, has_directory: bool) -> Outcome<Cluster> {
    let mut cluster = Cluster::prepare(scratch.path(), 2, &["--self-repair"], &server_binary()?)?;
    let first = &mut cluster.members[0];
    if has_directory {
        fs::create_dir(&first.flags.data_dir)?;
    }
    first.spawn()?.wait_for_log("waiting", BOUND)?;
    Ok(cluster)
}

/// A restore into `dir` that has begun, and waits for a writer of its `pipe`.
fn held_restore(pipe: &Path, dir: &Path) -> Outcome<Process> {
    assert!(Command::new("mkfifo").arg(pipe).status()?.success());
    let mut command = Command::new(server_binary()?);
    command.env_clear().args(["snapshot", "restore", text(pipe), "--data-dir", text(dir)]);
    let restore = Process::spawn("restore", &mut command, &pipe.with_extension("log"))?;

    eventually("the mark", BOUND, || dir.join("restore.unfinished").exists().then_some(()))?;
    Ok(restore)
}

/// Saves the backup of a member that has the key `boat`.
fn saved_backup(scratch: &Scratch) -> Outcome<PathBuf> {
    let mut source = Member::new(scratch, Flags::new(scratch.path(), "source")?)?;
    source.start()?;
    source.client()?.put("boat", "oarlock")?;

    let backup = scratch.path().join("backup.db");
    prints(&["save", text(&backup), "--endpoints", &source.flags.client_url()])?;
    Ok(backup)
}

#[test]
fn no_restore_begins_in_the_directory_of_a_waiting_member() {
    scenario("restore beside a founder", |scratch| {
        let mut cluster = waiting_founder(scratch, true)?;
        let dir = cluster.members[0].flags.data_dir.clone();

        let (code, last) = fails(&["restore", "never-read", "--data-dir", text(&dir)])?;
        assert_eq!(code, EX_TEMPFAIL, "S8: {last}");
        assert!(last.to_string().contains("flock"), "a wrapper may hold the lock: {last}");

        cluster.members[1].start()?;
        cluster.members[0].wait_healthy(BOUND)
    });
}

#[test]
fn a_waiting_member_creates_no_log_beside_a_restore() {
    scenario("founder beside a restore", |scratch| {
        let mut cluster = waiting_founder(scratch, true)?;
        let dir = cluster.members[0].flags.data_dir.clone();
        fs::rename(&dir, dir.with_extension("old"))?;
        let _restore = held_restore(&scratch.path().join("pipe"), &dir)?;

        cluster.members[1].spawn()?;
        let founder = cluster.members[0].process()?;
        let has_log = || dir.join("member").exists();
        eventually("an end", BOUND, || (founder.ended().is_some() || has_log()).then_some(()))?;
        assert!(!has_log(), "S8: the member writes beside a restore");
        assert_eq!(founder.wait(BOUND)?.code(), Some(EX_DATAERR), "{}", founder.log_text());
        Ok(())
    });
}

#[test]
fn a_member_that_has_waited_through_a_restore_serves_it_at_its_next_start() {
    scenario("founder after a restore", |scratch| {
        let backup = saved_backup(scratch)?;
        let mut cluster = waiting_founder(scratch, false)?;
        let dir = cluster.members[0].flags.data_dir.clone();
        let mut alone = cluster.members[0].flags.clone();
        alone.initial_cluster = alone.as_initial();
        prints(&restore_flags(text(&backup), &alone, &alone.peer_url()))?;

        let restored = files(&dir)?;
        cluster.members[1].spawn()?;
        let founder = cluster.members[0].process()?;
        assert_eq!(founder.wait(BOUND)?.code(), Some(EX_TEMPFAIL), "{}", founder.log_text());
        assert_eq!(files(&dir)?, restored);

        cluster.members[1].kill();
        cluster.members[0].start()?;
        assert!(cluster.client(0)?.get("boat")?.is_some());
        Ok(())
    });
}

/// An etcd, or an earlier release, takes no lock.
#[test]
fn a_failed_restore_removes_only_what_it_has_made() {
    scenario("files beside a restore", |scratch| {
        let [pipe, dir] = ["pipe", "data"].map(|name| scratch.path().join(name));
        let mut restore = held_restore(&pipe, &dir)?;
        let foreign = dir.join("member/file");
        fs::create_dir(dir.join("member"))?;
        fs::write(&foreign, "acknowledged")?;

        let _writer = fs::File::options().write(true).open(&pipe)?;
        assert!(!restore.wait(BOUND)?.success());
        let left: Vec<_> = files(&dir).unwrap_or_default().into_keys().collect();
        assert_eq!(left, [foreign], "S8");
        Ok(())
    });
}

#[test]
fn no_tool_takes_an_unfinished_restore_for_a_member() {
    scenario("tools after a restore", |scratch| {
        let backup = saved_backup(scratch)?;
        let dir = scratch.path().join("data");
        prints(&["restore", text(&backup), "--data-dir", text(&dir)])?;
        fs::write(dir.join("restore.unfinished"), "")?;

        let before = files(&dir)?;
        for line in [
            "wal verify data",
            "wal verify data/member/wal",
            "wal repair --apply data",
            "rescue --data-dir data",
            "snapshot export out.db --data-dir data",
            "check-config --data-dir data",
        ] {
            let mut command = Command::new(server_binary()?);
            command.env_clear().current_dir(scratch.path()).args(line.split(' '));
            assert_eq!(command.output()?.status.code(), Some(EX_DATAERR), "{line}");
        }
        assert_eq!(files(&dir)?, before);
        Ok(())
    });
}
