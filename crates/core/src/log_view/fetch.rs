//! Reads of entries that are no longer in the tail cache, for a thread that may wait for a disk.
//!
//! If the log changes while entries are being read for a follower, the result of that read is discarded (O12).

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use oarlock_logstore::{LogError, LogReader};
use raft::GetEntriesContext;
use raft::eraftpb::Entry;

/// A read of entries that only the log holds, and that a follower lacks or this node has to apply; to be made by a
/// thread that may wait for a disk.
///
/// [`Core::poll_fetch`](crate::Core::poll_fetch) returns it; give it back with the result to
/// [`Core::handle_fetched`](crate::Core::handle_fetched).
#[derive(Debug)]
pub struct Fetch {
    /// raft-rs's context for the follower that lacks the entries. `None` if this node has to apply them.
    context: Option<GetEntriesContext>,
    range: Range<u64>,
    max_bytes: u64,
}

impl Fetch {
    pub(crate) const fn to_apply(range: Range<u64>, max_bytes: u64) -> Self {
        Self { context: None, range, max_bytes }
    }

    /// Reads as many entries as fit into one message, or into one batch for the state machine. This may wait for a
    /// disk.
    ///
    /// # Errors
    /// As for [`LogReader::entries`]. Pass errors to the core, too, which decides whether they matter.
    pub fn read(&self, log: &dyn LogReader) -> Result<Vec<Entry>, LogError> {
        log.entries(self.range.start, self.range.end, self.max_bytes)
    }

    /// The entries to read. All of them were durable when the read was requested.
    #[must_use]
    pub const fn range(&self) -> &Range<u64> {
        &self.range
    }

    /// Whether this node has to apply the entries. Otherwise a follower lacks them.
    #[must_use]
    pub const fn is_to_apply(&self) -> bool {
        self.context.is_none()
    }

    pub(crate) fn into_context(self) -> Option<GetEntriesContext> {
        self.context
    }

    /// Checks that the entries that were read are the first ones of the requested range.
    pub(crate) fn checked(
        &self,
        entries: Result<Vec<Entry>, LogError>,
    ) -> Result<Vec<Entry>, LogError> {
        let entries = entries?;
        let Range { start, end } = self.range;
        let follow = (start..end).zip(&entries).take_while(|(index, entry)| entry.index == *index);
        if entries.is_empty() || follow.count() < entries.len() {
            let detail = format!("entries {start} to {} do not read back in order", end - 1);
            return Err(LogError::Corrupt { detail, place: None });
        }
        Ok(entries)
    }
}

/// The entries that raft-rs requested and that were not in memory.
///
/// Each read is identified by its first entry. It is made once, however often raft-rs requests it, so followers that
/// lack the same entries share one read.
#[derive(Debug, Default)]
pub(super) struct Fetches {
    /// In a `RefCell` because raft-rs asks through a shared reference.
    asked: RefCell<Asked>,
    /// The result of a read, until raft-rs has taken it.
    fetched: Vec<Entry>,
}

#[derive(Debug, Default)]
struct Asked {
    /// Requested reads that were not returned by `take` yet.
    queued: VecDeque<Fetch>,
    /// Reads without a result, by their first entry: the end of each, and whether the log is still unchanged there.
    open: BTreeMap<u64, (u64, bool)>,
}

impl Fetches {
    /// The largest number of simultaneous reads. Beyond it, raft-rs asks again when the follower answers the next
    /// heartbeat.
    const MAX: usize = 16;

    /// Adds a read, unless the same one is waiting or in flight, or the limit is reached.
    pub(super) fn note(&self, range: Range<u64>, max_bytes: u64, context: GetEntriesContext) {
        let Asked { queued, open } = &mut *self.asked.borrow_mut();
        if open.len() < Self::MAX && !open.contains_key(&range.start) {
            open.insert(range.start, (range.end, true));
            queued.push_back(Fetch { context: Some(context), range, max_bytes });
        }
    }

    /// Whether the read that begins at `low` has no result yet.
    pub(super) fn is_open(&self, low: u64) -> bool {
        self.asked.borrow().open.contains_key(&low)
    }

    /// The next read to make.
    pub(super) fn take(&mut self) -> Option<Fetch> {
        self.asked.get_mut().queued.pop_front()
    }

    /// Entries from `index` on were overwritten. A read in flight may have found the old or the new ones.
    pub(super) fn overwritten_from(&mut self, index: u64) {
        for (end, valid) in self.asked.get_mut().open.values_mut() {
            *valid &= *end <= index;
        }
    }

    /// Entries up to `index` were compacted, so a read in flight may fail to find them.
    pub(super) fn compacted_to(&mut self, index: u64) {
        let gone = self.asked.get_mut().open.range_mut(..=index);
        for (_, (_, valid)) in gone {
            *valid = false;
        }
    }

    /// Stores the result of a read for [`fetched`](Self::fetched), unless the log has changed there since.
    pub(super) fn put(
        &mut self,
        fetch: &Fetch,
        entries: Result<Vec<Entry>, LogError>,
    ) -> Result<(), LogError> {
        let asked = self.asked.get_mut().open.remove(&fetch.range.start);
        if !asked.is_some_and(|(_, valid)| valid) {
            return Ok(()); // raft-rs asks again if it still needs them
        }
        self.fetched = fetch.checked(entries)?;
        Ok(())
    }

    /// The result of the last read from `low` on; empty if `low` is not in it.
    pub(super) fn fetched(&self, low: u64) -> &[Entry] {
        let skip = self.fetched.first().and_then(|first| low.checked_sub(first.index));
        let skip = skip.and_then(|skip| usize::try_from(skip).ok());
        skip.and_then(|skip| self.fetched.get(skip..)).unwrap_or_default()
    }

    /// Forgets the result of the last read.
    pub(super) fn forget(&mut self) {
        self.fetched = Vec::new();
    }
}
