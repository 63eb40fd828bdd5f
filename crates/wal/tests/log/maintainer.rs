//! A log has one thread for its maintenance, from its opening until its close (W21).
//!
//! Tests that count threads run in a child process, where no other test has a log.

use std::assert_matches;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use oarlock_ports::poll;
use oarlock_wal::testing::SimDisk;
use oarlock_wal::{Batch, Error, Options};

use crate::confined::in_child;
use crate::util::{DIR, FRAMES_START, SEGMENT_SIZE, append, options, reopen, small_entries};

const TIMEOUT: Duration = Duration::from_secs(20);

fn on_real_disk() -> Options {
    Options::new().segment_size(SEGMENT_SIZE)
}

fn alone(test: fn()) {
    let Some(()) = oarlock_ports::require_proc() else { return };
    in_child("W21", Command::new("/proc/self/exe"), test);
}

fn threads() -> usize {
    fs::read_dir("/proc/self/task").expect("lists").count()
}

/// The kernel lists a thread for a moment after it was joined.
#[track_caller]
fn assert_threads(expected: usize) {
    poll(Duration::from_secs(5), || (threads() <= expected).then_some(()));
    assert_eq!(threads(), expected, "W21");
}

#[test]
fn with_the_defaults_old_damage_at_the_end_is_not_taken_for_a_torn_tail() {
    let [dir, copy] = [(); 2].map(|()| tempfile::tempdir().expect("tempdir"));
    let log = on_real_disk().create(&dir, b"").expect("creates");
    log.wait(log.push(1, 0, "acknowledged").expect("appends").1).expect("syncs");

    // The copy is what a kill would leave, without the entry.
    let open_damaged_copy = || {
        let mut bytes = fs::read(dir.path().join("00000001.wal")).expect("reads");
        let at = bytes[FRAMES_START..].windows(12).position(|it| it == b"acknowledged");
        bytes[FRAMES_START + at.expect("written")..].fill(0);
        fs::write(copy.path().join("00000001.wal"), bytes).expect("writes");
        on_real_disk().open_read_only(&copy).map(|log| log.last_index())
    };

    let is_corrupt = || matches!(open_damaged_copy(), Err(Error::Corrupt { .. }));
    let refusal = poll(TIMEOUT, || is_corrupt().then_some(()));
    assert!(refusal.is_some(), "W21: {:?}", open_damaged_copy());
}

#[test]
fn a_log_has_one_thread_until_it_is_closed_or_dropped() {
    alone(|| {
        let (dir, others) = (tempfile::tempdir().expect("tempdir"), threads());
        let log = on_real_disk().create(&dir, b"").expect("creates");
        assert_threads(others + 1);

        drop(log.clone());
        assert_threads(others + 1);

        let _clone = log.clone();
        log.close().expect("closes");
        assert_threads(others);

        let log = on_real_disk().open(&dir).expect("opens");
        assert_matches!(on_real_disk().open(&dir), Err(Error::Locked { .. }));
        assert_threads(others + 1);
        drop(log);
        assert_threads(others);

        fs::write(dir.path().join("00000001.wal"), "damaged").expect("writes");
        assert_matches!(on_real_disk().open(&dir), Err(Error::Corrupt { .. }));
        assert_threads(others);
    });
}

#[test]
fn a_log_that_is_simulated_or_told_so_has_a_thread_only_on_request() {
    alone(|| {
        let (dir, others) = (tempfile::tempdir().expect("tempdir"), threads());
        let _simulated = options(&SimDisk::new()).create(DIR, b"").expect("creates");
        let _told = on_real_disk().maintainer(false).create(&dir, b"").expect("creates");
        assert_threads(others);

        let asked = Options::new().maintainer(true).vfs(Arc::new(SimDisk::new()));
        let _log = asked.segment_size(SEGMENT_SIZE).create(DIR, b"").expect("creates");
        assert_threads(others + 1);
    });
}

#[test]
fn the_lock_is_held_until_the_thread_has_ended() {
    let disk = SimDisk::new();
    let log = options(&disk).maintainer(true).create(DIR, b"").expect("creates");
    poll(TIMEOUT, || (log.stats().segments == 3).then_some(())).expect("two segments ahead");
    append(&log, &Batch::of(&small_entries(1..=3, 1)));
    let held = disk.hold_syncs();
    assert!(held.wait_for(1, TIMEOUT), "the thread syncs the mark of an idle log");

    let dropping = thread::spawn(move || drop(log));
    thread::sleep(Duration::from_millis(100)); // time enough to return too early
    assert_matches!(reopen(&disk), Err(Error::Locked { .. }));
    drop(held);
    dropping.join().expect("no panic");
    reopen(&disk).expect("the lock is free");
}

#[test]
fn without_a_thread_no_log_is_created_or_left_locked() {
    let mut child = Command::new(env::current_exe().expect("this test"));
    // No stack of this size can be mapped. The test itself then runs on the main thread.
    child.env("RUST_MIN_STACK", (1_u64 << 62).to_string()).arg("--test-threads=1");
    in_child("W21", child, || {
        let dir = tempfile::tempdir().expect("tempdir");
        let refused = on_real_disk().create(&dir, b"");
        assert_matches!(refused, Err(Error::Io { op: "start a thread for", .. }));

        let log = on_real_disk().maintainer(false).create(&dir, b"").expect("there is no log yet");
        log.close().expect("closes");

        assert_matches!(on_real_disk().open(&dir), Err(Error::Io { op: "start a thread for", .. }));
        on_real_disk().maintainer(false).open(&dir).expect("the lock is free");
    });
}
