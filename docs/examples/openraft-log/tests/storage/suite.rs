//! openraft's suite for storage, on real files.

use oarlock_wal::{Options, snapshot};
use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use openraft_log::{LogStore, StateMachine, Types};
use tempfile::TempDir;

use crate::{SEGMENT_SIZE, TestResult};

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, StateMachine, TempDir> for Builder {
    /// Leaves out `purge_only_up_to`, because the suite purges entries that no snapshot covers.
    async fn build(&self) -> Result<(TempDir, LogStore<Types>, StateMachine), StorageError<u64>> {
        let dir = tempfile::tempdir().expect("a directory");
        let options = Options::new().segment_size(SEGMENT_SIZE);
        let log = LogStore::open(options, dir.path().join("wal")).await;
        let machine = StateMachine::open(snapshot::Options::new(), dir.path().join("snap")).await;
        Ok((dir, log.expect("a log"), machine.expect("a state machine")))
    }
}

#[test]
fn the_suite_of_openraft_passes() -> TestResult {
    Ok(Suite::test_all(Builder)?)
}
