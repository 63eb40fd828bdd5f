//! The records of all groups in their one order: staged in memory, and then written in rounds.

use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use oarlock_wal::{Batch, Entry, Error, SnapshotMark, Wal};
use parking_lot::Mutex;

use crate::format::{Kind, TERM};

/// The bytes of an entry's header in the log below, as [`Wal::batch_limit`] counts them.
pub(crate) const RECORD_OVERHEAD: u64 = 32;
/// The size of a round that is written without waiting for a sync.
const ROUND_BYTES: u64 = 1 << 20;
/// The size at which records are cut, since reading one entry verifies its whole record.
const RECORD_BYTES: u64 = 64 << 10;

#[derive(Debug)]
pub(crate) struct Journal {
    pub(crate) wal: Wal,
    /// The limit for records that are written together.
    pub(crate) unit_limit: u64,
    round_bytes: u64,
    pub(crate) record_bytes: usize,
    staged: Mutex<Staged>,
    /// Held while rounds are written, so that they keep their order. Taken before `staged`, and never with a group.
    writing: Mutex<Vec<Entry>>,
    /// The first failure after which the disk's contents are unknown.
    poison: OnceLock<Arc<Error>>,
    is_closed: AtomicBool,
    is_full: AtomicBool,
}

#[derive(Debug, Default)]
struct Staged {
    /// The records that the log below lacks, and whether a round may end behind each.
    records: VecDeque<(Entry, bool)>,
    bytes: u64,
    /// The number of the next record.
    next: u64,
    /// [`Wal::space_left`] after the last round.
    space: u64,
    /// The size of all records since the log was opened.
    total: u64,
}

/// The space that a record takes.
pub(crate) const fn cost(record: &[u8]) -> u64 {
    record.len() as u64 + RECORD_OVERHEAD
}

impl Journal {
    pub(crate) fn new(wal: Wal) -> Self {
        let unit_limit = wal.batch_limit();
        let staged =
            Staged { next: wal.last_index() + 1, space: wal.space_left(), ..Staged::default() };
        Self {
            unit_limit,
            round_bytes: ROUND_BYTES.min(unit_limit / 4),
            record_bytes: RECORD_BYTES.min(unit_limit / 8) as usize,
            staged: Mutex::new(staged),
            writing: Mutex::default(),
            poison: OnceLock::new(),
            is_closed: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            wal,
        }
    }

    /// Fails if the log is poisoned or closed.
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self.poison.get() {
            Some(cause) => Err(Error::Poisoned { cause: Arc::clone(cause) }),
            None if self.is_closed.load(Relaxed) => Err(Error::Closed),
            None => Ok(()),
        }
    }

    /// Passes on a result of the log below, and remembers if that is poisoned now.
    fn noted<T>(&self, result: Result<T, Error>) -> Result<T, Error> {
        match &result {
            Ok(_) => {}
            Err(Error::NoSpace { .. }) => self.is_full.store(true, Relaxed),
            Err(_) => {
                if let Err(Error::Poisoned { cause }) = self.wal.append(&Batch::default()) {
                    self.poison.get_or_init(|| cause);
                }
            }
        }
        result
    }

    /// Prepares for `bytes` of records. On a full disk, it refuses them unless `reserve` bytes stay free. Call it
    /// without the lock of a group, since it may wait for the disk.
    pub(crate) fn make_space(&self, bytes: u64, reserve: u64) -> Result<(), Error> {
        self.check()?;
        if self.staged.lock().bytes >= self.round_bytes {
            self.write()?;
        }
        // The end of a segment stays empty if the next round does not fit there.
        let fits = |staged: &Staged| 2 * (staged.bytes + bytes) + reserve <= staged.space;
        if fits(&self.staged.lock()) {
            return Ok(());
        }
        let _writing = self.writing.lock();
        let prepared = self.noted(self.wal.prepare());
        if prepared.is_ok() {
            self.is_full.store(false, Relaxed);
        }
        let space = self.wal.space_left();
        let mut staged = self.staged.lock();
        staged.space = space;
        prepared.map(drop).or_else(|error| if fits(&staged) { self.check() } else { Err(error) })
    }

    /// Adds consecutive records, and returns the number of the first. If they `are_one`, a crash keeps all or none.
    pub(crate) fn stage(
        &self,
        records: impl IntoIterator<Item = (Kind, Bytes)>,
        are_one: bool,
    ) -> u64 {
        let mut staged = self.staged.lock();
        let (first, mut records) = (staged.next, records.into_iter().peekable());
        while let Some((kind, data)) = records.next() {
            let (bytes, entry) = (cost(&data), Entry::new(staged.next, TERM, kind as u8, data));
            staged.records.push_back((entry, !are_one || records.peek().is_none()));
            staged.next += 1;
            staged.bytes += bytes;
            staged.total += bytes;
        }
        first
    }

    /// The number of the next record, and the size of all records since the log was opened.
    pub(crate) fn position(&self) -> (u64, u64) {
        let staged = self.staged.lock();
        (staged.next, staged.total)
    }

    /// Writes what is staged now: in one write, unless that is more than a segment holds.
    fn write(&self) -> Result<(), Error> {
        let mut round = self.writing.lock();
        self.check()?;
        let end = self.staged.lock().next;
        loop {
            let staged = self.staged.lock();
            let (mut bytes, mut whole) = (0, (0, 0));
            round.clear();
            for (entry, may_end) in staged.records.iter().take_while(|(it, _)| it.index < end) {
                bytes += cost(&entry.data);
                if bytes > self.unit_limit.min(4 * self.round_bytes) && whole.0 > 0 {
                    break;
                }
                round.push(entry.clone());
                if *may_end {
                    whole = (round.len(), bytes);
                }
            }
            drop(staged);
            let (count, bytes) = whole;
            if count == 0 {
                return Ok(());
            }
            let written = self.noted(self.wal.append(&Batch::of(&round[..count])));
            round.clear();
            let _ticket = written?;
            let space = self.wal.space_left();
            let mut staged = self.staged.lock();
            staged.records.drain(..count);
            (staged.bytes, staged.space) = (staged.bytes - bytes, space);
        }
    }

    /// Makes what is staged now durable.
    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.write()?;
        self.noted(self.wal.sync())
    }

    /// The record `number`, staged or written.
    pub(crate) fn read(&self, number: u64) -> Result<Entry, Error> {
        let staged = self.staged.lock();
        let position = number.checked_sub(staged.next - staged.records.len() as u64);
        if let Some((entry, _)) = position.and_then(|at| staged.records.get(at as usize)) {
            return Ok(entry.clone());
        }
        drop(staged);
        self.wal.entry(number)
    }

    /// Makes replay begin at the record `start`, and then frees the records before `keep`. The mark follows all that is
    /// staged now, so it is durable only together with that (G3).
    pub(crate) fn restart_at(&self, start: u64, keep: u64) -> Result<(), Error> {
        self.write()?; // the tables come first
        let _ticket =
            self.noted(self.wal.append(&Batch::compact(SnapshotMark::new(start - 1, TERM, ""))))?;
        if self.noted(self.wal.release(keep))?.segments > 0 {
            self.is_full.store(false, Relaxed);
        }
        Ok(())
    }

    /// Whether the disk was found full, and no segment was prepared or freed since.
    pub(crate) fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// The bytes of the files that hold records.
    pub(crate) fn used(&self) -> u64 {
        self.wal.size().saturating_sub(self.wal.space_left())
    }

    /// Makes everything durable, and unlocks the directory.
    pub(crate) fn close(&self) -> Result<(), Error> {
        let written = self.write();
        self.is_closed.store(true, Relaxed);
        let closed = self.wal.clone().close();
        written.and(closed)
    }
}
