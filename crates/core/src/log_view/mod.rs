//! The log in the form that raft-rs needs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use oarlock_logstore::convert::cost;
use oarlock_logstore::{LogError, LogReader, SnapshotMark};
use raft::eraftpb::{ConfState, Entry, HardState};

/// A follower's request for a snapshot that does not exist yet.
#[doc(alias = "SnapshotRequest")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedSnapshot {
    /// The id of the follower that needs the snapshot.
    pub to: u64,
    /// The lowest index that is sufficient; 0 if any is.
    pub request_index: u64,
}

impl WantedSnapshot {
    /// The follower `to` needs a snapshot at `request_index` or later.
    #[must_use]
    pub const fn new(to: u64, request_index: u64) -> Self {
        Self { to, request_index }
    }
}

/// raft-rs's `Storage` over a [`LogReader`], with the newest entries in memory.
///
/// raft-rs panics on nearly every storage error, expects entries to be readable before they are written, and needs the
/// term of the entry before the first. So this view keeps track of the log's bounds itself:
///
/// * Appended entries are readable at once, and stay in memory until [`persisted`](Self::persisted) reports that the
///   log has them. Apart from these, a budget in bytes limits the memory, however far a follower is behind.
/// * Entries that are not in memory are read by the caller, or, with a [`Core`](crate::Core), by a thread that may wait
///   for a disk: see [`Fetch`]. The core does not give committed entries to raft-rs, only their last index.
/// * With a `Core`, whether a range has conf changes is known without reading it, because raft-rs searches all
///   committed entries that are not applied for them before each election.
/// * The term of the entry before the first is always known (the *dummy* of etcd's `MemoryStorage`).
/// * A snapshot is offered only if it helps the follower. Otherwise the request is recorded for
///   [`take_wanted_snapshot`](Self::take_wanted_snapshot).
///
/// The view stores no `ConfState` and no entry's context. For a `RawNode` of your own, use `oarlock-raft-storage`.
///
/// The view belongs to the thread that owns the `RawNode`. An error on which raft-rs panics is kept for
/// [`take_error`](Self::take_error), so that the cause can be reported after the panic.
pub struct LogView {
    reader: Arc<dyn LogReader>,
    tail: Tail,
    /// The conf changes after the snapshot that this view began with.
    changes: ConfChangeIndex,
    /// Reads that another thread makes; `None` if the caller reads itself.
    fetches: Option<Fetches>,
    /// Whether raft-rs holds further entries that it has not returned with a Ready yet.
    has_unstable: bool,
    /// Whether raft-rs is creating a Ready, and requests committed entries.
    is_building_ready: bool,
    dummy: (u64, u64),
    last: (u64, u64),
    /// Entries up to this index can be read through `reader`; those after it are in `tail`.
    durable: u64,
    hard_state: HardState,
    conf_state: ConfState,
    offer: Option<(SnapshotMark, Bytes)>,
    /// Whether the file of `offer` cannot be read. Its mark still covers the compacted entries.
    is_offer_damaged: bool,
    /// The index of the newest snapshot without content; 0 for none.
    bare_head: u64,
    /// Whether the state machine may hold data from before entry 1, so that an empty log needs a snapshot (O37).
    pub(crate) keeps_own_data: bool,
    wanted_snapshots: RefCell<BTreeMap<u64, u64>>,
    error: Cell<Option<LogError>>,
}

impl LogView {
    /// The default size of the entries in memory: 64 MiB, so that a follower can be behind for a while without disk
    /// reads.
    pub const DEFAULT_BUDGET: u64 = 64 << 20;

    /// Entries returned by one read at most, so that a message never holds more than a frame may
    /// (see [`wire::MAX_ENTRIES`](oarlock_wire::MAX_ENTRIES)).
    const MAX_READ: usize = 1 << 15;

    /// A view of a log that was just opened, and is durable. Reads everything after `start` once, a mebibyte at a time,
    /// to find conf changes. [`Recovered::view`](crate::bootstrap::Recovered::view) knows them already.
    ///
    /// `start` is the snapshot that the state machine was restored from; its configuration is what raft-rs starts
    /// with. `budget` is in bytes.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if the log does not reach back to `start`, or an error of the reader.
    pub fn new(
        reader: Arc<dyn LogReader>,
        start: Option<SnapshotMark>,
        hard_state: HardState,
        budget: u64,
    ) -> Result<Self, LogError> {
        let changes = ConfChangeIndex::none_through(start.as_ref().map_or(0, |mark| mark.index));
        Self::with_changes(reader, start, hard_state, budget, changes)
    }

    /// As [`new`](Self::new), but reads only what follows `changes`.
    pub(crate) fn with_changes(
        reader: Arc<dyn LogReader>,
        start: Option<SnapshotMark>,
        hard_state: HardState,
        budget: u64,
        mut changes: ConfChangeIndex,
    ) -> Result<Self, LogError> {
        let start = start.unwrap_or_default();
        let first = reader.first_index();
        let last = reader.last_index();
        if first > start.index + 1 || last < start.index {
            let detail = format!("entries {first} to {last} do not continue index {}", start.index);
            return Err(LogError::Corrupt { detail, place: None });
        }

        // The term of the entry before the first is known only for the snapshot and for index 0. Otherwise the first
        // entry serves as the dummy, and the view begins after it.
        let dummy = if first == start.index + 1 {
            (start.index, start.term)
        } else if first <= 1 {
            (0, 0)
        } else {
            (first, reader.term(first)?)
        };
        let last = if last == dummy.0 { dummy } else { (last, reader.term(last)?) };

        changes.read_on(reader.as_ref(), last.0)?;
        Ok(Self {
            reader,
            tail: Tail::new(budget),
            changes,
            fetches: None,
            has_unstable: false,
            is_building_ready: false,
            dummy,
            last,
            durable: last.0,
            hard_state,
            conf_state: start.conf_state,
            offer: None,
            is_offer_damaged: false,
            bare_head: 0,
            keeps_own_data: false,
            wanted_snapshots: RefCell::default(),
            error: Cell::default(),
        })
    }

    /// Makes entries readable. Call it before `advance_append_async`, or raft-rs stalls silently.
    ///
    /// The first may overwrite an earlier entry, and then everything from there on is replaced.
    ///
    /// # Errors
    /// [`LogError::Gap`] or [`LogError::Compacted`] for entries that do not fit; nothing is changed then.
    pub fn append(&mut self, entries: &[Entry]) -> Result<(), LogError> {
        self.append_shared(&Arc::new(entries.to_vec()))
    }

    /// As [`append`](Self::append), without a copy: the entries are shared with the writer.
    ///
    /// # Errors
    /// As for [`append`](Self::append).
    pub(crate) fn append_shared(&mut self, entries: &Arc<Vec<Entry>>) -> Result<(), LogError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else { return Ok(()) };
        if first.index > self.last.0 + 1 {
            return Err(LogError::Gap { found: first.index, expected: self.last.0 + 1 });
        }
        if first.index <= self.dummy.0 {
            return Err(LogError::Compacted { index: first.index, first: self.dummy.0 + 1 });
        }
        if let Some((expected, entry)) = (first.index..=u64::MAX)
            .zip(&**entries)
            .find(|(expected, entry)| entry.index != *expected)
        {
            return Err(LogError::Gap { found: entry.index, expected });
        }

        self.tail.append(entries);
        self.changes.append(entries);
        if let Some(fetches) = &mut self.fetches {
            fetches.overwritten_from(first.index);
        }

        self.last = (last.index, last.term);
        self.durable = self.durable.min(first.index - 1);
        self.tail.shrink(self.durable);
        Ok(())
    }

    /// A received snapshot replaces the whole log, including entries after it.
    pub fn install(&mut self, mark: SnapshotMark) {
        self.tail.clear();
        self.changes = ConfChangeIndex::none_through(mark.index);
        if let Some(fetches) = &mut self.fetches {
            fetches.overwritten_from(0);
        }

        self.dummy = (mark.index, mark.term);
        self.last = self.dummy;
        self.durable = mark.index;
        self.conf_state = mark.conf_state;

        // An older offer would end before the log begins.
        self.offer = None;
        self.bare_head = 0;
    }

    /// Entries up to `index`, which has this `term`, are durable in the log and need not stay in memory.
    ///
    /// A report about entries that were overwritten meanwhile has another term, and is ignored.
    pub fn persisted(&mut self, index: u64, term: u64) {
        if index > self.durable && self.tail.get(index).is_some_and(|entry| entry.term == term) {
            self.durable = index;
            self.tail.shrink(self.durable);
        }
    }

    /// Replaces the budget in bytes, and frees the durable entries beyond it.
    pub(crate) fn limit_cache(&mut self, budget: u64) {
        self.tail.set_budget(budget);
        self.tail.shrink(self.durable);
    }

    /// Frees all durable entries, and the list that held them.
    pub(crate) fn trim(&mut self) {
        self.free_through(self.durable);
        self.tail.trim();
    }

    /// Frees the memory of durable entries up to `index`, because no read of them is expected. The log still has them.
    pub(crate) fn free_through(&mut self, index: u64) {
        self.tail.free_through(index.min(self.durable));
    }

    /// Forgets entries up to `index`, which a durable snapshot covers. Does nothing if they are gone already.
    ///
    /// # Errors
    /// [`LogError::Unavailable`] if `index` is not durable yet, or an error of the reader.
    pub fn compact_to(&mut self, index: u64) -> Result<(), LogError> {
        if index <= self.dummy.0 {
            return Ok(());
        }
        if index > self.durable {
            return Err(LogError::Unavailable { index, last: self.durable });
        }

        self.dummy = (index, self.term_at(index)?);
        self.tail.drop_through(index);
        self.changes.drop_through(index);
        if let Some(fetches) = &mut self.fetches {
            fetches.compacted_to(index);
        }
        Ok(())
    }

    /// Replaces term, vote and commit.
    pub fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    /// Offers a durable snapshot to followers. `head` is sent as the snapshot's data (see
    /// [`SnapshotHead::announce`](oarlock_wire::SnapshotHead::announce)). Ignored if a newer snapshot is offered
    /// already.
    pub fn set_snapshot(&mut self, mark: SnapshotMark, head: Bytes) {
        if self.offer.as_ref().is_none_or(|(offered, _)| offered.index <= mark.index) {
            self.offer = Some((mark, head));
            self.is_offer_damaged = false;
        }
    }

    /// The file of the snapshot at `index` cannot be read. Returns whether it was on offer until now.
    pub(crate) fn set_damaged(&mut self, index: u64) -> bool {
        if self.snapshot_offered().is_none_or(|mark| mark.index != index) {
            return false;
        }
        let was_damaged = std::mem::replace(&mut self.is_offer_damaged, true);
        !was_damaged
    }

    /// The snapshot at `index` has no content, or is about to lose it, so it is not offered (O37).
    pub(crate) fn set_bare_head(&mut self, index: u64) {
        self.bare_head = self.bare_head.max(index);
        self.offer.take_if(|(mark, _)| mark.index == index);
    }

    pub(crate) fn space(&self) -> oarlock_logstore::Space {
        self.reader.space()
    }

    pub(crate) const fn bare_head(&self) -> u64 {
        self.bare_head
    }

    /// Returns a follower that has needed a snapshot since the last call, and for which there was none.
    pub fn take_wanted_snapshot(&mut self) -> Option<WantedSnapshot> {
        let wanted = self.wanted_snapshots.get_mut().pop_first();
        wanted.map(|(to, request_index)| WantedSnapshot { to, request_index })
    }

    /// The error that made raft-rs panic, if storage was the reason.
    pub fn take_error(&mut self) -> Option<LogError> {
        self.error.take()
    }

    /// Index of the first entry that can be read; the one before it is known by its term only.
    #[must_use]
    pub const fn first(&self) -> u64 {
        self.dummy.0 + 1
    }

    /// Index of the last entry, durable or not.
    #[must_use]
    pub const fn last(&self) -> u64 {
        self.last.0
    }

    /// Index up to which the log is known to be durable. It falls back when entries are overwritten.
    #[must_use]
    pub const fn durable(&self) -> u64 {
        self.durable
    }

    /// Term, vote and commit as last set.
    #[must_use]
    pub const fn hard_state(&self) -> &HardState {
        &self.hard_state
    }

    /// The snapshot on offer.
    #[must_use]
    pub(crate) fn snapshot_offered(&self) -> Option<&SnapshotMark> {
        self.offer.as_ref().map(|(mark, _)| mark)
    }

    /// Bytes of entries in memory.
    #[must_use]
    pub const fn cached_bytes(&self) -> u64 {
        self.tail.bytes()
    }

    /// The term of an entry, or of the one before the first.
    ///
    /// # Errors
    /// [`LogError::Compacted`] and [`LogError::Unavailable`] outside of the log, or an error of the reader.
    pub fn term_at(&self, index: u64) -> Result<u64, LogError> {
        if index == self.dummy.0 {
            return Ok(self.dummy.1);
        }
        if index == self.last.0 {
            return Ok(self.last.1);
        }
        self.check_inside(index, index)?;
        self.tail.term(index).map_or_else(|| self.reader.term(index), Ok)
    }

    /// Entries `[low, high)`, cut off after `max_bytes` or 32,768 of them; at least one.
    ///
    /// # Errors
    /// [`LogError::Compacted`] and [`LogError::Unavailable`] outside of the log, or an error of the reader.
    pub fn read(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError> {
        if low >= high {
            return Ok(Vec::new());
        }
        self.check_inside(low, high - 1)?;
        let from_log = self.only_in_log(low, high);
        let below = if from_log.is_empty() {
            Vec::new()
        } else {
            self.reader.entries(from_log.start, from_log.end, max_bytes)?
        };
        Ok(self.join(below, low..high, max_bytes))
    }

    /// The part of `[low, high)` that is only in the log.
    fn only_in_log(&self, low: u64, high: u64) -> Range<u64> {
        low..self.tail.first().unwrap_or(u64::MAX).min(high)
    }

    /// Joins entries that were read from the log with the following ones in memory.
    fn join(&self, mut entries: Vec<Entry>, range: Range<u64>, max_bytes: u64) -> Vec<Entry> {
        let next = range.start + entries.len() as u64;
        let count = fitting(entries.iter().chain(self.tail.range(next, range.end)), max_bytes);
        entries.truncate(count);
        entries.reserve_exact(count - entries.len());
        entries.extend(self.tail.range(next, range.start + count as u64).cloned());
        entries
    }

    /// Lets other threads make the reads from now on (O12). See [`take_fetch`](Self::take_fetch) for followers, and
    /// [`fetch_to_apply`](Self::fetch_to_apply) for the state machine.
    pub(crate) fn fetch_elsewhere(&mut self) {
        self.fetches = Some(Fetches::default());
    }

    /// The next read to make, of as much as a message can hold.
    pub(crate) fn take_fetch(&mut self) -> Option<Fetch> {
        self.fetches.as_mut()?.take()
    }

    /// Whether the entries from `low` on are being read for a follower.
    pub(crate) fn is_fetching(&self, low: u64) -> bool {
        self.fetches.as_ref().is_some_and(|fetches| fetches.is_open(low))
    }

    /// Stores the result of a read until [`forget_fetched`](Self::forget_fetched).
    pub(crate) fn put_fetched(
        &mut self,
        fetch: &Fetch,
        entries: Result<Vec<Entry>, LogError>,
    ) -> Result<(), LogError> {
        self.fetches.as_mut().map_or(Ok(()), |fetches| fetches.put(fetch, entries))
    }

    pub(crate) fn forget_fetched(&mut self) {
        if let Some(fetches) = &mut self.fetches {
            fetches.forget();
        }
    }

    /// The read for entries from `range.start` on, if only the log has them.
    pub(crate) fn fetch_to_apply(&self, range: Range<u64>, max_bytes: u64) -> Option<Fetch> {
        let Range { start, end } = self.only_in_log(range.start, range.end);
        let end = end.min(start + Self::MAX_READ as u64);
        (start < end).then(|| Fetch::to_apply(start..end, max_bytes))
    }

    /// The entries of `range` that are in memory, limited as by [`read`](Self::read); none if the first is not.
    /// Durable entries up to `replicated` may leave the cache, which saves cloning them.
    pub(crate) fn take(
        &mut self,
        range: Range<u64>,
        max_bytes: u64,
        replicated: u64,
    ) -> Vec<Entry> {
        let count = fitting(self.tail.range(range.start, range.end), max_bytes);
        self.tail.take(range.start..range.start + count as u64, replicated.min(self.durable))
    }

    /// The last conf change in `range`.
    pub(crate) fn last_change(&self, range: Range<u64>) -> Option<u64> {
        self.changes.within(range.start, range.end).next_back()
    }

    /// The log, for reads that may wait for a disk.
    pub(crate) fn reader(&self) -> Arc<dyn LogReader> {
        Arc::clone(&self.reader)
    }

    fn check_inside(&self, low: u64, high: u64) -> Result<(), LogError> {
        if low <= self.dummy.0 {
            return Err(LogError::Compacted { index: low, first: self.first() });
        }
        if high > self.last.0 {
            return Err(LogError::Unavailable { index: high, last: self.last.0 });
        }
        Ok(())
    }
}

/// How many of `entries` one read returns. The first always fits.
fn fitting<'a>(entries: impl Iterator<Item = &'a Entry>, max_bytes: u64) -> usize {
    let mut bytes = 0;
    let mut count = 0;
    for entry in entries {
        bytes += cost(entry);
        let fits = bytes <= max_bytes && count < LogView::MAX_READ;
        if count > 0 && !fits {
            break;
        }
        count += 1;
    }
    count
}

impl std::fmt::Debug for LogView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogView")
            .field("first", &self.first())
            .field("last", &self.last)
            .field("durable", &self.durable)
            .field("cached_bytes", &self.tail.bytes())
            .finish_non_exhaustive()
    }
}

mod changes;
pub(crate) use changes::ConfChangeIndex;

mod fetch;
pub use fetch::Fetch;
use fetch::Fetches;

mod for_raft;

mod identity;
pub use identity::HistoryState;
pub(crate) use identity::LoggedIds;

mod secret;
pub use secret::SecretState;

mod tail;
use tail::Tail;

#[cfg(test)]
mod tests;
