//! The position of every entry. It takes four bytes for each entry of the active segment, none for entries of sealed
//! segments, and a few for each change of term.
//!
//! The index knows neither the hard state nor the payloads, and never writes to disk.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::format::{FooterCounts, Trailer};
use crate::segment::Segment;
use crate::{EntryId, Error, SegmentId};

mod piece;
pub(crate) use piece::Piece;

mod run;
use run::Run;
pub(crate) use run::Sealed;

/// The live entries, one run for every segment on disk, oldest first.
///
/// Invariant: the runs are contiguous. The `first` of each run is the `next` of the run before it, also for empty runs;
/// that of the oldest run is `base.index + 1`.
#[derive(Debug, Default)]
pub(crate) struct Index {
    runs: VecDeque<Run>,
    /// Where terms begin: `(index, term)`, ascending. Covers exactly the live entries.
    terms: VecDeque<(u64, u64)>,
    /// The entry before the first.
    base: EntryId,
    /// Whether the term of `base` is unknown, as opposed to a real term 0. It has a meaning only during a replay.
    lacks_base_term: bool,
}

impl Index {
    pub(crate) fn first(&self) -> u64 {
        self.base.index + 1
    }

    pub(crate) fn last(&self) -> u64 {
        self.runs.back().map_or(self.base.index, |run| run.next() - 1)
    }

    pub(crate) fn last_id(&self) -> EntryId {
        let term = self.terms.back().map_or(self.base.term, |(_, term)| *term);
        EntryId { term, index: self.last() }
    }

    pub(crate) fn base(&self) -> EntryId {
        self.base
    }

    pub(crate) fn lacks_base_term(&self) -> bool {
        self.lacks_base_term
    }

    pub(crate) fn contains(&self, index: u64) -> bool {
        self.first() <= index && index <= self.last()
    }

    /// The term of a live entry, or of the one before the first.
    pub(crate) fn term(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if !self.contains(index) {
            return None;
        }

        let after = self.terms.partition_point(|(first, _)| *first <= index);
        self.terms.get(after.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Entries are added to `segment` from here on.
    pub(crate) fn begin_segment(&mut self, segment: Arc<Segment>) {
        self.runs.push_back(Run::new(segment, self.last()));
    }

    /// Seals the active segment, whose frames end at `end`, the last one with the checksum `chain`. Fixes the contents
    /// of its footer, whatever later segments overwrite. `None` if it is sealed already, or there is none.
    pub(crate) fn seal_segment(&mut self, end: u32, chain: u32) -> Option<Sealed> {
        let first = self.runs.back()?.first_stored();
        let later = self.terms.iter().filter(|(index, _)| *index > first);
        let mut terms: Vec<_> = match self.term(first).filter(|_| first <= self.last()) {
            Some(term) => std::iter::once((first, term)).chain(later.copied()).collect(),
            None => Vec::new(),
        };
        // After `shift`, the segment's first entry is the base, and the next entry may repeat its term.
        terms.dedup_by_key(|(_, term)| *term);
        self.runs.back_mut()?.seal(end, chain, terms)
    }

    /// The number of entries and of runs of terms in the active segment.
    pub(crate) fn footer_counts(&self) -> FooterCounts {
        let Some(run) = self.runs.back() else { return FooterCounts::default() };
        let begun =
            self.terms.iter().filter(|(index, _)| *index > run.first_stored()).count() as u64;
        FooterCounts { entries: run.stored_len(), terms: 1 + begun, term: self.last_id().term }
    }

    /// Records that the footer of `segment` is on disk, if there was space for it.
    pub(crate) fn footer_written(&mut self, segment: SegmentId) {
        if let Some(run) = self.runs.iter_mut().find(|run| run.segment.id == segment) {
            run.footer_written();
        }
    }

    /// The length of the footer of `segment`, if entries are looked up in it.
    pub(crate) fn footer_len(&self, segment: SegmentId) -> Option<u64> {
        self.runs.iter().find(|run| run.segment.id == segment)?.footer_len()
    }

    /// Applies the active segment to the index by its footer, which was checked and continues the log.
    pub(crate) fn adopt(&mut self, trailer: &Trailer, terms: &[(u64, u64)]) {
        if let Some(base) = trailer.reset {
            self.reset(base);
        }
        self.truncate(trailer.first);
        if let Some(run) = self.runs.back_mut() {
            run.adopt(trailer);
        }
        for (index, term) in terms {
            self.push_term(*index, *term);
        }
    }

    /// Removes every entry, because a snapshot replaces them. The next entry is the one after `base`.
    pub(crate) fn install(&mut self, base: EntryId) {
        self.reset(base);
        if let Some(run) = self.runs.back_mut() {
            run.installed(base);
        }
    }

    /// Removes every entry. The next entry is the one after `base`.
    pub(crate) fn reset(&mut self, base: EntryId) {
        self.base = base;
        self.lacks_base_term = false;
        self.terms.clear();
        for run in &mut self.runs {
            run.clear(base.index + 1);
        }
    }

    /// Removes the entries from `index` on. If `index` is at or below the base, the base goes too; the term of the new
    /// base is unknown then, and set to 0.
    pub(crate) fn truncate(&mut self, index: u64) {
        if index <= self.base.index {
            self.reset(EntryId { term: 0, index: index.saturating_sub(1) });
            self.lacks_base_term = true;
            return;
        }
        for run in self.runs.iter_mut().rev().take_while(|run| run.next() > index) {
            run.truncate(index);
        }
        while self.terms.back().is_some_and(|(first, _)| *first >= index) {
            self.terms.pop_back();
        }
    }

    /// Adds the next entry, at `offset` of the active segment. The caller must call [`extend_to`](Self::extend_to)
    /// afterwards.
    pub(crate) fn push(&mut self, offset: u32, term: u64) {
        let Some(run) = self.runs.back_mut() else { return };
        let index = run.next();
        run.push(offset);
        self.push_term(index, term);
    }

    fn push_term(&mut self, index: u64, term: u64) {
        if self.terms.back().is_none_or(|(_, newest)| *newest != term) {
            self.terms.push_back((index, term));
        }
    }

    /// Sets the end of the last entry.
    pub(crate) fn extend_to(&mut self, end: u32) {
        if let Some(run) = self.runs.back_mut() {
            run.extend_to(end);
        }
    }

    pub(crate) fn set_base_term(&mut self, term: u64) {
        self.base.term = term;
        self.lacks_base_term = false;
    }

    /// Removes the first entry, which becomes the base.
    pub(crate) fn shift(&mut self) {
        let first = self.first();
        let Some(term) = self.term(first).filter(|_| self.contains(first)) else { return };

        let emptied = self.runs.iter().take_while(|run| run.next() <= first).count();
        for run in self.runs.iter_mut().take(emptied + 1) {
            run.shift();
        }

        self.base.index = first;
        self.set_base_term(term);
        self.drop_terms();
    }

    /// Removes the oldest segments while all their entries are before `before`, but none from `keep` on.
    pub(crate) fn release(&mut self, before: u64, keep: SegmentId) -> Vec<Arc<Segment>> {
        let mut released = Vec::new();
        while let Some((run, next)) = self.runs.front().zip(self.runs.get(1)) {
            if run.segment.id >= keep || first_needed_after(run, next) > before {
                break;
            }

            let Some(run) = self.runs.pop_front() else { break };
            let last = run.next() - 1;
            if let Some(term) = self.term_of_released(last) {
                self.base = EntryId { term, index: last };
            }
            released.push(run.segment);
        }
        self.drop_terms();
        released
    }

    /// The index to [`release`](Self::release) in order to free at least `bytes` of files, or as much as may be freed.
    pub(crate) fn release_point(&self, bytes: u64) -> u64 {
        let mut before = 0;
        let mut gone = 0;
        for (run, next) in self.runs.iter().zip(self.runs.iter().skip(1)) {
            if gone >= bytes {
                break;
            }
            gone += u64::from(run.segment.size);
            before = first_needed_after(run, next);
        }
        before
    }

    fn term_of_released(&self, index: u64) -> Option<u64> {
        if index == self.base.index {
            return Some(self.base.term);
        }

        let after = self.terms.partition_point(|(first, _)| *first <= index);
        self.terms.get(after.checked_sub(1)?).map(|(_, term)| *term)
    }

    /// Removes the terms of entries before the first.
    fn drop_terms(&mut self) {
        let first = self.first();
        while self.terms.get(1).is_some_and(|(next, _)| *next <= first) {
            self.terms.pop_front();
        }

        if self.last() < first {
            self.terms.clear();
        } else if let Some(front) = self.terms.front_mut() {
            front.0 = front.0.max(first);
        }
    }

    /// The entries of `lo..hi` that are in the same segment as `lo`, at most `entry_offsets.len() - 1` of them.
    /// `entry_offsets` receives their offsets, here or in [`Piece::load`]. `None` if the log has no entry `lo`.
    pub(crate) fn piece(
        &self,
        lo: u64,
        hi: u64,
        entry_offsets: &mut [u32],
        may_map: bool,
    ) -> Result<Option<Piece>, Error> {
        let after = self.runs.partition_point(|run| run.first <= lo);
        let run = after.checked_sub(1).and_then(|at| self.runs.get(at));
        run.filter(|run| lo < run.next())
            .map(|run| run.piece(lo, hi, entry_offsets, may_map))
            .transpose()
    }

    /// The segments on disk, oldest first.
    pub(crate) fn segments(&self) -> impl DoubleEndedIterator<Item = &Arc<Segment>> {
        self.runs.iter().map(|run| &run.segment)
    }

    /// The heap that the index takes, in bytes.
    pub(crate) fn heap_bytes(&self) -> u64 {
        let runs: usize = self.runs.iter().map(Run::heap_bytes).sum();
        (runs + self.terms.capacity() * 16) as u64
    }
}

/// The lowest index that may still be needed after `run` is released.
///
/// If the next segment overwrote the last entry of this one, the term of the entry before its first is unknown. Its
/// first entry then serves as the base, and must not be needed either.
fn first_needed_after(run: &Run, next: &Run) -> u64 {
    let known = next.after == run.next() - 1;
    run.next() + u64::from(!known)
}
