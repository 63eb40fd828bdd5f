//! The log under openraft's own suite, across restarts and power cuts, and inside a running member.

mod flush;
mod node;
mod restart;
mod suite;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use oarlock_wal::Options;
use oarlock_wal::testing::SimDisk;
use openraft::{Entry, EntryPayload, LogId};
use openraft_log::{LogStore, Put, Types};

type TestResult<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The smallest size, so that about 18 entries fill a segment.
const SEGMENT_SIZE: u64 = 32 << 10;
const VALUE_LEN: usize = 1000;
/// The node id of the leader that proposed the entries of the tests.
const LEADER: u64 = 2;
/// The longest wait for an event that must happen.
const TIMEOUT: Duration = Duration::from_secs(60);

fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(SEGMENT_SIZE).log_id(1).vfs(Arc::new(disk.clone()))
}

async fn open(disk: &SimDisk) -> TestResult<LogStore<Types>> {
    Ok(LogStore::open(options(disk), "/data/wal").await?)
}

fn log_id(term: u64, index: u64) -> LogId<u64> {
    openraft::testing::log_id(term, LEADER, index)
}

fn put(key: u64) -> Put {
    Put { key: key.to_string(), value: "v".repeat(VALUE_LEN) }
}

fn entries(term: u64, indexes: Range<u64>) -> Vec<Entry<Types>> {
    let entry =
        |index| Entry { log_id: log_id(term, index), payload: EntryPayload::Normal(put(index)) };
    indexes.map(entry).collect()
}
