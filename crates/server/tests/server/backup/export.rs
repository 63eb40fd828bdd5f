//! Backups from the data directory of a stopped member.

use std::{fs, os::unix::fs::FileExt, path::Path, time::Duration};

use oarlock_tests::{
    Cluster, Flags, Member, Outcome, Scratch, etcdctl, eventually, require, scenario,
};
use oarlock_wal::{Batch, HardState, Options};

use super::{BOUND, copy, fails, files, keys, prints, restore_flags, text};
use crate::sysexits::{EX_DATAERR, EX_TEMPFAIL, EX_USAGE};

/// Exports `data_dir`, which must stay as it is, and starts a member from the backup. Returns it, and what the export
/// has printed.
fn export_and_restore(
    scratch: &Scratch,
    name: &str,
    data_dir: &Path,
    (export_flags, more_restore_flags): (&[&str], &[&str]),
) -> Outcome<(Member, String)> {
    let backup = scratch.path().join(format!("{name}.db"));
    let (backup, before) = (text(&backup), files(data_dir)?);
    let printed =
        prints(&[&["export", backup, "--data-dir", text(data_dir)], export_flags].concat())?;
    assert!(files(data_dir)? == before, "D7: the directory has changed");
    let mut member = Member::new(scratch, Flags::new(scratch.path(), name)?)?;
    let peer_url = member.flags.peer_url();
    prints(&[&restore_flags(backup, &member.flags, &peer_url), more_restore_flags].concat())?;
    member.start()?;
    Ok((member, printed))
}

#[test]
fn a_lost_root_password_costs_no_write() {
    let Some(ctl) = require("etcdctl") else { return };
    scenario("lost password", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.flags.extra = vec!["--snapshot-count=10".into()];
        member.start()?;
        let url = member.flags.client_url();
        let run = |line: &str| etcdctl(&ctl, &url, &line.split(' ').collect::<Vec<_>>());
        for n in 0..35 {
            member.client()?.put(&format!("key {}", n % 20), &n.to_string())?;
        }
        let snapshots = || fs::read_dir(member.flags.data_dir.join("member/snap")).ok()?.next();
        eventually("a snapshot", BOUND, snapshots)??;
        let granted = run("lease grant 3600")?;
        let lease = granted.split(' ').nth(1).unwrap_or_default();
        run(&format!("put leased yes --lease {lease}"))?;
        run("compact 10")?;
        let expected = keys(&ctl, &url, 20)?.1;
        eventually("the level for users", BOUND, || run("user add root:lost").ok())?;
        run("auth enable")?;
        run("--user=root:lost put last write")?;
        member.kill();

        let dir = &member.flags.data_dir;
        let (open, printed) =
            export_and_restore(scratch, "open", dir, (&[], &["--without-users"]))?;
        assert!(printed.starts_with("saved 22 keys at revision 38 to "), "{printed}");
        assert!(printed.contains("warning: another member"), "{printed}");
        let url = open.flags.client_url();
        assert_eq!(keys(&ctl, &url, 20)?, (38, expected));
        assert_eq!(open.client()?.get("last")?.expect("acknowledged").value, "write");
        let left = etcdctl(&ctl, &url, &["lease", "timetolive", lease, "--keys"])?;
        assert!(left.contains("attached keys([leased])"), "{left}");

        let (closed, _) = export_and_restore(scratch, "closed", dir, (&[], &[]))?;
        assert!(closed.client()?.get("last").is_err(), "the backup has the users");
        etcdctl(&ctl, &closed.flags.client_url(), &["--user=root:lost", "get", "last"]).map(drop)
    });
}

/// The commit index is not synced, so a power cut can leave an older one, and a torn batch behind it.
#[test]
fn writes_above_the_stored_commit_index_are_included_and_reported() {
    scenario("lagging commit index", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.start()?;
        member.client()?.put("early", "v")?;
        let commit = member.client()?.status()?.index;
        member.client()?.put("late", "v")?;
        member.kill();
        let log =
            Options::new().maintainer(false).open(member.flags.data_dir.join("member/wal"))?;
        let hard_state = Some(HardState { commit, ..log.hard_state() });
        let end = log.append(&Batch { hard_state, ..Batch::default() })?.lsn();
        let dir = scratch.path().join("crashed");
        copy(&member.flags.data_dir, &dir)?;
        let segment = dir.join("member/wal").join(end.segment().to_string());
        let segment = fs::OpenOptions::new().write(true).open(segment)?;
        segment.write_all_at(&[1], u64::from(end.offset()) + 8)?;

        let tail = format!("entries {} to {} are not known", commit + 1, log.last_index());
        let (all, printed) = export_and_restore(scratch, "all", &dir, (&[], &[]))?;
        assert!(all.client()?.get("late")?.is_some(), "D7: an acknowledged write is lost");
        assert!(printed.contains(&tail) && printed.contains("are included"), "{printed}");
        assert!(printed.contains("a torn write"), "{printed}");
        let discard = (&["--uncommitted-tail=discard"][..], &[][..]);
        let (some, printed) = export_and_restore(scratch, "some", &dir, discard)?;
        assert!(some.client()?.get("early")?.is_some());
        assert_eq!(some.client()?.get("late")?, None);
        assert!(printed.contains(&tail) && printed.contains("are left out"), "{printed}");
        Ok(())
    });
}

#[test]
fn the_output_shows_which_member_holds_most() {
    scenario("three logs", |scratch| {
        let mut cluster = Cluster::start(scratch, 3)?;
        let leader = cluster.leader(BOUND)?;
        let [behind, other] = [1, 2].map(|step| (leader + step) % 3);
        cluster.members[behind].kill();
        let client = cluster.client(leader)?;
        eventually("a write of two", BOUND, || client.put("acknowledged", "v").ok())?;
        cluster.members[other].kill();
        let impatient = cluster.members[leader].impatient_client(Duration::from_millis(300))?;
        impatient.put("in doubt", "v").expect_err("no majority");
        cluster.members[leader].kill();

        let mut ends = Vec::new();
        for (position, member) in cluster.members.iter().enumerate() {
            let (name, dir) = (format!("from-{position}"), &member.flags.data_dir);
            let (restored, printed) = export_and_restore(scratch, &name, dir, (&[], &[]))?;
            let (_, end) = printed.split_once("ends at index ").expect("the end of the log");
            let end: Vec<u64> = end.split_whitespace().take(4).flat_map(str::parse).collect();
            ends.push(((end[1], end[0]), restored.client()?.get("acknowledged")?.is_some()));
        }
        assert!(!ends[behind].1, "{ends:?}");
        let best = ends.iter().max_by_key(|(end, _)| *end);
        assert!(best.is_some_and(|(_, has_write)| *has_write), "{ends:?}");
        Ok(())
    });
}

#[test]
fn a_copy_is_exported_with_its_own_copy_of_the_log() {
    scenario("copied log", |scratch| {
        let [log, dir_copy, log_copy] =
            ["log", "dir copy", "log copy"].map(|it| scratch.path().join(it));
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        member.flags.extra = vec![format!("--wal-dir={}", text(&log))];
        member.start()?;
        member.client()?.put("k", "copied")?;
        member.kill();
        copy(&member.flags.data_dir, &dir_copy)?;
        copy(&log, &log_copy)?;
        export_and_restore(scratch, "original", &member.flags.data_dir, (&[], &[]))?;
        member.start()?;
        member.client()?.put("k", "later")?;

        let never = scratch.path().join("never.db");
        assert_eq!(fails(&["export", text(&never), "--data-dir", text(&dir_copy)])?.0, EX_USAGE);
        let before = files(&log_copy)?;
        let flags = (&["--wal-dir", text(&log_copy)][..], &[][..]);
        let (restored, _) = export_and_restore(scratch, "copy", &dir_copy, flags)?;
        assert_eq!(restored.client()?.get("k")?.expect("written").value, "copied");
        assert!(files(&log_copy)? == before);
        Ok(())
    });
}

#[test]
fn what_cannot_be_exported_leaves_the_older_backup_and_says_why() {
    scenario("refused exports", |scratch| {
        let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
        let (backup, dir) = (scratch.path().join("backup.db"), member.flags.data_dir.clone());
        fs::write(&backup, "an older backup")?;
        let refuses = |file: &Path, code, words: &str| {
            let (found, last) = fails(&["export", text(file), "--data-dir", text(&dir)])?;
            assert!(found == code && last.to_string().contains(words), "{words}: {last}");
            assert_eq!(fs::read_to_string(&backup)?, "an older backup");
            assert!(!backup.with_extension("db.part").exists());
            Outcome::Ok(())
        };
        refuses(&backup, EX_USAGE, "a member that has run")?;
        refuses(scratch.path(), EX_USAGE, "is a directory")?;
        assert!(!dir.exists());
        member.start()?;
        member.client()?.put("k", "a value to damage")?;
        refuses(&backup, EX_TEMPFAIL, "oarlock snapshot save")?;
        member.stop(BOUND)?;
        let segment = dir.join("member/wal/00000001.wal");
        refuses(&segment, EX_USAGE, "among the files of the member")?;

        let mut bytes = fs::read(&segment)?;
        let at = bytes.windows(9).position(|it| it == b"to damage").expect("in the first segment");
        bytes[at] ^= 1;
        fs::write(&segment, bytes)?;
        refuses(&backup, EX_DATAERR, "oarlock wal repair")
    });
}
