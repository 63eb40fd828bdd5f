//! Finds out how much of a damaged log reads back. Unlike opening, it continues behind the damage. It writes nothing.
//!
//! As in `scan`, P is the end of the last batch that reads back, and M is the highest mark.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use super::damaged_files::DamagedFiles;
use super::owner::Owner;
use super::{Cut, DropFront, Lost, Remedy, Severity, rebuild};
use crate::format::{FRAMES_START, Frame, HeaderSearch, Kind, Position, is_zero, read_frame};
use crate::segment::{Listing, Segment};
use crate::state::State;
use crate::{Error, Lsn, Options, ReadOnly, SegmentId, SnapshotMark};

/// The damaged frame bodies that are tried in one segment. Limits the time of the search.
const MAX_DAMAGED_BODIES: u32 = 64;

/// The possible repair of the damaged log in `dir`. `intact` lists the snapshots, if the caller has checked them.
pub(super) fn remedy(
    options: &Options,
    dir: &Path,
    intact: Option<&[SnapshotMark]>,
) -> Result<Remedy, Error> {
    let listing = Listing::read(&**options.files(), dir)?.unwrap_or_default();
    let Some(damaged_files) = DamagedFiles::open(options, dir, &listing.segments)? else {
        return Ok(Remedy::None);
    };

    let cut = Walk::read(&damaged_files)?.cut(&listing.segments);
    if let Some(cut) = cut.as_ref().filter(|cut| cut.lost.severity == Severity::Nothing) {
        return Ok(Remedy::Cut(cut.clone()));
    }

    if let Some((from, log)) = valid_suffix(options, dir, &listing)?
        && let Some(mark) = log.snapshot()
    {
        let owner = Owner::of(&log.metadata());
        if owner.can_spare(&mark, intact) {
            return Ok(Remedy::DropFront(DropFront {
                removed: listing.segments[..from].to_vec(),
                snapshot: mark.id(),
                kept: log.first_index()..=log.last_index(),
                hard_state: log.hard_state(),
            }));
        }
        if owner == Owner::Groups {
            return Ok(Remedy::None); // the damage is not replayed (G4), and a cut would cost every group
        }
    }

    let rebuild = rebuild::instead_of(cut.as_ref(), &damaged_files, intact)?;
    Ok(rebuild.or(cut.map(Remedy::Cut)).unwrap_or(Remedy::None))
}

/// The longest suffix of the segments that is a valid log, and the number of segments before it. Its first checkpoint
/// has everything but entries, and the newest snapshot covers the entries before it.
fn valid_suffix(
    options: &Options,
    dir: &Path,
    listing: &Listing,
) -> Result<Option<(usize, ReadOnly)>, Error> {
    let mut from = 1;
    while let Some(rest) = listing.segments.get(from..).filter(|rest| !rest.is_empty()) {
        let suffix = Listing { segments: rest.to_vec(), ..Listing::default() };
        match ReadOnly::read(options, dir, &suffix) {
            Ok(log) => return Ok(Some((from, log))),
            Err(Error::Corrupt { segment, .. }) => {
                // No log that begins before the damage is valid. One that fails for another reason may be valid from
                // the next segment on.
                let behind = rest.iter().position(|id| *id > segment).unwrap_or(rest.len());
                from += behind.max(1);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// The state of the walk along a damaged log, and what was found behind its end.
#[derive(Default)]
struct Walk {
    state: State,
    /// P: the end of the last batch that reads back.
    end: Position,
    /// M: how far the log is proven to have been durable.
    proven: Lsn,
    /// The segments up to P, with the end of their frames, and whether each must be written again in any case.
    kept: Vec<(Arc<Segment>, u32, bool)>,
    lost: Lost,
    /// The highest index that a mark, or a frame behind P, names.
    last_lost: u64,
    /// Whether the walk ended at a frame that reads back and contradicts the ones before. No crash causes that.
    contradicted: bool,
}

impl Walk {
    fn read(damaged_files: &DamagedFiles<'_>) -> Result<Self, Error> {
        let mut walk = Self::default();
        let mut slots = BTreeMap::new();
        for durable in damaged_files.durable() {
            slots.insert(durable.lsn, durable.chain);
            if durable.lsn > walk.proven {
                walk.proven = durable.lsn;
                walk.last_lost = durable.last.index;
            }
        }

        let mut expected = damaged_files.ids.first().copied();
        for (&id, salvaged) in &damaged_files.found {
            let start = Lsn::new(id, 0);
            let size = salvaged.segment.size;
            let mut bytes = damaged_files.read(start, size)?;
            bytes.resize(size as usize, 0);
            let damaged = salvaged.damaged || damaged_files.has_unreadable(start);

            let mut from = FRAMES_START;
            if expected == Some(id) {
                let continues = walk.frames(&salvaged.segment, &bytes, &slots);
                expected = id.next().filter(|_| continues);
                if walk.end.lsn.segment() == id {
                    from = walk.end.lsn.offset();
                    walk.kept.push((salvaged.segment.clone(), from, damaged));
                }
            }
            walk.search_tail(&salvaged.segment, &bytes, from);
        }

        walk.lost.unseen = damaged_files.may_lack_marks(walk.end.lsn, walk.proven);
        Ok(walk)
    }

    /// Takes over the complete batches of a segment. Returns whether the next segment may continue the log.
    ///
    /// `scan` follows the same chain for a start. Unlike a start, this walk compares the marks before it replays a
    /// batch, because it keeps the state before a fault. The test `a_start_and_the_diagnosis_agree` compares the two.
    fn frames(&mut self, segment: &Arc<Segment>, bytes: &[u8], slots: &BTreeMap<Lsn, u32>) -> bool {
        let oldest = self.kept.is_empty();
        let mut at = FRAMES_START;
        let mut chain = self.end.chain;
        let mut batch = Vec::new();
        loop {
            let Ok(frame) = read_frame(bytes, segment.key, segment.id, at) else {
                return self.end.lsn.segment() == segment.id && batch.is_empty();
            };

            let first = at == FRAMES_START;
            let Some(kind) = frame.known().filter(|kind| first == (*kind == Kind::Checkpoint))
            else {
                self.contradicted = true;
                return false;
            };
            if first && oldest {
                let Some(checkpoint) = frame.checkpoint() else { return false };
                self.state.begin(&checkpoint);
            } else if frame.prev != chain {
                // A frame of an earlier run may lie behind the segment's true end, as for a start.
                return self.end.lsn.segment() == segment.id && batch.is_empty();
            }

            self.proven = self.proven.max(frame.mark);
            at = frame.end().offset();
            chain = frame.crc;
            batch.push((kind, frame));
            if frame.more() {
                continue;
            }

            // If a mark names another checksum for this position, these are not the frames that were durable.
            let begin = if first { Lsn::new(segment.id, 0) } else { self.end.lsn.plus(1) };
            let mut marks = slots.range(begin..=frame.end());
            if !marks.all(|(lsn, mark)| *lsn == frame.end() && *mark == chain) {
                return false;
            }

            if first {
                self.state.index.begin_segment(segment.clone());
            }
            for (kind, frame) in batch.drain(..) {
                if self.state.replay(kind, &frame).is_err() {
                    self.contradicted = true;
                    return false;
                }
            }
            self.end = Position { lsn: frame.end(), chain, last: self.state.index.last_id() };
        }
    }

    /// Searches the bytes behind P.
    fn search_tail(&mut self, segment: &Segment, bytes: &[u8], from: u32) {
        if is_zero(bytes.get(from as usize..).unwrap_or_default()) {
            return;
        }

        let mut tries = MAX_DAMAGED_BODIES;
        let mut inside = Lsn::default();
        for header in HeaderSearch::new(bytes, segment.key, segment.id, from) {
            self.proven = self.proven.max(header.mark);
            if header.lsn < inside || tries == 0 {
                continue;
            }

            let Ok(frame) = read_frame(bytes, segment.key, segment.id, header.lsn.offset()) else {
                self.last_lost = self.last_lost.max(header.entries_from.unwrap_or(0));
                tries -= 1;
                continue;
            };

            inside = frame.end();
            self.count_as_lost(&frame);
        }
    }

    /// Notes what a readable frame behind the cut held.
    fn count_as_lost(&mut self, frame: &Frame<'_>) {
        self.lost.records += 1;
        self.lost.bytes += frame.len() as u64;

        let mut hard_state = None;
        match frame.known() {
            Some(Kind::Entries) => {
                let last = frame.first_index.saturating_add(u64::from(frame.n)).saturating_sub(1);
                self.last_lost = self.last_lost.max(last);
            }
            Some(Kind::HardState) => hard_state = frame.hard_state(),
            Some(Kind::Checkpoint) => {
                if let Some(checkpoint) = frame.checkpoint() {
                    hard_state = Some(checkpoint.hard_state());
                    self.last_lost = self.last_lost.max(checkpoint.last().index);
                }
            }
            Some(Kind::Compact | Kind::Install) => {
                let mark = frame.snapshot().map_or(0, |mark| mark.index);
                self.lost.commit = self.lost.commit.max(mark);
            }
            _ => {}
        }

        if let Some(state) = hard_state {
            self.lost.commit = self.lost.commit.max(state.commit);
            self.lost.hard_state = Some(state);
        }
    }

    /// The cut that keeps the log up to P; `None` if that part is no valid log.
    fn cut(mut self, ids: &[SegmentId]) -> Option<Cut> {
        let (last_kept, ..) = self.kept.last()?;
        let last_kept = last_kept.id;
        if !self.state.finish_replay() {
            return None;
        }

        let end = self.end;
        let last = self.state.index.last_id();
        let rewritten = self
            .kept
            .iter()
            .filter(|(segment, _, damaged)| {
                *damaged || segment.id == last_kept || segment.slot_mark() > end.lsn
            })
            .map(|(segment, ..)| segment.id)
            .collect();

        let hard_state = self.state.hard_state;
        let mut lost = self.lost;
        lost.proven = self.proven;
        lost.commit = lost.commit.max(hard_state.commit);
        lost.entries = (self.last_lost > last.index).then(|| last.index + 1..=self.last_lost);
        lost.severity = if self.proven <= end.lsn && !lost.unseen && !self.contradicted {
            Severity::Nothing
        } else if lost.commit > last.index {
            Severity::Committed
        } else {
            Severity::Acknowledged
        };

        Some(Cut {
            at: end.lsn,
            first: self.state.index.first(),
            last,
            hard_state,
            snapshot: self.state.mark.as_ref().map(SnapshotMark::id),
            rewritten,
            removed: ids.iter().copied().filter(|id| *id > last_kept).collect(),
            lost,
            end,
            ends: self.kept.iter().map(|(segment, end, _)| (segment.id, *end)).collect(),
        })
    }
}

#[cfg(all(test, feature = "testing"))]
mod tests;
