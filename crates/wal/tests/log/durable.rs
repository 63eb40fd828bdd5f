//! `durable_index` is never ahead of the disk, and reaches the log's end with each sync (W20).

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use oarlock_wal::testing::{Fault, Op, SimDisk};
use oarlock_wal::{Batch, Entry, Error, SnapshotMark, Wal};

use crate::util::{DIR, append, full_segment, options, reopen, small_entries};

/// What a reader may rely on at one moment, and the disk at that moment.
struct Claim {
    durable: u64,
    /// The term at `durable`, unless that is before the log's beginning.
    term: Option<u64>,
    disk: SimDisk,
}

impl Claim {
    fn of(log: &Wal, disk: &SimDisk) -> Self {
        let durable = log.durable_index();
        Self { durable, term: log.term(durable).ok(), disk: disk.fork() }
    }

    /// Cuts the power, with several outcomes.
    fn check(&self, context: &str) {
        let Self { durable, term, disk } = self;
        for outcome in disk.outcomes(2) {
            let log = reopen(&disk.after(outcome)).expect("a crash is no damage");
            let found = (log.last_index(), log.term(*durable).ok());
            let is_kept = *durable == 0 || found.0 >= *durable && found.1 == *term;
            assert!(
                is_kept,
                "W20: {context}, {outcome:?}: {durable} of term {term:?}, but {found:?}"
            );
        }
    }
}

/// Two segments with the durable entries 1 to 20, and the entries 21 to 23, which are not synced.
fn prepared(disk: &SimDisk) -> Wal {
    let log = options(disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&full_segment(1, 1)));
    append(&log, &Batch::of(&full_segment(11, 1)));
    let _ = log.append(&Batch::of(&small_entries(21..=23, 1))).expect("appends");
    log
}

type Change = fn(&Wal) -> Result<(), Error>;

/// Each kind of change, with the durable index that it leaves in a [`prepared`] log.
const CHANGES: [(Change, u64); 9] = [
    (|log| log.push(1, 0, "x").map(drop), 20),
    (|log| log.append(&Batch::of(&full_segment(24, 1))).map(drop), 20),
    (|log| log.append(&Batch::of(&small_entries(22..=25, 2))).map(drop), 20),
    (|log| log.append(&Batch::of(&full_segment(15, 2))).map(drop), 14),
    (|log| log.append_replacing(&Batch::of(&[Entry::new(5, 1, 0, "x")])).map(drop), 4),
    (|log| log.truncate(8).map(drop), 7),
    (|log| log.append(&Batch::install(SnapshotMark::new(12, 2, ""))).map(drop), 0),
    (|log| log.append(&Batch::install(SnapshotMark::new(30, 2, ""))).map(drop), 0),
    (|log| log.append(&Batch::compact(SnapshotMark::new(22, 1, ""))).map(drop), 20),
];

#[test]
fn the_durable_index_follows_changes_syncs_and_restarts() {
    for (number, (change, expected)) in CHANGES.into_iter().enumerate() {
        let disk = SimDisk::new();
        let log = prepared(&disk);
        change(&log).expect("no fault");
        assert_eq!(log.durable_index(), expected, "change {number}");

        let last = log.last_index();
        assert_eq!(reopen(&disk.fork()).expect("opens").durable_index(), last, "change {number}");
        log.sync().expect("no fault");
        assert_eq!(log.durable_index(), last, "change {number}");
    }
}

/// The claim is taken inside each operation of the disk, and after the calls, also if that operation has failed.
#[test]
fn the_durable_index_is_never_ahead_of_the_disk() {
    for (number, (change, _)) in CHANGES.into_iter().enumerate() {
        for fault in [None, Some(Fault::Io), Some(Fault::Short(usize::MAX))] {
            for nth in 1.. {
                let disk = SimDisk::new();
                let log = Arc::new(prepared(&disk));
                let (sender, inside) = mpsc::channel();
                let (hooked_log, hooked_disk) = (Arc::clone(&log), disk.clone());
                disk.after_operation(nth, fault, move |_| {
                    sender.send(Claim::of(&hooked_log, &hooked_disk)).expect("awaited");
                });

                let done = change(&log).and_then(|()| log.sync());
                disk.heal();
                let context = format!("change {number}, {fault:?} in operation {nth}, {done:?}");
                Claim::of(&log, &disk).check(&context);
                let Ok(claim) = inside.try_recv() else { break };
                claim.check(&context);
            }
        }
    }
}

#[test]
fn a_sync_does_not_count_the_entries_that_are_written_while_it_runs() {
    for (number, (change, expected)) in CHANGES.into_iter().enumerate() {
        let disk = SimDisk::new();
        let log = prepared(&disk);
        log.prepare().expect("no fault"); // a roll needs no sync then
        thread::scope(|scope| {
            let held = disk.hold_syncs();
            let syncing = scope.spawn(|| log.sync());
            assert!(held.wait_for(1, Duration::from_secs(20)), "the sync begins");
            change(&log).expect("no fault");
            drop(held);
            syncing.join().expect("no panic").expect("no fault");
        });

        Claim::of(&log, &disk).check(&format!("change {number}"));
        assert!(log.durable_index() >= expected, "change {number}: {}", log.durable_index());
    }
}

/// The whole sync runs between the write of a removal and its return.
#[test]
fn a_sync_beside_a_removal_does_not_count_the_removed_entries() {
    let disk = SimDisk::new();
    let log = prepared(&disk);
    let (syncing, seen) = (log.clone(), disk.clone());
    disk.after_operation(1, None, move |op| {
        assert_eq!(op, Op::Write);
        syncing.sync().expect("no fault");
        Claim::of(&syncing, &seen).check("inside the write");
    });

    let _ = log.truncate(8).expect("no fault");
    assert_eq!((log.durable_index(), log.stats().syncs), (7, 3));
}
