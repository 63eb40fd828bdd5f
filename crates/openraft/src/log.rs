//! openraft's log as records of a [`Wal`], for either version of openraft.
//!
//! An *index* is openraft's, and counts from 0. A *position* is the WAL's index, and counts from 1. The WAL holds all
//! state, so a reopened log needs no recovery beyond that of the WAL.

use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Once};

use oarlock_wal::{Batch, Entry, SnapshotMark, Ticket, Wal};
use parking_lot::{Mutex, RwLock};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;

use crate::Error;
use crate::codec::{Codec, HasCodec, Metadata, Types};
use crate::owner::Owner;
use crate::snapshots::Claim;

/// The kind of a WAL entry whose payload is an entry of openraft.
const KIND_ENTRY: u8 = 0;
/// The kind of an empty entry with which the example project `openraft-log` ended a truncated log. Opening removes it.
const KIND_END_MARKER: u8 = 1;
/// The term of every WAL entry. openraft's terms are in the payloads, and need not be numbers.
pub(crate) const TERM: u64 = 1;
/// The bytes of entries that are read for one message to a follower, unless a single entry is larger.
pub(crate) const MAX_REPLICATION_BYTES: u64 = 1 << 20;
/// The appends that may wait for a sync. A further one waits for room.
const MAX_UNFLUSHED: usize = 1024;
/// The bytes that a checked request leaves free, since log ids and votes differ in length.
const REQUEST_MARGIN: u64 = 1024;

/// Runs `work`, which may wait for the disk, on tokio's blocking pool, or on this thread if the pool gets none (O59).
pub(crate) async fn blocking<R: Send + 'static>(
    work: impl FnOnce() -> Result<R, Error> + Send + 'static,
) -> Result<R, Error> {
    let (sender, result) = oneshot::channel();
    let job = Arc::new(Mutex::new(Some(move || drop(sender.send(work())))));
    let run_once = move || {
        let job = job.lock().take();
        if let Some(job) = job {
            job();
        }
    };

    // Without a thread, tokio panics, and leaves its copy in the queue. The first to take the job runs it.
    let queued = run_once.clone();
    match catch_unwind(AssertUnwindSafe(|| spawn_blocking(queued))) {
        Ok(running) => running.await.map_err(io::Error::from)?,
        Err(_) => run_once(),
    }
    result.await.map_err(io::Error::other)?
}

pub(crate) fn position(index: u64) -> u64 {
    index.saturating_add(1)
}

/// The last entry that was purged, and the last of the log.
pub(crate) type Ends<T> = (Option<<T as Types>::LogId>, Option<<T as Types>::LogId>);

type Flushed = Box<dyn FnOnce(io::Result<()>) + Send>;

#[derive(Debug)]
pub(crate) struct Log<T> {
    pub(crate) wal: Wal,
    /// The last position when the log was opened.
    opened_at: u64,
    /// To the thread that waits for the syncs, and reports them in the order of the appends.
    flushes: SyncSender<(Ticket, Flushed)>,
    /// Keeps the ends of the log from moving between two calls of the WAL. Not held while waiting for a ticket.
    ends: RwLock<()>,
    codec: Box<dyn HasCodec<T>>,
    pub(crate) owner: Arc<Owner>,
    warned_of_change: Once,
}

impl<T: Types> Log<T> {
    /// Runs `work`, which may wait for the disk, on tokio's blocking pool.
    pub(crate) async fn run<R: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<R, Error> + Send + 'static,
    ) -> Result<R, Error> {
        let log = self.clone();
        blocking(move || work(&log)).await
    }

    /// Takes over a WAL that this crate has written.
    pub(crate) fn new(wal: Wal, dir: &Path, codec: Codec<T>) -> Result<Self, Error> {
        let log = Self {
            flushes: spawn_flusher(wal.clone())?,
            ends: RwLock::new(()),
            codec: Box::new(codec),
            owner: Owner::new(&wal, dir),
            warned_of_change: Once::new(),
            opened_at: wal.last_index(),
            wal,
        };

        if let Some(last) = log.positions().next_back()
            && log.reader(last).entry(last)?.kind == KIND_END_MARKER
        {
            let ticket = log.wal.truncate(last)?;
            log.wal.wait(ticket)?;
        }
        Ok(log)
    }

    pub(crate) fn codec(&self) -> &Codec<T> {
        self.codec.get()
    }

    pub(crate) fn metadata(&self) -> Result<Metadata<T>, Error> {
        (self.codec().decode_metadata)(&self.wal.metadata())
    }

    /// Whether nothing was ever stored.
    pub(crate) fn is_unused(&self) -> Result<bool, Error> {
        let Metadata { vote, committed } = self.metadata()?;
        Ok(vote.is_none() && committed.is_none() && self.wal.last_index() == 0)
    }

    /// Fails unless an entry with `request` can be stored, and comes back unchanged.
    pub(crate) fn check_request(&self, request: &T::Request) -> Result<(), Error> {
        let limit = self.wal.batch_limit().saturating_sub(REQUEST_MARGIN);
        let encoded = (self.codec().copy_request)(request, limit)?;
        encoded.unchanged?;
        if let Some(entry) = T::entry(encoded.copy, self.metadata()?.vote) {
            (self.codec().encode_entry)(&entry, limit)?.unchanged?;
        }
        Ok(())
    }

    /// Changes the metadata, durably.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Metadata<T>)) -> Result<(), Error> {
        let ends = self.ends.write();
        let mut metadata = self.metadata()?;
        change(&mut metadata);
        let batch = Batch::metadata((self.codec().encode_metadata)(&metadata)?);
        let ticket = self.wal.append(&batch)?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    pub(crate) fn ends(&self) -> Result<Ends<T>, Error> {
        let _ends = self.ends.read();
        let purged = self.last_purged()?;
        let last = match self.positions().next_back() {
            Some(last) => Some(self.id_at(last)?),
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
        let records = self.reader(wanted.start).entries(wanted, max_bytes)?;
        drop(ends);
        records.iter().map(|record| (self.codec().decode_entry)(&record.data)).collect()
    }

    /// Writes the entries, and has `done` called when they are durable. Those that are purged or stored are skipped.
    pub(crate) fn append(&self, entries: &[T::Entry], done: Flushed) -> Result<(), Error> {
        let mut records = Vec::with_capacity(entries.len());
        for entry in entries {
            let (record, unchanged) = self.record(entry)?;
            if unchanged.is_err() {
                self.warned_of_change.call_once(|| {
                    log::warn!(
                        "entry {} is stored, but its decoded copy differs. That is harmless if its serialization is \
                         not deterministic. Otherwise a restart changes it: call check_request before client_write",
                        record.index - 1
                    );
                });
            }
            records.push(record);
        }

        let ticket = self.write(records)?;
        let sent = self.flushes.send((ticket, done));
        sent.map_err(|_| io::Error::other("a callback of openraft has panicked").into())
    }

    /// The record of `entry`, and whether that comes back unchanged.
    pub(crate) fn record(&self, entry: &T::Entry) -> Result<(Entry, Result<(), Error>), Error> {
        let limit = self.wal.batch_limit().saturating_sub(Wal::ENTRY_OVERHEAD);
        let encoded = (self.codec().encode_entry)(entry, limit)?;
        let position = position(T::index(&T::log_id(entry)));
        Ok((Entry::new(position, TERM, KIND_ENTRY, encoded.bytes), encoded.unchanged))
    }

    /// Writes the records, without a sync.
    pub(crate) fn write(&self, mut records: Vec<Entry>) -> Result<Ticket, Error> {
        let _ends = self.ends.write();
        let last_purged = self.last_purged()?.map_or(0, |id| position(T::index(&id)));
        records.retain(|record| record.index > last_purged);

        records.drain(..self.count_held(&records)?);
        if let Some(first) = records.first() {
            if self.committed_from(first.index)?.is_some() {
                return Err(Error::Committed { index: first.index - 1 });
            }
            self.continue_at(first.index)?;
        }

        // A batch must fit into a segment. A crash between two batches leaves a prefix of the entries, as Raft allows.
        let mut rest = &records[..];
        loop {
            let (batch, later) = rest.split_at(self.wal.next_batch_len(rest));
            let ticket = self.wal.append_replacing(&Batch::of(batch))?;
            if later.is_empty() {
                return Ok(ticket);
            }
            rest = later;
        }
    }

    /// How many of the first `records` have log ids that the log holds. Writing one again would remove the entries
    /// after it (R5).
    fn count_held(&self, records: &[Entry]) -> Result<usize, Error> {
        for (count, record) in records.iter().enumerate() {
            // The first check keeps an ordinary append from decoding a record.
            if record.index > self.wal.last_index() || !self.holds(&self.id_of(record)?)? {
                return Ok(count);
            }
        }
        Ok(records.len())
    }

    fn holds(&self, id: &T::LogId) -> Result<bool, Error> {
        let at = position(T::index(id));
        Ok(self.positions().contains(&at) && self.id_at(at)? == *id)
    }

    /// The position of the last committed entry, if the log holds it at `first` or later (R5).
    fn committed_from(&self, first: u64) -> Result<Option<u64>, Error> {
        if first >= self.positions().end {
            return Ok(None);
        }
        let Some(committed) = self.metadata()?.committed else { return Ok(None) };
        let at = position(T::index(&committed));
        Ok((first <= at && self.holds(&committed)?).then_some(at))
    }

    /// The handle for a read from `position` on. Opening has not checked the older entries, and through a map an
    /// unreadable one would end every start (W16).
    fn reader(&self, position: u64) -> Wal {
        if position <= self.opened_at { self.wal.without_maps() } else { self.wal.clone() }
    }

    fn id_at(&self, position: u64) -> Result<T::LogId, Error> {
        self.id_of(&self.reader(position).entry(position)?)
    }

    fn id_of(&self, record: &Entry) -> Result<T::LogId, Error> {
        let entry = (self.codec().decode_entry)(&record.data)?;
        Ok(T::log_id(&entry))
    }

    /// Refuses a hole before the position `first`. A new log may begin at any position that an entry can have, as
    /// openraft's suite requires.
    fn continue_at(&self, first: u64) -> Result<(), Error> {
        let next = self.positions().end;
        if first <= next {
            return Ok(());
        }
        if self.wal.last_index() > 0 || first == u64::MAX {
            return Err(Error::Hole { index: first - 1, next: next - 1 });
        }
        let start = SnapshotMark::new(first - 1, TERM, (self.codec().encode_id)(&None)?);
        let _synced_with_the_entries = self.wal.append(&Batch::install(start))?;
        Ok(())
    }

    /// Removes the entries from `index` on, durably: openraft may next install a snapshot that contradicts them.
    pub(crate) fn truncate(&self, index: u64) -> Result<(), Error> {
        let ends = self.ends.write();
        if let Some(committed) = self.committed_from(position(index))? {
            return Err(Error::Committed { index: committed - 1 });
        }
        let ticket = self.wal.truncate(position(index).max(self.positions().start))?;
        drop(ends);
        Ok(self.wal.wait(ticket)?)
    }

    /// Whether a purge up to `last` is skipped, because the log holds that entry, and its `DiskSnapshots` has saved no
    /// snapshot of it (R9). Any other purge cannot be skipped, or the log could not take the entries that follow. It is
    /// refused unless the state machine in that `DiskSnapshots` has the entry.
    pub(crate) fn skips_purge(&self, last: &T::LogId) -> Result<bool, Error> {
        let index = T::index(last);
        let Some(files) = self.owner.snapshots().filter(|files| !files.covers(index)) else {
            return Ok(false);
        };

        let ends = self.ends.read();
        let is_held = self.holds(last)?;
        drop(ends);
        if !is_held {
            if index >= files.required() {
                return Err(Error::SnapshotNotSaved { dir: files.dir.clone(), index });
            }
            return Ok(false);
        }

        log::error!(
            "the log skips the purge up to entry {index}, and keeps growing, because no snapshot in {} covers that \
             entry. Give Raft::new the DiskSnapshots that was opened with the log, and not the state machine inside \
             it, whose snapshots are not saved",
            files.dir.display()
        );
        Ok(true)
    }

    /// Purges up to `last`, unless the log [skips that](Self::skips_purge).
    pub(crate) fn purge(&self, last: &T::LogId) -> Result<(), Error> {
        if self.skips_purge(last)? {
            return Ok(());
        }
        self.purge_unguarded(last)
    }

    /// Removes the entries up to and including `last`, durably. `last` may lie beyond the end of the log.
    pub(crate) fn purge_unguarded(&self, last: &T::LogId) -> Result<(), Error> {
        let ends = self.ends.write();
        if self.last_purged()?.is_some_and(|purged| T::index(last) <= T::index(&purged)) {
            return Ok(());
        }
        if self.is_unused()? {
            log::warn!(
                "the log is empty, but Raft::new has got a state machine that has applied entry {}: if the log was \
                 lost, this member can cost the cluster acknowledged writes. Remove it, and add it under a new id. \
                 LogStore refuses such a start if it is opened with that state machine",
                T::index(last)
            );
        }

        let held = self.positions();
        let upto = position(T::index(last)).max(held.start - 1);
        let last_purged = (self.codec().encode_id)(&Some(last.clone()))?;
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

    pub(crate) fn last_purged(&self) -> Result<Option<T::LogId>, Error> {
        self.wal.snapshot().map_or(Ok(None), |mark| (self.codec().decode_id)(&mark.conf))
    }

    /// The positions of openraft's entries. The WAL may hold purged entries before them, since it frees whole segments.
    fn positions(&self) -> Range<u64> {
        self.wal.snapshot().map_or(0, |mark| mark.index) + 1..self.wal.last_index() + 1
    }
}

/// The flushing thread has a handle of the WAL, which would keep the directory locked for a moment longer.
impl<T> Drop for Log<T> {
    fn drop(&mut self) {
        self.owner.release(Claim::None);
        let _ = self.wal.clone().close(); // the WAL has logged a failure, and recovers at the next start
    }
}

/// Starts the thread that waits for each ticket, and then calls its callback. It ends when the sender is dropped.
fn spawn_flusher(wal: Wal) -> io::Result<SyncSender<(Ticket, Flushed)>> {
    let (flushes, waiting) = sync_channel::<(Ticket, Flushed)>(MAX_UNFLUSHED);
    std::thread::Builder::new().name("oarlock-flush".into()).spawn(move || {
        for (ticket, done) in waiting {
            done(wal.wait(ticket).map_err(io::Error::other));
        }
    })?;
    Ok(flushes)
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
