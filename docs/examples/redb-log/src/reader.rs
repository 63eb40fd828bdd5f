//! Reads the log from any thread, without waiting for the writer's disk operations.

use std::collections::BTreeMap;
use std::sync::Arc;

use oarlock_raftnode::raft::eraftpb::Entry;
use oarlock_raftnode::storage::encoding::decode_entry;
use oarlock_raftnode::storage::{LogError, LogReader, LogState};
use parking_lot::Mutex;
use redb::{ReadOnlyTable, ReadableTable};

use crate::error::{failed, missing};

/// The log as of one transaction. Bounds, terms and entries agree, even if the writer has overwritten them since.
pub(crate) struct Version {
    pub(crate) state: LogState,
    pub(crate) terms: Terms,
    pub(crate) entries: ReadOnlyTable<u64, &'static [u8]>,
}

impl Version {
    /// Reads and verifies an entry. Also returns the size of its record in bytes.
    pub(crate) fn read(&self, index: u64) -> Result<(Entry, u64), LogError> {
        let record = self.entries.get(index).map_err(failed("read"))?;
        let record = record.ok_or_else(|| missing(index))?;
        let entry = decode_entry(record.value())?;
        if entry.index != index {
            return Err(missing(index));
        }
        Ok((entry, record.value().len() as u64))
    }
}

/// The terms of the log, by the index at which each begins. They are in memory because the node thread asks for them,
/// and must not wait for a disk.
#[derive(Clone, Default)]
pub(crate) struct Terms(BTreeMap<u64, u64>);

impl Terms {
    fn at(&self, index: u64) -> Option<u64> {
        self.0.range(..=index).next_back().map(|(_, term)| *term)
    }

    /// Records the new last entry, which replaces all entries from its index on.
    pub(crate) fn append(&mut self, entry: &Entry) {
        self.0.split_off(&entry.index);
        if self.at(entry.index) != Some(entry.term) {
            self.0.insert(entry.index, entry.term);
        }
    }

    /// Forgets the terms that end before the index `first`.
    pub(crate) fn release(&mut self, first: u64) {
        while self.0.keys().nth(1).is_some_and(|next| *next <= first) {
            self.0.pop_first();
        }
    }
}

/// The newest version of the log. The lock is held only to clone or replace the pointer.
pub(crate) struct Reader(Mutex<Arc<Version>>);

impl Reader {
    pub(crate) fn new(version: Version) -> Self {
        Self(Mutex::new(Arc::new(version)))
    }

    pub(crate) fn newest(&self) -> Arc<Version> {
        Arc::clone(&self.0.lock())
    }

    pub(crate) fn publish(&self, version: Version) {
        *self.0.lock() = Arc::new(version);
    }
}

impl LogReader for Reader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        if low >= high {
            return Ok(Vec::new());
        }
        let log = self.newest();
        log.state.check_index(low)?;
        log.state.check_index(high - 1)?;

        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in low..high {
            let (entry, _) = log.read(index)?;
            bytes += entry.data.len() as u64;
            if bytes > max_bytes && !entries.is_empty() {
                break;
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64, LogError> {
        let log = self.newest();
        if let Some(mark) = log.state.snapshot.as_ref().filter(|mark| mark.index == index) {
            return Ok(mark.term);
        }
        log.state.check_index(index)?;
        log.terms.at(index).ok_or_else(|| missing(index))
    }

    fn first_index(&self) -> u64 {
        self.newest().state.first_index
    }

    fn last_index(&self) -> u64 {
        self.newest().state.last_index
    }
}
