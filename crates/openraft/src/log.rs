//! openraft's log as records of a [`Wal`], for either version of openraft.
//!
//! An *index* is openraft's, and counts from 0. A *position* is the WAL's index, and counts from 1. The WAL holds all
//! state, so a reopened log needs no recovery beyond that of the WAL.

use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use oarlock_wal::{Batch, Entry, Maintainer, Options, SnapshotMark, Ticket, Wal};
use parking_lot::RwLock;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{from_slice as decode, to_vec as encode};
use tokio::task::spawn_blocking;

use crate::Error;

/// The kind of a WAL entry whose payload is an entry of openraft.
const KIND_ENTRY: u8 = 0;
/// The kind of an empty entry with which the example project `openraft-log` ended a truncated log. Opening removes it.
const KIND_END_MARKER: u8 = 1;
/// The term of every WAL entry. openraft's terms are in the payloads, and need not be numbers.
const TERM: u64 = 1;
/// The bytes that an entry takes of [`Wal::batch_limit`], beside its payload.
const ENTRY_OVERHEAD: u64 = 32;
/// The bytes of entries that are read for one message to a follower, unless a single entry is larger.
pub(crate) const MAX_REPLICATION_BYTES: u64 = 1 << 20;
/// The appends that may wait for a sync. A further one waits for room.
const MAX_UNFLUSHED: usize = 1024;

fn position(index: u64) -> u64 {
    index.saturating_add(1)
}

/// What the log needs to know of one version of openraft and one `RaftTypeConfig`.
pub(crate) trait Types: Send + Sync + 'static {
    type Entry: Serialize + DeserializeOwned + Send;
    type LogId: Serialize + DeserializeOwned + Clone + Send;
    type Vote: Serialize + DeserializeOwned + Send;

    fn log_id(entry: &Self::Entry) -> Self::LogId;
    fn index(id: &Self::LogId) -> u64;
}

/// The WAL's metadata. Its `HardState` is three numbers, which cannot hold openraft's vote for every type of node id.
#[derive(Serialize, Deserialize)]
#[serde(bound = "")]
pub(crate) struct Metadata<T: Types> {
    pub(crate) vote: Option<T::Vote>,
    pub(crate) committed: Option<T::LogId>,
}

/// The last entry that was purged, and the last of the log.
pub(crate) type Ends<T> = (Option<<T as Types>::LogId>, Option<<T as Types>::LogId>);

type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Debug)]
pub(crate) struct Log<T> {
    pub(crate) wal: Wal,
    _maintainer: Maintainer,
    /// To the thread that waits for the syncs, and reports them in the order of the appends.
    flushes: SyncSender<(Ticket, Flushed)>,
    /// Keeps the ends of the log from moving between two calls of the WAL. Not held while waiting for a ticket.
    ends: RwLock<()>,
    types: PhantomData<T>,
}

impl<T: Types> Log<T> {
    pub(crate) async fn open(options: Options, dir: PathBuf) -> Result<Arc<Self>, Error> {
        let opening = spawn_blocking(move || Self::open_here(&options, &dir).map(Arc::new));
        opening.await.map_err(io::Error::from)?
    }

    /// Runs `work`, which may wait for the disk, on tokio's blocking pool.
    pub(crate) async fn run<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        let log = self.clone();
        spawn_blocking(move || work(&log)).await.map_err(io::Error::from)?
    }

    fn open_here(options: &Options, dir: &Path) -> Result<Self, Error> {
        let wal = options
            .open_or_create(dir, &encode(&Metadata::<T> { vote: None, committed: None })?)?;
        decode::<Metadata<T>>(&wal.metadata())?; // the log of another program stays as it is
        let (flushes, waiting) = sync_channel(MAX_UNFLUSHED);
        let synced = wal.clone();
        let flush = move |(ticket, done): (Ticket, Flushed)| {
            done(synced.wait(ticket).map_err(io::Error::other));
        };
        let thread = std::thread::Builder::new().name("oarlock-flush".into());
        thread.spawn(move || waiting.iter().for_each(flush))?;
        let (_maintainer, ends) = (Maintainer::spawn(&wal)?, RwLock::new(()));
        let log = Self { wal, _maintainer, flushes, ends, types: PhantomData };
        if let Some(last) = log.positions().next_back()
            && log.wal.entry(last)?.kind == KIND_END_MARKER
        {
            log.wal.wait(log.wal.truncate(last)?)?;
        }
        Ok(log)
    }

    pub(crate) fn metadata(&self) -> Result<Metadata<T>, Error> {
        Ok(decode(&self.wal.metadata())?)
    }

    /// Changes the metadata, durably.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Metadata<T>)) -> Result<(), Error> {
        let ends = self.ends.write();
        let mut metadata = self.metadata()?;
        change(&mut metadata);
        let ticket = self.wal.append(&Batch::metadata(encode(&metadata)?))?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    pub(crate) fn ends(&self) -> Result<Ends<T>, Error> {
        let _ends = self.ends.read();
        let purged = self.last_purged()?;
        let last = match self.positions().next_back() {
            Some(last) => Some(T::log_id(&decode(&self.wal.entry(last)?.data)?)),
            None => purged.clone(),
        };
        Ok((purged, last))
    }

    /// The entries of `indexes` that the log holds, up to `max_bytes` but at least one.
    pub(crate) fn read(&self, indexes: Range<u64>, max_bytes: u64) -> Result<Vec<T::Entry>, Error> {
        let ends = self.ends.read();
        let held = self.positions();
        let wanted = position(indexes.start).max(held.start)..position(indexes.end).min(held.end);
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let records = self.wal.entries(wanted, max_bytes)?;
        drop(ends);
        records.iter().map(|record| Ok(decode(&record.data)?)).collect()
    }

    /// Writes the entries, and has `done` called when they are durable. Entries that are purged already are skipped.
    pub(crate) fn append(&self, entries: &[T::Entry], done: Flushed) -> Result<(), Error> {
        let record = |entry| {
            // An entry that cannot be read back, such as one with NaN, would stop every later start.
            let json = encode(entry)?;
            decode::<T::Entry>(&json)?;
            Ok(Entry::new(position(T::index(&T::log_id(entry))), TERM, KIND_ENTRY, json))
        };
        let mut records = entries.iter().map(record).collect::<Result<Vec<_>, Error>>()?;
        let ends = self.ends.write();
        let last_purged = self.last_purged()?.map_or(0, |id| position(T::index(&id)));
        records.retain(|record| record.index > last_purged);
        if let Some(first) = records.first() {
            self.continue_at(first.index)?;
        }
        // A batch must fit into a segment. A crash between two batches leaves a prefix of the entries, as Raft allows.
        let mut rest = &records[..];
        let ticket = loop {
            let batch;
            (batch, rest) = rest.split_at(batch_len(rest, self.wal.batch_limit()));
            let ticket = self.wal.append(&Batch::of(batch))?;
            if rest.is_empty() {
                break ticket;
            }
        };
        drop(ends);
        let sent = self.flushes.send((ticket, done));
        sent.map_err(|_| io::Error::other("a callback of openraft has panicked").into())
    }

    /// Refuses a hole before the position `first`. A new log may begin at any index, as openraft's suite requires.
    fn continue_at(&self, first: u64) -> Result<(), Error> {
        let next = self.positions().end;
        if first <= next {
            return Ok(());
        }
        if self.wal.last_index() > 0 {
            return Err(Error::Hole { index: first - 1, next: next - 1 });
        }
        let start = SnapshotMark::new(first - 1, TERM, encode(&None::<T::LogId>)?);
        let _synced_with_the_entries = self.wal.append(&Batch::install(start))?;
        Ok(())
    }

    /// Removes the entries from `index` on, durably: openraft may next install a snapshot that contradicts them.
    pub(crate) fn truncate(&self, index: u64) -> Result<(), Error> {
        let ends = self.ends.write();
        let ticket = self.wal.truncate(position(index).max(self.positions().start))?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    /// Removes the entries up to and including `last`, durably. `last` may lie beyond the end of the log.
    pub(crate) fn purge(&self, last: &T::LogId) -> Result<(), Error> {
        let ends = self.ends.write();
        if self.last_purged()?.is_some_and(|purged| T::index(last) <= T::index(&purged)) {
            return Ok(());
        }
        let held = self.positions();
        let (upto, last_purged) =
            (position(T::index(last)).max(held.start - 1), encode(&Some(last))?);
        let mark = if upto < held.end {
            Batch::compact(SnapshotMark::new(upto, self.wal.term(upto)?, last_purged))
        } else {
            Batch::install(SnapshotMark::new(upto, TERM, last_purged))
        };
        let _synced_by_release = self.wal.append(&mark)?;
        drop(ends);
        self.wal.release(upto + 1)?;
        Ok(())
    }

    fn last_purged(&self) -> Result<Option<T::LogId>, Error> {
        self.wal.snapshot().map_or(Ok(None), |mark| Ok(decode(&mark.conf)?))
    }

    /// The positions of openraft's entries. The WAL may hold purged entries before them, since it frees whole segments.
    fn positions(&self) -> Range<u64> {
        self.wal.snapshot().map_or(0, |mark| mark.index) + 1..self.wal.last_index() + 1
    }
}

/// The flushing thread has a handle of the WAL, which would keep the directory locked for a moment longer.
impl<T> Drop for Log<T> {
    fn drop(&mut self) {
        let _ = self.wal.clone().close(); // the WAL has logged a failure, and recovers at the next start
    }
}

/// The indexes in `range`.
pub(crate) fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(index) => *index,
        Bound::Excluded(index) => index.saturating_add(1),
        Bound::Unbounded => 0,
    };
    match range.end_bound() {
        Bound::Included(index) => start..index.saturating_add(1),
        Bound::Excluded(index) => start..*index,
        Bound::Unbounded => start..u64::MAX,
    }
}

/// How many of `records` go into one batch of `limit` bytes. The first always does; the WAL refuses it if too large.
fn batch_len(records: &[Entry], limit: u64) -> usize {
    let mut bytes = 0;
    let first_beyond = records.iter().position(|record| {
        bytes += record.data.len() as u64 + ENTRY_OVERHEAD;
        bytes > limit
    });
    first_beyond.map_or(records.len(), |count| count.max(1))
}
