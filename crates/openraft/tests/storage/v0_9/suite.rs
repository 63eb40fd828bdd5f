//! openraft's suite for storage, on real files, as the README runs it.

use oarlock_openraft::v0_9::{DiskSnapshots, Watched};
use oarlock_openraft::{Options, wal};
use openraft_0_9::StorageError;
use openraft_0_9::testing::{StoreBuilder, Suite};
use tempfile::TempDir;

use super::{LogStore, SEGMENT_SIZE, StateMachine, TestResult, Types};

type Machine = Watched<DiskSnapshots<StateMachine>>;

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, Machine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore<Types>, Machine), StorageError<u64>> {
        let dir = tempfile::tempdir().expect("a directory");
        let options = Options::new().log(wal::Options::new().segment_size(SEGMENT_SIZE));
        let machine = StateMachine::open(wal::snapshot::Options::new(), dir.path().join("own"))
            .expect("a state machine");
        let machine =
            DiskSnapshots::open(&options, dir.path().join("snap"), machine).await.expect("empty");
        let (log, machine) =
            LogStore::create(&options, dir.path().join("wal"), machine).await.expect("a log");
        // The suite purges entries that no snapshot covers.
        Ok((dir, log.unsafe_purge_without_waiting(), machine))
    }
}

#[test]
fn the_suite_of_openraft_passes() -> TestResult {
    Ok(Suite::test_all(Builder)?)
}
