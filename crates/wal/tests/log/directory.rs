//! The log in somebody else's process: its directory moves or vanishes, and its handles are dropped (W7, W10).

use std::assert_matches;
use std::path::Path;
use std::time::Duration;
use std::{env, fs, process, thread};

use oarlock_ports::wait_until;
use oarlock_wal::snapshot::SnapshotStore;
use oarlock_wal::{Batch, Error, Options, RealVfs, SnapshotMark, Vfs, Wal};

use crate::util::{SEGMENT_SIZE, all_entries, append, full_segment, small_entries};

/// Without the thread, which would add segments while a test moves, removes or plants files.
fn options() -> Options {
    Options::new().segment_size(SEGMENT_SIZE).maintainer(false)
}

fn fill(log: &Wal, segments: u64, term: u64) {
    for _ in 0..segments {
        append(log, &Batch::of(&full_segment(log.last_index() + 1, term)));
    }
}

/// The test runs itself in a child process, because the working directory belongs to all threads.
#[test]
fn logs_and_snapshots_stay_where_they_were_opened() {
    const CHILD: &str = "OARLOCK_TEST_CHILD";
    if env::var_os(CHILD).is_none() {
        let mut child = process::Command::new(env::current_exe().expect("this test"));
        child.args(["--exact", "directory::logs_and_snapshots_stay_where_they_were_opened"]);
        let output = child.env(CHILD, "1").output().expect("starts");
        let text = String::from_utf8_lossy(&output.stdout);
        return assert!(text.contains("1 passed"), "W10: {text}");
    }

    let tops = [(); 2].map(|()| tempfile::tempdir().expect("tempdir"));
    let opened = tops.each_ref().map(|top| {
        env::set_current_dir(top).expect("there");
        fs::create_dir("gone").expect("creates");
        let log = options().create("gone/../wal", b"").expect("creates");
        fs::remove_dir("gone").expect("removes");
        (
            log,
            SnapshotStore::open("snap").expect("creates"),
            options().follow("wal").expect("opens"),
        )
    });

    for (term, (log, snapshots, mut follow)) in (1..).zip(opened) {
        fill(&log, 4, term);
        snapshots.create(7, term).and_then(|writer| writer.commit()).expect("writes");
        while follow.poll().expect("its own log") != oarlock_wal::FollowEvent::Nothing {}
    }

    for (term, top) in (1..).zip(&tops) {
        let log = options().open(top.path().join("wal")).expect("opens");
        assert_eq!((log.last_index(), log.term(40).ok()), (40, Some(term)));
        let snapshots = SnapshotStore::open(top.path().join("snap")).expect("opens").list();
        assert!(matches!(snapshots[..], [one] if one.term == term), "{snapshots:?}");
    }
}

fn is_displaced(error: &Error) -> bool {
    match error {
        Error::Poisoned { cause } => is_displaced(cause),
        error => matches!(error, Error::Displaced { .. }),
    }
}

/// Moves `dir` away, and puts a copy in its place.
fn replace_by_copy(dir: &Path) {
    let old = dir.with_extension("old");
    fs::rename(dir, &old).and_then(|()| fs::create_dir(dir)).expect("moves");
    for file in fs::read_dir(old).expect("lists").flatten() {
        fs::copy(file.path(), dir.join(file.file_name())).expect("copies");
    }
}

#[test]
fn a_log_whose_files_lost_their_names_stops_acknowledging() {
    let mistakes: [fn(&Path); 5] = [
        |dir| fs::remove_dir_all(dir).expect("removes"),
        |dir| fs::rename(dir, dir.with_extension("moved")).expect("moves"),
        |dir| fs::remove_file(dir.join("00000001.wal")).expect("removes"),
        |dir| fs::remove_file(dir.join("LOCK")).expect("removes"),
        replace_by_copy,
    ];

    let top = tempfile::tempdir().expect("tempdir");
    let logs = (0..).zip(mistakes).map(|(number, mistake)| {
        let dir = top.path().join(number.to_string());
        let log = options().create(&dir, b"").expect("creates");
        append(&log, &Batch::of(&small_entries([1], 1)));
        mistake(&dir);
        log
    });
    let logs: Vec<_> = logs.collect();
    thread::sleep(Duration::from_secs(1)); // the window that W10 allows

    for (number, log) in logs.iter().enumerate() {
        let write =
            || log.append(&Batch::of(&small_entries([2], 1))).and_then(|ticket| log.wait(ticket));
        for ended in [write(), write()] {
            assert!(ended.as_ref().is_err_and(is_displaced), "W10: mistake {number}: {ended:?}");
        }
    }
}

#[test]
fn a_maintainer_notices_that_the_directory_of_an_idle_log_is_gone() {
    let top = tempfile::tempdir().expect("tempdir");
    let log = options().maintainer(true).create(top.path().join("wal"), b"").expect("creates");
    log.prepare().expect("prepares");
    fs::remove_dir_all(top.path().join("wal")).expect("removes");

    wait_until("the log to refuse writes", || {
        log.append(&Batch::default()).is_err_and(|error| is_displaced(&error))
    });
}

#[test]
fn a_log_changes_no_file_of_the_log_that_took_its_place() {
    type Change = fn(&Wal) -> Result<(), Error>;
    let changes: [Change; 3] = [
        |log| log.append(&Batch::of(&full_segment(21, 1))).map(drop),
        |log| log.prepare().map(drop),
        |log| log.release(21).map(drop),
    ];

    for change in changes {
        let top = tempfile::tempdir().expect("tempdir");
        let dir = top.path().join("wal");
        let first = options().create(&dir, b"").expect("creates");
        fill(&first, 2, 1);
        append(&first, &Batch::compact(SnapshotMark::new(20, 1, "")));
        fs::rename(&dir, top.path().join("moved")).expect("moves");
        let second = options().create(&dir, b"").expect("creates");
        fill(&second, 2, 2);
        let written = all_entries(&second);
        drop(second);
        let changed = change(&first);
        assert!(changed.as_ref().is_err_and(is_displaced), "W10: {changed:?}");
        drop(first);
        assert_eq!(all_entries(&options().verify(true).open(&dir).expect("whole")), written);
    }
}

#[test]
fn a_new_segment_replaces_no_file() {
    let dir = tempfile::tempdir().expect("tempdir");
    let log = options().create(&dir, b"").expect("creates");
    let foreign = dir.path().join("00000002.wal");
    fs::write(&foreign, "of another log").expect("writes");
    assert!(matches!(log.prepare(), Err(Error::NotPrepared { .. })), "W10");
    assert_eq!(fs::read_to_string(&foreign).expect("reads"), "of another log");
    fs::remove_file(foreign).expect("removes");
    log.prepare().expect("the name is free");
}

/// A loop of symbolic links makes every look at the path fail, as a lack of permission does, which root never has.
#[test]
fn a_check_that_fails_stops_nothing() {
    let top = tempfile::tempdir().expect("tempdir");
    let (real, link) = (top.path().join("real"), top.path().join("link"));
    fs::create_dir(&real).and_then(|()| std::os::unix::fs::symlink(&real, &link)).expect("links");
    let log = options().create(&link, b"").expect("creates");
    let looping = top.path().join("looping"); // a rename leaves no moment without the name
    std::os::unix::fs::symlink(&link, &looping)
        .and_then(|()| fs::rename(&looping, &link))
        .expect("loops");
    thread::sleep(Duration::from_millis(1100));
    append(&log, &Batch::of(&small_entries([1], 1)));
}

#[test]
fn dropping_the_last_handle_frees_the_log_at_once() {
    for _ in 0..5 {
        let dir = tempfile::tempdir().expect("tempdir");
        let log = Options::new().create(&dir, b"").expect("creates");
        drop(log.clone());
        append(&log, &Batch::of(&small_entries(1..=2, 1)));
        assert_matches!(Options::new().open(&dir), Err(Error::Locked { .. }));
        drop(log);
        let log = Options::new().open(&dir).expect("W7");
        assert_eq!((log.last_index(), &log.recovery().temporaries[..]), (2, &[][..]));
    }
}

#[test]
fn nothing_is_acknowledged_in_a_prepared_segment_that_has_lost_its_name() {
    for is_replaced in [false, true] {
        let top = tempfile::tempdir().expect("tempdir");
        let log = options().create(top.path(), b"").expect("creates");
        log.prepare().expect("prepares");
        let prepared = top.path().join("00000002.wal");
        let bytes = fs::read(&prepared).expect("it is prepared");
        fs::remove_file(&prepared).expect("removes");
        if is_replaced {
            fs::write(&prepared, bytes).expect("writes");
        }

        let mut acknowledged = 0;
        for first in [1, 11, 21] {
            match log
                .append(&Batch::of(&full_segment(first, 1)))
                .and_then(|ticket| log.wait(ticket))
            {
                Ok(()) => acknowledged = log.last_index(),
                Err(error) => assert!(is_replaced && is_displaced(&error), "{error:?}"),
            }
        }
        drop(log);

        let last = options().open(top.path()).map(|log| log.last_index());
        assert_eq!(last.ok(), Some(acknowledged), "W10");
    }
}

#[test]
fn a_deleted_directory_of_snapshots_is_made_again_but_not_its_parent() {
    let top = tempfile::tempdir().expect("tempdir");
    let dir = top.path().join("data/snap");
    let store = SnapshotStore::open(&dir).expect("creates");
    let save = |index| store.create(index, 1).and_then(|writer| writer.commit());
    let first = save(7).expect("writes").id;
    assert_eq!(store.lost(), []);

    fs::remove_dir_all(&dir).expect("removes");
    save(8).expect("W22: the directory is made again");
    assert_eq!(store.lost(), [first]);
    store.purge(8).expect("purges");
    assert_eq!(store.lost(), []);

    fs::remove_dir_all(top.path().join("data")).expect("removes");
    assert_eq!(store.lost(), [], "W22: no snapshot can be saved");
    assert!(save(9).is_err() && !top.path().join("data").exists(), "W22: the parent is back");
}

#[test]
fn a_directory_of_snapshots_that_is_deleted_before_its_sync_is_made_again() {
    let top = tempfile::tempdir().expect("tempdir");
    let dir = top.path().join("snap");
    let store = SnapshotStore::open(&dir).expect("creates");
    let save = |index| store.create(index, 1).and_then(|writer| writer.commit());
    save(7).expect("writes");
    save(8).expect("writes");

    fs::remove_dir_all(&dir).expect("removes");
    store.purge(8).expect_err("there is no directory to sync");

    save(9).expect("W22: a sync that never began has lost nothing");
}

#[test]
fn a_directory_of_snapshots_whose_file_system_is_gone_is_not_replaced() {
    let top = tempfile::tempdir().expect("tempdir");
    let other = tempfile::tempdir_in("/dev/shm").ok();
    let device = |dir: &Path| RealVfs.device(dir).expect("it exists");
    let Some(other) = other.filter(|other| device(other.path()) != device(top.path())) else {
        return oarlock_ports::skip("a second file system in /dev/shm");
    };

    // A link stands for the mount.
    let dir = top.path().join("snap");
    std::os::unix::fs::symlink(other.path(), &dir).expect("links");
    let store = SnapshotStore::open(&dir).expect("opens");
    store.create(7, 1).and_then(|writer| writer.commit()).expect("writes");

    fs::remove_file(&dir).expect("removes");
    assert!(store.create(8, 1).is_err() && !dir.exists(), "W22");
    fs::create_dir(&dir).expect("an empty mount point");
    assert!(store.create(8, 1).is_err() && store.lost().is_empty(), "W22");
}
