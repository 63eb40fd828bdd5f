//! The contract of `LogStore`, on a disk that loses unsynced writes.

use std::collections::BTreeSet;

use oarlock_raftnode::storage::encoding::encode_entry;
use oarlock_raftnode::storage::{LogBatch, LogError, LogStore};
use oarlock_raftnode::testing::{LogFixture, entries, entry, log_store, mark};
use redb::{ReadableDatabase, ReadableTableMetadata, TableDefinition};
use redb_log::RedbLog;

use crate::disk::Disk;

const ENTRIES: TableDefinition<u64, &[u8]> = TableDefinition::new("raft_entries");

/// The last index of `synced_log`.
const SYNCED: u64 = 10;

fn synced_log() -> (Disk, RedbLog) {
    let disk = Disk::default();
    let mut log = disk.log();
    log.append(&LogBatch::of(&entries(1, SYNCED, 1))).expect("the entries fit");
    log.sync().expect("no fault");
    (disk, log)
}

#[derive(Default)]
struct Fixture {
    disk: Disk,
    crashes_with_loss: u32,
}

impl LogFixture for Fixture {
    type Store = RedbLog;

    fn create(&mut self) -> RedbLog {
        self.disk = Disk::default();
        self.disk.log()
    }

    /// The power is cut before `store` is dropped, because redb syncs a database when it is dropped.
    fn crash(&mut self, store: RedbLog) -> RedbLog {
        self.disk = self.disk.cut_power();
        let recovered = self.disk.log();
        self.crashes_with_loss += u32::from(recovered.state().ok() != store.state().ok());
        recovered
    }

    fn reopen(&mut self, store: RedbLog) -> Option<RedbLog> {
        Box::new(store).close().expect("no fault");
        self.disk = self.disk.cut_power();
        Some(self.disk.log())
    }

    fn fail_next_sync(&mut self, _: &mut RedbLog) -> bool {
        self.disk.fail_next_sync();
        true
    }
}

#[test]
fn the_log_passes_the_conformance_suite() {
    let mut fixture = Fixture::default();
    log_store(&mut fixture);
    assert!(fixture.crashes_with_loss > 0, "no crash has lost an unsynced batch");
}

#[test]
fn a_power_cut_during_a_sync_keeps_the_batch_whole_or_not_at_all() {
    const IN_FLIGHT: u64 = 100;
    let mut outcomes = BTreeSet::new();
    // A commit has two phases, with a sync each.
    for (phase, percent_kept) in (0..=100).step_by(10).flat_map(|kept| [(0, kept), (1, kept)]) {
        let (disk, mut log) = synced_log();
        log.append(&LogBatch::of(&entries(SYNCED + 1, IN_FLIGHT, 1))).expect("the entries fit");
        disk.fail_sync_after(phase);
        log.sync().expect_err("the pages are written, but not synced");
        let mut random = fastrand::Rng::with_seed(percent_kept);
        let recovered = disk.cut_power_keeping(|| random.u64(0..100) < percent_kept).log();
        let last = recovered.reader().last_index();
        let read = recovered.reader().entries(1, last + 1, u64::MAX).expect("readable");
        assert_eq!(read, entries(1, last, 1), "{percent_kept}% of the sectors kept");
        outcomes.insert(last);
    }
    assert_eq!(outcomes, [SYNCED, IN_FLIGHT].into());
}

#[test]
fn overwritten_and_released_entries_leave_the_database() {
    let (disk, mut log) = synced_log();
    let (covered, kept) = (mark(4, 1), [entry(5, 2)]);
    log.append(&LogBatch { compact: Some(covered), ..LogBatch::of(&kept) })
        .expect("the entry fits");
    let early = log.release(kept[0].index);
    assert!(matches!(early, Err(LogError::NoMark { .. })), "the mark is not durable yet");
    log.sync().expect("no fault");
    log.release(kept[0].index).expect("the mark is durable");
    assert_eq!(log.size(), encode_entry(&kept[0]).len() as u64);
    Box::new(log).close().expect("no fault");
    let database = disk.database();
    let table = database.begin_read().expect("no fault").open_table(ENTRIES).expect("no fault");
    assert_eq!(table.len().expect("no fault"), kept.len() as u64);
}

#[test]
fn a_damaged_or_misplaced_entry_is_found_when_the_log_is_opened() {
    for record in [b"damaged".to_vec(), encode_entry(&entry(1, 1))] {
        let database = synced_log().0.database();
        let transaction = database.begin_write().expect("no fault");
        let mut table = transaction.open_table(ENTRIES).expect("no fault");
        table.insert(SYNCED, record.as_slice()).expect("no fault");
        drop(table);
        transaction.commit().expect("no fault");
        let opened = RedbLog::new(database);
        assert!(matches!(opened, Err(LogError::Corrupt { .. })), "{opened:?}");
    }
}
