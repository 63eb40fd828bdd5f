//! A member moves in with its log and its snapshot.

use std::assert_matches;

use oarlock_openraft::Error;
use oarlock_openraft::v0_9::DiskSnapshots;
use oarlock_wal::testing::{SimDisk, Unsynced};
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft_0_9::{RaftLogReader, RaftSnapshotBuilder, Vote};

use super::{
    DIR, LogStore, StateMachine, TIMEOUT, TestResult, Types, empty, entries, log_id, open,
};
use crate::{in_json, simulated};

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
    assert_matches!(refused, Err(Error::Compacted { first: 4 }));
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

    let newest_file = "/snap/0000000000000014-0000000000000000.snap";
    let behind_header = 99;
    assert!(disk.tamper(newest_file, |bytes| bytes[behind_header] ^= 1));
    assert_eq!(machine.get_current_snapshot().await?.ok_or("R9")?.meta, newer.meta);
    let other = options.log(crate::options(&disk).log_id(2));
    LogStore::<Types>::create(&other, "/other", empty()?).await?;
    let refused = LogStore::<Types>::open_existing(&other, "/other", restore(&disk).await?).await;
    assert!(matches!(refused, Err(Error::SnapshotsOfOtherLog { .. })), "R10");
    Ok(())
}

#[tokio::test]
async fn a_refused_import_leaves_no_snapshot_that_would_stop_the_next() -> TestResult {
    let (mut old, disk) = (open(&SimDisk::new()).await?, SimDisk::new());
    old.blocking_append(entries(1, 0..9)).await?;
    old.save_vote(&Vote::new(1, 1)).await?;
    let options = simulated(&disk);
    // The first state machine is ahead of the source, and the last finds a finished import.
    for (last, stored) in [(20, None), (4, Some(log_id(1, 4))), (7, Some(log_id(1, 4)))] {
        let mut own = empty()?;
        own.apply(entries(1, 0..last + 1)).await?;
        own.build_snapshot().await?;
        let mut machine = DiskSnapshots::open(&options, "/snap", own).await?;
        let imported = LogStore::import(&options, DIR, &mut old, &mut machine).await;
        assert_eq!(imported.is_ok(), last == 4, "{imported:?}");
        assert_eq!(restore(&disk).await?.applied_state().await?.0, stored, "R7");
    }
    Ok(())
}

#[tokio::test]
async fn a_source_with_a_leaders_entries_and_no_vote_is_refused() -> TestResult {
    // `Raft::initialize` writes entry 0 before any vote.
    for end in [1, 2] {
        let (mut old, options) = (open(&SimDisk::new()).await?, simulated(&SimDisk::new()));
        old.blocking_append(entries(1, 0..end)).await?;
        let imported = LogStore::import(&options, DIR, &mut old, &mut empty()?).await;
        assert_eq!(imported.is_ok(), end == 1, "R7: {imported:?}");
    }
    Ok(())
}

#[tokio::test]
async fn an_old_copy_of_the_log_is_refused_by_its_vote() -> TestResult {
    let options = simulated(&SimDisk::new());
    LogStore::<Types>::create(&options, DIR, empty()?).await?.0.save_vote(&Vote::new(2, 1)).await?;
    for term in [3, 2] {
        let mut machine = empty()?;
        machine.apply(entries(term, 0..5)).await?;
        let opened = LogStore::<Types>::open_existing(&options, DIR, machine).await;
        assert_eq!(opened.is_ok(), term == 2, "R6");
    }
    Ok(())
}

#[tokio::test]
async fn an_import_takes_over_the_snapshots_behind_a_watched_machine() -> TestResult {
    let disk = SimDisk::new();
    let machine = DiskSnapshots::open(&simulated(&disk), "/snap", empty()?).await?;
    let (mut old, mut watched) =
        LogStore::<Types>::create(&in_json(&disk), "/old", machine).await?;
    old.save_vote(&Vote::new(1, 1)).await?;

    let new = simulated(&disk).log(crate::options(&disk).log_id(3));
    LogStore::import(&new, DIR, &mut old, &mut watched).await?;
    let machine = DiskSnapshots::open(&new, "/snap", empty()?).await?;
    LogStore::<Types>::open_existing(&new, DIR, machine).await?;
    Ok(())
}

#[tokio::test]
async fn a_purge_waits_only_for_a_wrapper_that_openraft_uses() -> TestResult {
    let (options, last) = (simulated(&SimDisk::new()), log_id(1, 4));
    let machine = DiskSnapshots::open(&options, "/snap", empty()?).await?;
    let (mut log, mut machine) = LogStore::create(&options, DIR, machine).await?;
    log.blocking_append(entries(1, 0..9)).await?;
    tokio::time::timeout(TIMEOUT, log.purge(last)).await??;
    assert_eq!(log.get_log_state().await?.last_purged_log_id, None, "R9");

    // A follower purges while it installs a snapshot, which may be of entries that it holds.
    machine.applied_state().await?;
    let mut leader = empty()?;
    leader.apply(entries(1, 0..5)).await?;
    let sent = leader.build_snapshot().await?;
    let (purged, installed) =
        tokio::join!(log.purge(last), machine.install_snapshot(&sent.meta, sent.snapshot));
    purged.and(installed)?;
    assert_eq!(log.get_log_state().await?.last_purged_log_id, Some(last));
    Ok(())
}

/// This state machine takes its applied index from the data, so a later one in `meta` is not reported.
#[tokio::test]
async fn a_machine_of_0_9_must_report_the_snapshot_that_it_has_installed() -> TestResult {
    let disk = SimDisk::new();
    let options = simulated(&disk);
    let mut built = empty()?.build_snapshot().await?;
    built.meta.last_log_id = Some(log_id(1, 4));
    let mut wrapped = DiskSnapshots::open(&options, "/snap", empty()?).await?;
    assert!(wrapped.install_snapshot(&built.meta, built.snapshot.clone()).await.is_err(), "R9");

    let (_log, mut watched) = LogStore::<Types>::create(&options, DIR, empty()?).await?;
    assert!(watched.install_snapshot(&built.meta, built.snapshot).await.is_err(), "R9");
    Ok(())
}
