//! The state of one group, and the index of its entries. Appends and replay both change it through [`Group::apply`].

use std::{collections::VecDeque, ops::Range};

use bytes::Bytes;
use oarlock_logstore::{LogError, LogState, SnapshotMark, raft::eraftpb::HardState};

use crate::format::{Change, Malformed, Span};

/// The record number of entries that are lost, because a sweep found their record damaged.
pub(crate) const LOST: u64 = 0;

/// A range of entries in one record, from `first` up to the next extent. The struct is packed, since there may be one
/// per entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C, packed(4))]
pub(crate) struct Extent {
    pub(crate) first: u64,
    pub(crate) record: u64,
    /// The size of the whole record.
    pub(crate) bytes: u32,
}

#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) metadata: Bytes,
    pub(crate) hard_state: HardState,
    pub(crate) mark: Option<Box<SnapshotMark>>,
    pub(crate) first: u64,
    /// One more than the last index.
    pub(crate) end: u64,
    /// The index at which each term begins, and the term. The first one covers the entry before `first`.
    pub(crate) terms: VecDeque<(u64, u64)>,
    /// The extents cover `first..end`. The first extent may begin earlier.
    pub(crate) extents: VecDeque<Extent>,
    /// The total size of the extents.
    pub(crate) live: u64,
    /// Counts the changes that replaced entries, so that a reader without the lock notices them.
    pub(crate) rewrites: u64,
}

impl Default for Group {
    fn default() -> Self {
        Self {
            metadata: Bytes::new(),
            hard_state: HardState::default(),
            mark: None,
            first: 1,
            end: 1,
            terms: [(0, 0)].into(),
            extents: VecDeque::new(),
            live: 0,
            rewrites: 0,
        }
    }
}

impl Group {
    pub(crate) fn state(&self) -> LogState {
        let metadata = self.metadata.clone();
        let mark = self.mark.as_deref().cloned();
        LogState::new(metadata, self.hard_state.clone(), mark, self.first, self.end - 1)
    }

    /// The last index that the newest snapshot covers.
    pub(crate) fn covered(&self) -> u64 {
        self.mark.as_ref().map_or(0, |mark| mark.index)
    }

    /// Applies the change in record number `record`, whose size is `bytes`. Only replay can fail here, and the state is
    /// then unusable.
    #[inline(always)]
    pub(crate) fn apply(
        &mut self,
        change: Change,
        record: u64,
        bytes: u32,
    ) -> Result<(), Malformed> {
        let Change { metadata, install, entries, hard_state, compact, release } = change;
        if let Some(metadata) = metadata {
            self.metadata = metadata;
        }

        if let Some(mark) = install {
            if mark.index == u64::MAX {
                return Err(Malformed("its snapshot is at the highest index"));
            }
            self.install(mark);
        }

        if let Some(Span { first, end, term }) = entries {
            if !(self.first..=self.end).contains(&first) {
                return Err(Malformed("its entries leave a gap"));
            }
            if first < self.end {
                self.truncate(first);
            }
            if self.terms.back().is_none_or(|(_, last)| *last != term) {
                self.terms.push_back((first, term));
            }
            self.push(Extent { first, record, bytes });
            self.end = end;
        }

        if let Some(hard_state) = hard_state {
            self.hard_state = hard_state;
        }

        if let Some(mark) = compact {
            if mark.index >= self.end {
                return Err(Malformed("its snapshot is beyond the last entry"));
            }
            if mark.index >= self.covered() {
                self.mark = Some(mark);
            }
        }

        if let Some(before) = release {
            if !self.may_release(before) {
                return Err(Malformed("no snapshot covers what it releases"));
            }
            self.release(before);
        }
        Ok(())
    }

    pub(crate) fn may_release(&self, before: u64) -> bool {
        before <= self.end && before.saturating_sub(1) <= self.covered()
    }

    /// Replaces all entries with the snapshot of `mark`.
    fn install(&mut self, mark: Box<SnapshotMark>) {
        self.first = mark.index + 1;
        self.end = self.first;
        self.terms = [(mark.index, mark.term)].into();
        self.extents = VecDeque::new();
        self.mark = Some(mark);
        self.live = 0;
        self.rewrites += 1;
    }

    fn push(&mut self, extent: Extent) {
        let len = self.extents.len();
        if len == self.extents.capacity() {
            self.extents.reserve_exact(4.max(len / 4)); // doubling would waste half of the index
        }
        self.extents.push_back(extent);
        self.live += u64::from(extent.bytes);
    }

    fn truncate(&mut self, from: u64) {
        self.terms.truncate(self.terms.partition_point(|(first, _)| *first < from));
        let kept = if from == self.first { 0 } else { self.extent_at(from - 1) + 1 };
        self.remove(kept..self.extents.len());
        self.rewrites += 1;
    }

    fn release(&mut self, before: u64) {
        self.first = self.first.max(before);
        let dead =
            if self.first == self.end { self.extents.len() } else { self.extent_at(self.first) };
        self.remove(0..dead);

        let known = self.terms.partition_point(|(first, _)| *first < self.first);
        self.terms.drain(..known - 1);
    }

    fn remove(&mut self, extents: Range<usize>) {
        self.live -= self.extents.drain(extents).map(|extent| u64::from(extent.bytes)).sum::<u64>();
        if self.extents.len() < self.extents.capacity() / 4 {
            self.extents.shrink_to(2 * self.extents.len());
        }
    }

    /// Replaces the extents that hold exactly the entries of `copy` with that one extent.
    pub(crate) fn relocate(&mut self, extents: Range<usize>, copy: Extent) {
        self.remove(extents.start + 1..extents.end);
        let old = std::mem::replace(&mut self.extents[extents.start], copy);
        self.live = self.live - u64::from(old.bytes) + u64::from(copy.bytes);
    }

    /// Replays a copy record that holds `span`. `record` is its number, and `bytes` its size.
    pub(crate) fn adopt(&mut self, span: Span, record: u64, bytes: u32) -> Result<(), Malformed> {
        const LACKS_ENTRIES: Malformed = Malformed("it copies entries that its group lacks");

        let Span { first, end, term } = span;
        if first < self.first || end > self.end {
            return Err(LACKS_ENTRIES);
        }

        // A copy replaces whole extents of one term.
        let from = self.extent_at(first);
        let to = self.extent_at(end - 1);
        let (_, head) = self.place(from);
        let (_, tail) = self.place(to);
        if head.first != first || tail.end != end || head.term != term || tail.term != term {
            return Err(LACKS_ENTRIES);
        }

        self.relocate(from..to + 1, Extent { first, record, bytes });
        Ok(())
    }

    /// The position of the extent that holds entry `index`. The entry must exist.
    pub(crate) fn extent_at(&self, index: u64) -> usize {
        self.extents.partition_point(|extent| extent.first <= index) - 1
    }

    /// The record of the extent at `position`, and the entries that it holds.
    pub(crate) fn place(&self, position: usize) -> (u64, Span) {
        let Extent { first, record, .. } = self.extents[position];
        let end = self.extents.get(position + 1).map_or(self.end, |next| next.first);
        let first = first.max(self.first);
        (record, Span { first, end, term: self.term_at(first) })
    }

    fn term_at(&self, index: u64) -> u64 {
        self.terms[self.terms.partition_point(|(first, _)| *first <= index) - 1].1
    }

    pub(crate) fn term(&self, index: u64) -> Result<u64, LogError> {
        if index != self.first - 1 {
            self.check_range(index, index.saturating_add(1))?;
        }
        Ok(self.term_at(index))
    }

    pub(crate) const fn check_range(&self, low: u64, high: u64) -> Result<(), LogError> {
        if low < self.first {
            return Err(LogError::Compacted { index: low, first: self.first });
        }
        if high > self.end || low >= self.end {
            return Err(LogError::Unavailable { index: high - 1, last: self.end - 1 });
        }
        Ok(())
    }

    /// Whether a decoded state satisfies the invariants on which the other methods rely.
    pub(crate) fn is_consistent(&self) -> bool {
        (1..=self.end).contains(&self.first)
            && self.terms_fit_entries()
            && self.extents_fit_entries()
    }

    fn terms_fit_entries(&self) -> bool {
        let mut starts = self.terms.iter().map(|(first, _)| *first);
        starts.clone().next().is_some_and(|start| start < self.first)
            && starts.clone().is_sorted_by(|one, next| one < next)
            && starts.all(|start| start < self.end)
    }

    /// Whether the first extent holds the first entry, or the group has neither.
    fn extents_fit_entries(&self) -> bool {
        let Some(head) = self.extents.front() else { return self.first == self.end };
        head.first <= self.first
            && self.first < self.end
            && self.extents.get(1).is_none_or(|second| second.first > self.first)
    }

    /// The memory that the index uses, in bytes.
    pub(crate) fn index_bytes(&self) -> usize {
        self.extents.capacity() * size_of::<Extent>()
            + self.terms.capacity() * size_of::<(u64, u64)>()
    }
}
