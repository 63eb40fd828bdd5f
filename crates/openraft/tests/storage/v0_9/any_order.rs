//! Every call with any plausible argument at any time, also after `close`. None may lose what is committed.

use oarlock_wal::testing::{SimDisk, Unsynced};
use oarlock_wal::{Batch, Entry};
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft_0_9::{LogIdOptionExt, RaftLogReader, Vote};

use super::{DIR, LogStore, TestResult, Types, entries, log_id, open, options};

/// All that a refused call must leave as it is.
async fn observe(log: &mut LogStore<Types>) -> TestResult<String> {
    let state = (log.get_log_state().await?, log.read_vote().await?, log.read_committed().await?);
    Ok(format!("{state:?}"))
}

/// Opens the log of another program, whose last entry looks like an end marker.
async fn open_foreign(metadata: &str) -> TestResult {
    let disk = SimDisk::new();
    let other = options(&disk).create(DIR, metadata.as_bytes())?;
    other.wait(other.append(&Batch::of(&[Entry::new(1, 1, 1, "")]))?)?;
    other.close()?;
    if open(&disk).await.is_ok() || options(&disk).open(DIR)?.last_index() != 1 {
        return Err(format!("the log with {metadata} was taken over").into());
    }
    Ok(())
}

async fn try_seed(seed: u64) -> TestResult {
    let (mut rng, mut disk) = (fastrand::Rng::with_seed(seed), SimDisk::new());
    let mut log = open(&disk).await?;
    log.blocking_append(entries(1, 0..3)).await?;

    for step in 0..30 {
        let (before, dice) = (observe(&mut log).await?, rng.u8(..9));
        let end = log.get_log_state().await?.last_log_id.next_index();
        let index = rng.u64(..end + 2);

        let is_done = match dice {
            0 | 1 => log.blocking_append(entries(1, end..end + 2)).await.is_ok(),
            2 => log.blocking_append(entries(1, index..index + 1)).await.is_ok(),
            3 => log.truncate(log_id(1, index.max(1))).await.is_ok(),
            4 => log.purge(log_id(1, index)).await.is_ok(),
            5 => log.save_committed(Some(log_id(1, index.min(end - 1)))).await.is_ok(),
            6 => log.save_vote(&Vote::new(step, 1)).await.is_ok(),
            7 => log.clone().close().await.is_ok(),
            _ => {
                let foreign = ["{}", r#"{"member":1}"#, r#"{"vote":null}"#, "[null,null]", ""];
                open_foreign(foreign[rng.usize(..foreign.len())]).await?;
                false
            }
        };

        let after = observe(&mut log).await?;
        assert!(is_done || after == before, "R5: seed {seed}, step {step}");

        if rng.u8(..4) == 0 {
            disk = disk.reboot(Unsynced::Lost);
            log = open(&disk).await?;
            assert_eq!(observe(&mut log).await?, after, "R5: seed {seed}, step {step}");
        }

        let first = log.get_log_state().await?.last_purged_log_id.next_index();
        let committed = first..log.read_committed().await?.next_index();
        if log.try_get_log_entries(committed.clone()).await? != entries(1, committed) {
            return Err(format!("step {step}, call {dice}: committed entries are lost").into());
        }
    }
    Ok(())
}

#[tokio::test]
async fn no_order_of_openrafts_calls_loses_a_committed_entry() {
    let seeds = if std::env::var_os("OARLOCK_LONG").is_some() { 1000 } else { 20 };
    let mut failures = Vec::new();
    for seed in 0..seeds {
        if let Err(error) = try_seed(seed).await {
            failures.push(format!("seed {seed}: {error}"));
        }
    }
    assert!(failures.is_empty(), "R5: {failures:#?}");
}
