//! Implements [`LogStore`] for one group.

use std::sync::Arc;

use bytes::Bytes;
use oarlock_logstore::{LogBatch, LogError, LogReader, LogState, LogStore, raft::eraftpb::Entry};

use crate::{
    Error, GroupLog,
    format::{Change, Kind, body_len, record},
    group::Group,
    journal::{Origin, cost},
    reader::GroupReader,
    shared::{Slot, Usage},
    space::Purpose,
};

/// The log of one group, for its only writer. It keeps the shared log open.
///
/// [`append`](LogStore::append) stages a batch in memory. [`sync`](LogStore::sync) returns at once if this group's
/// batches are durable, and calls [`GroupLog::sync`] otherwise. After the group's removal, the store can neither write,
/// sync nor read.
#[derive(Debug)]
pub struct GroupStore {
    log: GroupLog,
    slot: Arc<Slot>,
    /// A sync must cover the records below this number: this store's own, and all from before it was opened.
    end: u64,
}

impl GroupStore {
    pub(crate) fn new(log: GroupLog, slot: Arc<Slot>) -> Result<Self, Error> {
        if std::mem::replace(&mut *slot.is_open.lock(), true) {
            return Err(Error::InUse { group: slot.owner.group });
        }
        let end = log.shared().journal.next();
        Ok(Self { log, slot, end })
    }

    /// The group's id.
    #[must_use]
    pub fn group(&self) -> u64 {
        self.slot.owner.group
    }

    /// The id of the member with which the group was created.
    #[must_use]
    pub fn member(&self) -> u64 {
        self.slot.owner.member
    }

    /// Like [`append`](LogStore::append), but on a full disk the batch may use the space that the log keeps for
    /// removals and releases. Use it only for small records that lead to those, such as the decision to remove a group.
    ///
    /// # Errors
    /// As for `append`.
    pub fn append_from_reserve(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.stage(batch, true)
    }

    fn stage(&mut self, batch: &LogBatch<'_>, uses_reserve: bool) -> Result<(), LogError> {
        let journal = &self.log.shared().journal;
        journal.check()?;
        self.slot.read(|group| check(group, batch))?;
        if batch.is_empty() {
            return Ok(());
        }

        // Copy the metadata, so that the group does not keep a larger buffer alive.
        let metadata = batch.metadata.as_deref().map(Bytes::copy_from_slice);
        let mut change =
            Change { metadata, install: batch.install.clone().map(Box::new), ..Change::default() };

        let mut records = Vec::new();
        let mut rest = batch.entries;
        loop {
            let (entries, later) = rest.split_at(entries_in_record(rest, journal.record_bytes));
            if later.is_empty() {
                change.hard_state.clone_from(&batch.hard_state);
                change.compact = batch.compact.clone().map(Box::new);
            }
            let next = journal.buffer.record(self.slot.owner, std::mem::take(&mut change), entries);
            if later.is_empty() {
                return self.write(records, next, uses_reserve);
            }
            records.push(next);
            rest = later;
        }
    }

    /// Stages the records as one unit, and applies them. The caller has checked that they fit the group's state, which
    /// only this store changes.
    fn write(
        &mut self,
        earlier: Vec<(Change, Bytes)>,
        last: (Change, Bytes),
        uses_reserve: bool,
    ) -> Result<(), LogError> {
        let shared = self.log.shared();
        let records = earlier.iter().chain([&last]);
        let bytes = records.clone().map(|(_, data)| cost(data)).sum();
        if bytes > shared.journal.unit_limit {
            return Err(LogError::TooLarge { bytes });
        }

        let purpose = if uses_reserve {
            Purpose::Release
        } else {
            purpose_of(records.clone().map(|(change, _)| change))
        };
        let _space = shared.admit(bytes, purpose)?;

        let mut state = self.slot.state.write();
        let group = state.as_mut().ok_or_else(|| self.slot.removed())?;
        let before = Usage::of(Some(group));
        let staged = records.map(|(_, data)| (Kind::Batch, data.clone()));
        let first = shared.journal.stage(staged, Origin::Group);
        for (record, (change, data)) in (first..).zip(earlier.into_iter().chain([last])) {
            self.end = record + 1;
            let applied = group.apply(change, record, cost(&data) as u32);
            applied.map_err(|malformed| Error::Corrupt { record, what: malformed.0 })?;
        }
        shared.counters.update(before, Usage::of(Some(group)));
        Ok(())
    }
}

/// How many of `entries` go into the next record: the first, and further ones of its term up to `max_bytes`.
fn entries_in_record(entries: &[Entry], max_bytes: usize) -> usize {
    let mut bytes = 0;
    for (count, entry) in entries.iter().enumerate() {
        bytes += body_len(entry);
        if count > 0 && (bytes > max_bytes || entry.term != entries[0].term) {
            return count;
        }
    }
    entries.len()
}

fn purpose_of<'a>(changes: impl Iterator<Item = &'a Change>) -> Purpose {
    let mut purpose = Purpose::State;
    for change in changes {
        if change.entries.is_some() {
            return Purpose::Growth;
        }
        if change.install.is_some() || change.compact.is_some() || change.release.is_some() {
            purpose = Purpose::Release;
        }
    }
    purpose
}

/// Validates `batch` by the rules of [`LogState::after`], but without copying the state.
fn check(group: &Group, batch: &LogBatch<'_>) -> Result<(), LogError> {
    let mut lowest = group.first;
    let mut next = group.end;
    if let Some(mark) = &batch.install {
        next =
            mark.index.checked_add(1).ok_or(LogError::Gap { found: mark.index, expected: next })?;
        lowest = next;
    }

    for Entry { index, .. } in batch.entries {
        if !(lowest..=next.min(u64::MAX - 1)).contains(index) {
            return Err(LogError::Gap { found: *index, expected: next });
        }
        next = index + 1;
        lowest = next;
    }

    if let Some(mark) = &batch.compact
        && mark.index >= next
    {
        return Err(LogError::Unavailable { index: mark.index, last: next - 1 });
    }
    Ok(())
}

impl LogStore for GroupStore {
    fn state(&self) -> Result<LogState, LogError> {
        self.slot.read(|group| Ok(group.state()))
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(GroupReader {
            shared: Arc::clone(self.log.shared()),
            slot: Arc::clone(&self.slot),
        })
    }

    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError> {
        self.stage(batch, false)
    }

    fn max_batch(&self) -> u64 {
        self.log.max_batch()
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.log.shared().journal.sync_before(self.end)?;
        self.slot.read(|_| Ok(()))
    }

    /// Releases exactly the entries before `before`, at once. The files shrink with the next sweeps.
    fn release(&mut self, before: u64) -> Result<(), LogError> {
        let first = self.slot.read(|group| {
            if group.may_release(before) {
                Ok(group.first)
            } else {
                Err(LogError::NoMark { before })
            }
        })?;
        if before <= first {
            return Ok(());
        }

        let change = Change { release: Some(before), ..Change::default() };
        self.write(Vec::new(), record(self.slot.owner, change, &[]), false)
    }

    /// The size of this group's records that hold entries.
    fn size(&self) -> u64 {
        self.slot.state.read().as_ref().map_or(0, |group| group.live)
    }

    /// The shared log stays open while it has other handles.
    fn close(self: Box<Self>) -> Result<(), LogError> {
        Ok(self.log.shared().journal.sync_before(self.end)?)
    }
}

impl Drop for GroupStore {
    fn drop(&mut self) {
        *self.slot.is_open.lock() = false;
    }
}
