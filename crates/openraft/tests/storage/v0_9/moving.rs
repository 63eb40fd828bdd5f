//! A member moves in with its log and its snapshot.

use std::sync::Arc;

use oarlock_openraft::Error;
use oarlock_openraft::v0_9::DiskSnapshots;
use oarlock_wal::snapshot;
use oarlock_wal::testing::{SimDisk, Unsynced};
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft_0_9::{RaftLogReader, RaftSnapshotBuilder, Vote};

use super::{DIR, LogStore, StateMachine, TestResult, Types, entries, log_id, open};
use crate::simulated;

/// An empty state machine, whose own snapshots end with it.
fn empty() -> TestResult<StateMachine> {
    StateMachine::open(snapshot::Options::new().vfs(Arc::new(SimDisk::new())), "/own")
}

async fn restore(disk: &SimDisk) -> TestResult<DiskSnapshots<StateMachine>> {
    Ok(DiskSnapshots::open(&simulated(&disk.after(Unsynced::Lost)), "/snap", empty()?).await?)
}

#[tokio::test]
async fn imported_built_and_installed_snapshots_are_loaded_at_a_start() -> TestResult {
    let (mut old, mut own, disk) = (open(&SimDisk::new()).await?, empty()?, SimDisk::new());
    old.blocking_append(entries(1, 0..9)).await?;
    old.save_vote(&Vote::new(2, 1)).await?;
    own.apply(entries(1, 0..5)).await?;
    own.build_snapshot().await?;
    old.purge(log_id(1, 3)).await?;

    let options = simulated(&disk);
    let refused = LogStore::<Types>::create(&options, DIR, own.clone()).await;
    assert!(matches!(refused, Err(Error::LogMissing { .. })), "R6");
    let mut machine = DiskSnapshots::open(&options, "/snap", own.clone()).await?;
    LogStore::import(&options, DIR, &mut old, &mut machine).await?;
    let refused = LogStore::<Types>::open_existing(&options, DIR, empty()?).await;
    assert!(matches!(refused, Err(Error::Compacted { first: 4 })));
    let (mut log, mut restored) =
        LogStore::open_existing(&options, DIR, restore(&disk).await?).await?;
    assert_eq!(restored.applied_state().await?.0, Some(log_id(1, 4)));
    assert_eq!(log.try_get_log_entries(..).await?, entries(1, 4..9));
    assert_eq!(log.read_vote().await?, Some(Vote::new(2, 1)));

    machine.apply(entries(1, 5..7)).await?;
    machine.get_snapshot_builder().await.build_snapshot().await?;
    assert_eq!(restore(&disk).await?.applied_state().await?.0, Some(log_id(1, 6)), "R9");
    own.apply(entries(1, 5..20)).await?;
    let newer = own.build_snapshot().await?;
    machine.install_snapshot(&newer.meta, newer.snapshot).await?;
    assert_eq!(restore(&disk).await?.applied_state().await?.0, Some(log_id(1, 19)), "R9");
    Ok(())
}
