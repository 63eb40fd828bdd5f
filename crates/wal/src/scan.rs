//! Reads a whole log, and decides whether its end is torn or damaged.
//!
//! Let P be the end of the last batch that reads back, and M the highest mark anywhere: in a slot, in a frame before P,
//! or in a frame header behind P. A mark is the position that was known to be durable when it was written. If M is
//! beyond P, durable bytes are gone; no crash causes that, so opening fails. Otherwise nothing behind P was ever
//! acknowledged, and it is a torn tail.
//!
//! A scan writes nothing; `recover` acts on its result.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::format::{Checkpoint, FRAMES_START, Fault, FooterState, Frame, Kind, Position};
use crate::format::{SlotState, first_frame, read_frame_from};
use crate::index::Sealed;
use crate::segment::{Segment, Surveyed, Window};
use crate::state::State;
use crate::{Damage, EntryId, Error, Lsn, SegmentId};

mod tail;
use tail::TailSearch;
pub(crate) use tail::TornBytes;

/// The contents of a log.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) state: State,
    /// P: the end of the last complete batch.
    pub(crate) end: Position,
    /// M: the position known to have been durable; at most `end`.
    pub(crate) proven: Lsn,
    /// The segments up to P, oldest first, and where the frames of each end.
    pub(crate) ends: Vec<(Arc<Segment>, u32)>,
    /// Sealed segments that lack a footer, or a slot that names a later segment.
    pub(crate) unfinished: Vec<Sealed>,
    /// Segments whose footer is damaged or contradicts the frames.
    pub(crate) damaged_footers: Vec<SegmentId>,
    /// The segments behind P: prepared ones, which may hold pieces of the torn tail.
    pub(crate) ready: Vec<Arc<Segment>>,
    /// The torn tail.
    pub(crate) torn_bytes: Vec<TornBytes>,
}

/// How a log is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ScanMode {
    /// The caller holds the log's lock. Reads valid footers instead of frames.
    Footers,
    /// Reads every byte. If the caller holds no lock, a writer may be at work.
    Everything,
}

/// Reads a log; `segments` must be all of its segments.
pub(crate) fn scan(segments: &[Surveyed], mode: ScanMode) -> Result<Scan, Error> {
    let mut window = Window::default();
    let mut walk = Walk::new(segments, mode);
    let mut rest = segments;
    while let [surveyed, later @ ..] = rest
        && walk.may_continue
    {
        walk.segment(surveyed, later.first(), &mut window)?;
        rest = later;
    }

    walk.check_footers(segments)?;
    walk.search_tail(segments, &mut window)?;
    walk.verdict(segments)
}

/// The state of the walk along the frames, and the faults that ended it.
struct Walk {
    scan: Scan,
    mode: ScanMode,
    /// Checksums that the mark slots name, by the position they name.
    marks: BTreeMap<Lsn, u32>,
    /// The footers that sealed segments should have, computed from their frames.
    sealed: Vec<Sealed>,
    /// Where reading stopped in the last segment of the log, and where the next one failed to continue it.
    faults: Vec<Fault>,
    /// Whether the next segment may continue the log. It may not after an incomplete batch.
    may_continue: bool,
    first_after: Option<EntryId>,
}

/// The first frame of a segment: a checkpoint.
struct Head {
    prev: u32,
    checkpoint: Checkpoint,
}

impl Head {
    fn of(segment: &Segment, bytes: &[u8]) -> Option<Self> {
        let frame = read_frame_from(bytes, segment.key, first_frame(segment.id)).ok()?;
        let whole = frame.known() == Some(Kind::Checkpoint) && !frame.more();
        let checkpoint = frame.checkpoint().filter(|_| whole)?;
        Some(Self { prev: frame.prev, checkpoint })
    }
}

impl Walk {
    fn new(segments: &[Surveyed], mode: ScanMode) -> Self {
        let slots =
            segments.iter().flat_map(|surveyed| &surveyed.slots).filter_map(SlotState::valid);
        let marks: BTreeMap<_, _> =
            slots.map(|slot| (slot.durable.lsn, slot.durable.chain)).collect();

        let scan = Scan {
            state: State::default(),
            end: Position::default(),
            proven: marks.last_key_value().map_or(Lsn::default(), |(lsn, _)| *lsn),
            ends: Vec::new(),
            unfinished: Vec::new(),
            damaged_footers: Vec::new(),
            ready: Vec::new(),
            torn_bytes: Vec::new(),
        };
        Self {
            scan,
            mode,
            marks,
            sealed: Vec::new(),
            faults: Vec::new(),
            may_continue: true,
            first_after: None,
        }
    }

    fn segment(
        &mut self,
        surveyed: &Surveyed,
        next: Option<&Surveyed>,
        window: &mut Window,
    ) -> Result<(), Error> {
        let may_skip =
            self.mode == ScanMode::Footers && matches!(surveyed.footer, FooterState::Valid(_));
        let head = match next.filter(|_| may_skip) {
            Some(next) => Head::of(&next.segment, window.head(&next.segment)?),
            None => None,
        };

        let mut is_skipped = false;
        if let Some(head) = head {
            self.read_frames(surveyed, window.head(&surveyed.segment)?)?;
            is_skipped = self.skip_by_footer(surveyed, window, &head)?;
        }
        let (fault, inside_batch) =
            if is_skipped { (None, false) } else { self.read_all_frames(surveyed, window)? };

        let extends_log = self.scan.end.lsn.segment() == surveyed.segment.id;
        if extends_log {
            self.scan.ends.push((surveyed.segment.clone(), self.scan.end.lsn.offset()));
            self.faults.clear();
        }
        self.faults.extend(fault);
        self.may_continue = extends_log && !inside_batch;
        Ok(())
    }

    /// The offset in `segment` at which the next batch is expected.
    fn next_offset(&self, segment: &Segment) -> u32 {
        let end = self.scan.end.lsn;
        if end.segment() == segment.id { end.offset() } else { FRAMES_START }
    }

    /// Calls [`read_frames`](Self::read_frames) for one piece after the other, until the frames end.
    fn read_all_frames(
        &mut self,
        surveyed: &Surveyed,
        window: &mut Window,
    ) -> Result<(Option<Fault>, bool), Error> {
        let segment = &surveyed.segment;
        loop {
            let start = self.next_offset(segment);
            let bytes = window.batches(segment, start..segment.size)?;
            let ended = self.read_frames(surveyed, bytes)?;
            if bytes.is_empty() || self.next_offset(segment) < start + bytes.len() as u32 {
                return Ok(ended);
            }
        }
    }

    /// Follows the frames in `bytes`, which begin at the [next offset](Self::next_offset), and takes over the complete
    /// batches. Returns where and why the frames end, and whether that is inside a batch.
    ///
    /// `repair::diagnose` follows the same chain, so a change of these rules must be made there too. Its test
    /// `a_start_and_the_diagnosis_agree` compares the two.
    fn read_frames(
        &mut self,
        surveyed: &Surveyed,
        bytes: &[u8],
    ) -> Result<(Option<Fault>, bool), Error> {
        let segment = &surveyed.segment;
        let oldest = self.scan.ends.is_empty();
        let start = self.next_offset(segment);
        let mut at = start;
        let mut chain = self.scan.end.chain;
        let mut batch: Vec<(Kind, Frame<'_>)> = Vec::new();
        loop {
            let rest = &bytes[(at - start) as usize..];
            let frame = match read_frame_from(rest, segment.key, Lsn::new(segment.id, at)) {
                Ok(frame) => frame,
                Err(fault) if oldest && at == FRAMES_START => {
                    // The first frame was durable before the segment got its name.
                    return Err(Error::corrupt(segment.id, fault.at.offset(), fault.damage));
                }
                Err(fault) => return Ok((Some(fault), !batch.is_empty())),
            };
            let kind = frame.require_known()?;

            if at == FRAMES_START && oldest {
                let checkpoint = frame.checkpoint().filter(|_| kind == Kind::Checkpoint);
                self.scan.state.begin(&checkpoint.ok_or_else(|| contradiction(&frame))?);
            } else if frame.prev != chain {
                let damage = Damage::Chain { expected: chain, found: frame.prev };
                return Ok((Some(Fault { at: frame.lsn, damage }), !batch.is_empty()));
            }
            if (at == FRAMES_START) != (kind == Kind::Checkpoint) {
                return Err(contradiction(&frame));
            }

            self.scan.proven = self.scan.proven.max(frame.mark);
            at = frame.end().offset();
            chain = frame.crc;
            batch.push((kind, frame));
            if !frame.more() {
                self.replay_batch(segment, &batch, &frame)?;
                batch.clear();
            }
        }
    }

    /// Extends the log by a complete batch, whose last frame is `closing`.
    fn replay_batch(
        &mut self,
        segment: &Arc<Segment>,
        batch: &[(Kind, Frame<'_>)],
        closing: &Frame<'_>,
    ) -> Result<(), Error> {
        let state = &mut self.scan.state;
        for (kind, frame) in batch {
            state.replay(*kind, frame).map_err(|_| contradiction(closing))?;
            if *kind == Kind::Checkpoint {
                let Position { lsn, chain, .. } = self.scan.end;
                self.sealed.extend(state.index.seal_segment(lsn.offset(), chain));
                state.index.begin_segment(segment.clone());
            }
        }

        let chain = closing.crc;
        self.scan.end = Position { lsn: closing.end(), chain, last: state.index.last_id() };

        let marked = self.marks.remove(&closing.end());
        if let Some(expected) = marked.filter(|marked| *marked != chain) {
            let damage = Damage::Mark { expected, found: chain };
            return Err(Error::corrupt(segment.id, closing.lsn.offset(), damage));
        }
        Ok(())
    }

    /// Skips the frames of a segment: its footer has their effect on the index, and the `head` of the next segment has
    /// the rest. Returns whether footer, head and log agree; if not, the frames must be read.
    fn skip_by_footer(
        &mut self,
        surveyed: &Surveyed,
        window: &mut Window,
        head: &Head,
    ) -> Result<bool, Error> {
        let segment = &surveyed.segment;
        let state = &mut self.scan.state;
        let FooterState::Valid(trailer) = &surveyed.footer else { return Ok(false) };
        if self.scan.end.lsn.segment() != segment.id {
            return Ok(false); // the segment's checkpoint does not continue the log
        }

        let footer = window.all(segment, trailer.table()..segment.size)?;
        let Some(terms) = trailer.terms(footer, segment.key, segment.id) else { return Ok(false) };
        let end = Lsn::new(segment.id, trailer.end);

        // Marks that name the end of the frames are compared with the footer. Marks inside the segment cannot be
        // compared.
        let mut named = self.marks.range(end..Lsn::new(segment.id, u32::MAX));
        let slots_agree = named.all(|(lsn, chain)| (*lsn, *chain) == (end, trailer.chain));
        let Some(last) = trailer.last(state.index.last_id(), &terms) else { return Ok(false) };
        let next_continues = last == head.checkpoint.last() && head.prev == trailer.chain;
        if !slots_agree || !next_continues || end < self.scan.end.lsn {
            return Ok(false);
        }

        state.adopt(trailer, &terms, &head.checkpoint);
        self.scan.end = Position { lsn: end, chain: trailer.chain, last };
        self.marks.retain(|lsn, _| lsn.segment() != segment.id || *lsn > end);
        Ok(true)
    }

    /// Compares the footers on disk with those computed from the frames.
    fn check_footers(&mut self, segments: &[Surveyed]) -> Result<(), Error> {
        let scan = &mut self.scan;
        for sealed in self.sealed.drain(..) {
            let Sealed { segment, footer } = &sealed;
            let on_disk = segments.iter().find(|surveyed| surveyed.segment.id == segment.id);
            let found = on_disk.map_or(FooterState::Missing, |surveyed| surveyed.footer);
            if let Some(footer) = footer
                && let Some((at, expected)) = footer.encode(segment.key, segment.id, segment.size)
                && found != FooterState::Missing
            {
                let mut bytes = vec![0; expected.len()];
                segment.read(&mut bytes, at)?;
                if bytes == expected {
                    scan.state.index.footer_written(segment.id);
                    continue;
                }

                // Each footer is synced before the next one is written, so a crash can tear only the last one.
                let mut later = segments.iter().filter(|surveyed| surveyed.segment.id > segment.id);
                if later.any(|surveyed| surveyed.footer != FooterState::Missing) {
                    scan.damaged_footers.push(segment.id);
                }
            }
            scan.unfinished.push(sealed);
        }

        // A footer and a slot are written together, and a crash may keep only one of them.
        let last = scan.end.lsn.segment();
        let finished = scan.unfinished.len();
        for (segment, _) in scan.ends.iter().filter(|(segment, _)| segment.id < last) {
            let known =
                scan.unfinished[..finished].iter().any(|sealed| sealed.segment.id == segment.id);
            if !known && segment.slot_mark().segment() <= segment.id {
                scan.unfinished.push(Sealed { segment: segment.clone(), footer: None });
            }
        }
        scan.unfinished.sort_unstable_by_key(|sealed| sealed.segment.id);
        Ok(())
    }

    /// Searches behind P for marks and for the torn tail. If the log was closed at P, and the caller excludes writers,
    /// there is nothing to search.
    fn search_tail(&mut self, segments: &[Surveyed], window: &mut Window) -> Result<(), Error> {
        let end = self.scan.end;
        let beyond = segments.iter().filter(|surveyed| surveyed.segment.id > end.lsn.segment());
        self.scan.ready = beyond.map(|surveyed| surveyed.segment.clone()).collect();

        let from = segments.iter().position(|surveyed| surveyed.segment.id == end.lsn.segment());
        let rest = &segments[from.unwrap_or(0)..];
        let closed = self.mode == ScanMode::Footers
            && rest.first().is_some_and(|surveyed| surveyed.closed_at(end.lsn));
        if closed && self.scan.proven <= end.lsn {
            return Ok(());
        }

        let mut tail = TailSearch::new(self.faults.first().map_or(end.lsn, |fault| fault.at));
        for surveyed in rest {
            let segment = &surveyed.segment;
            let range = match &surveyed.footer {
                _ if segment.id > end.lsn.segment() => FRAMES_START..segment.size,
                // The next segment is lost; skip the footer of this one.
                FooterState::Valid(trailer)
                    if trailer.end == end.lsn.offset() && trailer.chain == end.chain =>
                {
                    trailer.end..trailer.table()
                }
                _ => end.lsn.offset()..segment.size,
            };
            tail.search(segment, range, window)?;
        }

        self.scan.proven = self.scan.proven.max(tail.mark);
        self.scan.torn_bytes = tail.torn_bytes;
        self.first_after = tail.first_after;
        Ok(())
    }

    /// Decides between damage, which is an error, and a log that is whole or has a torn tail.
    fn verdict(mut self, segments: &[Surveyed]) -> Result<Scan, Error> {
        let Scan { end, proven, .. } = self.scan;
        if proven > end.lsn {
            return Err(self.damage(segments));
        }

        // Marks at or before P that name no frame's end prove damage, unless they lie before the oldest segment.
        let start = segments.first().map_or(Lsn::default(), |first| first_frame(first.segment.id));
        if let Some((lsn, expected)) = self.marks.range(start..).next() {
            let damage = Damage::Mark { expected: *expected, found: 0 };
            return Err(Error::corrupt(lsn.segment(), lsn.offset(), damage));
        }

        if !self.scan.state.finish_replay() {
            let oldest = start.segment();
            let missing = SegmentId(oldest.0.saturating_sub(1).max(1));
            return Err(Error::corrupt(missing, 0_u64, Damage::Missing));
        }
        Ok(self.scan)
    }

    /// Durable bytes do not read back: the error names their position.
    fn damage(&self, segments: &[Surveyed]) -> Error {
        let Scan { end, proven, .. } = self.scan;
        let last_segment = segments.last().map_or(SegmentId(0), |surveyed| surveyed.segment.id);
        // If the segment ends in zeros and the proof is in a later one, that later segment fails to continue the log.
        let ended = self.scan.torn_bytes.iter().all(|part| part.segment.id != end.lsn.segment());
        let later = ended && proven.segment() > end.lsn.segment();
        let fault = match &self.faults[..] {
            [_, next, ..] if later => *next,
            [_] if later && proven.segment() > last_segment => {
                let missing = SegmentId(last_segment.0.saturating_add(1));
                Fault { at: Lsn::new(missing, 0), damage: Damage::Missing }
            }
            [first, ..] => *first,
            [] => Fault { at: end.lsn, damage: Damage::Incomplete },
        };

        Error::Corrupt {
            segment: fault.at.segment(),
            offset: u64::from(fault.at.offset()),
            damage: fault.damage,
            last_good: Some(end.last).filter(|last| last.index > 0),
            first_after: self.first_after,
            proven,
        }
    }
}

fn contradiction(frame: &Frame<'_>) -> Error {
    Error::corrupt(frame.lsn.segment(), frame.lsn.offset(), Damage::Contradiction)
}
