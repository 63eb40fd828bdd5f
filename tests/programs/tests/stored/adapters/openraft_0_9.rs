//! Logs of openraft 0.9, whose state machine is a set of numbers in memory.

use std::collections::BTreeSet;
use std::io::{self, Cursor, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};

use oarlock_openraft::v0_9::{DiskSnapshots, LogStore};
use oarlock_openraft::wal::snapshot::SnapshotStore;
use oarlock_openraft::{Error, Options, wal};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftStateMachine};
use openraft::{
    BasicNode, CommittedLeaderId, Entry, EntryPayload, LogId, Membership, RaftSnapshotBuilder,
    Snapshot, SnapshotMeta, StorageError, StorageHelper, StoredMembership, Vote,
};
use serde::{Deserialize, Serialize};

use super::{Command, json, message_pack};
use crate::Outcome;

openraft::declare_raft_types!(Types: D = Command, R = ());

type Stored<T> = Result<T, StorageError<u64>>;

#[derive(Clone, Default, Serialize, Deserialize)]
struct State {
    meta: SnapshotMeta<u64, BasicNode>,
    numbers: BTreeSet<u64>,
}

/// Clones share the state. It keeps its newest snapshot only in memory.
#[derive(Clone, Default)]
struct Machine {
    state: Arc<Mutex<State>>,
    newest: Arc<Mutex<Option<State>>>,
}

impl Machine {
    fn numbers(&self) -> Vec<u64> {
        self.state.lock().unwrap().numbers.iter().copied().collect()
    }
}

fn pack(state: State) -> Snapshot<Types> {
    let bytes = serde_json::to_vec(&state).unwrap();
    Snapshot { snapshot: Box::new(Cursor::new(bytes)), meta: state.meta }
}

impl RaftSnapshotBuilder<Types> for Machine {
    async fn build_snapshot(&mut self) -> Stored<Snapshot<Types>> {
        let mut state = self.state.lock().unwrap().clone();
        state.meta.snapshot_id = state.meta.last_log_id.unwrap_or_default().to_string();
        *self.newest.lock().unwrap() = Some(state.clone());
        Ok(pack(state))
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, BasicNode>)> {
        let meta = self.state.lock().unwrap().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<I: IntoIterator<Item = Entry<Types>> + Send>(
        &mut self,
        entries: I,
    ) -> Stored<Vec<()>> {
        let mut state = self.state.lock().unwrap();
        let apply = |entry: Entry<Types>| {
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(Command::Add(number, _)) => drop(state.numbers.insert(number)),
                EntryPayload::Membership(it) => {
                    state.meta.last_membership = StoredMembership::new(Some(entry.log_id), it);
                }
                _ => {}
            }
        };
        Ok(entries.into_iter().map(apply).collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMeta<u64, BasicNode>,
        data: Box<Cursor<Vec<u8>>>,
    ) -> Stored<()> {
        let state: State = serde_json::from_slice(data.get_ref()).unwrap();
        *self.newest.lock().unwrap() = Some(state.clone());
        *self.state.lock().unwrap() = state;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<Types>>> {
        Ok(self.newest.lock().unwrap().clone().map(pack))
    }
}

fn id(term: u64, index: u64) -> LogId<u64> {
    LogId::new(CommittedLeaderId::new(term, 1), index)
}

/// Each entry adds its index.
fn entries(term: u64, indexes: Range<u64>) -> Vec<Entry<Types>> {
    let entry = |index| Entry {
        log_id: id(term, index),
        payload: EntryPayload::Normal(Command::add(index)),
    };
    indexes.map(entry).collect()
}

/// The entries before `end`, of which the one at `members_at` names three voters.
fn first_term(end: u64, members_at: usize) -> Vec<Entry<Types>> {
    let mut all = entries(1, 0..end);
    all[members_at].payload = EntryPayload::Membership(Membership::new(vec![[1, 2, 3].into()], ()));
    all
}

fn second_term() -> Vec<Entry<Types>> {
    let document = serde_json::json!({"a": [1, -2, 0.5, null]});
    let mut all = entries(2, 120..190);
    all[3].payload = EntryPayload::Normal(Command::binary());
    all[4].payload = EntryPayload::Normal(Command::Document(Some(document)));
    all
}

/// The ends and the vote that both kinds of archive have.
async fn check_ends(log: &mut LogStore<Types>) -> Outcome {
    let ends = log.get_log_state().await?;
    assert_eq!((ends.last_purged_log_id, ends.last_log_id), (Some(id(1, 90)), Some(id(2, 124))));
    assert_eq!(log.read_vote().await?, Some(Vote::new_committed(3, 2)));
    Ok(())
}

/// A log in JSON after an overwrite and a purge, beside a snapshot that the program itself has saved.
pub(super) async fn write_plain(dir: &Path) -> Outcome {
    let (mut log, mut machine) =
        LogStore::<Types>::create(&json(), dir.join("log"), Machine::default()).await?;
    log.blocking_append(first_term(200, 110)).await?;

    machine.apply(entries(1, 0..101)).await?;
    let snapshot = machine.get_snapshot_builder().await.build_snapshot().await?;
    let mut file = SnapshotStore::open(dir.join("snap"))?.create(100, 1)?;
    file.write_all(snapshot.snapshot.get_ref())?;
    file.commit()?;

    log.purge(id(1, 90)).await?;
    log.truncate(id(1, 120)).await?;
    log.blocking_append(entries(2, 120..190)).await?;
    log.save_committed(Some(id(2, 121))).await?;
    log.save_vote(&Vote::new_committed(3, 2)).await?;
    log.truncate(id(2, 125)).await?; // the last record
    Ok(log.close().await?)
}

pub(super) async fn check_plain(dir: &Path) -> Outcome {
    let file = SnapshotStore::open(dir.join("snap"))?.open_file(100, 1)?;
    let Snapshot { meta, snapshot } = pack(serde_json::from_str(&io::read_to_string(file)?)?);
    let mut machine = Machine::default();
    machine.install_snapshot(&meta, snapshot).await?;
    assert_eq!(machine.numbers(), Vec::from_iter(0..101));

    let (mut log, mut watched) =
        LogStore::<Types>::open_existing(&json(), dir.join("log"), machine.clone()).await?;
    check_ends(&mut log).await?;
    let wanted = [&first_term(200, 110)[91..120], &entries(2, 120..125)].concat();
    assert_eq!(log.try_get_log_entries(..).await?, wanted);

    StorageHelper::new(&mut log, &mut watched).get_initial_state().await?;
    assert_eq!(machine.numbers(), Vec::from_iter((0..110).chain(111..122)));
    Ok(log.close().await?)
}

/// A log that was imported into MessagePack and written on, with its `DiskSnapshots`, and an interrupted import.
pub(super) async fn write_imports(dir: &Path) -> Outcome {
    let (old_dir, imported) = (dir.join("old"), dir.join("imported"));
    let mut machine = Machine::default();
    let (mut old, mut watched) =
        LogStore::<Types>::create(&json(), &old_dir, machine.clone()).await?;
    old.save_vote(&Vote::new_committed(1, 1)).await?;
    old.blocking_append(first_term(120, 95)).await?;
    watched.apply(first_term(101, 95)).await?;
    machine.build_snapshot().await?;
    old.purge(id(1, 90)).await?;

    let mut kept =
        DiskSnapshots::open(&message_pack(), imported.join("snap"), machine.clone()).await?;
    LogStore::import(&message_pack(), imported.join("wal"), &mut old, &mut kept).await?;
    drop(kept);

    let large = EntryPayload::Normal(Command::Add(0, "x".repeat(40_000)));
    old.blocking_append([Entry { log_id: id(1, 120), payload: large }]).await?;
    let tiny = Options::new().log(wal::Options::new().segment_size(32 << 10));
    let interrupted = LogStore::import(&tiny, dir.join("unfinished"), &mut old, &mut machine).await;
    interrupted.expect_err("the last entry exceeds a segment");
    old.close().await?;
    std::fs::remove_dir_all(old_dir)?;

    let (mut log, _) =
        LogStore::<Types>::open_existing(&message_pack(), imported.join("wal"), machine).await?;
    log.save_vote(&Vote::new_committed(3, 2)).await?;
    log.blocking_append(second_term()).await?;
    log.save_committed(Some(id(2, 121))).await?;
    log.truncate(id(2, 125)).await?; // the last record
    Ok(log.close().await?)
}

pub(super) async fn check_imports(dir: &Path) -> Outcome {
    let refusal_in_json = async |path| {
        LogStore::<Types>::open_existing(&json(), dir.join(path), Machine::default()).await.err()
    };
    let refusal = refusal_in_json("unfinished").await;
    assert!(matches!(refusal, Some(Error::ImportUnfinished { .. })), "{refusal:?}");
    let refusal = refusal_in_json("imported/wal").await;
    assert!(matches!(refusal, Some(Error::WrongEncoding { .. })), "{refusal:?}");

    let (dir, machine) = (dir.join("imported"), Machine::default());
    let kept = DiskSnapshots::open(&message_pack(), dir.join("snap"), machine.clone()).await?;
    assert_eq!(machine.numbers(), Vec::from_iter((0..95).chain(96..101)));

    let (mut log, mut watched) =
        LogStore::<Types>::open_existing(&message_pack(), dir.join("wal"), kept).await?;
    check_ends(&mut log).await?;
    let wanted = [&first_term(120, 95)[91..], &second_term()[..5]].concat();
    assert_eq!(log.try_get_log_entries(..).await?, wanted);

    let meta = watched.get_current_snapshot().await?.ok_or("there is no snapshot")?.meta;
    assert_eq!(meta.last_log_id, Some(id(1, 100)));
    assert_eq!(Vec::from_iter(meta.last_membership.voter_ids()), [1, 2, 3]);

    StorageHelper::new(&mut log, &mut watched).get_initial_state().await?;
    assert_eq!(machine.numbers(), Vec::from_iter((0..95).chain(96..122)));
    Ok(log.close().await?)
}

/// A lone member that has added the numbers up to 49, with snapshots and purges.
pub(super) async fn check_member_of_open(dir: &Path) -> Outcome {
    let machine = Machine::default();
    let kept = DiskSnapshots::open(&json(), dir.join("snap"), machine.clone()).await?;
    let (mut log, mut watched) =
        LogStore::<Types>::open_existing(&json(), dir.join("wal"), kept).await?;
    assert_ne!(log.get_log_state().await?.last_purged_log_id, None);
    assert_eq!(log.read_vote().await?, Some(Vote::new_committed(1, 1)));

    StorageHelper::new(&mut log, &mut watched).get_initial_state().await?;
    assert_eq!(machine.numbers(), Vec::from_iter(0..50));
    Ok(log.close().await?)
}
