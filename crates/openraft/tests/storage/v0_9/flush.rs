//! When an append is reported durable, and when it is refused. The runtime of each test has one thread, so a call that
//! blocked the runtime would stop the test.

use std::time::{Duration, Instant};

use oarlock_wal::testing::{Fault, Op, SimDisk, Unsynced};
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_9::{EntryPayload, RaftLogReader};

use super::{Put, SEGMENT_SIZE, TIMEOUT, TestResult, entries, log_id, open};

#[tokio::test]
async fn appends_are_readable_at_once_and_reported_after_a_shared_sync() -> TestResult {
    const APPENDS: u64 = 10;
    let disk = SimDisk::new();
    let mut log = open(&disk).await?;
    let held = disk.hold_syncs();
    let deadline = Instant::now() + TIMEOUT;

    let mut flushes = Vec::new();
    for index in 0..APPENDS {
        let (mut writer, entry) = (log.clone(), entries(1, index..index + 1));
        flushes.push(tokio::spawn(async move { writer.blocking_append(entry).await }));
        while log.try_get_log_entries(index..).await?.is_empty() {
            assert!(Instant::now() < deadline, "entry {index} is not readable");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    assert!(flushes.iter().all(|flush| !flush.is_finished()), "reported before the sync");

    drop(held);
    for flush in flushes {
        flush.await??;
    }
    assert!(log.stats().syncs <= 2, "the held sync, and one for the rest: {:?}", log.stats());
    let mut log = open(&disk.reboot(Unsynced::Lost)).await?;
    assert_eq!(log.try_get_log_entries(..).await?, entries(1, 0..APPENDS));
    Ok(())
}

#[tokio::test]
async fn a_failed_sync_is_reported_and_ends_the_log() -> TestResult {
    let disk = SimDisk::new();
    let mut log = open(&disk).await?;
    disk.fail_from(Op::Sync, 1, Fault::Io);
    log.blocking_append(entries(1, 0..1)).await.expect_err("the sync failed");
    disk.heal();
    log.blocking_append(entries(1, 0..1)).await.expect_err("the log is poisoned");
    Ok(())
}

#[tokio::test]
async fn a_hole_after_a_truncation_is_refused() -> TestResult {
    let mut log = open(&SimDisk::new()).await?;
    log.blocking_append(entries(1, 0..5)).await?;
    log.truncate(log_id(1, 3)).await?;
    log.blocking_append(entries(2, 4..5)).await.expect_err("entry 3 is missing");
    assert_eq!(log.try_get_log_entries(..).await?, entries(1, 0..3));
    Ok(())
}

#[tokio::test]
async fn a_repeated_append_removes_no_later_entry() -> TestResult {
    let mut log = open(&SimDisk::new()).await?;
    log.blocking_append(entries(1, 0..9)).await?;
    log.blocking_append(entries(1, 2..4)).await?;
    assert_eq!(log.try_get_log_entries(..).await?, entries(1, 0..9), "R5");

    let of_next_leader = [entries(1, 0..5), entries(2, 5..6)].concat();
    log.blocking_append(of_next_leader.clone()).await?;
    assert_eq!(log.try_get_log_entries(..).await?, of_next_leader);
    Ok(())
}

#[tokio::test]
async fn an_entry_larger_than_a_segment_is_refused() -> TestResult {
    let mut log = open(&SimDisk::new()).await?;
    let mut large = entries(1, 0..1);
    let value = "v".repeat(SEGMENT_SIZE as usize);
    large[0].payload = EntryPayload::Normal(Put { key: String::new(), value });
    log.blocking_append(large).await.expect_err("too large");
    assert_eq!(log.get_log_state().await?.last_log_id, None);
    Ok(())
}

#[tokio::test]
async fn an_index_beyond_the_highest_is_refused_and_leaves_a_new_log_usable() -> TestResult {
    for index in [u64::MAX - 1, u64::MAX] {
        let mut log = open(&SimDisk::new()).await?;
        let mut beyond = entries(1, 0..1);
        beyond[0].log_id = log_id(1, index);
        log.blocking_append(beyond).await.expect_err("the log has no such position");

        log.blocking_append(entries(1, 0..3)).await?;
        assert_eq!(log.try_get_log_entries(..).await?, entries(1, 0..3));
    }
    Ok(())
}
