//! A map of strings in memory, with its snapshots in the files of `oarlock_wal::snapshot`. It does not know the log.

use std::collections::BTreeMap;
use std::io::{Cursor, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::snapshot::{Options, SnapshotStore};
use openraft_0_9::storage::RaftStateMachine;
use openraft_0_9::{
    AnyError, BasicNode, Entry, EntryPayload, LogId, LogIdOptionExt, RaftSnapshotBuilder,
};
use openraft_0_9::{Snapshot, SnapshotMeta, StorageError, StorageIOError, StoredMembership};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::Put;

type Error = Box<dyn std::error::Error + Send + Sync>;

openraft_0_9::declare_raft_types!(
    /// The types of this service. The answer to a [`Put`] is the value that it replaced.
    pub(super) Types: D = Put, R = Option<String>
);

type StorageResult<T> = Result<T, StorageError<u64>>;
type Members = StoredMembership<u64, BasicNode>;

/// The applied state. A snapshot is this value as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct State {
    applied: Option<LogId<u64>>,
    members: Members,
    values: BTreeMap<String, String>,
}

impl State {
    fn to_snapshot(&self) -> Result<Snapshot<Types>, Error> {
        let meta = SnapshotMeta {
            last_log_id: self.applied,
            last_membership: self.members.clone(),
            // The log id is sufficient, because equal states have equal bytes.
            snapshot_id: self.applied.map(|id| id.to_string()).unwrap_or_default(),
        };
        Ok(Snapshot { meta, snapshot: Box::new(Cursor::new(serde_json::to_vec(self)?)) })
    }
}

/// The snapshots on disk. Every call blocks.
#[derive(Debug)]
struct Files {
    /// Locked, so that `save` cannot purge the file that `load` is about to open.
    store: Mutex<SnapshotStore>,
}

impl Files {
    /// Reads the newest snapshot. Damage is an error, because the log no longer continues an older snapshot.
    fn load(&self) -> Result<Option<State>, Error> {
        let store = self.store.lock();
        let Some(&newest) = store.list().first() else { return Ok(None) };
        let mut content = Vec::new();
        store.open_file(newest.index, newest.term)?.read_to_end(&mut content)?;
        Ok(Some(serde_json::from_slice(&content)?))
    }

    /// Makes a snapshot durable, and removes the older ones.
    fn save(&self, last: Option<LogId<u64>>, content: &[u8]) -> Result<(), Error> {
        let store = self.store.lock();
        let mut file = store.create(last.next_index(), last.map_or(0, |id| id.leader_id.term))?;
        file.write_all(content)?;
        let committed = file.commit()?;
        store.purge(committed.id.index)?;
        Ok(())
    }
}

/// The state machine. It starts from the newest snapshot, and openraft applies the committed entries after that.
#[derive(Clone, Debug)]
pub(super) struct StateMachine {
    state: State,
    files: Arc<Files>,
}

impl StateMachine {
    /// Opens the snapshots in `dir`, and restores the newest one.
    pub(super) fn open(options: Options, dir: impl Into<PathBuf>) -> crate::TestResult<Self> {
        let files = Arc::new(Files { store: Mutex::new(options.open(dir)?) });
        Ok(Self {
            state: files.load().map_err(|error| error.to_string())?.unwrap_or_default(),
            files,
        })
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Files) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, AnyError> {
        let files = self.files.clone();
        spawn_blocking(move || work(&files)).await.expect("no panic").map_err(AnyError::error)
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    async fn build_snapshot(&mut self) -> StorageResult<Snapshot<Types>> {
        let state = self.state.clone();
        let saved = self.blocking(move |files| {
            let built = state.to_snapshot()?;
            files.save(state.applied, built.snapshot.get_ref())?;
            Ok(built)
        });
        Ok(saved.await.map_err(|error| StorageIOError::write_snapshot(None, error))?)
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> StorageResult<(Option<LogId<u64>>, Members)> {
        Ok((self.state.applied, self.state.members.clone()))
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<Vec<Option<String>>>
    where
        I: IntoIterator<Item = Entry<Types>> + Send,
    {
        let state = &mut self.state;
        let answers = entries.into_iter().map(|entry| {
            state.applied = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => None,
                EntryPayload::Normal(Put { key, value }) => state.values.insert(key, value),
                EntryPayload::Membership(members) => {
                    state.members = Members::new(state.applied, members);
                    None
                }
            }
        });
        Ok(answers.collect())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<Box<Cursor<Vec<u8>>>> {
        Ok(Box::default())
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<u64, BasicNode>,
        content: Box<Cursor<Vec<u8>>>,
    ) -> StorageResult<()> {
        let saved = self.blocking(move |files| {
            let state: State = serde_json::from_slice(content.get_ref())?;
            files.save(state.applied, content.get_ref())?;
            Ok(state)
        });
        let failed = |error| StorageIOError::write_snapshot(Some(meta.signature()), error);
        self.state = saved.await.map_err(failed)?;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<Option<Snapshot<Types>>> {
        let read =
            self.blocking(|files| files.load()?.as_ref().map(State::to_snapshot).transpose());
        Ok(read.await.map_err(|error| StorageIOError::read_snapshot(None, error))?)
    }
}
