//! `oarlock wal repair` keeps what the snapshot of a member holds (W14), and a renamed snapshot is not lost (W24).

use std::{fs, os::unix::fs::FileExt, path::Path, process::Command, time::Duration};

use oarlock_tests::{Flags, Member, Outcome, Scratch, eventually, scenario};
use oarlock_wal::{Content, Options};

use crate::sysexits::EX_DATAERR;

const BOUND: Duration = Duration::from_mins(1);
const KEYS: usize = 60;
/// The offset of a segment's first sector with frames. It holds the metadata and the vote of a new member.
const FRAMES_START: u64 = 12_288;

/// A stopped member with one snapshot, and entries after it. Its log is in `log`.
fn written(scratch: &Scratch, log: &Path) -> Outcome<Member> {
    let mut member = Member::new(scratch, Flags::new(scratch.path(), "m1")?)?;
    member.flags.extra = vec!["--snapshot-count=40".into(), format!("--wal-dir={}", log.display())];
    member.start()?;
    let client = member.client()?;
    for key in 0..KEYS {
        client.put(&format!("k{key}"), "v")?;
    }
    eventually("a snapshot", BOUND, || Options::new().open_read_only(log).ok()?.snapshot())?;
    member.stop(BOUND)?;
    Ok(member)
}

fn erase(log: &Path, offset: u64, len: u64) -> Outcome {
    let file = fs::File::options().write(true).open(log.join("00000001.wal"))?;
    Ok(file.write_all_at(&vec![0; len as usize], offset)?)
}

fn run(args: &[&str], dir: &Path, code: i32, words: &str) -> Outcome {
    let output = Command::new(env!("CARGO_BIN_EXE_oarlock")).args(args).arg(dir).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    assert!(output.status.code() == Some(code) && text.contains(words), "W14: {words}: {text}");
    Ok(())
}

fn serves_all_keys(member: &mut Member) -> Outcome {
    member.start()?;
    assert_eq!(member.client()?.prefix("k")?.kvs.len(), KEYS, "W14");
    member.client()?.put("after", "v")?;
    Ok(())
}

#[test]
fn a_member_loses_nothing_with_the_first_sectors_of_its_log() {
    scenario("early damage", |scratch| {
        let log = scratch.path().join("disk/log");
        let mut member = written(scratch, &log)?;
        let dir = member.flags.data_dir.clone();
        erase(&log, FRAMES_START, 2048)?;

        let (snapshots, aside) = (dir.join("member/snap"), scratch.path().join("aside"));
        fs::rename(&snapshots, &aside)?;
        run(
            &["wal", "repair", "--apply", "--accept-loss"],
            &dir,
            EX_DATAERR,
            "no intact snapshot",
        )?;
        fs::rename(&aside, &snapshots)?;

        run(&["wal", "repair", "--apply"], &log, 0, "lost: nothing")?;
        let backup = scratch.path().join("backup.db").display().to_string();
        run(
            &["snapshot", "export", &backup, "--data-dir"],
            &dir,
            0,
            &format!("saved {KEYS} keys"),
        )?;
        serves_all_keys(&mut member)
    });
}

#[test]
fn a_snapshot_whose_mark_is_destroyed_is_found_by_its_file() {
    scenario("a lost mark", |scratch| {
        let log = scratch.path().join("disk/log");
        let mut member = written(scratch, &log)?;
        let mut records = Options::new().dump(&log)?.flatten();
        let mark = records.find(|it| matches!(it.content, Content::Compact(_))).expect("written");
        erase(&log, mark.lsn.offset().into(), mark.len)?;
        erase(&log, FRAMES_START + 1024, 512)?;
        let dir = &member.flags.data_dir;
        run(&["wal", "repair", "--apply"], dir, EX_DATAERR, "possibly lost")?;
        run(&["wal", "repair", "--apply", "--accept-loss"], dir, 0, "rebuild the log")?;
        serves_all_keys(&mut member)
    });
}

#[test]
fn a_log_is_not_rebuilt_without_the_metadata_of_its_member() {
    scenario("lost metadata", |scratch| {
        let log = scratch.path().join("disk/log");
        let member = written(scratch, &log)?;
        for record in Vec::from_iter(Options::new().dump(&log)?.flatten()) {
            if matches!(record.content, Content::Metadata { .. }) {
                erase(&log, record.lsn.offset().into(), record.len)?;
            }
        }
        let args = ["wal", "repair", "--apply", "--accept-loss"];
        run(&args, &member.flags.data_dir, EX_DATAERR, "nothing of the log can be kept")
    });
}

#[test]
fn tools_name_a_renamed_snapshot_and_a_start_takes_it_back() {
    scenario("renamed snapshot", |scratch| {
        let mut member = written(scratch, &scratch.path().join("log"))?;
        let dir = member.flags.data_dir.clone();
        run(&["rescue", "--data-dir"], &dir, 0, "")?; // its snapshot replaces the whole log
        for file in Vec::from_iter(fs::read_dir(dir.join("member/snap"))?.flatten()) {
            fs::rename(file.path(), file.path().with_extension("snap.broken"))?;
        }

        let named = ".snap.broken is intact";
        let backup = scratch.path().join("backup.db").display().to_string();
        run(&["wal", "verify"], &dir, 1, named)?;
        run(&["wal", "repair", "--apply"], &dir, 0, named)?;
        run(&["snapshot", "export", &backup, "--data-dir"], &dir, EX_DATAERR, named)?;
        run(&["rescue", "--dry-run", "--data-dir"], &dir, EX_DATAERR, named)?;
        assert!(member.start().is_ok(), "W24: {}", member.log_text());
        assert_eq!(member.client()?.prefix("k")?.kvs.len(), KEYS);

        member.kill();
        fs::remove_dir_all(dir.join("member/snap"))?;
        run(&["wal", "repair"], &dir, EX_DATAERR, "no snapshot reaches")?;

        let copy = scratch.path().join("copy");
        fs::create_dir(&copy)?;
        let files = fs::read_dir(dir.join("member/wal"))?.flatten();
        for file in files.filter(|file| file.path().extension().is_some_and(|it| it == "wal")) {
            fs::copy(file.path(), copy.join(file.file_name()))?;
        }
        run(&["wal", "repair"], &copy, 0, "nothing to repair")
    });
}
