//! The log with openraft 0.9. Both versions share the code below their traits, so most tests are only here.

mod any_order;
mod flush;
mod machine;
mod member;
mod moving;
mod node;
mod repair;
mod restart;
mod suite;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oarlock_openraft::Error;
use oarlock_openraft::v0_9::LogStore;
use oarlock_wal::snapshot;
use oarlock_wal::testing::SimDisk;
use openraft_0_9::storage::{RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft_0_9::{Entry, EntryPayload, LogId, Membership, RaftLogReader, Vote};

use crate::{DIR, FAR, Put, SEGMENT_SIZE, TestResult, disk_of_the_example, in_json, options, put};
use machine::{StateMachine, Types};

/// The node id of the leader that proposed the entries of the tests.
const LEADER: u64 = 2;
/// The longest wait for an event that must happen.
const TIMEOUT: Duration = Duration::from_mins(1);

/// An empty state machine, whose own snapshots end with it.
fn empty() -> TestResult<StateMachine> {
    StateMachine::open(snapshot::Options::new().vfs(Arc::new(SimDisk::new())), "/own")
}

/// Opens the log in JSON for a state machine that lacks no purged entry, or creates it if it is missing or empty.
async fn open(disk: &SimDisk) -> TestResult<LogStore<Types>> {
    let mut ahead = empty()?;
    ahead.apply(entries(0, FAR..FAR + 1)).await?;
    let (log, _) = match LogStore::open_existing(&in_json(disk), DIR, ahead).await {
        Err(Error::LogMissing { .. }) => LogStore::create(&in_json(disk), DIR, empty()?).await?,
        opened => opened?,
    };
    Ok(log.unsafe_purge_without_waiting())
}

fn log_id(term: u64, index: u64) -> LogId<u64> {
    openraft_0_9::testing::log_id(term, LEADER, index)
}

fn entries(term: u64, indexes: Range<u64>) -> Vec<Entry<Types>> {
    let entry =
        |index| Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(put(index)) };
    indexes.map(entry).collect()
}

#[tokio::test]
async fn the_log_of_the_example_opens_and_goes_on() -> TestResult {
    let disk = disk_of_the_example()?;
    let mut log = open(&disk).await?;
    assert_eq!(log.read_vote().await?, Some(Vote::new_committed(2, LEADER)));
    assert_eq!(log.read_committed().await?, Some(log_id(1, 3)));
    let state = log.get_log_state().await?;
    assert_eq!(
        (state.last_purged_log_id, state.last_log_id),
        (Some(log_id(1, 1)), Some(log_id(1, 4)))
    );
    log.blocking_append(entries(2, 5..6)).await?;
    drop(log);

    let mut expected = [entries(1, 2..5), entries(2, 5..6)].concat();
    expected[1].payload = EntryPayload::Membership(Membership::new(vec![[1, LEADER].into()], ()));
    assert_eq!(open(&disk).await?.try_get_log_entries(..).await?, expected);
    Ok(())
}
