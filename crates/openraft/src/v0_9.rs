//! The log for openraft 0.9.

#![expect(clippy::result_large_err, reason = "the error type is openraft's")]

use std::fmt::Debug;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft_0_9 as raft;
use openraft_0_9::entry::FromAppData;
use openraft_0_9::storage::{LogFlushed, RaftLogStorage, RaftStateMachine};
use openraft_0_9::{
    AnyError, LogId, LogIdOptionExt, LogState, RaftLogId, RaftLogReader, RaftTypeConfig,
};
use openraft_0_9::{Snapshot, SnapshotMeta, StorageError, StorageIOError, StoredMembership, Vote};
use tokio::sync::watch;

use crate::Error;
use crate::codec::Types;
use crate::log::{Log, MAX_REPLICATION_BYTES, indexes};
use crate::owner::announce;

#[path = "each_version.rs"]
mod each_version;
use each_version::check_installed;
pub use each_version::{DiskSnapshotBuilder, DiskSnapshots};

#[path = "import.rs"]
mod import;

mod snapshots;

type StorageResult<C, T> = Result<T, StorageError<<C as RaftTypeConfig>::NodeId>>;

#[derive(Debug)]
struct Of<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Types for Of<C> {
    type Request = C::D;
    type Entry = C::Entry;
    type LogId = LogId<C::NodeId>;
    type Vote = Vote<C::NodeId>;

    fn log_id(entry: &C::Entry) -> Self::LogId {
        entry.get_log_id().clone()
    }

    fn index(id: &Self::LogId) -> u64 {
        id.index
    }

    fn precedes(vote: &Self::Vote, id: &Self::LogId) -> bool {
        vote.leader_id.term < id.leader_id.term
    }

    fn entry(request: C::D, _: Option<Self::Vote>) -> Option<C::Entry> {
        Some(C::Entry::from_app_data(request))
    }
}

/// Whether openraft restores a state machine from its snapshot at a start.
const RESTORES_SNAPSHOT: bool = false;

/// The state machine that the opening calls return.
type Started<M> = Watched<M>;

async fn read_vote<C: RaftTypeConfig>(
    store: &mut impl RaftLogStorage<C>,
) -> StorageResult<C, Option<Vote<C::NodeId>>> {
    store.read_vote().await
}

/// A durable log for openraft. A clone is a handle to the same log.
///
/// [`create`](Self::create) or [`import`](Self::import) it once, and [`open_existing`](Self::open_existing) at every
/// later start. Give a clone, and the state machine that comes with it, to `Raft::new`. After `Raft::shutdown`, call
/// [`close`](Self::close).
#[derive(Clone, Debug)]
pub struct LogStore<C> {
    log: Arc<Log<Of<C>>>,
    /// The last index that the state machine has; `None` if purges neither wait for it nor need a saved snapshot.
    applied: Option<watch::Receiver<Option<u64>>>,
}

/// Your state machine, which now also tells the log how far it has come.
///
/// A follower of openraft 0.9 purges its log while its state machine is still installing the leader's snapshot, so a
/// crash at that moment would leave neither. With this, the purge waits until `install_snapshot` has returned.
#[derive(Debug)]
pub struct Watched<M> {
    machine: M,
    applied: watch::Sender<Option<u64>>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    fn started<M>(log: Arc<Log<Of<C>>>, machine: M) -> (Self, Watched<M>) {
        let (applied, receiver) = watch::channel(None);
        (Self { log, applied: Some(receiver) }, Watched { machine, applied })
    }

    /// Whether the [`Watched`] was never called. openraft then runs another state machine, and a wait would not end.
    fn is_machine_unused(&self) -> bool {
        let applied = self.applied.as_ref().map(watch::Receiver::borrow);
        applied.is_some_and(|applied| applied.is_none() && !applied.has_changed())
    }

    /// Lets purges go ahead of the state machine and of its [`DiskSnapshots`], so that a crash can lose entries. Only
    /// for tests such as openraft's suite, which purges entries that were never applied.
    #[must_use]
    pub fn unsafe_purge_without_waiting(self) -> Self {
        Self { applied: None, ..self }
    }
}

/// Lets the constructors of openraft's `StorageIOError` take an [`Error`], with its chain of sources.
impl From<Error> for AnyError {
    fn from(error: Error) -> Self {
        Self::new(&error)
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> StorageResult<C, Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let indexes = indexes(&range);
        let read = self.log.run(|log| log.read(indexes, u64::MAX));
        Ok(read.await.map_err(StorageIOError::read_logs)?)
    }

    /// Returns no entries for a purged range, as openraft's default does.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> StorageResult<C, Vec<C::Entry>> {
        let read = self.log.run(move |log| log.read(start..end, MAX_REPLICATION_BYTES));
        Ok(read.await.map_err(StorageIOError::read_logs)?)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> StorageResult<C, LogState<C>> {
        announce(|found| found.log = Some(self.log.owner.clone()));
        let ends = self.log.run(Log::ends).await;
        let (last_purged_log_id, last_log_id) = ends.map_err(StorageIOError::read_logs)?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> StorageResult<C, ()> {
        let vote = Some(vote.clone());
        let saved = self.log.run(|log| log.update(|metadata| metadata.vote = vote));
        Ok(saved.await.map_err(StorageIOError::write_vote)?)
    }

    async fn read_vote(&mut self) -> StorageResult<C, Option<Vote<C::NodeId>>> {
        Ok(self.log.metadata().map_err(StorageIOError::read_vote)?.vote)
    }

    /// Syncs, because a restarted leader of openraft 0.9 resumes its term and serves reads at this log id. With an
    /// older one, those reads would miss answered writes.
    async fn save_committed(&mut self, id: Option<LogId<C::NodeId>>) -> StorageResult<C, ()> {
        let written = self.log.run(|log| log.update(|metadata| metadata.committed = id));
        Ok(written.await.map_err(StorageIOError::write)?)
    }

    async fn read_committed(&mut self) -> StorageResult<C, Option<LogId<C::NodeId>>> {
        Ok(self.log.metadata().map_err(StorageIOError::read)?.committed)
    }

    /// Returns when the entries are readable, and calls `callback` when they are durable.
    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> StorageResult<C, ()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let entries = Vec::from_iter(entries);
        let done = Box::new(|synced| callback.log_io_completed(synced));
        let written = self.log.run(move |log| log.append(&entries, done));
        Ok(written.await.map_err(StorageIOError::write_logs)?)
    }

    async fn truncate(&mut self, first: LogId<C::NodeId>) -> StorageResult<C, ()> {
        let truncated = self.log.run(move |log| log.truncate(first.index));
        Ok(truncated.await.map_err(StorageIOError::write_logs)?)
    }

    async fn purge(&mut self, last: LogId<C::NodeId>) -> StorageResult<C, ()> {
        if self.is_machine_unused() {
            let last = last.clone();
            let skips = self.log.run(move |log| log.skips_purge(&last));
            if skips.await.map_err(StorageIOError::write_logs)? {
                return Ok(());
            }
        }

        let index = last.index;
        if let Some(applied) = &mut self.applied
            && applied.wait_for(|applied| *applied >= Some(index)).await.is_err()
        {
            return Err(StorageIOError::write_logs(Error::SnapshotNotInstalled { index }).into());
        }

        let purge = if self.applied.is_some() { Log::purge } else { Log::purge_unguarded };
        Ok(self.log.run(move |log| purge(log, &last)).await.map_err(StorageIOError::write_logs)?)
    }
}

type Applied<C> = (Option<LogId<<C as RaftTypeConfig>::NodeId>>, Members<C>);
type Meta<C> = SnapshotMeta<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;
type Members<C> = StoredMembership<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>;

impl<C: RaftTypeConfig, M: RaftStateMachine<C>> RaftStateMachine<C> for Watched<M> {
    type SnapshotBuilder = M::SnapshotBuilder;

    async fn applied_state(&mut self) -> StorageResult<C, Applied<C>> {
        let state = self.machine.applied_state().await?;
        self.applied.send_replace(state.0.index());
        Ok(state)
    }

    async fn apply<I>(&mut self, entries: I) -> StorageResult<C, Vec<C::R>>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let entries = Vec::from_iter(entries);
        let last = entries.last().map(|entry| entry.get_log_id().index);
        let answers = self.machine.apply(entries).await?;
        self.applied.send_modify(|applied| *applied = last.max(*applied));
        Ok(answers)
    }

    async fn get_snapshot_builder(&mut self) -> M::SnapshotBuilder {
        self.machine.get_snapshot_builder().await
    }

    async fn begin_receiving_snapshot(&mut self) -> StorageResult<C, Box<C::SnapshotData>> {
        self.machine.begin_receiving_snapshot().await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta<C::NodeId, C::Node>,
        snapshot: Box<C::SnapshotData>,
    ) -> StorageResult<C, ()> {
        self.machine.install_snapshot(meta, snapshot).await?;
        let checked = check_installed(&mut self.machine, meta).await;
        checked.map_err(StorageIOError::write_state_machine)?;
        self.applied.send_replace(meta.last_log_id.index());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> StorageResult<C, Option<Snapshot<C>>> {
        self.machine.get_current_snapshot().await
    }
}
