//! Entries that are removed or replaced, also while they are read (W12, W13).

use std::assert_matches;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, Ordering};

use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Batch, Content, EntryId, Error, SnapshotMark, Wal};

use crate::util::{DIR, all_entries, append, end_of, full_segment, options, reopen, small_entries};

fn log_of(count: u64) -> (SimDisk, Wal) {
    let disk = SimDisk::new();
    let log = options(&disk).segment_size(1 << 20).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&small_entries(1..=count, 1)));
    (disk, log)
}

#[test]
fn a_truncation_is_durable_with_its_ticket_and_leaves_held_entries_alone() {
    let (disk, log) = log_of(5);
    let held = log.entry(5).expect("there");
    let ticket = log.truncate(3).expect("truncates");
    assert_matches!(log.entry(3), Err(Error::OutOfRange { .. }));
    assert_eq!(reopen(&disk.after(Unsynced::Lost)).expect("opens").last_index(), 5);
    log.wait(ticket).expect("syncs");
    let after = reopen(&disk.after(Unsynced::Lost)).expect("opens");
    assert_eq!(all_entries(&after), small_entries(1..=2, 1), "W13");
    assert_eq!([held], small_entries([5], 1)[..]);
    let last = options(&disk).dump(DIR).expect("opens").last().expect("records").expect("valid");
    assert_eq!(last.content, Content::Truncate { last: EntryId::new(2, 1) });
}

#[test]
fn a_truncation_beyond_the_end_writes_nothing_and_one_into_the_snapshot_is_refused() {
    let (_disk, log) = log_of(5);
    assert_matches!(log.truncate(0), Err(Error::Covered { lowest: 1, .. }));
    append(&log, &Batch::compact(SnapshotMark::new(3, 1, "")));
    let end = end_of(&log);
    assert_matches!(log.truncate(3), Err(Error::Covered { index: 3, lowest: 4 }));
    for index in [6, u64::MAX] {
        assert_eq!(log.truncate(index).expect("nothing to remove").lsn(), end);
    }
    assert_eq!(log.last_index(), 5);
}

/// Only the truncation itself then knows the term of the entry before the first.
#[test]
fn the_oldest_segment_may_truncate_entries_of_a_released_one() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&full_segment(1, 1)));
    append(&log, &Batch::of(&full_segment(11, 2)));
    let _ = log.truncate(6).expect("truncates");
    append(&log, &Batch::of(&small_entries(6..=9, 3)));
    append(&log, &Batch::compact(SnapshotMark::new(7, 3, "")));
    assert_eq!(log.release(8).expect("releases").segments, 1);
    log.close().expect("closes");
    for verify in [false, true] {
        let log = options(&disk.fork()).verify(verify).open(DIR).expect("W13");
        assert_eq!((all_entries(&log), log.term(5).ok()), (small_entries(6..=9, 3), Some(1)));
    }
}

#[test]
fn a_truncation_of_released_entries_may_end_at_a_snapshot_of_index_zero() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::install(SnapshotMark::new(0, 4, "")));
    append(&log, &Batch::of(&full_segment(1, 4)));
    append(&log, &Batch::of(&full_segment(11, 4)));
    let _ = log.truncate(1).expect("truncates");
    append(&log, &Batch::of(&small_entries(1..=3, 5)));
    append(&log, &Batch::compact(SnapshotMark::new(2, 5, "")));
    assert_eq!(log.release(2).expect("releases").segments, 1);
    log.close().expect("closes");
    assert_eq!(all_entries(&reopen(&disk).expect("opens")), small_entries(1..=3, 5));
}

/// A footer lacks the term that a truncation names, so the first entry provides the term before the second.
#[test]
fn a_footer_that_truncates_a_released_segment_costs_only_a_released_entry() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::of(&full_segment(1, 1)));
    append(&log, &Batch::of(&full_segment(11, 2)));
    let _ = log.truncate(6).expect("truncates");
    append(&log, &Batch::of(&small_entries(6..=9, 3)));
    append(&log, &Batch::of(&full_segment(10, 3)));
    append(&log, &Batch::compact(SnapshotMark::new(9, 3, "")));
    assert_eq!(log.release(6).expect("releases").segments, 0, "entry 6 is needed");
    assert_eq!(log.release(7).expect("releases").segments, 1);
    let needed = log.entries(7..20, u64::MAX).expect("reads");
    log.close().expect("closes");
    for (verify, first, term_before) in [(false, 7, 3), (true, 6, 1)] {
        let log = options(&disk.fork()).verify(verify).open(DIR).expect("opens");
        assert_eq!((log.first_index(), log.term(first - 1).ok()), (first, Some(term_before)));
        assert_eq!(log.entries(7..20, u64::MAX).expect("reads"), needed);
    }
}

/// A program without Raft may give every entry the term 0.
#[test]
fn an_entry_of_term_zero_stays_until_it_is_released() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    for first in [1, 11, 21] {
        append(&log, &Batch::of(&full_segment(first, 0)));
    }
    append(&log, &Batch::compact(SnapshotMark::new(25, 0, "")));
    assert_eq!(log.release(11).expect("releases").segments, 1);
    let needed = log.entries(11..31, u64::MAX).expect("reads");
    log.close().expect("closes");
    for verify in [false, true] {
        let log = options(&disk.fork()).verify(verify).open(DIR).expect("opens");
        assert_eq!(log.first_index(), 11, "W6: an entry that was not released is gone");
        assert_eq!(all_entries(&log), needed);
    }
}

#[test]
fn an_entry_after_an_installed_snapshot_of_term_zero_stays() {
    let disk = SimDisk::new();
    let log = options(&disk).create(DIR, b"").expect("creates");
    append(&log, &Batch::install(SnapshotMark::new(5, 0, "")));
    append(&log, &Batch::of(&small_entries(6..=9, 1)));
    append(&log, &Batch::compact(SnapshotMark::new(8, 1, "")));
    log.close().expect("closes");
    assert_eq!(all_entries(&reopen(&disk).expect("opens")), small_entries(6..=9, 1));
}

/// Visits 1,000 entries, and calls `change` at the first. Returns the terms that it saw, and how the read ended.
fn visit_during(change: impl Fn(&Wal)) -> (Vec<u64>, Result<(), Error>) {
    let (_disk, log) = log_of(1100);
    let mut terms = Vec::new();
    let ended = log.visit(1..1001, |entry| {
        if entry.index == 1 {
            change(&log);
        }
        terms.push(entry.term);
        ControlFlow::<()>::Continue(())
    });
    terms.dedup();
    (terms, ended.map(drop))
}

#[test]
fn a_read_never_joins_entries_that_were_replaced_with_their_successors() {
    let overwrite = |log: &Wal, first| {
        let ticket = log.append_replacing(&Batch::of(&small_entries(first..=1100, 2)));
        log.wait(ticket.expect("appends")).expect("syncs");
    };
    let changes: [&dyn Fn(&Wal); 4] = [
        &|log| overwrite(log, 10),
        &|log| {
            for first in [10, 900] {
                overwrite(log, first);
            }
        },
        &|log| log.truncate(10).map(|_| overwrite(log, 10)).expect("truncates"),
        &|log| {
            append(
                log,
                &Batch::of(&small_entries(101..=1100, 2))
                    .with_install(SnapshotMark::new(100, 2, "")),
            );
        },
    ];

    for change in changes {
        let (terms, ended) = visit_during(change);
        assert!(
            terms == [1] && matches!(ended, Err(Error::Overwritten { .. })),
            "W12: {terms:?}, {ended:?}"
        );
    }

    // Changes that the read has not reached are no reason to end it.
    let (terms, ended) = visit_during(|log| {
        for first in [1050, 900, 1001] {
            overwrite(log, first);
        }
    });
    assert!(terms == [1, 2] && ended.is_ok(), "{terms:?}, {ended:?}");
}

#[test]
fn a_range_that_is_read_beside_overwrites_has_one_tail() {
    let ((_disk, log), has_ended) = (log_of(600), AtomicBool::new(false));
    std::thread::scope(|threads| {
        threads.spawn(|| {
            for term in 2..100 {
                append(&log, &Batch::of(&small_entries(1..=600, term)));
            }
            has_ended.store(true, Ordering::Relaxed);
        });
        while !has_ended.load(Ordering::Relaxed) {
            match log.entries(1..601, u64::MAX) {
                Ok(read) => assert!(read == small_entries(1..=600, read[0].term), "W12"),
                Err(error) => assert!(matches!(error, Error::Overwritten { .. }), "{error}"),
            }
        }
    });
}
