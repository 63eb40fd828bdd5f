//! The state that the records of a log add up to. Appending and replay both use it, so only this module knows the
//! effect of each record. It does not know whether a record is durable.

use std::ops::Range;

use bytes::Bytes;

use crate::format::{Checkpoint, Frame, Kind, MAX_TERM, Trailer};
use crate::index::Index;
use crate::{Batch, EntryId, Error, HardState, SnapshotMark};

mod rewrites;
use rewrites::Rewrites;

/// The state of the log after some record.
#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) index: Index,
    pub(crate) metadata: Bytes,
    pub(crate) hard_state: HardState,
    /// The newest snapshot mark, from `compact` or `install`.
    pub(crate) mark: Option<SnapshotMark>,
    /// Where entries were removed since the log was opened.
    pub(crate) rewrites: Rewrites,
}

/// A record contradicts the ones before it.
#[derive(Debug)]
pub(crate) struct Contradiction;

impl State {
    /// The last entry that the newest snapshot covers; zeros if there is no snapshot.
    pub(crate) fn covered(&self) -> EntryId {
        self.mark.as_ref().map_or_else(EntryId::default, SnapshotMark::id)
    }

    /// The checkpoint for the next segment.
    pub(crate) fn checkpoint(&self) -> Checkpoint {
        let last = self.index.last_id();
        Checkpoint::new(self.metadata.clone(), self.hard_state, last, self.mark.as_ref())
    }

    /// The term of an entry, of the one before the first, or of the one that the newest mark names.
    pub(crate) fn term(&self, index: u64) -> Result<u64, Error> {
        let marked = self.mark.as_ref().filter(|mark| mark.index == index);
        match self.index.term(index).or(marked.map(|mark| mark.term)) {
            Some(term) => Ok(term),
            None => Err(self.out_of_range(index)),
        }
    }

    /// Checks that every entry of `range` exists.
    pub(crate) fn check_range(&self, range: &Range<u64>) -> Result<(), Error> {
        let first = self.index.first();
        let beyond = self.index.last() + 1;
        if range.start < first {
            Err(self.out_of_range(range.start))
        } else if range.end > beyond || range.start > beyond {
            Err(self.out_of_range(range.end.max(range.start)))
        } else {
            Ok(())
        }
    }

    pub(crate) fn out_of_range(&self, index: u64) -> Error {
        Error::OutOfRange { index, first: self.index.first(), last: self.index.last() }
    }

    /// Checks that a batch can follow. A refused batch is never written.
    pub(crate) fn check(&self, batch: &Batch<'_>) -> Result<(), Error> {
        let mut last = self.index.last();
        let mut covered = self.covered();
        if let Some(install) = &batch.install {
            if install.index < covered.index || install.index == u64::MAX {
                return Err(Error::MarkOutOfRange {
                    index: install.index,
                    lowest: covered.index,
                    highest: u64::MAX - 1,
                });
            }
            last = install.index;
            covered = install.id();
        }

        let mut lowest = covered.index + 1;
        let mut next = last.saturating_add(1);
        for entry in batch.entries {
            if entry.index < lowest || entry.index > next || entry.index == u64::MAX {
                return Err(Error::Gap { index: entry.index, lowest, next });
            }
            if entry.term >= MAX_TERM {
                return Err(Error::TermTooLarge { index: entry.index, term: entry.term });
            }
            lowest = entry.index + 1;
            next = entry.index + 1;
            last = entry.index;
        }

        let Some(compact) = &batch.compact else { return Ok(()) };
        let index = compact.index;
        if index < covered.index || index > last {
            return Err(Error::MarkOutOfRange { index, lowest: covered.index, highest: last });
        }

        let given = compact.term;
        let held = self.term_after(batch, covered, index);
        if let Some(held) = held.filter(|held| *held != given && index > 0) {
            return Err(Error::MarkTerm { index, given, held });
        }
        Ok(())
    }

    /// The term at `index` once `batch` is applied. `covered` is the snapshot's end, after any install of the batch.
    fn term_after(&self, batch: &Batch<'_>, covered: EntryId, index: u64) -> Option<u64> {
        match batch.entries.first() {
            Some(first) if first.index <= index => {
                batch.entries.get((index - first.index) as usize).map(|entry| entry.term)
            }
            _ if index == covered.index => Some(covered.term),
            _ if batch.install.is_some() => None,
            _ => self.term(index).ok(),
        }
    }

    /// Checks that `batch` removes entries only where a Raft leader may have replaced them (W19).
    pub(crate) fn check_removal(&self, batch: &Batch<'_>) -> Result<(), Error> {
        let last = self.index.last();
        let id = match (&batch.install, batch.entries.first()) {
            (Some(mark), _) if mark.index < last => mark.id(),
            (None, Some(first)) if first.index <= last => first.id(),
            _ => return Ok(()),
        };

        // Every log continues index 0, whatever term a mark gives it.
        let is_held = id.index == 0 || self.term(id.index).is_ok_and(|term| term == id.term);
        // Between two writes, one leader may replace an entry and the next bring it back. The term has then risen.
        let known_term = self.hard_state.term.max(self.index.last_id().term);
        let has_new_term = batch.hard_state.is_some_and(|state| state.term > known_term);
        // An entry may replace one of a higher term, so only the hard state shows that a batch is stale.
        let is_stale = batch.hard_state.is_some_and(|state| state.term < self.hard_state.term);
        if is_stale || (is_held && !has_new_term) {
            return Err(Error::Occupied { index: id.index, last });
        }
        Ok(())
    }

    /// Applies a batch that was written. Its entries are at `offsets`, and the last one ends at `end`.
    pub(crate) fn apply(&mut self, batch: &Batch<'_>, offsets: &[u32], end: u32) {
        if let Some(metadata) = &batch.metadata {
            self.metadata = metadata.clone();
        }
        if let Some(mark) = &batch.install {
            self.rewrites.note(0);
            self.install(mark.clone());
        }

        if let Some(first) = batch.entries.first().filter(|first| first.index <= self.index.last())
        {
            self.rewrites.note(first.index);
        }
        if let Some(first) = batch.entries.first() {
            self.index.truncate(first.index);
            for (entry, offset) in batch.entries.iter().zip(offsets) {
                self.index.push(*offset, entry.term);
            }
            self.index.extend_to(end);
        }

        if let Some(state) = batch.hard_state {
            self.hard_state = state;
        }
        if let Some(mark) = &batch.compact {
            self.mark = Some(mark.clone());
        }
    }

    /// The last entry that stays if those from `index` on are removed; `None` if there are none to remove.
    pub(crate) fn check_truncation(&self, index: u64) -> Result<Option<EntryId>, Error> {
        let covered = self.covered().index;
        if index <= covered {
            return Err(Error::Covered { index, lowest: covered + 1 });
        }
        if index > self.index.last() {
            return Ok(None);
        }
        Ok(Some(EntryId::new(index - 1, self.term(index - 1)?)))
    }

    /// Applies a truncation that was written.
    pub(crate) fn apply_truncation(&mut self, last: EntryId) {
        self.rewrites.note(last.index + 1);
        self.index.truncate(last.index + 1);
    }

    /// Applies a truncation that was read. It names the term of `last`, because that entry may be in a released
    /// segment.
    fn replay_truncation(&mut self, last: EntryId) -> Result<(), Contradiction> {
        if last.index < self.covered().index || last.index >= self.index.last() {
            return Err(Contradiction);
        }
        self.index.truncate(last.index + 1);
        if self.index.lacks_base_term() && self.index.base().index == last.index {
            self.index.set_base_term(last.term);
        }
        if self.index.last_id() == last { Ok(()) } else { Err(Contradiction) }
    }

    fn install(&mut self, mark: SnapshotMark) {
        self.index.install(mark.id());
        self.mark = Some(mark);
    }

    /// Applies a frame that was read, unless it contradicts the state.
    pub(crate) fn replay(&mut self, kind: Kind, frame: &Frame<'_>) -> Result<(), Contradiction> {
        match kind {
            Kind::Checkpoint => {
                if frame.checkpoint().ok_or(Contradiction)? != self.checkpoint() {
                    return Err(Contradiction);
                }
            }
            Kind::Metadata => self.metadata = frame.metadata(),
            Kind::Entries => self.replay_entries(frame)?,
            Kind::HardState => self.hard_state = frame.hard_state().ok_or(Contradiction)?,
            Kind::Truncate => self.replay_truncation(frame.last_kept().ok_or(Contradiction)?)?,
            Kind::Install | Kind::Compact => {
                let mark = frame.snapshot().ok_or(Contradiction)?;
                self.replay_mark(kind, mark)?;
            }
        }
        Ok(())
    }

    fn replay_entries(&mut self, frame: &Frame<'_>) -> Result<(), Contradiction> {
        let continues = (1..=self.index.last() + 1).contains(&frame.first_index);
        let end = frame.first_index.checked_add(frame.n.into());
        if !continues || end.is_none() {
            return Err(Contradiction);
        }

        self.index.truncate(frame.first_index);
        for (head, _) in frame.entries() {
            self.index.push(head.lsn.offset(), head.term);
        }
        self.index.extend_to(frame.end().offset());
        Ok(())
    }

    fn replay_mark(&mut self, kind: Kind, mark: SnapshotMark) -> Result<(), Contradiction> {
        let beyond = kind == Kind::Compact && mark.index > self.index.last();
        if mark.index < self.covered().index || beyond || mark.index == u64::MAX {
            return Err(Contradiction);
        }

        if kind == Kind::Install {
            self.install(mark);
        } else {
            self.mark = Some(mark);
        }
        Ok(())
    }

    /// Applies a whole segment by its footer, which was checked and continues the log, and by the checkpoint of the
    /// next segment, which has everything but entries.
    pub(crate) fn adopt(
        &mut self,
        trailer: &Trailer,
        terms: &[(u64, u64)],
        checkpoint: &Checkpoint,
    ) {
        self.index.adopt(trailer, terms);
        self.restore_from(checkpoint);
    }

    fn restore_from(&mut self, checkpoint: &Checkpoint) {
        self.metadata = checkpoint.metadata.clone();
        self.hard_state = checkpoint.hard_state();
        self.mark = checkpoint.mark();
    }

    /// Starts with the checkpoint of the oldest segment, the only source for everything before it.
    pub(crate) fn begin(&mut self, checkpoint: &Checkpoint) {
        self.index.reset(checkpoint.last());
        self.restore_from(checkpoint);
    }

    /// Ends a replay. Returns whether every entry that no snapshot covers exists.
    ///
    /// If the first entry of the oldest segment overwrote one of a released segment, the term of the entry before it is
    /// unknown. Either the snapshot mark has that term, or it covers one more entry, which then becomes the base.
    pub(crate) fn finish_replay(&mut self) -> bool {
        let base = self.index.base();
        let covered = self.covered();
        if base.index > covered.index {
            return false;
        }

        if self.index.lacks_base_term() {
            if base.index == covered.index {
                self.index.set_base_term(covered.term);
            } else if base.index > 0 {
                self.index.shift();
            }
        }
        true
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
