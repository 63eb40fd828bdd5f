//! openraft's suite for storage, on real files.

use oarlock_wal::{Options, snapshot};
use openraft_0_9::StorageError;
use openraft_0_9::testing::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::{LogStore, SEGMENT_SIZE, StateMachine, TestResult, Types};
use oarlock_openraft::v0_9::Watched;

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Watched<StateMachine>, TempDir> for Builder {
    /// Purges do not wait, because the suite purges entries that no snapshot covers.
    async fn build(
        &self,
    ) -> Result<(TempDir, LogStore<Types>, Watched<StateMachine>), StorageError<u64>> {
        let dir = tempfile::tempdir().expect("a directory");
        let options = Options::new().segment_size(SEGMENT_SIZE);
        let machine = StateMachine::open(snapshot::Options::new(), dir.path().join("snap"));
        let opened =
            LogStore::open(options, dir.path().join("wal"), machine.expect("a state machine"))
                .await;
        let (log, machine) = opened.expect("a log");
        Ok((dir, log.unsafe_purge_without_waiting(), machine))
    }
}

#[test]
fn the_suite_of_openraft_passes() -> TestResult {
    Ok(Suite::test_all(Builder)?)
}
