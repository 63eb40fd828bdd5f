//! The positions of conf changes in the log.

use oarlock_logstore::{LogError, LogReader};
use raft::eraftpb::{Entry, EntryType};

/// The number of bytes that are read at a time to find them.
const CHUNK: u64 = 1 << 20;

/// The indexes of the conf changes in a log. The log has been searched up to the index `through`.
#[derive(Clone, Debug)]
pub(crate) struct ConfChangeIndex {
    /// Ascending.
    indexes: Vec<u64>,
    through: u64,
}

impl ConfChangeIndex {
    /// No conf changes up to `index`.
    pub(crate) const fn none_through(index: u64) -> Self {
        Self { indexes: Vec::new(), through: index }
    }

    /// Continues the search, in pieces, up to the entry at `last`.
    pub(super) fn read_on(&mut self, reader: &dyn LogReader, last: u64) -> Result<(), LogError> {
        while self.through < last {
            let low = self.through + 1;
            let entries = reader.entries(low, last + 1, CHUNK)?;
            if entries.first().is_none_or(|first| first.index != low) {
                let detail = format!("entry {low} is missing");
                return Err(LogError::Corrupt { detail, place: None });
            }
            self.append(&entries);
        }
        Ok(())
    }

    /// Applies appended entries, which replace all entries from their first index on.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return };
        self.indexes.truncate(self.count_before(first.index));
        let changes =
            entries.iter().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal);
        self.indexes.extend(changes.map(|entry| entry.index));
        self.through = last.index;
    }

    /// Forgets the changes up to `index`.
    pub(super) fn drop_through(&mut self, index: u64) {
        self.indexes.retain(|change| *change > index);
    }

    /// The changes in `[low, high)`.
    pub(crate) fn within(&self, low: u64, high: u64) -> impl DoubleEndedIterator<Item = u64> {
        let from_low = &self.indexes[self.count_before(low)..];
        from_low[..from_low.partition_point(|change| *change < high)].iter().copied()
    }

    fn count_before(&self, index: u64) -> usize {
        match self.indexes.last() {
            Some(last) if *last >= index => self.indexes.partition_point(|change| *change < index),
            _ => self.indexes.len(), // for nearly every Ready
        }
    }
}
