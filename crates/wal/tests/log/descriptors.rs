//! A lack of file descriptors poisons nothing, and skips no sync of a directory (O50).

use std::assert_matches;
use std::sync::Arc;

use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use oarlock_wal::{Batch, Error, SnapshotMark, Wal, snapshot};

use crate::util::{DIR, append, full_segment, options, reopen};

fn append_segment(log: &Wal) -> Result<(), Error> {
    log.wait(log.append(&Batch::of(&full_segment(log.last_index() + 1, 1)))?)
}

/// A log whose mark covers the entries 1 to 70, in seven of its eight segments.
fn compacted(disk: &SimDisk) -> Wal {
    let log = options(disk).create(DIR, b"").expect("creates");
    for _ in 0..8 {
        append_segment(&log).expect("appends");
    }
    append(&log, &Batch::compact(SnapshotMark::new(70, 1, "")));
    log
}

#[test]
fn a_segment_is_not_used_until_a_descriptor_is_free_to_sync_its_name() {
    for op in [Op::Create, Op::SyncDir] {
        let disk = SimDisk::new();
        let log = compacted(&disk);
        disk.fail_from(op, 1, Fault::Descriptors);
        assert!(log.prepare().is_err_and(|error| error.is_shortage()), "O50");
        assert!(append_segment(&log).is_err_and(|error| error.is_shortage()), "O50");
        assert!(log.space_on_full_disk().is_some(), "O50");
        disk.heal();
        append_segment(&log).expect("O50");
        assert_eq!(reopen(&disk.after(Unsynced::Lost)).expect("opens").last_index(), 90, "W1");
        log.prepare().expect("prepares");
        assert_eq!(log.space_on_full_disk(), None);
    }
}

#[test]
fn a_release_without_descriptors_leaves_no_hole_and_is_finished_later() {
    for nth in 1..=7 {
        let disk = SimDisk::new();
        let log = compacted(&disk);
        disk.fail_from(Op::SyncDir, nth, Fault::Descriptors);
        for _ in 0..2 {
            log.release(71).expect("O50");
        }
        assert_eq!(log.stats().spares, (nth - 1).min(4), "an unsynced spare is not used");
        for outcome in disk.outcomes(8) {
            assert_eq!(reopen(&disk.after(outcome)).expect("W6").last_index(), 80);
        }
        disk.heal();
        log.release(71).expect("releases");
        assert_eq!(reopen(&disk.after(Unsynced::Lost)).expect("opens").first_index(), 71);
        assert_eq!(log.stats().spares, 4);
    }
}

#[test]
fn spares_outlast_a_lack_of_descriptors() {
    let disk = SimDisk::new();
    let log = compacted(&disk);
    log.release(71).expect("releases");
    disk.fail_from(Op::Open, 1, Fault::Descriptors);
    assert!(log.prepare().is_err_and(|error| error.is_shortage()));
    assert_eq!(log.stats().spares, 4);
    disk.heal();
    log.prepare().expect("prepares");
    assert_eq!((log.stats().recycled, log.stats().spares), (2, 2));
}

#[test]
fn a_directory_sync_that_fails_after_a_lack_of_descriptors_is_not_retried() {
    let calls: [fn(&Wal) -> bool; 2] = [|log| log.prepare().is_ok(), |log| log.release(71).is_ok()];
    for call in calls {
        let disk = SimDisk::new();
        let log = compacted(&disk);
        disk.fail_from(Op::SyncDir, 1, Fault::Descriptors);
        call(&log);
        disk.heal();
        disk.fail_nth(Op::SyncDir, 1, Fault::Io);
        assert!(!call(&log) && !call(&log), "O13");
        assert!(matches!(append_segment(&log), Err(Error::Poisoned { .. })), "O13");
    }
}

#[test]
fn another_failure_to_prepare_is_not_a_shortage() {
    let disk = SimDisk::new();
    let log = compacted(&disk);
    disk.fail_nth(Op::Create, 1, Fault::Io);
    assert!(log.prepare().is_err_and(|error| !error.is_shortage()));
    assert_eq!(log.space_on_full_disk(), None);
}

#[test]
fn snapshots_are_saved_again_after_a_lack_of_descriptors() {
    let disk = SimDisk::new();
    let open =
        || snapshot::Options::new().vfs(Arc::new(disk.clone())).open("/snap").expect("opens");
    let store = open();
    let save = |index| store.create(index, 1)?.commit();
    save(1).and_then(|_| save(2)).expect("saves");
    disk.fail_from(Op::SyncDir, 1, Fault::Descriptors);
    assert_matches!(save(2), Err(_));
    assert_matches!(save(3), Err(_));
    assert_matches!(store.purge(2), Err(_));
    disk.heal();
    save(4).expect("O50");
    assert_eq!(Vec::from_iter(open().list().iter().map(|id| id.index)), [4, 2]);
}
