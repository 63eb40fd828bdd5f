//! A group's log as raft-rs reads it: recent entries from a cache, older ones from the engine.

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
};

use raft::{
    GetEntriesContext, RaftState, Storage, StorageError,
    eraftpb::{ConfState, Entry, HardState, Snapshot},
};
use raft_engine::Engine;

use crate::{Entries, callers::HOSTS};

pub(super) struct Log {
    group: u64,
    engine: Arc<Engine>,
    /// The last entry that compaction has removed.
    pub(super) compacted: u64,
    last: u64,
    /// The first index of each term, and the term.
    terms: Vec<(u64, u64)>,
    /// The entries up to `last`; at least those that the engine may not have yet.
    cache: VecDeque<Entry>,
}

impl Log {
    pub(super) fn new(group: u64, engine: &Arc<Engine>) -> Self {
        let (engine, terms) = (Arc::clone(engine), vec![(0, 0)]);
        Self { group, engine, compacted: 0, last: 0, terms, cache: VecDeque::new() }
    }

    fn first_cached(&self) -> u64 {
        self.last + 1 - self.cache.len() as u64
    }

    /// Replaces the entries from the first of these on.
    pub(super) fn append(&mut self, entries: Vec<Entry>) {
        let Some(first) = entries.first().map(|entry| entry.index) else { return };
        self.cache.truncate(first.saturating_sub(self.first_cached()) as usize);
        self.terms.retain(|&(index, _)| index < first);
        for entry in entries {
            if self.terms.last().is_none_or(|&(_, term)| term != entry.term) {
                self.terms.push((entry.index, entry.term));
            }
            self.last = entry.index;
            self.cache.push_back(entry);
        }
    }

    /// Drops the entries up to `index` from the cache. The engine must have them.
    pub(super) fn evict(&mut self, index: u64) {
        self.cache.drain(..(index + 1).saturating_sub(self.first_cached()) as usize);
    }
}

impl Storage for Log {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState::new(HardState::default(), ConfState::from((HOSTS, []))))
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.compacted {
            return Err(StorageError::Compacted.into());
        }
        let (first, mut room) = (self.first_cached(), max_size.into().unwrap_or(u64::MAX));
        let mut entries = Vec::new();
        if low < first {
            super::LOG_READS.fetch_add(1, Relaxed);
            // raft-rs takes a short answer as cut by the limit, and asks again.
            let (end, limit) = (high.min(first), Some(room as usize));
            self.engine
                .fetch_entries_to::<Entries>(self.group, low, end, limit, &mut entries)
                .map_err(|error| StorageError::Other(error.into()))?;
            return Ok(entries);
        }
        let cached = self.cache.range((low - first) as usize..(high - first) as usize);
        let fitting = cached.clone().take_while(|entry| {
            let fits = room > 0 || entry.index == low;
            room = room.saturating_sub(entry.data.len() as u64);
            fits
        });
        entries.extend(cached.take(fitting.count()).cloned());
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let run = self.terms.iter().rfind(|&&(first, _)| first <= index && index <= self.last);
        run.map(|&(_, term)| term).ok_or_else(|| StorageError::Unavailable.into())
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.compacted + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    /// Nobody needs one: only entries that all members have are compacted.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
