//! openraft's storage traits over [`Log`]. Every access to the disk runs on tokio's blocking pool.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::{Options, Stats};
use openraft::storage::{LogFlushed, RaftLogStorage};
use openraft::{
    LogId, LogState, RaftLogReader, RaftTypeConfig, StorageError, StorageIOError, Vote,
};
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use crate::Error;
use crate::log::Log;

/// The bytes of entries that are read for one message to a follower, unless a single entry is larger.
const MAX_REPLICATION_BYTES: u64 = 1 << 20;

type StorageResult<C, T> = Result<T, StorageError<<C as RaftTypeConfig>::NodeId>>;

/// A durable log for openraft. A clone is a handle to the same log.
///
/// Call [`open`](Self::open) and [`purge_only_up_to`](Self::purge_only_up_to), and give a clone to `Raft::new`. After
/// `Raft::shutdown`, call [`close`](Self::close).
#[derive(Clone, Debug)]
pub struct LogStore<C> {
    log: Arc<Log<C>>,
    saved_index: Option<watch::Receiver<Option<u64>>>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    /// Opens the log in `dir`, or creates an empty one.
    pub async fn open(options: Options, dir: impl Into<PathBuf>) -> Result<Self, Error> {
        let dir = dir.into();
        let log = spawn_blocking(move || Log::open(&options, &dir)).await??;
        Ok(Self { log: Arc::new(log), saved_index: None })
    }

    /// Makes each purge wait for `saved_index`, the last index that the state machine has on disk.
    ///
    /// A follower of openraft 0.9 purges its log while its state machine is still installing the leader's snapshot.
    /// Without this wait, a crash at that moment leaves neither the entries nor the snapshot.
    #[must_use]
    pub fn purge_only_up_to(self, saved_index: watch::Receiver<Option<u64>>) -> Self {
        Self { saved_index: Some(saved_index), ..self }
    }

    /// The WAL's counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.log.wal.stats()
    }

    /// Syncs the log and unlocks its directory. Dropping the last handle does so too, but blocks the thread.
    pub async fn close(self) -> Result<(), Error> {
        Ok(spawn_blocking(move || self.log.wal.clone().close()).await??)
    }

    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Log<C>) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let log = self.log.clone();
        spawn_blocking(move || work(&log)).await?
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> StorageResult<C, Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        let read = self.blocking(move |log| log.read(start..end, u64::MAX));
        Ok(read.await.map_err(StorageIOError::read_logs)?)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> StorageResult<C, Vec<C::Entry>> {
        let read = self.blocking(move |log| log.read(start..end, MAX_REPLICATION_BYTES));
        Ok(read.await.map_err(StorageIOError::read_logs)?)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> StorageResult<C, LogState<C>> {
        Ok(self.blocking(Log::state).await.map_err(StorageIOError::read_logs)?)
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote<C::NodeId>) -> StorageResult<C, ()> {
        let vote = Some(vote.clone());
        let saved = self.blocking(|log| log.update(|metadata| metadata.vote = vote));
        Ok(saved.await.map_err(StorageIOError::write_vote)?)
    }

    async fn read_vote(&mut self) -> StorageResult<C, Option<Vote<C::NodeId>>> {
        Ok(self.blocking(Log::metadata).await.map_err(StorageIOError::read_vote)?.vote)
    }

    /// Syncs, because a restarted leader of openraft 0.9 resumes its term and serves reads at this log id. With an
    /// older one, those reads would miss answered writes.
    async fn save_committed(
        &mut self,
        committed: Option<LogId<C::NodeId>>,
    ) -> StorageResult<C, ()> {
        let written = self.blocking(|log| log.update(|metadata| metadata.committed = committed));
        Ok(written.await.map_err(StorageIOError::write)?)
    }

    async fn read_committed(&mut self) -> StorageResult<C, Option<LogId<C::NodeId>>> {
        Ok(self.blocking(Log::metadata).await.map_err(StorageIOError::read)?.committed)
    }

    /// Returns when the entries are readable, and calls `callback` when they are durable. Appends that wait at the same
    /// time share one sync.
    async fn append<I>(&mut self, entries: I, callback: LogFlushed<C>) -> StorageResult<C, ()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let entries: Vec<_> = entries.into_iter().collect();
        let written = self.blocking(move |log| log.append(&entries));
        let ticket = written.await.map_err(StorageIOError::write_logs)?;
        let wal = self.log.wal.clone();
        spawn_blocking(move || {
            let synced = wal.wait(ticket);
            callback.log_io_completed(synced.map_err(io::Error::other));
        });
        Ok(())
    }

    async fn truncate(&mut self, first: LogId<C::NodeId>) -> StorageResult<C, ()> {
        let truncated = self.blocking(move |log| log.truncate(first.index));
        Ok(truncated.await.map_err(StorageIOError::write_logs)?)
    }

    async fn purge(&mut self, last: LogId<C::NodeId>) -> StorageResult<C, ()> {
        let index = last.index;
        if let Some(saved_index) = &mut self.saved_index
            && saved_index.wait_for(|saved| *saved >= Some(index)).await.is_err()
        {
            return Err(StorageIOError::write_logs(Error::SnapshotNotSaved { index }).into());
        }
        let purged = self.blocking(move |log| log.purge(&last));
        Ok(purged.await.map_err(StorageIOError::write_logs)?)
    }
}
