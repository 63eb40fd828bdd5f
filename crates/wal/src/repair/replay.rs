//! Finds the log that follows a snapshot among the records of a damaged log (W14).
//!
//! A gap may have held any record. So it puts every part of the state in doubt, until a later record replaces that
//! part. Entries need more care, because the gap may have overwritten some: an entry after it joins those before it
//! only if these were committed, or if the terms prove that one leader wrote both (Raft thesis, 3.5).

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::Doubt;
use super::damaged_files::DamagedFiles;
use super::owner::{Owner, without_confs_after};
use super::salvage::{Place, Record, Salvage, search_entries};
use crate::{EntryId, Error, HardState, Lsn};

/// The log after a snapshot.
#[derive(Default)]
pub(super) struct Replay {
    /// The last entry that the snapshot covers.
    base: EntryId,
    /// The entries after `base`.
    pub(super) entries: Vec<Place>,
    pub(super) metadata: Bytes,
    pub(super) hard_state: HardState,
    pub(super) doubts: BTreeSet<Doubt>,
    /// The last index of the damaged log, as far as it is known.
    pub(super) end: u64,
    /// The highest index known to be committed.
    pub(super) committed: u64,
    /// The index of the newest snapshot that the log has recorded.
    marked: u64,
    /// Whether the log has another entry than the snapshot at its index.
    diverges: bool,
    /// Set while `entries` may differ from those of the log.
    interruption: Option<Interruption>,
}

/// The state when the entries were last known. Later metadata and commit indexes may refer to other entries.
struct Interruption {
    /// The entries up to this index cannot have been overwritten since.
    stable: u64,
    metadata: Bytes,
    commit: u64,
}

impl Replay {
    /// `None` if the log shows that the snapshot at `base` belongs to another history.
    pub(super) fn after(
        base: EntryId,
        salvage: &Salvage,
        damaged_files: &DamagedFiles<'_>,
    ) -> Result<Option<Self>, Error> {
        let mut replay = Self { base, ..Self::default() };
        for record in &salvage.records {
            match record {
                Record::Metadata(Some(metadata)) => {
                    replay.metadata = metadata.clone();
                    replay.doubts.remove(&Doubt::Metadata);
                }
                Record::HardState(Some(state)) => {
                    replay.hard_state = *state;
                    replay.doubts.remove(&Doubt::HardState);
                }
                Record::Metadata(None) => replay.doubts.extend([Doubt::Metadata]),
                Record::HardState(None) => replay.doubts.extend([Doubt::HardState]),
                Record::Entry(place) => replay.entry(*place),
                Record::DamagedEntries { first, last, body } => {
                    replay.damaged_entries(damaged_files, *first, *last, body)?;
                }
                Record::End { index, term } => replay.end_at(*index, *term),
                Record::Mark { index, installs } => replay.mark(*index, *installs, salvage.owner),
                Record::Gap(bytes) => replay.gap(damaged_files, bytes)?,
            }
        }

        let ends_early = replay.interruption.is_none() && replay.end < base.index;
        if replay.diverges || ends_early {
            return Ok(None);
        }
        Ok(Some(replay.finish(salvage.owner)))
    }

    pub(super) fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base, |place| place.id)
    }

    fn entry(&mut self, place: Place) {
        let EntryId { index, term } = place.id;
        if index <= self.base.index {
            return self.end_at(index, Some(term));
        }
        let continues = self.continue_after(index - 1, Some(term));
        if continues {
            self.entries.push(place);
        }
        self.end = index;
    }

    fn end_at(&mut self, index: u64, term: Option<u64>) {
        self.continue_after(index, term);
        self.end = index;
        if index == self.base.index {
            self.diverges = term.is_some_and(|term| term != self.base.term);
        }
    }

    /// Removes the entries after `index`, if those up to it are known to be the log's. Returns whether they are. `term`
    /// is that of the log's entry at `index`, or of the next one.
    fn continue_after(&mut self, index: u64, term: Option<u64>) -> bool {
        if index > self.last().index {
            self.interrupt(self.last().index);
            return false;
        }

        let kept = index.saturating_sub(self.base.index) as usize;
        if let Some(last) = self.entries[..kept].last()
            && self.interruption.as_ref().is_some_and(|since| since.stable < index)
        {
            // An owner without hard states keeps Raft's terms elsewhere.
            let has_same_leader = self.hard_state.term > 0 && term == Some(last.id.term);
            if !has_same_leader {
                return false;
            }
        }

        self.entries.truncate(kept);
        self.diverges &= index >= self.base.index;
        self.interruption = None;
        true
    }

    /// Notes that the log's entries after `stable` are unknown from here on.
    fn interrupt(&mut self, stable: u64) {
        let metadata = self.metadata.clone();
        let commit = self.hard_state.commit;
        let since = self.interruption.get_or_insert(Interruption { stable, metadata, commit });
        since.stable = since.stable.min(stable);
    }

    /// Notes that any entry may have been replaced, unless it was committed.
    fn distrust_uncommitted(&mut self) {
        let earlier = self.interruption.as_ref().map(|since| since.commit);
        let commit = earlier.unwrap_or(self.hard_state.commit);
        self.interrupt(commit);
        if self.diverges && commit < self.base.index {
            self.diverges = false;
            self.entries.clear();
        }
    }

    fn damaged_entries(
        &mut self,
        damaged_files: &DamagedFiles<'_>,
        first: u64,
        last: u64,
        body: &Range<Lsn>,
    ) -> Result<(), Error> {
        let continues = self.continue_after(first.saturating_sub(1), None);
        if continues && last > self.base.index {
            let next = self.last().index + 1;
            self.entries.extend(search_entries(damaged_files, body, next, next - first)?);
            if self.last().index < last {
                self.interrupt(self.last().index);
            }
        }
        self.end = last;
        Ok(())
    }

    fn gap(&mut self, damaged_files: &DamagedFiles<'_>, bytes: &Range<Lsn>) -> Result<(), Error> {
        self.doubts.extend([Doubt::HardState, Doubt::Metadata, Doubt::Snapshot]);
        self.distrust_uncommitted();

        let found = search_entries(damaged_files, bytes, self.last().index.saturating_add(1), 0)?;
        for place in &found {
            self.entry(*place);
        }
        if found.last().is_some_and(|last| last.end() < bytes.end) {
            self.distrust_uncommitted();
        }
        Ok(())
    }

    fn mark(&mut self, index: u64, installs: bool, owner: Owner) {
        if installs {
            self.distrust_uncommitted();
            self.end_at(index, None);
        }

        // The owner needs the metadata that it had at the snapshot. But that of openraft holds a commit index.
        if index == self.base.index
            && self.marked < index
            && owner != Owner::Openraft
            && let Some(since) = &mut self.interruption
        {
            since.metadata = self.metadata.clone();
        }

        self.marked = self.marked.max(index);
        self.doubts.remove(&Doubt::Snapshot);
    }

    /// Makes the metadata and the hard state fit the entries that are kept.
    fn finish(mut self, owner: Owner) -> Self {
        self.committed = self.hard_state.commit.max(self.marked);
        if self.marked != self.base.index {
            self.doubts.insert(Doubt::Snapshot);
        }

        if let Some(since) = self.interruption.take() {
            self.doubts.insert(Doubt::Entries);
            if self.entries.first().is_some_and(|first| first.id.term < self.base.term) {
                self.entries.clear(); // the snapshot's leader has overwritten them
            }
            let known = since.commit.max(since.stable).clamp(self.base.index, self.last().index);
            self.hard_state.commit = self.hard_state.commit.min(known);
            if !since.metadata.is_empty() && since.metadata != self.metadata {
                self.metadata = since.metadata;
                self.doubts.insert(Doubt::Metadata);
            }
            if owner == Owner::RaftRs {
                self.metadata = without_confs_after(&self.metadata, known);
            }
        }

        let term = self.last().term;
        if owner == Owner::Openraft {
            self.doubts.remove(&Doubt::HardState); // it writes none
        } else if !self.doubts.is_empty() && self.hard_state.term < term {
            // Raft refuses entries of a later term than the hard state's.
            self.hard_state = HardState { term, vote: 0, ..self.hard_state };
        }
        self
    }
}
