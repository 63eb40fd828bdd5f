//! The tail cache: the newest entries in memory, within a limit in bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use raft::eraftpb::Entry;

/// A contiguous run of entries at the end of the log, possibly empty. When it holds more than its budget, entries are
/// dropped from the front, but none above an index that the caller gives.
///
/// Entries that were appended together are shared with the writer, and dropped together.
#[derive(Debug)]
pub(super) struct Tail {
    batches: VecDeque<Batch>,
    bytes: u64,
    budget: u64,
    freed: TermRun,
}

/// The last entries that have left the cache, as far as they have one term. raft-rs needs the term of an entry to send
/// or accept the next one, and must not wait for a disk (O12).
#[derive(Debug)]
struct TermRun {
    indexes: Range<u64>,
    term: u64,
}

impl TermRun {
    const EMPTY: Self = Self { indexes: 0..0, term: 0 };

    /// Adds consecutive entries. A new run begins after a gap, and with a new term.
    fn extend(&mut self, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let first =
            entries.iter().rev().take_while(|entry| entry.term == last.term).last().unwrap_or(last);
        let continues_run = self.indexes.end == first.index && self.term == last.term;
        if !continues_run {
            self.indexes.start = first.index;
            self.term = last.term;
        }
        self.indexes.end = last.index + 1;
    }
}

/// Entries that were appended together. At least one of them is still in the cache.
#[derive(Debug)]
struct Batch {
    entries: Arc<Vec<Entry>>,
    /// The index of the first of them, in the cache or not.
    origin: u64,
    /// The indexes that are still in the cache. Earlier ones were compacted, later ones replaced.
    held: Range<u64>,
    bytes: u64,
}

impl Batch {
    fn new(entries: &Arc<Vec<Entry>>) -> Option<Self> {
        let origin = entries.first()?.index;
        let last = entries.last()?.index;
        Some(Self {
            entries: Arc::clone(entries),
            origin,
            held: origin..last + 1,
            bytes: memory(entries),
        })
    }

    /// The cached entries in `[low, high)`.
    fn within(&self, low: u64, high: u64) -> &[Entry] {
        let low = low.max(self.held.start);
        let high = high.min(self.held.end);
        if low >= high {
            return &[];
        }
        self.entries.get(self.offset(low)..self.offset(high)).unwrap_or_default()
    }

    /// The position of the entry `index` in `entries`.
    fn offset(&self, index: u64) -> usize {
        usize::try_from(index - self.origin).unwrap_or(usize::MAX)
    }

    /// Moves the entries out, if there are exactly `count` and the writer has dropped them. The caller must then drop
    /// the batch.
    fn move_out(&mut self, count: u64) -> Option<Vec<Entry>> {
        if self.entries.len() as u64 != count {
            return None;
        }
        Arc::get_mut(&mut self.entries).map(std::mem::take)
    }
}

impl Tail {
    pub(super) const fn new(budget: u64) -> Self {
        Self { batches: VecDeque::new(), bytes: 0, budget, freed: TermRun::EMPTY }
    }

    pub(super) const fn set_budget(&mut self, budget: u64) {
        self.budget = budget;
    }

    /// The index of the first cached entry.
    pub(super) fn first(&self) -> Option<u64> {
        self.batches.front().map(|batch| batch.held.start)
    }

    /// The memory of the cache in bytes.
    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Appends entries, which replace all from their first index on. They must continue the entries before.
    pub(super) fn append(&mut self, entries: &Arc<Vec<Entry>>) {
        let Some(batch) = Batch::new(entries) else { return };
        self.truncate_from(batch.origin);
        self.bytes += batch.bytes;
        self.batches.push_back(batch);
    }

    fn truncate_from(&mut self, index: u64) {
        if index <= self.freed.indexes.start {
            self.freed = TermRun::EMPTY;
        }
        self.freed.indexes.end = self.freed.indexes.end.min(index);

        while let Some(last) = self.batches.back_mut()
            && last.held.end > index
        {
            if last.held.start < index {
                last.held.end = index;
                return;
            }
            self.bytes -= last.bytes;
            self.batches.pop_back();
        }
    }

    /// Drops everything up to `index`.
    pub(super) fn drop_through(&mut self, index: u64) {
        while self.drop_front(index) {}
        if let Some(first) = self.batches.front_mut() {
            first.held.start = first.held.start.max(index + 1);
        }
    }

    /// Drops the batches of which no entry is above `index`.
    pub(super) fn free_through(&mut self, index: u64) {
        while self.drop_front(index) {}
        self.shrink_list();
    }

    /// Drops entries from the front until the limit holds, but none after `pinned_above`.
    pub(super) fn shrink(&mut self, pinned_above: u64) {
        while self.bytes > self.budget && self.drop_front(pinned_above) {}
        self.shrink_list();
    }

    /// Frees memory that a burst has left unused.
    fn shrink_list(&mut self) {
        if self.batches.capacity() > 1024 && self.batches.len() < self.batches.capacity() / 4 {
            self.batches.shrink_to(self.batches.len() * 2);
        }
    }

    pub(super) fn trim(&mut self) {
        self.batches.shrink_to_fit();
    }

    /// Drops the first batch, unless it has an entry above `index`. Returns whether it did.
    fn drop_front(&mut self, index: u64) -> bool {
        let Some(first) = self.batches.front().filter(|first| first.held.end <= index + 1) else {
            return false;
        };
        self.freed.extend(first.within(0, u64::MAX));
        self.bytes -= first.bytes;
        self.batches.pop_front().is_some()
    }

    pub(super) fn clear(&mut self) {
        self.batches.clear();
        self.bytes = 0;
        self.freed = TermRun::EMPTY;
    }

    pub(super) fn get(&self, index: u64) -> Option<&Entry> {
        self.batches.get(self.position(index))?.within(index, index + 1).first()
    }

    /// The term of an entry that is cached, or was among the last to leave.
    pub(super) fn term(&self, index: u64) -> Option<u64> {
        if self.freed.indexes.contains(&index) {
            return Some(self.freed.term);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// The cached entries in `[low, high)`; none if the first of them is missing.
    pub(super) fn range(&self, low: u64, high: u64) -> impl Iterator<Item = &Entry> {
        let high = if self.first().is_some_and(|first| first <= low) { high } else { low };
        let batches = self.batches.range(self.position(low)..);
        let batches = batches.take_while(move |batch| batch.held.start < high);
        batches.flat_map(move |batch| batch.within(low, high))
    }

    /// Returns the entries of `range`, which must be cached. Whole batches up to the index `unneeded` are moved out,
    /// and the cache then begins after them.
    pub(super) fn take(&mut self, mut range: Range<u64>, unneeded: u64) -> Vec<Entry> {
        let mut taken = Vec::new();
        while !range.is_empty() {
            let position = self.position(range.start);
            let batch = &mut self.batches[position];
            let end = batch.held.end.min(range.end);

            if end - 1 <= unneeded
                && let Some(mut entries) = batch.move_out(end - range.start)
            {
                self.free_through(end - 1);
                self.freed.extend(&entries);
                if taken.is_empty() { taken = entries } else { taken.append(&mut entries) }
            } else {
                taken.reserve_exact((range.end - range.start) as usize);
                taken.extend_from_slice(batch.within(range.start, end));
            }
            range.start = end;
        }
        taken
    }

    /// The position of the first batch that ends at or after the entry `index`.
    fn position(&self, index: u64) -> usize {
        // Most reads are of the newest batch, and a follower's cache may have thousands.
        match self.batches.back() {
            Some(last) if last.held.start <= index => self.batches.len() - 1,
            _ => self.batches.partition_point(|batch| batch.held.end <= index),
        }
    }
}

/// The approximate memory of a batch in bytes: the entries, their data, and the overhead of the allocator and of
/// `Bytes`.
fn memory(entries: &Arc<Vec<Entry>>) -> u64 {
    const BESIDE_BATCH: usize = 2 * size_of::<Batch>() + 64;
    const BESIDE_ENTRY: usize = 64;
    let places = entries.capacity() * size_of::<Entry>();
    let data: usize =
        entries.iter().map(|entry| BESIDE_ENTRY + entry.data.len() + entry.context.len()).sum();
    (BESIDE_BATCH + places + data) as u64
}
