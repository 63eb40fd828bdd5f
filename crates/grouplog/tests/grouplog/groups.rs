//! The lifecycle of a group, and the cost of a group commit.

use std::assert_matches;

use oarlock_grouplog::{
    Error, LogBatch, LogError, LogStore,
    logstore::{convert, testing::hard_state},
    wal::testing::{Fault, Op, SimDisk, Unsynced},
};

use crate::{DIR, all, compact, create, entry, options, push, sweep};

#[test]
fn a_group_commit_is_one_write_and_one_sync() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut stores: Vec<_> =
        (1..=50).map(|group| log.create_group(group, 1).expect("new")).collect();
    log.wal().prepare().expect("no fault");
    log.sync().expect("no fault");
    let count = || (disk.count(Op::Write), disk.count(Op::Sync));
    let (writes, syncs) = count();
    for store in &mut stores {
        push(store, 0).expect("no fault");
    }
    for store in &mut stores {
        store.sync().expect("no fault");
    }
    assert_eq!(count(), (writes + 1, syncs + 1));
}

#[test]
fn a_store_whose_batches_are_durable_syncs_and_closes_without_the_disk() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let [mut quiet, mut closing, mut removed, mut busy] =
        [1, 2, 3, 4].map(|group| log.create_group(group, 1).expect("new"));
    push(&mut quiet, 0).and_then(|()| push(&mut closing, 0)).expect("no fault");
    log.remove_group(3).expect("no fault"); // which syncs
    let count = || (disk.count(Op::Write), disk.count(Op::Sync));
    let before = count();
    push(&mut busy, 0).expect("no fault");
    quiet.sync().and_then(|()| Box::new(closing).close()).expect("no fault");
    removed.sync().expect_err("removed");
    assert_eq!(count(), before, "the batch of another group was synced");

    disk.fail_nth(Op::Sync, 1, Fault::Io);
    for store in [&mut busy, &mut quiet] {
        store.sync().expect_err("G1: a failed sync poisons the log for all groups");
    }
}

#[test]
fn a_stores_sync_covers_its_creation_its_batches_and_those_of_an_earlier_store() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let after_power_cut = || {
        let log = options(&disk.after(Unsynced::Lost)).open(DIR).expect("it opens");
        let reader = log.open_group(1).expect("G1: it was synced").reader();
        (reader.first_index(), reader.last_index())
    };
    let mut store = log.create_group(1, 1).expect("new");
    store.sync().expect("no fault");
    assert_eq!(after_power_cut(), (1, 0));

    push(&mut store, 0).and_then(|()| store.sync()).expect("no fault");
    assert_eq!(after_power_cut(), (1, 1), "G1");
    push(&mut store, 0).expect("no fault");
    drop(store);
    let mut store = log.open_group(1).expect("there");
    store.sync().expect("no fault");
    assert_eq!(after_power_cut(), (1, 2), "G1");
    compact(&mut store).and_then(|()| Box::new(store).close()).expect("no fault");
    assert_eq!(after_power_cut(), (3, 2), "G1");
}

#[test]
fn a_removed_member_never_returns_also_after_sweeps() {
    let mut disk = SimDisk::new();
    let mut log = create(&disk);
    assert_matches!(log.open_group(1), Err(Error::NotFound { group: 1 }));
    let mut old = log.create_group(1, 5).expect("new");
    push(&mut old, 0).expect("no fault");
    assert_matches!(log.open_group(1), Err(Error::InUse { group: 1 }));
    assert_matches!(log.create_group(1, 6), Err(Error::Exists { group: 1, member: 5 }));

    log.create_group(2, 1).expect("new");
    log.remove_group(1).and_then(|()| log.remove_group(1)).expect("no fault");
    push(&mut old, 0).expect_err("removed");
    old.sync().expect_err("nothing of a removed group is acknowledged");

    for _ in 0..2 {
        disk = disk.reboot(Unsynced::Lost);
        log = options(&disk).open(DIR).expect("it opens");
        for member in [4, 5] {
            let created = log.create_group(1, member);
            assert!(matches!(created, Err(Error::Removed { member: 5, .. })), "G6: {created:?}");
        }
        assert_eq!((log.groups(), log.stats().tombstones), (vec![2], 1));
        let mut busy = log.open_group(2).expect("there");
        while log.stats().sweeps < 2 {
            push(&mut busy, 2000).and_then(|()| compact(&mut busy)).expect("no fault");
            sweep(&log);
        }
    }
    let new = log.create_group(1, 6).expect("a later member");
    assert_eq!(all(&new).expect("readable"), []);
}

#[test]
fn the_largest_batch_fits_whatever_its_entries_and_a_larger_one_changes_nothing() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut store = log.create_group(u64::MAX, u64::MAX).expect("new");
    let empty = |index| convert::entry(index, u64::MAX - 1000 + index, Default::default(), "");
    let mut entries: Vec<_> = (1..=store.max_batch() / 32).map(empty).collect();
    entries[0].set_context(convert::to_raft("raft's own".into()));
    store.append(&LogBatch::of(&entries)).expect("each has a record of its own");
    let huge = [entry(1, entries.len() as u64 + 1, u64::MAX, 5 * store.max_batch() as usize)];
    let batch = LogBatch { hard_state: Some(hard_state(9, 9, 9)), ..LogBatch::of(&huge) };
    assert_matches!(store.append(&batch), Err(LogError::TooLarge { .. }));
    store.sync().expect("a refusal does not poison");
    let store =
        options(&disk.reboot(Unsynced::Lost)).open(DIR).and_then(|log| log.open_group(u64::MAX));
    let store = store.expect("it opens");
    assert_eq!(all(&store).expect("readable"), entries);
    assert_eq!(store.state().expect("readable").hard_state.term, 0);
}

#[test]
fn after_a_close_stores_fail_and_the_directory_is_free() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut store = log.create_group(1, 1).expect("new");
    push(&mut store, 0).expect("no fault");
    log.close().expect("no fault");
    assert_matches!(push(&mut store, 0), Err(LogError::Poisoned { .. }));
    assert_matches!(store.sync(), Err(LogError::Poisoned { .. }));
    let log = options(&disk).open(DIR).expect("unlocked");
    assert_eq!(all(&log.open_group(1).expect("there")).expect("readable").len(), 1);
}

#[test]
fn a_batch_of_many_records_is_whole_or_absent_after_any_crash() {
    let disk = SimDisk::new();
    let log = create(&disk);
    let mut store = log.create_group(1, 1).expect("new");
    store.sync().expect("no fault");
    disk.record();
    // Together, these batches exceed the size of one write.
    for (first, last) in [(1, 2), (3, 11)] {
        let entries: Vec<_> = (first..=last).map(|index| entry(1, index, 1, 2000)).collect();
        store.append(&LogBatch::of(&entries)).expect("it fits");
    }
    store.sync().expect("no fault");
    let mut seen = std::collections::BTreeSet::new();
    for point in disk.crash_points() {
        let log = options(&point.disk.after(Unsynced::Kept)).open(DIR).expect("it opens");
        seen.insert(log.open_group(1).expect("synced").reader().last_index());
    }
    assert_eq!(seen, [0, 2, 11].into(), "G1");
}
