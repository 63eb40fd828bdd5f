//! The log's public handle: append, wait, read, release. It holds the locks, and leaves the bytes on disk to `format`.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};

use crate::commit::{Commit, Ticket};
use crate::format::{FRAMES_START, Position, checkpoint_len};
use crate::index::Sealed;
use crate::recover::Recovery;
use crate::segment::{Pool, Segment};
use crate::state::State;
use crate::stats::Counters;
use crate::{Batch, Entry, EntryRef, Error, HardState, Lsn, Observer, SnapshotMark, Stats, read};

pub(crate) mod thread;
use thread::Thread;

mod wakeup;
use wakeup::Wakeup;

mod writer;
use writer::Writer;

/// The bytes that [`Wal::batch_limit`] sets aside for a header of each kind of frame, the hard state and the trailer.
const BATCH_OVERHEAD: u64 = 512;

/// How often [`Wal::entries`] begins a read whose entries are replaced meanwhile.
const READ_ATTEMPTS: usize = 4;

/// One of this many appends hands the writer's lock to a thread that waits. The lock is unfair, so a thread that
/// appends in a loop would keep out all others. Not every append does so, because a handover costs a context switch.
const FAIR_TURN: u64 = 64;

/// An open log. Clones are handles to the same log; any number of threads may use them.
///
/// A lock serializes appends. It is held while the batch is encoded and written, and during a sync only if
/// no caller has waited for 16 segments. Reads take a lock only while they look entries up in the index.
///
/// Dropping the last handle closes the log, and only logs an error that occurs. Call [`close`](Self::close) to get that
/// error. Either way its [thread](crate::Options::maintainer) has ended, and it can be opened again at once.
///
/// # Order of calls
///
/// 1. [`Options::create`](crate::Options::create) the log once, and [`Options::open`](crate::Options::open) it at every
///    later start.
/// 2. Recover from [`hard_state`](Self::hard_state), [`snapshot`](Self::snapshot) and [`entries`](Self::entries).
/// 3. [`append`](Self::append) a batch or [`push`](Self::push) an entry, [`wait`](Self::wait) for its ticket, and only
///    then acknowledge it.
/// 4. To free space, make a snapshot durable, append its [`Batch::compact`] mark, and [`release`](Self::release).
/// 5. [`close`](Self::close) the log.
///
/// A batch of another term replaces the existing entries from its first index on. To remove entries without appending
/// any, call [`truncate`](Self::truncate).
#[derive(Clone, Debug)]
pub struct Wal {
    pub(crate) inner: Arc<Inner>,
    may_map: bool,
    _closer: Arc<Closer>,
}

/// Closes the log when the last handle is dropped. Until then, the maintainer's thread holds the [`Inner`] too.
struct Closer(Arc<Inner>);

impl std::fmt::Debug for Closer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Closer")
    }
}

/// The files that a release freed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Released {
    /// Files that left the log: removed, kept as spares, or waiting for the maintainer to remove them.
    pub segments: u64,
    /// The size of those files in bytes.
    pub bytes: u64,
}

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) state: RwLock<State>,
    pub(crate) writer: Mutex<Writer>,
    pub(crate) commit: Commit,
    pub(crate) pool: Pool,
    /// Sealed segments that lack a footer, or a mark slot that names a later segment; oldest first.
    pub(crate) unfinished: Mutex<Vec<Sealed>>,
    pub(crate) counters: Counters,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    /// Notified when the maintainer has work: a segment was begun, or it is to end.
    pub(crate) wakeup: Wakeup,
    thread: Mutex<Option<Thread>>,
    /// Segments that have left the log, and whose files are still there; oldest first. The lock is held while files are
    /// removed, so that concurrent releases also remove the oldest first.
    pub(crate) released: Mutex<VecDeque<Arc<Segment>>>,
    /// How many bytes of files a release removes itself. A maintainer lowers this, and removes the rest.
    pub(crate) release_limit: AtomicU64,
    recovery: Recovery,
    /// The process that has opened the log.
    process: u32,
    closed: AtomicBool,
    /// Held shared by maintenance and releases. `close` takes it exclusively, so that the directory's lock is not given
    /// back while they change files.
    maintenance: RwLock<()>,
}

/// The parts of a log that was created or opened.
pub(crate) struct Parts {
    pub(crate) state: State,
    pub(crate) end: Position,
    pub(crate) proven: Lsn,
    pub(crate) active: Arc<Segment>,
    pub(crate) pool: Pool,
    pub(crate) unfinished: Vec<Sealed>,
    pub(crate) recovery: Recovery,
    pub(crate) observer: Option<Arc<dyn Observer>>,
    pub(crate) thread: Option<Thread>,
}

impl Wal {
    /// The bytes that an entry takes of the [`batch_limit`](Self::batch_limit), beside its payload.
    pub const ENTRY_OVERHEAD: u64 = 32;

    pub(crate) fn assemble(parts: Parts) -> Result<Self, Error> {
        let Parts { state, end, proven, active, pool, unfinished, recovery, observer, thread } =
            parts;
        let commit = Commit::new(end, proven, pool.layout.sync);
        let inner = Inner {
            writer: Mutex::new(Writer::new(active, end, state.index.footer_counts())),
            state: RwLock::new(state),
            commit,
            pool,
            unfinished: Mutex::new(unfinished),
            counters: Counters::default(),
            observer,
            wakeup: Wakeup::default(),
            thread: Mutex::default(),
            released: Mutex::default(),
            release_limit: AtomicU64::new(u64::MAX),
            recovery,
            process: std::process::id(),
            closed: AtomicBool::new(false),
            maintenance: RwLock::new(()),
        };

        let inner = Arc::new(inner);
        if let Some(thread) = thread {
            inner.start_thread(thread);
        }
        Ok(Self { _closer: Arc::new(Closer(inner.clone())), inner, may_map: true })
    }

    /// Writes a batch at the end of the log. The batch can be read as soon as this returns, and is durable once
    /// [`wait`](Self::wait) has returned for the ticket. This takes one positioned write; if the next segment is needed
    /// and not ready, it also waits for that.
    ///
    /// An empty batch writes nothing; its ticket covers everything that was appended before.
    ///
    /// An entry of another term than the one at its index replaces that one, and removes all later ones, as in Raft.
    /// **Any other removal is refused**: a batch whose first entry the log holds in the same term, and a
    /// [`Batch::install`] whose snapshot the log continues. Both pass if the batch has a hard state whose term is above
    /// that of the stored hard state and of the last entry. So a Raft loop that writes each `Ready` as one batch is
    /// never refused, unless it calls `request_snapshot`. A batch whose hard state has an earlier term than the stored
    /// one removes nothing either.
    ///
    /// # Errors
    /// After these errors, nothing was written: [`Error::Occupied`], [`Error::Gap`], [`Error::TermTooLarge`],
    /// [`Error::MarkOutOfRange`], [`Error::MarkTerm`], [`Error::TooLarge`], [`Error::NoSpace`] and
    /// [`Error::NotPrepared`] (try again later), [`Error::Closed`], [`Error::Poisoned`]. [`Error::Io`] poisons the log.
    pub fn append(&self, batch: &Batch<'_>) -> Result<Ticket, Error> {
        self.write(batch, |state| state.check(batch).and_then(|()| state.check_removal(batch)))
    }

    /// As [`append`](Self::append), but the batch **removes all entries from its first index on, whatever their term**,
    /// and a [`Batch::install`] removes all. A Raft loop needs this if it splits a `Ready` into several batches, or
    /// calls raft-rs's `request_snapshot`. Only one thread may then write to the log.
    ///
    /// # Errors
    /// As [`append`](Self::append), but never [`Error::Occupied`].
    pub fn append_replacing(&self, batch: &Batch<'_>) -> Result<Ticket, Error> {
        self.write(batch, |state| state.check(batch))
    }

    /// Appends one entry after the last, and returns its index with the ticket. It never replaces an entry, so any
    /// number of threads may call it without a lock of their own. A log without Raft can use any constant `term`.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// # let log = oarlock_wal::Options::new().create(tmp.path(), b"")?;
    /// let (index, ticket) = log.push(1, 0, "set x=1")?;
    /// assert_eq!((index, log.durable_index()), (1, 0));
    /// log.wait(ticket)?;
    /// assert_eq!(log.durable_index(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`append`](Self::append), but never [`Error::Occupied`]. A refused entry uses up no index.
    pub fn push(
        &self,
        term: u64,
        kind: u8,
        data: impl Into<Bytes>,
    ) -> Result<(u64, Ticket), Error> {
        let inner = &*self.inner;
        let mut entries = [Entry::new(0, term, kind, data)];
        let ticket = inner.observe_append(|writer| {
            let state = inner.state.read();
            entries[0].index = state.index.last() + 1;
            let batch = Batch::of(&entries);
            state.check(&batch)?;
            drop(state);
            writer.append(inner, &batch)
        })?;
        Ok((entries[0].index, ticket))
    }

    /// Appends `batch`, if it passes `check` under the writer's lock.
    fn write(
        &self,
        batch: &Batch<'_>,
        check: impl FnOnce(&State) -> Result<(), Error>,
    ) -> Result<Ticket, Error> {
        let inner = &*self.inner;
        if batch.is_empty() {
            return inner.with_writer(|_| Ok(inner.commit.ticket(inner.commit.written().lsn)));
        }

        inner.observe_append(|writer| {
            check(&inner.state.read())?;
            writer.append(inner, batch)
        })
    }

    /// Removes the entries from `index` on. They are gone for readers as soon as this returns, and for good once
    /// [`wait`](Self::wait) has returned for the ticket. A crash before that keeps all of them or none.
    ///
    /// The removal is a record in the log, so entries that a reader holds stay valid. If the log ends before `index`,
    /// nothing is written. A version of this crate without this method may refuse a log that has such a record.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// # use oarlock_wal::{Batch, Entry, Options};
    /// # let log = Options::new().create(tmp.path(), b"")?;
    /// let _ = log.append(&Batch::of(&[Entry::new(1, 1, 0, "a"), Entry::new(2, 1, 0, "b")]))?;
    /// log.wait(log.truncate(2)?)?;
    /// assert_eq!(log.last_index(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::Covered`] if the newest snapshot mark covers `index`. Otherwise as [`append`](Self::append).
    pub fn truncate(&self, index: u64) -> Result<Ticket, Error> {
        let inner = &*self.inner;
        inner.with_writer(|writer| {
            let Some(last) = inner.state.read().check_truncation(index)? else {
                return Ok(inner.commit.ticket(inner.commit.written().lsn));
            };
            let (bytes, end) = writer.truncate(inner, last)?;
            inner.counters.bytes.fetch_add(bytes, Ordering::Relaxed);
            Ok(inner.commit.ticket(end))
        })
    }

    /// Returns once the ticket's batch and everything before it survives power loss.
    ///
    /// Callers that wait at the same time share one fdatasync (group commit). Batches that are appended meanwhile are
    /// covered by the next sync. That sync is delayed until as many callers wait for it as waited for the previous one,
    /// but at most for the duration of a sync or half a millisecond. The delay shrinks if the expected callers do not
    /// come. A lone caller is never delayed.
    ///
    /// With the ticket of another log, this syncs everything that was appended to this log, and nothing of the other.
    ///
    /// # Errors
    /// [`Error::Io`] for the caller whose sync failed, [`Error::Poisoned`] for every later call, because a failed sync
    /// is never retried. [`Error::Displaced`], which also poisons the log, at most a second after its directory was
    /// deleted or replaced.
    pub fn wait(&self, ticket: Ticket) -> Result<(), Error> {
        self.check_process()?;
        self.inner.wait_and_report(self.inner.commit.target(ticket))
    }

    /// Makes everything appended so far durable, including all that the caller has read of other threads' appends.
    ///
    /// # Errors
    /// As [`wait`](Self::wait).
    pub fn sync(&self) -> Result<(), Error> {
        self.check_process()?;
        self.inner.wait_and_report(self.inner.commit.written().lsn)
    }

    /// The owner's metadata: the latest appended, or the one that the log was created with.
    #[must_use]
    pub fn metadata(&self) -> Bytes {
        self.inner.state.read().metadata.clone()
    }

    /// The latest hard state appended; all zeros if there was none.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.inner.state.read().hard_state
    }

    /// The newest snapshot mark, from [`Batch::compact`] or [`Batch::install`].
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotMark> {
        self.inner.state.read().mark.clone()
    }

    /// The index of the first entry that can be read; one more than the last index if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.inner.state.read().index.first()
    }

    /// The index of the last entry; after an installed snapshot, that snapshot's index.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.inner.state.read().index.last()
    }

    /// The index up to which the log, as it can be read now, survives power loss. A reader that follows the log stops
    /// here, since a crash may give later indexes to other data. It rises with [`wait`](Self::wait) and
    /// [`sync`](Self::sync), and never waits for the disk itself.
    ///
    /// It goes back when entries are replaced or removed, and to 0 from a [`Batch::install`] until the next sync. So a
    /// reader beside such a writer must also compare terms.
    #[must_use]
    pub fn durable_index(&self) -> u64 {
        self.inner.commit.durable_index()
    }

    /// The term of an entry, of the one before the first, or of the newest snapshot mark. Never reads from disk.
    ///
    /// # Errors
    /// [`Error::OutOfRange`].
    pub fn term(&self, index: u64) -> Result<u64, Error> {
        self.inner.state.read().term(index)
    }

    /// One entry, with its checksum verified. Its payload stays valid while it is held, even if the segment is
    /// released. In the newest 32 segments it is a slice of the [memory map](crate::Options::mmap), and keeps that
    /// file open.
    ///
    /// # Errors
    /// [`Error::OutOfRange`], [`Error::Corrupt`], [`Error::Io`].
    pub fn entry(&self, index: u64) -> Result<Entry, Error> {
        read::entry(index, self.inner.finder(self.may_map))
    }

    /// The entries of `range`, in order, up to `max_bytes` of payload: at least one, if the range is not empty. All of
    /// them were in the log at the same time, also if another thread replaces entries meanwhile.
    ///
    /// # Errors
    /// [`Error::OutOfRange`] if the log lacks any entry of the range, [`Error::Corrupt`], [`Error::Io`];
    /// [`Error::Overwritten`] if the entries were replaced during each of several attempts.
    pub fn entries(&self, range: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        for _ in 1..READ_ATTEMPTS {
            match self.try_entries(&range, max_bytes) {
                Err(Error::Overwritten { .. }) => {}
                done => return done,
            }
        }
        self.try_entries(&range, max_bytes)
    }

    fn try_entries(&self, range: &Range<u64>, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        self.inner.state.read().check_range(range)?;
        read::entries(range.clone(), max_bytes, self.inner.finder(self.may_map))
    }

    /// Calls `visit` for the entries of `range`, in order and checked as by [`entries`](Self::entries), until it
    /// returns `Break`. Use it to apply or copy payloads at once: it allocates no `Vec`, and does not keep the
    /// segment's map alive.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// # use oarlock_wal::{Batch, Entry, Options};
    /// use std::ops::ControlFlow;
    ///
    /// # let log = Options::new().create(tmp.path().join("wal"), b"")?;
    /// # let _ = log.append(&Batch::of(&[Entry::new(1, 1, 0, "a"), Entry::new(2, 1, 0, "b")]))?;
    /// let mut bytes = 0;
    /// let ended = log.visit(1..3, |entry| {
    ///     bytes += entry.data.len();
    ///     if bytes > 1000 { ControlFlow::Break(entry.index) } else { ControlFlow::Continue(()) }
    /// })?;
    /// assert_eq!((bytes, ended), (2, ControlFlow::Continue(())));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`entries`](Self::entries), without further attempts. The entries before the faulty one have already been
    /// visited, and were in the log at the same time.
    pub fn visit<B>(
        &self,
        range: Range<u64>,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, Error> {
        self.inner.state.read().check_range(&range)?;
        read::visit(range, self.inner.finder(self.may_map), visit)
    }

    /// A handle to the same log that reads with `pread`, whatever [`Options::mmap`](crate::Options::mmap) says. Replay
    /// the log through it at a start: an unreadable block is then an error, where a map would end each start with
    /// `SIGBUS`.
    #[must_use]
    pub fn without_maps(&self) -> Self {
        Self { may_map: false, ..self.clone() }
    }

    /// Removes the oldest segments that hold only entries before `before`. It removes whole files, so some entries
    /// before `before` may stay; a reopened log may lack the first of them. It first syncs the records that replace
    /// those segments: the newest snapshot mark and the next segment's checkpoint. A crash in between leaves segments
    /// that the next release removes.
    ///
    /// While the [maintainer](crate::Options::maintainer) runs, this call removes only the first 256 MiB of files, so
    /// that its duration does not grow with the log. The other segments leave the log at once, and the maintainer
    /// removes their files, or else [`close`](Self::close) does. As long as such files wait, a release removes as many
    /// bytes as it adds to them, so that they cannot pile up. Files also wait while no descriptor is free to sync the
    /// directory.
    ///
    /// # Errors
    /// [`Error::NotCovered`] if the newest snapshot mark does not reach `before - 1`; any error of
    /// [`sync`](Self::sync); [`Error::Io`], which poisons the log, if a file could not be removed.
    pub fn release(&self, before: u64) -> Result<Released, Error> {
        let inner = &*self.inner;
        let open = inner.keep_open()?;
        let mut waiting = inner.released.lock();
        inner.check()?; // a release that held the lock before may have failed half-way

        let covered = inner.state.read().covered().index;
        if before > covered.saturating_add(1) {
            return Err(Error::NotCovered { before, covered });
        }
        let syncs = inner.wait(inner.commit.written().lsn)?;

        // The writer's lock keeps new segments from beginning, so the first segment that stays has a durable head.
        let segments = {
            let _writer = inner.writer.lock();
            let durable = inner.commit.durable().lsn.segment();
            let State { index, rewrites, .. } = &mut *inner.state.write();
            let segments = index.release(before, durable);
            rewrites.forget_before(index.first());
            segments
        };

        let bytes = segments.iter().map(|segment| u64::from(segment.size)).sum();
        let released = Released { segments: segments.len() as u64, bytes };
        inner.counters.released.fetch_add(released.segments, Ordering::Relaxed);

        let limit = inner.release_limit.load(Ordering::Relaxed);
        let is_maintainer_behind = limit < u64::MAX && !waiting.is_empty();
        waiting.extend(segments);
        let due = if is_maintainer_behind { bytes } else { limit };
        inner.commit.poison_on_panic(|| inner.retire(&mut waiting, due))?;

        drop(waiting);
        drop(open);
        inner.report_syncs(&syncs);
        Ok(released)
    }

    /// Removes the oldest segments, as [`release`](Self::release) does, until the files take no more than `bytes`
    /// ([`size`](Self::size)), or the newest snapshot covers no further segment. Use it to keep as much history for
    /// slow followers as the disk allows. `size` tells whether it removed enough.
    ///
    /// # Errors
    /// As [`release`](Self::release), but never [`Error::NotCovered`].
    pub fn release_to_size(&self, bytes: u64) -> Result<Released, Error> {
        self.check_process()?;
        let excess = self.size().saturating_sub(bytes);
        let before = {
            let state = self.inner.state.read();
            state.index.release_point(excess).min(state.covered().index + 1)
        };
        self.release(before)
    }

    /// The lowest index for which [`release`](Self::release) would remove at least `bytes` of files, or, if no index
    /// does, all segments but the last. The index may be beyond the newest snapshot. An owner that copies old entries
    /// forward can use it to find the entries that keep those files from being freed.
    #[must_use]
    pub fn release_point(&self, bytes: u64) -> u64 {
        self.inner.state.read().index.release_point(bytes)
    }

    /// The largest sum of payloads that one batch can hold, in bytes; count [`ENTRY_OVERHEAD`](Self::ENTRY_OVERHEAD)
    /// more for each entry. A batch must fit into one segment, so this is about the segment size.
    /// [`append`](Self::append) refuses larger ones with [`Error::TooLarge`].
    #[must_use]
    pub fn batch_limit(&self) -> u64 {
        let head = checkpoint_len(&self.inner.state.read().checkpoint());
        let capacity = u64::from(self.inner.pool.layout.segment_size - FRAMES_START);
        capacity.saturating_sub(head + BATCH_OVERHEAD)
    }

    /// How many of `entries`, from the first on, fit into one batch under the [`batch_limit`](Self::batch_limit). The
    /// first entry always counts, so that a caller makes progress; [`append`](Self::append) refuses it if it is too
    /// large. A crash between two batches may keep only the first. A Raft loop writes them with
    /// [`append_replacing`](Self::append_replacing).
    ///
    /// ```
    /// # let dir = tempfile::tempdir()?;
    /// use oarlock_wal::{Batch, Entry, Options};
    ///
    /// let log = Options::new().segment_size(64 << 10).create(dir.path(), b"member 1")?;
    /// let entries: Vec<_> = (1..=5).map(|index| Entry::new(index, 1, 0, vec![0; 20_000])).collect();
    /// assert_eq!(log.next_batch_len(&entries), 2);
    ///
    /// let mut rest = &entries[..];
    /// while !rest.is_empty() {
    ///     let (batch, later) = rest.split_at(log.next_batch_len(rest));
    ///     let _ = log.append(&Batch::of(batch))?;
    ///     rest = later;
    /// }
    /// log.sync()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn next_batch_len(&self, entries: &[Entry]) -> usize {
        if entries.len() <= 1 {
            return entries.len(); // without the lock that the limit needs
        }

        let limit = self.batch_limit();
        let mut bytes = 0;
        for (count, entry) in entries.iter().enumerate() {
            bytes += entry.data.len() as u64 + Self::ENTRY_OVERHEAD;
            if bytes > limit {
                return count.max(1);
            }
        }
        entries.len()
    }

    /// The size of the log's files in bytes, prepared segments included. Released segments do not count, whether they
    /// are spares ([`Stats::spares`]) or wait for the maintainer to remove them.
    #[must_use]
    pub fn size(&self) -> u64 {
        let live: u64 = self.inner.state.read().index.segments().map(|s| u64::from(s.size)).sum();
        live + self.inner.pool.totals().file_bytes
    }

    /// Bytes that can be appended before the log needs more space from the file system. When this is low and
    /// [`prepare`](Self::prepare) fails with [`Error::NoSpace`], a leader should step down.
    #[must_use]
    pub fn space_left(&self) -> u64 {
        self.inner.space_left()
    }

    /// Approximately [`space_left`](Self::space_left), if the last [`prepare`](Self::prepare) has failed for
    /// [lack of space or descriptors](Error::is_shortage); otherwise `None`. It never waits for the disk or an append.
    #[must_use]
    pub fn space_on_full_disk(&self) -> Option<u64> {
        self.inner.pool.space_on_full_disk(|| Some(self.inner.writer.try_lock()?.free_bytes()))
    }

    /// The random identity that the log got when it was created. It is part of every checksum.
    #[must_use]
    pub fn log_id(&self) -> u64 {
        self.inner.pool.layout.log_id
    }

    /// What the log has done since it was opened.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let state = self.inner.state.read();
        let segments = state.index.segments().count() as u64 + self.inner.pool.totals().segments;
        let (recycled, spares) = self.inner.pool.spares();
        let index_bytes = state.index.heap_bytes();
        Stats { segments, recycled, spares, index_bytes, ..self.inner.counters.snapshot() }
    }

    /// What was found and repaired when the log was opened.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.inner.recovery
    }

    /// Ends the maintainer's thread, syncs, writes the marks, removes the files that a long [`release`](Self::release)
    /// has left, and releases the lock on the directory. Other handles can only read afterwards: the next owner never
    /// overwrites the files that they have open, but may release older ones. If another handle is closing the log, this
    /// waits for it.
    ///
    /// # Errors
    /// Any error of [`sync`](Self::sync), and [`Error::Io`] if a file could not be removed. The lock is released all
    /// the same.
    pub fn close(self) -> Result<(), Error> {
        self.inner.close()
    }

    /// Checks that this process has opened the log, as every call does that writes, syncs or closes. A type around the
    /// log asks before it joins a thread of its own, which a forked copy does not have.
    ///
    /// # Errors
    /// [`Error::Forked`].
    pub fn check_process(&self) -> Result<(), Error> {
        self.inner.check_process()
    }
}

impl Inner {
    /// Call this before any lock is taken: in a forked copy, no thread may be left to release it (W23).
    pub(crate) fn check_process(&self) -> Result<(), Error> {
        if self.process == std::process::id() {
            return Ok(());
        }
        Err(Error::Forked { opener: self.process })
    }

    fn wait_and_report(&self, lsn: Lsn) -> Result<(), Error> {
        self.report_syncs(&self.wait(lsn)?);
        Ok(())
    }

    /// Fails if the log is closed or poisoned.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.closed.load(Ordering::Acquire) { Err(Error::Closed) } else { self.commit.check() }
    }

    /// Keeps the log from being closed while the guard lives.
    pub(crate) fn keep_open(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        self.check_process()?;
        let open = self.maintenance.read();
        self.check().map(|()| open)
    }

    /// Returns the durations of the syncs that it has run, for [`report_syncs`](Self::report_syncs).
    pub(crate) fn wait(&self, lsn: Lsn) -> Result<Vec<Duration>, Error> {
        self.commit.wait(lsn, &self.pool.lock, &self.counters)
    }

    /// The caller must hold no lock, because the observer may use the log (W18).
    fn report_syncs(&self, syncs: &[Duration]) {
        let Some(observer) = &self.observer else { return };
        for took in syncs {
            observer.fsync(*took);
        }
    }

    /// Runs `append` under the writer's lock, and reports the length that it returns to the observer.
    fn observe_append(
        &self,
        append: impl FnOnce(&mut Writer) -> Result<(u64, Lsn), Error>,
    ) -> Result<Ticket, Error> {
        let mut begun = None;
        let (bytes, end) = self.with_writer(|writer| {
            begun = self.observer.as_ref().map(|_| Instant::now());
            append(writer)
        })?;

        if let Some((observer, begun)) = self.observer.as_ref().zip(begun) {
            observer.append(bytes, begun.elapsed());
        }
        Ok(self.commit.ticket(end))
    }

    /// Runs `change` under the writer's lock. Then reports its rolls and syncs, also if it has failed after them.
    fn with_writer<T>(
        &self,
        change: impl FnOnce(&mut Writer) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.check_process()?;
        let mut writer = self.writer.lock();
        self.check()?;
        let changed = self.commit.poison_on_panic(|| change(&mut writer));
        let unreported = std::mem::take(&mut writer.unreported);

        writer.turns += 1;
        if writer.turns.is_multiple_of(FAIR_TURN) {
            MutexGuard::unlock_fair(writer);
        } else {
            drop(writer);
        }

        if let Some(observer) = &self.observer {
            self.report_syncs(&unreported.syncs);
            for prepared in unreported.rolls {
                observer.roll(prepared);
            }
        }
        changed
    }

    /// Removes or recycles the files of the oldest `released` segments, until that has freed `bytes`, or no descriptor
    /// is free.
    pub(crate) fn retire(
        &self,
        released: &mut VecDeque<Arc<Segment>>,
        mut bytes: u64,
    ) -> Result<(), Error> {
        self.commit.check()?; // after a failure, an older segment may have stayed

        loop {
            let is_synced = self.or_poison(self.pool.sync_retirement())?;
            if !is_synced || bytes == 0 {
                return Ok(());
            }
            let Some(segment) = released.pop_front() else { return Ok(()) };

            self.unfinished.lock().retain(|sealed| sealed.segment.id != segment.id);
            bytes = bytes.saturating_sub(segment.size.into());
            // Durably, one by one: if a crash kept an older segment and lost this one, the hole would look like damage.
            self.or_poison(self.pool.retire(segment))?;
        }
    }

    pub(crate) fn space_left(&self) -> u64 {
        self.writer.lock().free_bytes() + self.pool.totals().frame_bytes
    }

    /// Poisons the log if a write or a sync of it failed (O13). A failed preparation does not poison it.
    pub(crate) fn or_poison<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        result.map_err(|error| match error {
            Error::NoSpace { .. } | Error::NotPrepared { .. } | Error::Closed => error,
            error => self.commit.poison(error),
        })
    }

    /// Looks up the pieces of one read. It fails if entries before a piece were removed since the previous one (W12).
    #[inline]
    fn finder(&self, may_map: bool) -> impl read::Find {
        let mut seen = None;
        move |range: Range<u64>, entry_offsets: &mut [u32]| {
            let state = self.state.read();
            let since = seen.replace(state.rewrites.count());
            if since.is_some_and(|count| state.rewrites.reach_before(range.start, count)) {
                return Err(Error::Overwritten { index: range.start });
            }
            let piece = state.index.piece(range.start, range.end, entry_offsets, may_map)?;
            piece.ok_or_else(|| state.out_of_range(range.start))
        }
    }

    fn close(&self) -> Result<(), Error> {
        self.check_process()?;
        self.pool.stop_filling();
        self.end_thread();

        // Waits for maintenance, releases and a concurrent `close`, and excludes later ones.
        let alone = self.maintenance.write();
        {
            let _writer = self.writer.lock(); // waits for an append that is under way, and excludes later ones
            if self.closed.swap(true, Ordering::AcqRel) {
                return self.commit.check();
            }
        }

        let closed = self.commit.poison_on_panic(|| self.finish_files());
        self.pool.lock.release();

        drop(alone);
        self.report_syncs(&closed?);
        Ok(())
    }

    /// Makes the last changes of a closing log. Returns the durations of its syncs.
    fn finish_files(&self) -> Result<Vec<Duration>, Error> {
        let syncs = self.wait(self.commit.written().lsn)?;
        self.write_marks()?;
        self.retire(&mut self.released.lock(), u64::MAX)?;
        Ok(syncs)
    }
}

impl Drop for Closer {
    fn drop(&mut self) {
        if self.0.check_process().is_err() {
            return std::mem::forget(Arc::clone(&self.0)); // its drop would join the opener's thread
        }

        // A poisoned log has reported its failure, and only gives the lock back.
        let was_poisoned = self.0.commit.check().is_err();
        if let Err(error) = self.0.close()
            && !was_poisoned
        {
            log::warn!(
                "the log in {} could not be closed, and is recovered at the next start: {error}",
                self.0.pool.layout.dir.display()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::Options;

    #[test]
    fn a_thread_that_appends_in_a_loop_lets_others_append() {
        let dir = tempfile::tempdir().expect("a directory");
        let log = Options::new().segment_size(32 << 10).create(dir.path(), b"").expect("creates");
        let turns = AtomicU64::new(0);
        let slow_append = |_: &mut Writer| {
            thread::sleep(Duration::from_micros(500));
            Ok(turns.fetch_add(1, Ordering::SeqCst))
        };
        let turns_until_ours = |_| {
            thread::sleep(Duration::from_millis(2)); // the loop takes the lock again
            let before = turns.load(Ordering::SeqCst);
            log.inner.with_writer(slow_append).expect("appends") - before
        };

        let mut waits: [u64; 9] = thread::scope(|scope| {
            let other = scope.spawn(|| std::array::from_fn(turns_until_ours));
            while !other.is_finished() {
                log.inner.with_writer(slow_append).expect("appends");
            }
            other.join().expect("no panic")
        });

        // The median, because a thread may lose its processor before it asks for the lock.
        waits.sort_unstable();
        assert!(waits[4] <= 2 * FAIR_TURN, "an append has waited for {waits:?} others");
    }
}
