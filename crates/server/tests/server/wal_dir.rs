//! `--wal-dir` (S5).

use std::{fs, os::unix::fs::symlink, path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Member, Outcome, Scratch, scenario};

use crate::sysexits::EX_USAGE;

const BOUND: Duration = Duration::from_secs(20);

fn give(member: &mut Member, wal_dir: &Path) {
    member.flags.extra = vec![format!("--wal-dir={}", wal_dir.display())];
}

/// A member that has written the key `name`, and was killed.
fn written(scratch: &Scratch, name: &str, wal_dir: Option<&Path>) -> Outcome<Member> {
    let mut member = Member::new(scratch, Flags::new(scratch.path(), name)?)?;
    if let Some(dir) = wal_dir {
        give(&mut member, dir);
    }
    member.start()?;
    member.client()?.put(name, "v")?;
    member.kill();
    Ok(member)
}

fn serves(member: &mut Member) -> Outcome {
    member.start()?;
    assert!(member.client()?.get(&member.flags.name)?.is_some(), "S5: its key is gone");
    member.kill();
    Ok(())
}

fn is_refused(member: &mut Member, text: &str) -> Outcome {
    let ended = member.spawn()?.wait(BOUND / 4).ok().and_then(|status| status.code());
    let log = member.log_text();
    assert_eq!(ended, Some(EX_USAGE), "S5: {log}");
    assert!(log.lines().last().is_some_and(|last| last.contains(text)), "S5: {log}");
    Ok(())
}

#[test]
fn the_log_is_in_its_directory_and_is_found_without_the_flag_and_after_a_move() {
    scenario("wal-dir", |scratch| {
        let [disk, moved] = ["disk/log", "moved"].map(|name| scratch.path().join(name));
        fs::create_dir_all(disk.join("lost+found"))?;
        let mut member = written(scratch, "m1", Some(&disk))?;
        assert!(oarlock_wal::Options::new().exists(&disk)?);
        serves(&mut member)?;
        assert!(!member.log_text().contains("does not belong to the log"), "{}", member.log_text());
        member.flags.extra.clear();
        serves(&mut member)?;

        fs::rename(&disk, &moved)?;
        is_refused(&mut member, "does not hold the log of")?;
        give(&mut member, &moved);
        serves(&mut member)?;

        fs::create_dir(&disk)?;
        fs::copy(moved.join("wal-dir.id"), disk.join("wal-dir.id"))?;
        give(&mut member, &disk);
        is_refused(&mut member, "One is a copy")
    });
}

#[test]
fn the_data_directory_may_be_the_directory_of_the_log_too() {
    scenario("same wal-dir", |scratch| {
        let data_dir = Flags::new(scratch.path(), "m1")?.data_dir;
        serves(&mut written(scratch, "m1", Some(&data_dir))?)
    });
}

#[test]
fn a_log_and_a_data_directory_that_do_not_belong_together_are_refused() {
    scenario("foreign wal-dir", |scratch| {
        let [own, other, empty] = ["own", "other", "empty"].map(|name| scratch.path().join(name));
        let mut member = written(scratch, "m1", Some(&own))?;
        written(scratch, "m2", Some(&other))?;
        fs::create_dir(&empty)?; // a disk that is not mounted
        for (dir, text) in
            [(&empty, "does not hold the log of"), (&other, "m2.oarlock, and not of")]
        {
            give(&mut member, dir);
            is_refused(&mut member, text)?;
        }
        assert_eq!(fs::read_dir(&empty)?.count(), 0);
        give(&mut member, &own);
        serves(&mut member)?;

        fs::remove_dir_all(&member.flags.data_dir)?;
        is_refused(&mut member, "holds a log that does not belong to")?;
        assert!(!member.flags.data_dir.exists());
        Ok(())
    });
}

#[test]
fn an_existing_log_is_moved_as_the_error_says() {
    scenario("later wal-dir", |scratch| {
        let mut member = written(scratch, "m1", None)?;
        let (usual, disk) = (member.flags.data_dir.join("member/wal"), scratch.path().join("disk"));
        give(&mut member, &usual);
        serves(&mut member)?;
        give(&mut member, &disk);
        is_refused(&mut member, "replace that directory by a link")?;
        fs::rename(&usual, &disk)?;
        symlink(&disk, &usual)?;
        serves(&mut member)?;
        assert!(disk.join("wal-dir.id").exists(), "they are a pair from now on");
        Ok(())
    });
}

#[test]
fn a_first_start_that_crashed_at_any_step_is_repeated() {
    for steps in [&["disk"][..], &["disk", "member"]] {
        scenario("interrupted wal-dir", |scratch| {
            let data_dir = Flags::new(scratch.path(), "m1")?.data_dir;
            for step in steps {
                let dir = if *step == "disk" { scratch.path() } else { &data_dir }.join(step);
                fs::create_dir_all(&dir)?;
                fs::write(dir.join("wal-dir.id"), "1234\n")?;
                fs::write(dir.join("wal-dir.new"), "")?;
            }
            serves(&mut written(scratch, "m1", Some(&scratch.path().join("disk")))?)
        });
    }
}

#[test]
fn a_restore_writes_the_log_into_a_directory_that_holds_none() {
    scenario("restored wal-dir", |scratch| {
        let [old, new] = ["old", "new"].map(|name| scratch.path().join(name));
        let mut member = written(scratch, "m1", Some(&old))?;
        let snapshot = |words: &[&str]| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_oarlock"));
            let output = command.current_dir(scratch.path()).arg("snapshot").args(words).output();
            output.map(|output| output.status.code())
        };

        member.start()?;
        let (clients, peers) = (member.flags.client_url(), member.flags.peer_url());
        assert_eq!(snapshot(&["save", "backup", "--endpoints", &clients])?, Some(0));
        member.kill();

        let restore = |wal_dir| {
            let own = ["--name=m1", "--initial-advertise-peer-urls", &peers, "--wal-dir", wal_dir];
            snapshot(&[&["restore", "backup", "--data-dir=restored"], &own[..]].concat())
        };
        assert_eq!(restore("old")?, Some(EX_USAGE));
        assert_eq!(restore("new")?, Some(0));

        member.flags.data_dir = scratch.path().join("restored");
        is_refused(&mut member, "m1.oarlock, and not of")?;
        give(&mut member, &new);
        serves(&mut member)
    });
}

#[test]
fn a_copy_of_a_data_directory_keeps_off_the_log_of_the_original() {
    scenario("copied wal-dir", |scratch| {
        let run = |program: &str, words: &[&str]| {
            let output = Command::new(program).current_dir(scratch.path()).args(words).output();
            output.map(|output| output.status.code())
        };
        let mut member = written(scratch, "m1", Some(&scratch.path().join("log")))?;
        // The log follows a data directory that is moved.
        let original = scratch.path().join("original");
        fs::rename(&member.flags.data_dir, &original)?;
        (member.flags.data_dir, member.flags.extra) = (original.clone(), Vec::new());
        serves(&mut member)?;

        assert_eq!(
            [run("cp", &["-a", "original", "copy"])?, run("cp", &["-a", "log", "log2"])?],
            [Some(0); 2]
        );
        for words in [&["rescue", "--data-dir=copy"][..], &["wal", "repair", "copy"]] {
            assert_eq!(run(env!("CARGO_BIN_EXE_oarlock"), words)?, Some(EX_USAGE), "S5: {words:?}");
        }
        member.flags.data_dir = scratch.path().join("copy");
        is_refused(&mut member, "copy the log too")?;
        give(&mut member, &scratch.path().join("log2"));
        member.start()?;
        member.client()?.put("copy", "v")?;
        member.kill();

        (member.flags.data_dir, member.flags.extra) = (original, Vec::new());
        member.start()?;
        assert_eq!(member.client()?.prefix("")?.kvs.len(), 1, "S5: the copy wrote here");
        Ok(())
    });
}
