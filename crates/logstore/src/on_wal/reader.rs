//! Reads the entries of an `oarlock-wal` log, with this crate's types.

use std::sync::Arc;

use oarlock_wal::{ReadOnly, Wal};
use raft::eraftpb::Entry;

use super::store::log_error;
use crate::{LogError, LogReader, Space, convert};

/// A log that is open for writing, or only for reading.
pub(super) enum WalReader {
    Written(Wal),
    Viewed(Arc<ReadOnly>),
}

impl LogReader for WalReader {
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        if low >= high {
            return Ok(Vec::new());
        }
        let entries = match self {
            Self::Written(log) => log.entries(low..high, max_bytes),
            Self::Viewed(log) => log.entries(low..high, max_bytes),
        };
        entries.map_err(log_error)?.into_iter().map(from_wal).collect()
    }

    fn term(&self, index: u64) -> Result<u64, LogError> {
        let term = match self {
            Self::Written(log) => log.term(index),
            Self::Viewed(log) => log.term(index),
        };
        term.map_err(log_error)
    }

    fn first_index(&self) -> u64 {
        match self {
            Self::Written(log) => log.first_index(),
            Self::Viewed(log) => log.first_index(),
        }
    }

    fn last_index(&self) -> u64 {
        match self {
            Self::Written(log) => log.last_index(),
            Self::Viewed(log) => log.last_index(),
        }
    }

    /// Low with one segment left, and exhausted with half of one. A new log's segments are smaller.
    fn space(&self) -> Space {
        let Self::Written(log) = self else { return Space::Enough };
        let Some(free) = log.space_on_full_disk() else { return Space::Enough };

        let segment = log.batch_limit().min(log.size() / 2);
        if free < segment / 2 {
            Space::Exhausted
        } else if free < segment {
            Space::Low
        } else {
            Space::Enough
        }
    }
}

fn from_wal(entry: oarlock_wal::Entry) -> Result<Entry, LogError> {
    let oarlock_wal::Entry { index, term, kind, data } = entry;
    let kind = convert::entry_kind_from_number(kind).ok_or_else(|| LogError::Corrupt {
        detail: format!("entry {index} is of the unknown kind {kind}"),
        place: None,
    })?;
    Ok(convert::entry(index, term, kind, data))
}
