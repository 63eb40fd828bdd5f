//! The log for openraft 0.10.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::RangeBounds;
use std::sync::Arc;

use openraft as raft;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{LogState, RaftLogReader, RaftTypeConfig};

use crate::Error;
use crate::codec::Types;
use crate::log::{Log, MAX_REPLICATION_BYTES, indexes};
use crate::owner::announce;

#[path = "each_version.rs"]
mod each_version;
use each_version::IndexAfter;
pub use each_version::{DiskSnapshotBuilder, DiskSnapshots};

#[path = "import.rs"]
mod import;

mod snapshots;

#[derive(Debug)]
struct Of<C>(PhantomData<C>);

impl<C: RaftTypeConfig> Types for Of<C> {
    type Request = C::D;
    type Entry = C::Entry;
    type LogId = LogIdOf<C>;
    type Vote = VoteOf<C>;

    fn log_id(entry: &C::Entry) -> LogIdOf<C> {
        entry.log_id()
    }

    fn index(id: &LogIdOf<C>) -> u64 {
        id.index
    }

    fn precedes(vote: &Self::Vote, id: &Self::LogId) -> bool {
        vote.leader_id().to_committed() < *id.committed_leader_id()
    }

    fn entry(request: C::D, vote: Option<VoteOf<C>>) -> Option<C::Entry> {
        let id = LogIdOf::<C>::new(vote?.leader_id().to_committed(), 0);
        Some(C::Entry::new_normal(id, request))
    }
}

type Meta<C> = SnapshotMetaOf<C>;

/// Whether openraft restores a state machine from its snapshot at a start.
const RESTORES_SNAPSHOT: bool = true;

/// The state machine that the opening calls return.
type Started<M> = M;

async fn read_vote<C: RaftTypeConfig>(
    store: &mut impl RaftLogStorage<C>,
) -> io::Result<Option<VoteOf<C>>> {
    store.get_log_reader().await.read_vote().await
}

/// A durable log for openraft. A clone is a handle to the same log.
///
/// [`create`](Self::create) or [`import`](Self::import) it once, and [`open_existing`](Self::open_existing) at every
/// later start. Give a clone, and the state machine that comes with it, to `Raft::new`. After `Raft::shutdown`, call
/// [`close`](Self::close).
#[derive(Clone, Debug)]
pub struct LogStore<C> {
    log: Arc<Log<Of<C>>>,
}

impl<C: RaftTypeConfig> LogStore<C> {
    fn started<M>(log: Arc<Log<Of<C>>>, machine: M) -> (Self, M) {
        (Self { log }, machine)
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
        Ok(self.log.run(|log| log.read(indexes, u64::MAX)).await?)
    }

    /// Returns no entries for a purged range, as openraft's default does.
    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<C::Entry>> {
        Ok(self.log.run(move |log| log.read(start..end, MAX_REPLICATION_BYTES)).await?)
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<C>>> {
        Ok(self.log.metadata()?.vote)
    }
}

impl<C: RaftTypeConfig> RaftLogStorage<C> for LogStore<C> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<C>> {
        announce(|found| found.log = Some(self.log.owner.clone()));
        let (last_purged_log_id, last_log_id) = self.log.run(Log::ends).await?;
        Ok(LogState { last_purged_log_id, last_log_id })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<C>) -> io::Result<()> {
        let vote = Some(vote.clone());
        Ok(self.log.run(|log| log.update(|metadata| metadata.vote = vote)).await?)
    }

    /// Syncs, so that a restarted member serves no read from a state before answered writes.
    async fn save_committed(&mut self, committed: Option<LogIdOf<C>>) -> io::Result<()> {
        Ok(self.log.run(|log| log.update(|metadata| metadata.committed = committed)).await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<C>>> {
        Ok(self.log.metadata()?.committed)
    }

    /// Returns when the entries are readable, and calls `callback` when they are durable. Appends that wait at the same
    /// time share one sync.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<C>) -> io::Result<()>
    where
        I: IntoIterator<Item = C::Entry> + Send,
    {
        let entries = Vec::from_iter(entries);
        let done = Box::new(|synced| callback.io_completed(synced));
        Ok(self.log.run(move |log| log.append(&entries, done)).await?)
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<C>>) -> io::Result<()> {
        Ok(self.log.run(move |log| log.truncate(last.index_after())).await?)
    }

    async fn purge(&mut self, last: LogIdOf<C>) -> io::Result<()> {
        Ok(self.log.run(move |log| log.purge(&last)).await?)
    }
}
