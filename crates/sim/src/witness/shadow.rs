//! The log in memory, apart from the node's own cache.

use std::collections::VecDeque;

use oarlock_core::Persist;
use oarlock_logstore::LogStore;
use raft::eraftpb::Entry;

/// The log as the node has it in memory, durable or not.
#[derive(Debug, Default)]
pub struct Shadow {
    /// Index and term before the first entry; the term is 0 if nobody knows.
    before: (u64, u64),
    entries: VecDeque<Entry>,
}

impl Shadow {
    /// What the log holds when a node starts.
    #[must_use]
    pub fn of(store: &dyn LogStore) -> Self {
        let log = store.reader();
        let first = log.first_index();
        let term = log.term(first - 1).unwrap_or(0);
        let entries = log.entries(first, log.last_index() + 1, u64::MAX).unwrap_or_default();
        Self { before: (first - 1, term), entries: entries.into() }
    }

    /// Index and term before the first entry.
    #[must_use]
    pub const fn before(&self) -> (u64, u64) {
        self.before
    }

    /// Index of the last entry.
    #[must_use]
    pub fn last(&self) -> u64 {
        self.before.0 + self.entries.len() as u64
    }

    /// An entry, if the log has it.
    #[must_use]
    pub fn get(&self, index: u64) -> Option<&Entry> {
        self.entries.get(index.checked_sub(self.before.0 + 1)? as usize)
    }

    /// The term of an entry, or of the one before the first.
    #[must_use]
    pub fn term(&self, index: u64) -> Option<u64> {
        if index == self.before.0 {
            return Some(self.before.1).filter(|term| *term != 0);
        }
        self.get(index).map(|entry| entry.term)
    }

    /// All entries from `first` on.
    #[must_use]
    pub fn from(&self, first: u64) -> Vec<Entry> {
        self.entries.iter().filter(|entry| entry.index >= first).cloned().collect()
    }

    /// Applies a write that the core has asked for.
    pub fn follow(&mut self, persist: &Persist) {
        if let Some(mark) = &persist.install {
            *self = Self { before: (mark.index, mark.term), entries: VecDeque::new() };
        }
        if let Some(first) = persist.entries.first() {
            self.entries.truncate((first.index - self.before.0 - 1) as usize);
            self.entries.extend(persist.entries.iter().cloned());
        }
    }
}
