//! The log with openraft 0.10.

use std::assert_matches;
use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt};
use oarlock_openraft::v0_10::{DiskSnapshots, LogStore};
use oarlock_wal::testing::{SimDisk, Unsynced};
use openraft::storage::{EntryResponder, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::{
    EntryOf, LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf,
};
use openraft::{EntryPayload, RaftLogReader, RaftSnapshotBuilder, StorageError, Vote};
use parking_lot::Mutex;

use crate::{DIR, FAR, Put, TestResult, disk_of_the_example, in_json, put, simulated};

openraft::declare_raft_types!(Types: D = Put, R = ());

/// A state machine without data, which the suite needs beside the log.
#[derive(Clone, Default)]
struct Machine {
    state: SnapshotMetaOf<Types>,
    snapshot: Arc<Mutex<Option<SnapshotMetaOf<Types>>>>,
}

impl RaftSnapshotBuilder<Types> for Machine {
    type SnapshotData = Vec<u8>;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, Vec<u8>>> {
        *self.snapshot.lock() = Some(self.state.clone());
        Ok(SnapshotOf::<Types, Vec<u8>> { meta: self.state.clone(), snapshot: vec![1] })
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Vec<u8>;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        Ok((self.state.last_log_id, self.state.last_membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        while let Some((entry, responder)) = entries.next().await.transpose()? {
            self.state.last_log_id = Some(entry.log_id);
            if let EntryPayload::Membership(members) = entry.payload {
                self.state.last_membership =
                    StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
            }
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        _: Vec<u8>,
    ) -> io::Result<()> {
        self.state = meta.clone();
        self.build_snapshot().await.map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, Vec<u8>>>> {
        Ok(self
            .snapshot
            .lock()
            .clone()
            .map(|meta| SnapshotOf::<Types, Vec<u8>> { meta, snapshot: vec![1] }))
    }
}

struct Builder;

impl StoreBuilder<Types, LogStore<Types>, DiskSnapshots<Machine>> for Builder {
    /// As in the README, the log gets a bare state machine, because the suite purges entries that no snapshot covers.
    async fn build(
        &self,
    ) -> Result<((), LogStore<Types>, DiskSnapshots<Machine>), StorageError<Types>> {
        let options = simulated(&SimDisk::new());
        let (log, _) = LogStore::create(&options, DIR, Machine::default()).await.expect("a log");
        let machine = DiskSnapshots::open(&options, "/data/snap", Machine::default()).await;
        Ok(((), log, machine.expect("empty")))
    }
}

#[tokio::test]
async fn the_suite_of_openraft_passes() -> TestResult {
    Ok(Suite::test_all(Builder).await?)
}

fn entry(term: u64, index: u64) -> EntryOf<Types> {
    let log_id = openraft::testing::log_id::<Types>(term, 2, index);
    EntryOf::<Types> { log_id, payload: EntryPayload::Normal(put(index)) }
}

/// Opens the log for a state machine that lacks no purged entry.
async fn open(disk: &SimDisk) -> TestResult<LogStore<Types>> {
    let mut machine = Machine::default();
    machine.state.last_log_id = Some(entry(0, FAR).log_id);
    Ok(LogStore::open_existing(&in_json(disk), DIR, machine).await?.0)
}

#[tokio::test]
async fn the_log_of_the_example_opens_and_each_call_survives_a_power_cut() -> TestResult {
    let disk = disk_of_the_example()?;
    let mut log = open(&disk).await?;
    assert_eq!(log.read_vote().await?, Some(Vote::new_committed(2, 2)));
    assert_eq!(log.read_committed().await?, Some(entry(1, 3).log_id));
    let read = log.try_get_log_entries(..).await?;
    assert_matches!(&read[1].payload, EntryPayload::Membership(members) if members.voter_ids().eq([1, 2]));
    assert_eq!([&read[0], &read[2]], [&entry(1, 2), &entry(1, 4)]);
    assert_eq!(read.len(), 3);

    let ends = async || {
        let mut log = open(&disk.after(Unsynced::Lost)).await?;
        let state = log.get_log_state().await?;
        TestResult::Ok(
            [state.last_purged_log_id, state.last_log_id].map(|id| id.map(|id| id.index)),
        )
    };
    log.truncate_after(Some(entry(1, 3).log_id)).await?;
    assert_eq!(ends().await?, [Some(1), Some(3)]);
    log.blocking_append([entry(2, 4), entry(2, 5)]).await?;
    assert_eq!(ends().await?, [Some(1), Some(5)]);
    log.purge(entry(2, 4).log_id).await?;
    assert_eq!(ends().await?, [Some(4), Some(5)]);
    Ok(())
}

mod floats {
    use super::*;
    use crate::encodings::Empty;

    #[derive(Debug, serde::Serialize, serde::Deserialize)]
    pub(crate) struct Float(f64);

    impl std::fmt::Display for Float {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            self.0.fmt(f)
        }
    }

    openraft::declare_raft_types!(Types: D = Float, R = ());

    #[tokio::test]
    async fn a_float_comes_back_unchanged_or_is_not_written() -> TestResult {
        let entry = |index, float| EntryOf::<Types> {
            log_id: openraft::testing::log_id::<Types>(1, 2, index),
            payload: EntryPayload::Normal(Float(float)),
        };
        let float = |index: u64| 1e-9 / (index + 3) as f64;
        let options = in_json(&SimDisk::new());
        let (mut log, _) = LogStore::<Types>::create(&options, DIR, Empty).await?;
        log.blocking_append((0..50).map(|index| entry(index, float(index))).collect::<Vec<_>>())
            .await?;
        assert!(log.blocking_append([entry(50, f64::NAN)]).await.is_err());
        let read = log.try_get_log_entries(..).await?;
        assert_eq!(read.len(), 50);
        for (index, entry) in (0..).zip(read) {
            assert_matches!(entry.payload, EntryPayload::Normal(it) if it.0.to_bits() == float(index).to_bits());
        }
        Ok(())
    }
}
