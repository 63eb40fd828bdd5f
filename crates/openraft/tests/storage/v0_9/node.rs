//! The log and the snapshot files inside a running openraft.

use std::sync::Arc;
use std::time::Duration;

use oarlock_wal::snapshot;
use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use openraft_0_9::storage::{RaftLogStorageExt, RaftStateMachine};
use openraft_0_9::{RaftLogReader, RaftSnapshotBuilder, Snapshot, Vote};
use tokio::time::timeout;

use super::member::Node;
use super::{
    DIR, LEADER, StateMachine, TIMEOUT, TestResult, Types, entries, in_json, open, options, put,
};

/// The number of entries in a follower's log, and in the snapshot that its leader sends.
const FOLLOWER_ENTRIES: u64 = 3;
const LEADER_ENTRIES: u64 = 10;

fn snapshot_options(disk: &SimDisk) -> snapshot::Options {
    snapshot::Options::new().vfs(Arc::new(disk.clone()))
}

async fn start(log_disk: &SimDisk, snapshot_disk: &SimDisk) -> TestResult<Node> {
    let is_new = !options(log_disk).exists(DIR)?;
    Node::start("/data".as_ref(), &in_json(log_disk), snapshot_options(snapshot_disk), is_new).await
}

async fn start_follower(snapshot_disk: &SimDisk) -> TestResult<Node> {
    let log_disk = SimDisk::new();
    let mut log = open(&log_disk).await?;
    log.blocking_append(entries(0, 0..FOLLOWER_ENTRIES)).await?;
    log.close().await?;
    start(&log_disk, snapshot_disk).await
}

async fn leader_snapshot() -> TestResult<Snapshot<Types>> {
    let mut machine = StateMachine::open(snapshot_options(&SimDisk::new()), "/snap")?;
    machine.apply(entries(0, 0..LEADER_ENTRIES)).await?;
    Ok(machine.build_snapshot().await?)
}

#[tokio::test]
async fn answered_writes_survive_a_snapshot_a_purge_and_a_power_cut() -> TestResult {
    const KEYS: u64 = 50;
    const SNAPSHOT_AT_KEY: u64 = 40;
    let disk = SimDisk::new();
    let node = start(&disk, &disk).await?;
    node.lead().await?;
    for key in 0..KEYS {
        let written = node.raft.client_write(put(key)).await?.log_id;
        if key == SNAPSHOT_AT_KEY {
            node.raft.trigger().snapshot().await?;
            node.raft.wait(Some(TIMEOUT)).snapshot(written, "snapshot").await?;
            node.raft.trigger().purge_log(written.index).await?;
            node.raft.wait(Some(TIMEOUT)).purged(Some(written), "purge").await?;
        }
    }
    let disk = disk.after(Unsynced::Lost);
    node.stop().await?;

    let node = start(&disk, &disk).await?;
    node.lead().await?;
    for key in 0..KEYS {
        let replaced = node.raft.client_write(put(key)).await?.data;
        assert!(replaced == Some(put(key).value), "key {key} is lost");
    }
    node.stop().await
}

#[tokio::test]
async fn a_follower_purges_only_after_the_snapshot_is_durable() -> TestResult {
    /// Time for a purge that does not wait. On a slow machine the test may miss such a purge, but does not fail.
    const TIME_TO_PURGE: Duration = Duration::from_millis(300);
    let snapshot_disk = SimDisk::new();
    let mut node = start_follower(&snapshot_disk).await?;
    let (vote, snapshot) = (Vote::new_committed(1, LEADER), leader_snapshot().await?);
    let last = snapshot.meta.last_log_id;

    let held = snapshot_disk.hold_syncs();
    let raft = node.raft.clone();
    let install = tokio::spawn(async move { raft.install_full_snapshot(vote, snapshot).await });
    tokio::time::sleep(TIME_TO_PURGE).await;
    let kept = node.log.try_get_log_entries(..).await?;
    assert_eq!(kept.len() as u64, FOLLOWER_ENTRIES, "purged before the snapshot was durable");
    drop(held);
    timeout(TIMEOUT, install).await???;
    node.raft.wait(Some(TIMEOUT)).purged(last, "purge").await?;
    node.stop().await
}

#[tokio::test]
async fn a_follower_that_cannot_save_a_snapshot_stops_and_keeps_its_log() -> TestResult {
    let snapshot_disk = SimDisk::new();
    let mut node = start_follower(&snapshot_disk).await?;
    let (vote, snapshot) = (Vote::new_committed(1, LEADER), leader_snapshot().await?);
    snapshot_disk.fail_from(Op::Write, 1, Fault::NoSpace);
    let installed = timeout(TIMEOUT, node.raft.install_full_snapshot(vote, snapshot)).await?;
    installed.expect_err("the disk is full");
    assert_eq!(node.log.try_get_log_entries(..).await?.len() as u64, FOLLOWER_ENTRIES);
    Ok(())
}
