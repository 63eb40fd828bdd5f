//! The log for openraft 0.10.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::{Options, Stats};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};

use crate::Error;
use crate::log::{Log, MAX_REPLICATION_BYTES, Types, indexes};

#[derive(Debug)]
struct Of<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Types for Of<C> {
    type Entry = C::Entry;
    type LogId = LogIdOf<C>;
    type Vote = VoteOf<C>;

    fn log_id(entry: &C::Entry) -> LogIdOf<C> {
        entry.log_id()
    }

    fn index(id: &LogIdOf<C>) -> u64 {
        id.index
    }
}

/// A durable log for openraft. A clone is a handle to the same log.
///
/// [`open`](Self::open) it, and give a clone to `Raft::new`. After `Raft::shutdown`, call [`close`](Self::close).
#[derive(Clone, Debug)]
pub struct LogStore<C>(Arc<Log<Of<C>>>);

impl<C: RaftTypeConfig> LogStore<C> {
    /// Opens the log in `dir`, or creates an empty one.
    ///
    /// # Errors
    /// [`Error::Wal`] if the directory is in use or damaged, [`Error::Codec`] if it has another program's log.
    pub async fn open(options: Options, dir: impl Into<PathBuf>) -> Result<Self, Error> {
        Log::open(options, dir.into()).await.map(Self)
    }

    /// What the log has done since it was opened.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.wal.stats()
    }

    /// Syncs the log and unlocks its directory. Dropping the last handle does so too, but blocks the thread.
    ///
    /// # Errors
    /// [`Error::Wal`]. The directory is unlocked all the same.
    pub async fn close(self) -> Result<(), Error> {
        self.0.run(|log| Ok(log.wal.clone().close()?)).await
    }
}

/// openraft 0.10 takes every failure as an I/O error.
impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl<C: RaftTypeConfig> RaftLogReader<C> for LogStore<C> {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<C::Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + Send,
    {
        let indexes = indexes(&range);
        Ok(self.0.run(|log| log.read(indexes, u64::MAX)).await?)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        Ok(self.0.run(move |log| log.read(start..end, MAX_REPLICATION_BYTES)).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.0.metadata()?.vote)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        let (last_purged_log_id, last_log_id) = self.0.run(Log::ends).await?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let vote = Some(vote.clone());
        Ok(self.0.run(|log| log.update(|metadata| metadata.vote = vote)).await?)
    }

    /// Syncs, so that a restarted member serves no read from a state before answered writes.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        Ok(self.0.run(|log| log.update(|metadata| metadata.committed = committed)).await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.0.metadata()?.committed)
    }

    /// Returns when the entries are readable, and calls `callback` when they are durable. Appends that wait at the same
    /// time share one sync.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let (entries, done) =
            (Vec::from_iter(entries), Box::new(|synced| callback.io_completed(synced)));
        Ok(self.0.run(move |log| log.append(&entries, done)).await?)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        Ok(self.0.run(move |log| log.truncate(last.next_index())).await?)
    }

    async fn purge(&mut self, last: LogIdOf<C>) -> io::Result<()> {
        Ok(self.0.run(move |log| log.purge(&last)).await?)
    }
}
