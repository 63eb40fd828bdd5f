//! The log for openraft 0.10.

use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Range, RangeBounds};
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::{self as wal, Stats};
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::vote::{RaftLeaderId, RaftVote};
use openraft::{LogIdOptionExt, LogState, RaftLogReader, RaftTypeConfig};

use crate::codec::Types;
use crate::import::{Outline, OutlineOf, Source, import};
use crate::log::{Log, MAX_REPLICATION_BYTES, indexes};
use crate::open::{Start, open_or_create};
use crate::{Encoding, Error, Options};

mod snapshots;
pub use snapshots::{DiskSnapshotBuilder, DiskSnapshots};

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

/// The store that is imported, and its reader.
struct OldStore<'a, S, R> {
    store: &'a mut S,
    reader: R,
}

impl<C: RaftTypeConfig, S: RaftLogStorage<C>, R: RaftLogReader<C>> Source<Of<C>>
    for OldStore<'_, S, R>
{
    async fn outline(&mut self) -> Result<OutlineOf<Of<C>>, Error> {
        let state = self.store.get_log_state().await.map_err(Error::of_source)?;
        let vote = self.reader.read_vote().await.map_err(Error::of_source)?;
        let committed = self.store.read_committed().await.map_err(Error::of_source)?;
        Ok(Outline { vote, committed, purged: state.last_purged_log_id, last: state.last_log_id })
    }

    async fn read(&mut self, indexes: Range<u64>) -> Result<Vec<C::Entry>, Error> {
        self.reader.try_get_log_entries(indexes).await.map_err(Error::of_source)
    }
}

/// The last entry in the current snapshot of `machine`.
async fn covered<C: RaftTypeConfig>(
    machine: &mut impl RaftStateMachine<C>,
) -> Result<Option<LogIdOf<C>>, Error> {
    let snapshot = machine.get_current_snapshot().await.map_err(Error::of_machine)?;
    Ok(snapshot.and_then(|snapshot| snapshot.meta.last_log_id))
}

/// A durable log for openraft. A clone is a handle to the same log.
///
/// [`create`](Self::create) or [`import`](Self::import) it once, and [`open_existing`](Self::open_existing) at every
/// later start. Give a clone, and the state machine that comes with it, to `Raft::new`. After `Raft::shutdown`, call
/// [`close`](Self::close).
#[derive(Clone, Debug)]
pub struct LogStore<C>(Arc<Log<Of<C>>>);

impl<C: RaftTypeConfig> LogStore<C> {
    /// Creates the log of a new member in `dir`, at its first start. While the log is empty, the call can be repeated.
    ///
    /// # Errors
    /// [`Error::LogExists`] if the log is not empty. [`Error::LogMissing`], before anything is created, if `machine`
    /// has applied entries or has a snapshot. Otherwise as [`open_existing`](Self::open_existing).
    pub async fn create<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        machine: M,
    ) -> Result<(Self, M), Error> {
        Self::start(options, dir.into(), machine, Start::First).await
    }

    /// Opens the log in `dir` for the state machine `machine`, and never creates one.
    ///
    /// # Errors
    /// [`Error::LogMissing`] and [`Error::ImportUnfinished`] if there is no whole log. [`Error::Compacted`] if
    /// `machine` lacks purged entries, and [`Error::StateMachine`] if it fails. [`Error::WrongEncoding`].
    /// [`Error::LogStale`] if the vote is older than the last entry of `machine`.
    /// [`Error::Wal`] if the directory is in use or damaged, [`Error::Codec`] if it has another program's log.
    pub async fn open_existing<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        machine: M,
    ) -> Result<(Self, M), Error> {
        Self::start(options, dir.into(), machine, Start::Later).await
    }

    async fn start<E: Encoding, M: RaftStateMachine<C>>(
        options: &Options<E>,
        dir: PathBuf,
        mut machine: M,
        start: Start,
    ) -> Result<(Self, M), Error> {
        let (applied, _) = machine.applied_state().await.map_err(Error::of_machine)?;
        let reached =
            if applied.is_some() { applied.clone() } else { covered(&mut machine).await? };
        let log = options.start::<Of<C>>(dir, start, reached).await?;
        let first = log.last_purged()?.next_index();
        if applied.next_index() < first && covered(&mut machine).await?.next_index() < first {
            return Err(Error::Compacted { first });
        }
        Ok((Self(log), machine))
    }

    /// Copies `source`, the log of a stopped member, into `dir`: its vote, its committed and purged log ids, and its
    /// entries, a few at a time. Then start with [`open_existing`](Self::open_existing). The source is only read. An
    /// interrupted import never opens as a log, and can be repeated.
    ///
    /// `machine` is the member's state machine, which keeps the members and the snapshot. If it is wrapped in
    /// [`DiskSnapshots`], its current snapshot is on disk afterwards.
    ///
    /// **Never import as part of an ordinary start.** The source is stale once the member has run on this log. If the
    /// log is lost after that, the member needs a new id.
    ///
    /// # Errors
    /// [`Error::LogExists`] if `dir` has a log that is not empty, such as that of a finished import.
    /// [`Error::SourceBehind`] and [`Error::Compacted`] if the source does not fit `machine`. [`Error::Source`] if it
    /// fails, is empty, has too old a vote, still changes, or has an entry that the encoding cannot hold.
    /// [`Error::StateMachine`], [`Error::Wal`].
    pub async fn import<E: Encoding>(
        options: &Options<E>,
        dir: impl Into<PathBuf>,
        source: &mut impl RaftLogStorage<C>,
        machine: &mut impl RaftStateMachine<C>,
    ) -> Result<(), Error> {
        let (applied, _) = machine.applied_state().await.map_err(Error::of_machine)?;
        let reader = source.get_log_reader().await;
        let source = OldStore { store: source, reader };
        import::<Of<C>, E>(options, dir.into(), source, applied, covered(machine)).await
    }

    /// Tells whether `request` can be stored. Call it before `Raft::client_write`, because openraft stops a leader
    /// whose log refuses an entry. It encodes and decodes on the calling thread, and does not touch the disk. The
    /// answer holds for every member with the same encoding and segment size.
    ///
    /// # Errors
    /// [`Error::Encoding`], or with JSON also [`Error::Codec`], if the request is too deep or does not come back
    /// unchanged. [`Error::Wal`] if it is too large. Refuse that request; the log is unharmed.
    pub fn check_request(&self, request: &C::D) -> Result<(), Error> {
        self.0.check_request(request)
    }

    /// Opens the [JSON](crate::Json) log in `dir`, or creates an empty one. It takes a lost log for that of a new
    /// member, so prefer [`create`](Self::create) and [`open_existing`](Self::open_existing).
    ///
    /// # Errors
    /// [`Error::Wal`] if the directory is in use or damaged, [`Error::Codec`] if it has another program's log.
    /// [`Error::WrongEncoding`], [`Error::ImportUnfinished`].
    pub async fn open(options: wal::Options, dir: impl Into<PathBuf>) -> Result<Self, Error> {
        open_or_create(options, dir.into()).await.map(Self)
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

    /// Returns no entries for a purged range, as openraft's default does.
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
