//! A plain model of a log, the operations that both understand, and a small log on a simulated disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use oarlock_wal::testing::SimDisk;
use oarlock_wal::{Batch, Entry, Error, HardState, Lsn, Options, SnapshotMark, Wal};

pub(crate) const DIR: &str = "/data/wal";
pub(crate) const SEGMENT_SIZE: u64 = 32 << 10;
/// [`SEGMENT_SIZE`], for offsets and capacities.
pub(crate) const SEGMENT_LEN: usize = SEGMENT_SIZE as usize;
pub(crate) const LOG_ID: u64 = 7;
/// A payload length of which ten entries fit into a segment, and twelve do not.
pub(crate) const TENTH_OF_SEGMENT: usize = 1800;

// Sizes and offsets from `docs/internals/formats/wal.md`.
pub(crate) const SECTOR: usize = 512;
pub(crate) const BLOCK: usize = 4096;
pub(crate) const HEADER_LEN: usize = 64;
pub(crate) const SLOT_LEN: usize = 48;
pub(crate) const MARK_SLOTS: [usize; 2] = [BLOCK + SECTOR, 2 * BLOCK + SECTOR];
pub(crate) const FRAMES_START: usize = 3 * BLOCK;
pub(crate) const FRAME_HEADER: usize = 40;
/// Where a frame's header has the number of its entries.
pub(crate) const FRAME_COUNT_OFFSET: usize = 8;
/// Where a frame's header has its kind.
pub(crate) const FRAME_KIND_OFFSET: usize = 12;
pub(crate) const ENTRY_HEADER: usize = 16;

/// The capacity of a disk with room for so many segments and the lock file, and for nothing else.
pub(crate) fn room_for(segments: usize) -> Option<usize> {
    const LOCK_FILE: usize = 100;
    Some(segments * SEGMENT_LEN + LOCK_FILE)
}

pub(crate) fn options(disk: &SimDisk) -> Options {
    Options::new().segment_size(SEGMENT_SIZE).log_id(LOG_ID).vfs(Arc::new(disk.clone()))
}

pub(crate) fn segment(number: u32) -> PathBuf {
    Path::new(DIR).join(format!("{number:08x}.wal"))
}

/// Small entries, told apart by index and term.
pub(crate) fn small_entries(indexes: impl IntoIterator<Item = u64>, term: u64) -> Vec<Entry> {
    let entry =
        |index| Entry::new(index, term, (index % 3) as u8, format!("entry {index} of term {term}"));
    indexes.into_iter().map(entry).collect()
}

/// Entries of `len` bytes each, so that segments fill up.
pub(crate) fn sized_entries(
    indexes: impl IntoIterator<Item = u64>,
    term: u64,
    len: usize,
) -> Vec<Entry> {
    let fill = |index: u64| vec![(index + term) as u8; len];
    indexes.into_iter().map(|index| Entry::new(index, term, 0, fill(index))).collect()
}

/// Ten entries from `first` on: a batch that takes most of a segment, so that the next such batch rolls.
pub(crate) fn full_segment(first: u64, term: u64) -> Vec<Entry> {
    sized_entries(first..first + 10, term, TENTH_OF_SEGMENT)
}

/// The position after the last batch, which is the ticket of an empty batch.
pub(crate) fn end_of(log: &Wal) -> Lsn {
    log.append(&Batch::default()).expect("writes nothing").lsn()
}

/// Appends a batch, and waits until it is durable.
pub(crate) fn append(log: &Wal, batch: &Batch<'_>) {
    log.wait(log.append(batch).expect("appends")).expect("syncs");
}

pub(crate) fn all_entries(log: &Wal) -> Vec<Entry> {
    log.entries(log.first_index()..log.last_index() + 1, u64::MAX).expect("reads")
}

/// A batch that owns its entries.
#[derive(Clone, Debug, Default)]
pub(crate) struct OwnedBatch {
    pub(crate) metadata: Option<Bytes>,
    pub(crate) install: Option<SnapshotMark>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) hard_state: Option<HardState>,
    pub(crate) compact: Option<SnapshotMark>,
}

impl OwnedBatch {
    pub(crate) fn of(entries: Vec<Entry>) -> Self {
        Self { entries, ..Self::default() }
    }

    pub(crate) fn as_batch(&self) -> Batch<'_> {
        Batch {
            metadata: self.metadata.clone(),
            install: self.install.clone(),
            entries: &self.entries,
            hard_state: self.hard_state,
            compact: self.compact.clone(),
        }
    }
}

/// The expected content of a log, in a map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Model {
    pub(crate) metadata: Bytes,
    pub(crate) hard_state: HardState,
    pub(crate) mark: Option<SnapshotMark>,
    pub(crate) entries: BTreeMap<u64, Entry>,
    pub(crate) last: u64,
    /// Entries before this index may be gone.
    pub(crate) released: u64,
}

impl Model {
    pub(crate) fn apply(&mut self, batch: &OwnedBatch) {
        if let Some(metadata) = &batch.metadata {
            self.metadata = metadata.clone();
        }
        if let Some(mark) = &batch.install {
            self.entries.clear();
            self.last = mark.index;
            self.mark = Some(mark.clone());
        }
        if let Some(first) = batch.entries.first() {
            self.truncate(first.index);
            self.entries.extend(batch.entries.iter().map(|e| (e.index, e.clone())));
            self.last = first.index + batch.entries.len() as u64 - 1;
        }
        if let Some(state) = batch.hard_state {
            self.hard_state = state;
        }
        if let Some(mark) = &batch.compact {
            self.mark = Some(mark.clone());
        }
    }

    /// Removes the entries from `index` on.
    pub(crate) fn truncate(&mut self, index: u64) {
        self.entries.split_off(&index);
        self.last = self.last.min(index - 1);
    }

    /// How the log differs from this model, in words.
    pub(crate) fn difference(&self, log: &Wal) -> Option<String> {
        let (first, last) = (log.first_index(), log.last_index());
        let oldest = self.entries.keys().next().copied().unwrap_or(self.last + 1);
        let differs = |what: &str, log: &dyn std::fmt::Debug, model: &dyn std::fmt::Debug| {
            Some(format!("{what}: log {log:?}, model {model:?}"))
        };

        if last != self.last {
            return differs("last index", &last, &self.last);
        }
        if log.metadata() != self.metadata {
            return differs("metadata", &log.metadata(), &self.metadata);
        }
        if log.hard_state() != self.hard_state {
            return differs("hard state", &log.hard_state(), &self.hard_state);
        }
        if log.snapshot() != self.mark {
            return differs("mark", &log.snapshot(), &self.mark);
        }
        if first < oldest || first > oldest.max(self.released).max(1) {
            return differs("first index", &first, &(oldest, self.released));
        }

        let read = match log.entries(first..last + 1, u64::MAX) {
            Ok(read) => read,
            Err(error) => return differs("reading", &error, &()),
        };
        if !read.iter().eq(self.entries.range(first..).map(|(_, e)| e)) {
            return Some(format!("entries {first}..={last} differ"));
        }

        for entry in &read {
            match log.term(entry.index) {
                Ok(term) if term == entry.term => {}
                other => return differs("term", &other.map_err(|e| e.to_string()), &entry.term),
            }
        }
        let base = self.entries.get(&(first - 1)).map(|e| e.term);
        if let Some(base) = base
            && log.term(first - 1).ok() != Some(base)
        {
            return differs("term before the first", &log.term(first - 1).ok(), &base);
        }

        None
    }
}

/// Opens the log that `disk` holds.
pub(crate) fn reopen(disk: &SimDisk) -> Result<Wal, Error> {
    options(disk).open(DIR)
}
