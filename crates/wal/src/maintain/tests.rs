//! What wakes the maintainer, and a release whose files are removed later (W6).

use std::fs;
use std::path::Path;

use std::sync::Arc;

use super::*;
use crate::log::thread::RELEASE_LIMIT;
use crate::{Batch, Entry, Options, SnapshotMark};

const SEGMENT: u32 = 64 << 10;

fn options() -> Options {
    Options::new().segment_size(SEGMENT.into()).maintainer(false)
}

/// Appends `count` entries, of which five fill a segment.
fn append(log: &Wal, term: u64, count: u64) {
    for index in (log.last_index() + 1..).take(count as usize) {
        let entry = Entry::new(index, term, 0, vec![index as u8; 12_000]);
        _ = log.append(&Batch::of(&[entry])).expect("room");
    }
}

/// Lets a release remove two files itself.
fn limit_releases(log: &Wal) {
    log.inner.release_limit.store(2 * u64::from(SEGMENT), Ordering::Relaxed);
}

/// Covers all entries by a snapshot, and releases them. Returns how many segments have left the log.
fn release_all(log: &Wal) -> usize {
    let last = log.last_index();
    if log.snapshot().is_none_or(|mark| mark.index < last) {
        let mark = SnapshotMark::new(last, log.term(last).expect("there"), "");
        _ = log.append(&Batch::compact(mark)).expect("room");
    }
    log.release(last + 1).expect("covered").segments as usize
}

fn waiting(log: &Wal) -> usize {
    log.inner.released.lock().len()
}

fn reopened_first_index(dir: &Path) -> u64 {
    options().open(dir).expect("no hole").first_index()
}

/// A segment is prepared without waiting for the next regular check.
#[test]
fn a_roll_wakes_the_maintainer() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = options().maintainer(true).create(dir.path(), b"").expect("created");
    let (inner, mut seen) = (Arc::clone(&log.inner), 0);
    inner.wakeup.wait(&mut seen, Duration::ZERO);
    // This thread waits beside the maintainer, and has no regular check.
    let (sender, woken) = std::sync::mpsc::channel();
    std::thread::spawn(move || sender.send(inner.wakeup.wait(&mut seen, Duration::from_hours(1))));
    assert!(woken.recv_timeout(IDLE_CHECK_PERIOD).is_err(), "woken without a roll");
    append(&log, 1, 6);
    assert_eq!(log.stats().rolls, 1);
    assert_eq!(woken.recv_timeout(Duration::from_secs(20)), Ok(true));
}

#[test]
fn a_long_release_is_finished_by_the_maintainer_the_next_release_or_the_close() {
    let dir = tempfile::tempdir().expect("a directory");
    let log = options().maintainer(true).create(dir.path(), b"").expect("created");
    assert_eq!(log.inner.release_limit.load(Ordering::Relaxed), RELEASE_LIMIT);
    limit_releases(&log);
    append(&log, 1, 50);
    release_all(&log);
    let deadline = Instant::now() + Duration::from_mins(1);
    while waiting(&log) > 0 {
        assert!(Instant::now() < deadline, "the maintainer does not remove the files");
        std::thread::sleep(IDLE_CHECK_PERIOD);
    }
    log.inner.end_thread();
    let unlimited = log.inner.release_limit.load(Ordering::Relaxed);

    limit_releases(&log);
    append(&log, 1, 50);
    let left = release_all(&log) - 2;
    assert!(left > 0 && waiting(&log) == left, "the release has removed more than its share");
    append(&log, 1, 20);
    assert!(release_all(&log) > 2);
    assert_eq!(waiting(&log), left, "files pile up while the maintainer gets no turn");
    log.inner.release_limit.store(unlimited, Ordering::Relaxed);
    release_all(&log);
    assert_eq!(waiting(&log), 0, "without a maintainer, a release removes all files");

    limit_releases(&log);
    append(&log, 1, 50);
    release_all(&log);
    let first = log.first_index();
    log.close().expect("closed");
    assert_eq!(reopened_first_index(dir.path()), first);
}

#[test]
fn a_log_whose_released_files_are_still_there_opens_with_all_that_it_had() {
    let mut crashes_with_old_files = 0;
    for seed in 0..8 {
        let (mut random, mut term) = (fastrand::Rng::with_seed(seed), 1);
        let dir = tempfile::tempdir().expect("a directory");
        let log = options().create(dir.path(), b"").expect("created");
        limit_releases(&log);
        append(&log, term, 40);

        for _ in 0..20 {
            let (covered, last) = (log.snapshot().map_or(0, |mark| mark.index), log.last_index());
            match random.u8(..7) {
                0 | 1 => append(&log, term, random.u64(1..15)),
                2 => _ = release_all(&log),
                3 => log.inner.retire(&mut log.inner.released.lock(), 1).expect("removed"),
                4 => _ = log.finish_segment().expect("written"),
                5 if covered < last => {
                    _ = log.truncate(random.u64(covered + 1..=last)).expect("not covered");
                    term += 1;
                }
                _ => {
                    term += 1;
                    let mark = SnapshotMark::new(last + random.u64(1..4), term, "");
                    _ = log.append(&Batch::install(mark)).expect("newer");
                }
            }

            log.sync().expect("synced");
            crashes_with_old_files += usize::from(waiting(&log) > 0);

            let copy = tempfile::tempdir().expect("a directory");
            for file in fs::read_dir(dir.path()).expect("there").flatten() {
                fs::copy(file.path(), copy.path().join(file.file_name())).expect("copied");
            }
            // The copy is only read. Its syncs would take minutes on a drive that flushes slowly.
            let crashed = options().unsafe_no_fsync(true).open(copy.path()).expect("no hole");

            let held = log.first_index()..log.last_index() + 1;
            let content = |log: &Wal| {
                let entries = log.entries(held.clone(), u64::MAX).expect("all there");
                (log.last_index(), log.snapshot(), log.hard_state(), entries)
            };
            assert!(content(&crashed) == content(&log), "seed {seed}");
        }
    }

    assert!(crashes_with_old_files > 20, "only {crashes_with_old_files}");
}
