//! A segment that is made ahead gets zeros. The space of an awaited one is only reserved.

use std::assert_matches;
use std::os::unix::fs::MetadataExt;

use oarlock_wal::testing::{Fault, Op, SimDisk};
use oarlock_wal::{Batch, Error, Options, RealVfs, SnapshotMark, Vfs, Wal};

use crate::util::{DIR, all_entries, append, sized_entries};

/// The first 64 KiB of a segment are always written.
const SEGMENT: usize = 96 << 10;
/// A segment holds one such entry, which reaches into its reserved space.
const ENTRY: usize = 60 << 10;

fn options(disk: &SimDisk) -> Options {
    crate::util::options(disk).segment_size(SEGMENT as u64)
}

fn push(log: &Wal) -> Result<(), Error> {
    log.wait(log.append(&Batch::of(&sized_entries([log.last_index() + 1], 1, ENTRY)))?)
}

/// Logs with a full segment, on a disk with `fallocate` and on one without.
fn both_ways() -> [(SimDisk, Wal); 2] {
    [true, false].map(|can_allocate| {
        let disk = SimDisk::new();
        if !can_allocate {
            disk.fail_from(Op::Allocate, 1, Fault::Unsupported);
        }
        let log = options(&disk).create(DIR, b"").expect("creates");
        push(&log).expect("appends");
        (disk, log)
    })
}

#[test]
fn only_a_segment_that_appends_may_wait_for_goes_without_zeros() {
    let [(disk, log), _] = both_ways();
    log.prepare().and_then(|_| push(&log)).and_then(|()| log.prepare()).expect("no fault");
    assert_eq!(disk.count(Op::Allocate), 0, "these were made ahead");
    (0..3).try_for_each(|_| push(&log)).expect("appends");
    assert_eq!(disk.count(Op::Allocate), 1, "an append has made one");
    assert_eq!(log.prepare().expect("prepares"), 2);
    assert_eq!(disk.count(Op::Allocate), 2, "none was ready at first");

    append(&log, &Batch::compact(SnapshotMark::new(4, 1, "")));
    log.release(5).expect("releases");
    (0..3).try_for_each(|_| push(&log)).expect("appends");
    assert_eq!((disk.count(Op::Allocate), log.stats().recycled), (2, 1), "recycling comes first");

    let killed = disk.kill();
    assert!(options(&killed).open(DIR).expect("recovers").recovery().rewritten > 0);
    assert_eq!(killed.count(Op::Allocate), 0, "recovery writes zeros");
}

#[test]
fn space_that_an_append_asks_for_gets_no_zeros() {
    let [(disk, log), _] = both_ways();
    log.reserve_space().expect("reserves");
    assert_eq!((disk.count(Op::Allocate), log.prepare().expect("no fault")), (2, 0));
}

#[test]
fn a_power_cut_around_an_awaited_segment_loses_nothing() {
    for (disk, log) in both_ways() {
        disk.record();
        for _ in 0..2 {
            push(&log).expect("appends");
            disk.note("acknowledged");
        }
        log.close().expect("closes");
        assert_eq!(disk.count(Op::Allocate), 2);

        for point in disk.crash_points() {
            for unsynced in point.disk.outcomes(4) {
                let case = format!("{unsynced:?} after {} changes", point.changes);
                let log = options(&point.disk.after(unsynced)).open(DIR).expect(&case);
                assert!(log.last_index() > point.notes.len() as u64, "{case}");
                push(&log).expect(&case);
                assert!(
                    all_entries(&log) == sized_entries(1..=log.last_index(), 1, ENTRY),
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn a_full_disk_refuses_an_awaited_segment_before_the_batch_is_written() {
    for (disk, log) in both_ways() {
        let before = disk.digest(|_| true);
        disk.set_capacity(Some(disk.used() + SEGMENT - 1));
        assert_matches!(push(&log), Err(Error::NoSpace { .. }));
        assert_eq!(disk.digest(|_| true), before);
        disk.set_capacity(Some(disk.used() + SEGMENT));
        push(&log).expect("there is room again");
    }
}

#[test]
fn reserved_space_of_a_real_file_is_not_a_hole() {
    let dir = tempfile::tempdir().expect("a directory");
    let [reserved, written] = ["reserved", "written"].map(|name| dir.path().join(name));
    let file = RealVfs.create_new(&reserved).expect("creates");
    file.allocate(0, 0).and_then(|()| file.allocate(0, SEGMENT as u64)).expect("reserves");
    assert!(std::fs::read(&reserved).expect("reads") == vec![0; SEGMENT]);
    std::fs::write(&written, vec![0; SEGMENT]).expect("writes");
    let [reserved, written] =
        [reserved, written].map(|path| path.metadata().expect("there").blocks());
    assert!(reserved >= written, "{reserved} blocks of {written}");
}
