//! The state of a log, and how a batch changes it. This module does not know where entries are kept.

use bytes::Bytes;
use raft::eraftpb::HardState;

use crate::{LogBatch, LogError, SnapshotMark};

/// The state of a log.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LogState {
    /// The owner's opaque record; empty if none was written.
    pub metadata: Bytes,
    /// Term, vote and commit index, as last written.
    pub hard_state: HardState,
    /// The newest mark, from `install` or from `compact`.
    pub snapshot: Option<SnapshotMark>,
    /// The index of the first entry; `last_index + 1` if there is none.
    pub first_index: u64,
    /// The index of the last entry. Without entries, the index of the newest installed snapshot, or 0 for a new log.
    pub last_index: u64,
}

impl LogState {
    /// A state from the parts that a store has kept.
    #[must_use]
    pub const fn new(
        metadata: Bytes,
        hard_state: HardState,
        snapshot: Option<SnapshotMark>,
        first_index: u64,
        last_index: u64,
    ) -> Self {
        Self { metadata, hard_state, snapshot, first_index, last_index }
    }

    /// The state of a new log. Its first index is 1, whereas that of `LogState::default()` is 0.
    #[must_use]
    pub fn empty() -> Self {
        Self { first_index: 1, ..Self::default() }
    }

    /// The state after `batch`. Call it first in [`LogStore::append`](super::LogStore::append), so that a refused
    /// batch changes nothing.
    ///
    /// Then write in one transaction: the batch's entries, the removal of all entries outside of the new bounds, and
    /// the new state ([`encoding`](super::encoding)).
    ///
    /// # Errors
    /// [`LogError::Gap`] if the entries do not continue the log, or an index is `u64::MAX`; [`LogError::Unavailable`]
    /// if the mark in `compact` is beyond its end.
    pub fn after(&self, batch: &LogBatch<'_>) -> Result<Self, LogError> {
        let LogBatch { metadata, install, entries, hard_state, compact } = batch;
        let mut next = Self { first_index: self.first_index.max(1), ..self.clone() };
        if let Some(metadata) = metadata {
            next.metadata = metadata.clone();
        }
        if let Some(mark) = install {
            let beyond = LogError::Gap { found: mark.index, expected: self.last_index + 1 };
            next.first_index = mark.index.checked_add(1).ok_or(beyond)?;
            next.last_index = mark.index;
            next.snapshot = Some(mark.clone());
        }

        // Only the first entry may overwrite an earlier one.
        let mut lowest = next.first_index;
        for entry in *entries {
            let expected = next.last_index + 1;
            if !(lowest..=expected.min(u64::MAX - 1)).contains(&entry.index) {
                return Err(LogError::Gap { found: entry.index, expected });
            }
            next.last_index = entry.index;
            lowest = entry.index + 1;
        }

        if let Some(hard_state) = hard_state {
            next.hard_state = hard_state.clone();
        }
        if let Some(mark) = compact {
            if mark.index > next.last_index {
                return Err(LogError::Unavailable { index: mark.index, last: next.last_index });
            }
            if mark.index >= next.snapshot_index() {
                next.snapshot = Some(mark.clone());
            }
        }
        Ok(next)
    }

    /// The index of the newest mark; 0 without one.
    #[must_use]
    pub fn snapshot_index(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |mark| mark.index)
    }

    /// Checks that the log holds the entry at `index`.
    ///
    /// # Errors
    /// [`LogError::Compacted`] or [`LogError::Unavailable`], as a [`LogReader`](super::LogReader) returns them.
    pub const fn check_index(&self, index: u64) -> Result<(), LogError> {
        if index < self.first_index {
            return Err(LogError::Compacted { index, first: self.first_index });
        }
        if index > self.last_index {
            return Err(LogError::Unavailable { index, last: self.last_index });
        }
        Ok(())
    }
}
