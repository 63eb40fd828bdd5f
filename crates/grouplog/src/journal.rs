//! Orders the records of all groups. They are staged in memory, and then written in batches, called rounds.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicBool, AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
};

use bytes::Bytes;
use oarlock_wal::{Batch, Entry, Error, SnapshotMark, Wal};
use parking_lot::{Mutex, MutexGuard};

use crate::format::{Kind, RecordBuffer, TERM, unshared};

/// The bytes of a segment that hold no records; see [`oarlock_wal::Options::segment_size`].
const SEGMENT_OVERHEAD: u64 = 13 << 10;
/// Once this many bytes are staged, they are written without waiting for a sync.
const ROUND_BYTES: u64 = 1 << 20;
/// Batches are split into records of this size, since reading one entry verifies the checksum of its whole record.
const RECORD_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct Journal {
    pub(crate) wal: Wal,
    /// The first record that was replayed when the log was opened.
    replayed_from: u64,
    /// The size limit for records that are written atomically.
    pub(crate) unit_limit: u64,
    round_bytes: u64,
    pub(crate) record_bytes: usize,
    pub(crate) buffer: RecordBuffer,
    staged: Mutex<Staged>,
    /// Serializes the writes. Lock it before `staged`, and never while holding a group's lock.
    writing: Mutex<Vec<Entry>>,
    /// The records before this number are known to be durable.
    durable: AtomicU64,
    /// The first failure after which the disk's contents are unknown.
    poison: OnceLock<Arc<Error>>,
    is_closed: AtomicBool,
    /// Cleared only after segments were prepared, because one freed segment does not prove that the disk has room.
    may_be_full: AtomicBool,
    reserve: AtomicU64,
}

#[derive(Debug, Default)]
struct Staged {
    /// The unwritten records, each with a flag that says whether a write may end after it.
    records: VecDeque<(Entry, bool)>,
    bytes: u64,
    /// The number of the next record.
    next: u64,
    /// [`Wal::space_left`] after the last round.
    space: u64,
    /// The space that is reserved for records that are about to be staged.
    admitted: u64,
    /// The size of all records since the log was opened, by [`Origin`].
    totals: [u64; 2],
}

/// The writer of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    Group,
    Sweep,
}

/// A reservation of disk space. Keep it until the records are staged.
#[must_use]
pub(crate) struct Admitted<'a> {
    journal: &'a Journal,
    bytes: u64,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        self.journal.staged.lock().admitted -= self.bytes;
    }
}

fn reserve(wal: &Wal) -> u64 {
    wal.size().min(3 * wal.batch_limit()) / 2
}

/// The record at which replay begins.
pub(crate) fn replay_start(wal: &Wal) -> u64 {
    wal.snapshot().map_or(1, |mark| mark.index + 1)
}

/// The space that a record takes.
pub(crate) const fn cost(record: &[u8]) -> u64 {
    record.len() as u64 + Wal::ENTRY_OVERHEAD
}

impl Journal {
    pub(crate) fn new(wal: Wal) -> Self {
        let unit_limit = wal.batch_limit();
        let staged =
            Staged { next: wal.last_index() + 1, space: wal.space_left(), ..Staged::default() };
        Self {
            replayed_from: replay_start(&wal),
            unit_limit,
            round_bytes: ROUND_BYTES.min(unit_limit / 4),
            record_bytes: RECORD_BYTES.min(unit_limit / 8) as usize,
            durable: staged.next.into(), // opening the log has synced its records
            buffer: RecordBuffer::default(),
            staged: Mutex::new(staged),
            writing: Mutex::default(),
            poison: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            may_be_full: AtomicBool::new(true),
            reserve: reserve(&wal).into(),
            wal,
        }
    }

    /// Fails if the log is poisoned or closed, or belongs to another process.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.wal.check_process()?;
        match self.poison.get() {
            Some(cause) => Err(Error::Poisoned { cause: Arc::clone(cause) }),
            None if self.is_closed.load(Relaxed) => Err(Error::Closed),
            None => Ok(()),
        }
    }

    /// Returns `result`, and records whether its error has poisoned the underlying log.
    fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        match &result {
            Ok(_) => {}
            Err(error) if error.is_shortage() => self.may_be_full.store(true, Relaxed),
            Err(_) => {
                if let Err(Error::Poisoned { cause }) = self.wal.append(&Batch::default()) {
                    self.poison.get_or_init(|| cause);
                }
            }
        }
        result
    }

    /// Reserves `bytes` for records. On a full disk, this fails unless `floor` bytes stay free.
    pub(crate) fn admit(&self, bytes: u64, floor: u64) -> Result<Admitted<'_>, Error> {
        self.check()?;
        let mut staged = self.staged.lock();
        if staged.bytes >= self.round_bytes {
            MutexGuard::unlocked(&mut staged, || self.write())?;
        }

        if self.has_room(&staged, bytes, floor) {
            staged.admitted += bytes;
            return Ok(Admitted { journal: self, bytes });
        }
        drop(staged);

        let prepared = self.after_preparing(self.wal.reserve_space());
        self.check()?;

        let mut staged = self.staged.lock();
        if let Err(error) = prepared
            && !self.has_room(&staged, bytes, floor)
        {
            return Err(error);
        }
        staged.admitted += bytes;
        Ok(Admitted { journal: self, bytes })
    }

    /// Whether the prepared segments can take `bytes` more, and still have `floor` bytes free.
    fn has_room(&self, staged: &Staged, bytes: u64, floor: u64) -> bool {
        let waiting = staged.bytes + staged.admitted + bytes;
        // The end of a segment stays empty if the next round does not fit there.
        let unused_end = waiting.min(self.unit_limit / 4);
        waiting + unused_end + floor <= staged.space
    }

    /// Preallocates segments, unless they are ready. Only preallocation reveals whether the disk is full.
    pub(crate) fn prepare(&self) -> Result<(), Error> {
        self.after_preparing(self.wal.prepare().map(drop))
    }

    fn after_preparing(&self, prepared: Result<(), Error>) -> Result<(), Error> {
        let prepared = self.noted(prepared);
        let _writing = self.writing.lock();
        self.measure();
        prepared?;
        self.may_be_full.store(false, Relaxed);
        Ok(())
    }

    /// The preallocated space that is neither used nor reserved.
    pub(crate) fn free(&self) -> u64 {
        let staged = self.staged.lock();
        staged.space.saturating_sub(staged.bytes + staged.admitted)
    }

    /// An estimate of [`free`](Self::free), if a segment could not be prepared for lack of space. It never waits for
    /// the disk.
    pub(crate) fn free_on_full_disk(&self) -> Option<u64> {
        let space = self.wal.space_on_full_disk()?;
        let staged = self.staged.lock();
        Some(space.saturating_sub(staged.bytes + staged.admitted))
    }

    /// The space that appends must leave free on a full disk: a segment and a half, so that a sweep can copy one
    /// segment and write its tables. With a larger reserve, appends would wait for the underlying log's maintainer,
    /// which prepares only two segments.
    pub(crate) fn reserve(&self) -> u64 {
        self.reserve.load(Relaxed)
    }

    /// Refreshes the cached free space. The caller holds `writing`.
    fn measure(&self) {
        let space = self.wal.space_left();
        let earlier = std::mem::replace(&mut self.staged.lock().space, space);
        if space > earlier {
            self.reserve.store(reserve(&self.wal), Relaxed);
        }
    }

    /// Adds consecutive records, and returns the number of the first. A crash keeps all or none of them, unless they
    /// are the pieces of a table.
    pub(crate) fn stage(
        &self,
        records: impl IntoIterator<Item = (Kind, Bytes)>,
        origin: Origin,
    ) -> u64 {
        let mut staged = self.staged.lock();
        let first = staged.next;
        let mut records = records.into_iter().peekable();
        while let Some((kind, data)) = records.next() {
            let bytes = cost(&data);
            let entry = Entry::new(staged.next, TERM, kind as u8, data);
            let may_end = origin == Origin::Sweep || records.peek().is_none();
            staged.records.push_back((entry, may_end));
            staged.next += 1;
            staged.bytes += bytes;
            staged.totals[origin as usize] += bytes;
        }
        first
    }

    /// The number of the next record.
    pub(crate) fn next(&self) -> u64 {
        self.staged.lock().next
    }

    /// The size of the records from `origin` since the log was opened.
    pub(crate) fn total(&self, origin: Origin) -> u64 {
        self.staged.lock().totals[origin as usize]
    }

    /// Writes the staged records, in several writes if they exceed four times `round_bytes`. Returns the last record's
    /// number plus one.
    fn write(&self) -> Result<u64, Error> {
        self.wal.check_process()?;
        let mut round = self.writing.lock();
        self.check()?;
        let end = self.staged.lock().next;

        loop {
            let (count, bytes) = self.fill_round(&mut round, end);
            if count == 0 {
                return Ok(end);
            }

            let written = self.noted(self.wal.append(&Batch::of(&round[..count])));
            round.clear();
            let _ticket = written?;
            self.measure();

            let mut staged = self.staged.lock();
            staged.records.drain(..count);
            staged.bytes -= bytes;
        }
    }

    /// Fills `round` with the oldest staged records before `end`. Returns how many of them to write, and their size:
    /// a write does not end within a batch.
    fn fill_round(&self, round: &mut Vec<Entry>, end: u64) -> (usize, u64) {
        let limit = self.unit_limit.min(4 * self.round_bytes);
        let staged = self.staged.lock();
        round.clear();

        let mut bytes = 0;
        let mut whole_count = 0;
        let mut whole_bytes = 0;
        for (entry, may_end) in staged.records.iter().take_while(|(entry, _)| entry.index < end) {
            bytes += cost(&entry.data);
            if bytes > limit && whole_count > 0 {
                break;
            }
            round.push(entry.clone());
            if *may_end {
                whole_count = round.len();
                whole_bytes = bytes;
            }
        }
        (whole_count, whole_bytes)
    }

    /// Writes the staged records if their size is at least `bytes`.
    pub(crate) fn write_from(&self, bytes: u64) -> Result<(), Error> {
        if self.staged.lock().bytes >= bytes {
            self.write()?;
        }
        Ok(())
    }

    /// Writes and syncs the staged records.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        let end = self.write()?;
        self.noted(self.wal.sync())?;
        self.durable.fetch_max(end, Release);
        Ok(())
    }

    /// Makes the records before `end` durable. If they already are, nothing is written or synced.
    pub(crate) fn sync_before(&self, end: u64) -> Result<(), Error> {
        if end <= self.durable.load(Acquire) { self.check() } else { self.sync() }
    }

    /// The record `number`, staged or written.
    pub(crate) fn read(&self, number: u64) -> Result<Entry, Error> {
        let staged = self.staged.lock();
        let position = number.checked_sub(staged.next - staged.records.len() as u64);
        if let Some((entry, _)) = position.and_then(|at| staged.records.get(at as usize)) {
            let mut entry = entry.clone();
            drop(staged);
            entry.data = unshared(entry.data); // a state machine may keep its entries for ever
            return Ok(entry);
        }
        drop(staged);

        if number < self.replayed_from {
            // Replay has not checked this block. If it is unreadable, an mmap read would crash every start (W16).
            return self.wal.without_maps().entry(number);
        }
        self.wal.entry(number)
    }

    /// Makes replay begin at the record `start`, and then frees the records before `keep`. The snapshot mark is written
    /// after the staged records, so it is never durable without them (G3).
    pub(crate) fn restart_at(&self, start: u64, keep: u64) -> Result<(), Error> {
        self.write()?; // the tables come first
        let _ticket =
            self.noted(self.wal.append(&Batch::compact(SnapshotMark::new(start - 1, TERM, ""))))?;
        self.noted(self.wal.release(keep)).map(drop)
    }

    pub(crate) fn may_be_full(&self) -> bool {
        self.may_be_full.load(Relaxed) || self.wal.space_on_full_disk().is_some()
    }

    /// The bytes of the files that hold records.
    pub(crate) fn used(&self) -> u64 {
        let heads = self.wal.stats().segments * SEGMENT_OVERHEAD;
        self.wal.size().saturating_sub(self.wal.space_left() + heads)
    }

    /// Makes everything durable, and unlocks the directory.
    pub(crate) fn close(&self) -> Result<(), Error> {
        let written = self.write();
        self.is_closed.store(true, Relaxed);
        let closed = self.wal.clone().close();
        written.and(closed)
    }
}
