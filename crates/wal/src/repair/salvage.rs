//! Lists every record of a damaged log that reads back, and the gaps between them. `replay` decides what they mean.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use super::damaged_files::DamagedFiles;
use super::owner::{Owner, named_snapshot};
use crate::format::{
    ChecksumKey, FRAME_HEADER, FRAMES_START, FooterState, Frame, HeaderSearch, Kind, Trailer,
    entry_len, is_zero, read_entry, read_frame, read_frame_header, u64_at,
};
use crate::{EntryId, Error, HardState, Lsn, SegmentId, SnapshotMark};

/// The search for an entry checksums at most this multiple of the bytes that it searches (W8).
const SEARCH_EFFORT: u64 = 64;

/// Where an intact entry is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) id: EntryId,
    pub(super) lsn: Lsn,
    /// The length with header and padding.
    pub(super) len: u32,
}

impl Place {
    pub(super) fn end(&self) -> Lsn {
        self.lsn.plus(self.len as usize)
    }
}

/// What stands at one place of a damaged log. A value is `None` if only the header of its frame reads back.
pub(super) enum Record {
    Metadata(Option<Bytes>),
    HardState(Option<HardState>),
    Entry(Place),
    /// The body of a frame with the entries `first` to `last`, of which some are damaged.
    DamagedEntries {
        first: u64,
        last: u64,
        body: Range<Lsn>,
    },
    /// The log ended with this entry, as a checkpoint, a truncation or a mark slot says.
    End {
        index: u64,
        term: Option<u64>,
    },
    /// A snapshot mark.
    Mark {
        index: u64,
        installs: bool,
    },
    /// Bytes without a valid frame header, which may have held any records.
    Gap(Range<Lsn>),
}

/// All that can be read of a log, without a torn tail.
#[derive(Default)]
pub(super) struct Salvage {
    pub(super) records: Vec<Record>,
    /// The snapshot marks that read back, by the number of their record.
    pub(super) marks: BTreeMap<usize, SnapshotMark>,
    pub(super) owner: Owner,
    /// How far the log is proven to have been durable.
    pub(super) proven: Lsn,
    /// The end of the last frame, and its checksum.
    end: Lsn,
    chain: Option<u32>,
    /// The same for the newest sealed segment, from its footer.
    sealed: Option<(Lsn, u32)>,
    /// The end of the last batch, and the number of records up to there.
    batch_end: (Lsn, usize),
    /// The `batch_end` before each fault. A torn tail begins at one of them.
    faults: Vec<(Lsn, usize)>,
}

impl Salvage {
    pub(super) fn read(damaged_files: &DamagedFiles<'_>) -> Result<Self, Error> {
        let slots: BTreeMap<_, _> = damaged_files.durable().map(|at| (at.lsn, at.chain)).collect();
        let newest = damaged_files.durable().max_by_key(|at| at.lsn).unwrap_or_default();
        let mut salvage = Self { proven: newest.lsn, ..Self::default() };
        for &id in damaged_files.ids {
            salvage.segment(damaged_files, id, &slots)?;
        }

        let end = salvage.drop_torn_tail();
        if newest.lsn == end {
            salvage.ends_with(newest.last);
        }
        if damaged_files.may_lack_marks(end, salvage.proven) {
            salvage.records.push(Record::Gap(end..end));
        }
        Ok(salvage)
    }

    /// The newest metadata that reads back.
    pub(super) fn metadata(&self) -> Option<&Bytes> {
        self.records.iter().rev().find_map(|record| match record {
            Record::Metadata(metadata) => metadata.as_ref(),
            _ => None,
        })
    }

    /// The indexes at which the log has recorded a snapshot, even if the rest of that record is damaged.
    pub(super) fn marked(&self) -> impl Iterator<Item = u64> {
        self.records.iter().filter_map(|record| match record {
            Record::Mark { index, .. } => Some(*index),
            _ => None,
        })
    }

    fn segment(
        &mut self,
        damaged_files: &DamagedFiles<'_>,
        id: SegmentId,
        slots: &BTreeMap<Lsn, u32>,
    ) -> Result<(), Error> {
        let bytes = damaged_files.read(Lsn::new(id, 0), u32::MAX)?;
        let key = damaged_files.key;

        let mut at = FRAMES_START;
        while !is_zero(bytes.get(at as usize..).unwrap_or_default())
            && let Some(header) = HeaderSearch::new(&bytes, key, id, at).next()
        {
            self.proven = self.proven.max(header.mark);
            at = header.lsn.offset();
            let Ok(frame) = read_frame_header(&bytes[at as usize..], key, header.lsn) else {
                break; // the file ends within this frame
            };
            let kind = frame.require_known()?;

            if self.chain != Some(frame.prev) {
                let sealed = self.sealed.filter(|(_, chain)| *chain == frame.prev);
                self.gap_until(sealed.map_or(frame.lsn, |(end, _)| end));
            }

            let is_intact = read_frame(&bytes, key, id, at).is_ok();
            if !is_intact {
                self.faults.push(self.batch_end);
            }
            // If a slot names another checksum for this position, this is not the frame that was durable.
            if slots.get(&frame.end()).is_none_or(|chain| *chain == frame.crc) {
                self.frame(kind, &frame, is_intact);
            }
            at = frame.end().offset();
        }

        let size = bytes.len() as u32;
        let trailer = &bytes[Trailer::offset(size) as usize..];
        if let FooterState::Valid(trailer) = Trailer::decode(trailer, key, id, size) {
            self.sealed = Some((Lsn::new(id, trailer.end), trailer.chain));
        }
        Ok(())
    }

    fn frame(&mut self, kind: Kind, frame: &Frame<'_>, is_intact: bool) {
        let index = frame.first_index;
        let intact = is_intact.then_some(frame);
        match kind {
            // A damaged checkpoint only repeated what the records before it say.
            Kind::Checkpoint => {
                if let Some(checkpoint) = intact.and_then(Frame::checkpoint) {
                    let mark = checkpoint.mark();
                    self.add_metadata(Some(checkpoint.metadata.clone()));
                    self.records.push(Record::HardState(Some(checkpoint.hard_state())));
                    self.add_mark(mark.as_ref().map_or(0, |mark| mark.index), mark, kind);
                    self.ends_with(checkpoint.last());
                }
            }
            Kind::Metadata => self.add_metadata(intact.map(Frame::metadata)),
            Kind::HardState => {
                self.records.push(Record::HardState(intact.and_then(Frame::hard_state)));
            }
            Kind::Entries if is_intact => {
                for (index, (head, bytes)) in (index..u64::MAX).zip(frame.entries()) {
                    let id = EntryId::new(index, head.term);
                    let len = bytes.len() as u32;
                    self.records.push(Record::Entry(Place { id, lsn: head.lsn, len }));
                }
            }
            Kind::Entries => self.records.push(Record::DamagedEntries {
                first: index,
                last: index.saturating_add(frame.n.saturating_sub(1).into()),
                body: frame.lsn.plus(FRAME_HEADER)..frame.end(),
            }),
            Kind::Truncate => {
                let term = intact.and_then(Frame::last_kept).map(|last| last.term);
                self.records.push(Record::End { index, term });
            }
            Kind::Compact | Kind::Install => {
                self.add_mark(index, intact.and_then(Frame::snapshot), kind);
            }
        }

        self.end = frame.end();
        self.chain = Some(frame.crc);
        if !frame.more() {
            self.batch_end = (self.end, self.records.len());
        }
    }

    fn add_metadata(&mut self, metadata: Option<Bytes>) {
        self.owner = metadata.as_deref().map_or(self.owner, Owner::of);
        let named = metadata.as_deref().and_then(named_snapshot);
        self.records.push(Record::Metadata(metadata));
        self.records.extend(named.map(|mark| Record::Mark { index: mark.index, installs: false }));
    }

    fn add_mark(&mut self, index: u64, mark: Option<SnapshotMark>, kind: Kind) {
        self.marks.extend(mark.map(|mark| (self.records.len(), mark)));
        self.records.push(Record::Mark { index, installs: kind == Kind::Install });
    }

    fn ends_with(&mut self, last: EntryId) {
        self.records.push(Record::End { index: last.index, term: Some(last.term) });
    }

    fn gap_until(&mut self, next: Lsn) {
        self.faults.push(self.batch_end);
        self.records.push(Record::Gap(self.end..next));
    }

    /// Ends the records as opening would: at the first fault that was never durable. Returns the end of the log.
    fn drop_torn_tail(&mut self) -> Lsn {
        self.gap_until(self.proven.max(self.end));
        let torn = self.faults.iter().find(|(lsn, _)| *lsn >= self.proven);
        let Some(&(end, records)) = torn else { return self.proven };
        self.records.truncate(records);
        self.marks.split_off(&records);
        end
    }
}

/// The consecutive intact entries from `index` on, among damaged bytes that are expected to begin with `preceding`
/// other entries. An entry's checksum proves its index and its position, so it needs no frame.
pub(super) fn search_entries(
    damaged_files: &DamagedFiles<'_>,
    within: &Range<Lsn>,
    index: u64,
    preceding: u64,
) -> Result<Vec<Place>, Error> {
    let segments = within.start.segment()..=within.end.segment();
    for &id in damaged_files.ids.iter().filter(|id| segments.contains(id)) {
        let from = within.start.max(Lsn::new(id, FRAMES_START));
        let bytes = damaged_files.read(from, within.end.min(Lsn::new(id, u32::MAX)).offset())?;

        let first = offsets(&bytes, preceding)
            .find_map(|at| entry_at(&bytes, from, damaged_files.key, at, index));
        let Some(first) = first else { continue };

        let places = std::iter::successors(Some(first), |place| {
            let at = (place.end().offset() - from.offset()) as usize;
            entry_at(&bytes, from, damaged_files.key, at, place.id.index.checked_add(1)?)
        });
        return Ok(places.collect());
    }
    Ok(Vec::new())
}

/// The entry `index`, if it reads back at offset `at` of `bytes`, which begin at `start`.
fn entry_at(bytes: &[u8], start: Lsn, key: ChecksumKey, at: usize, index: u64) -> Option<Place> {
    let rest = bytes.get(at..)?;
    let lsn = start.plus(at);
    let (term, ..) = read_entry(rest, key, lsn, index).ok()?;
    Some(Place { id: EntryId::new(index, term), lsn, len: entry_len(rest) as u32 })
}

/// Where an entry may begin: where the lengths of the `preceding` ones lead, and then wherever a length fits.
fn offsets(bytes: &[u8], preceding: u64) -> impl Iterator<Item = usize> {
    let expected =
        (0..preceding).try_fold(0, |at, _| Some(at + plausible_len(&bytes[at..])? as usize));
    let fitting =
        (0..bytes.len()).step_by(8).filter_map(move |at| Some((at, plausible_len(&bytes[at..])?)));

    let mut budget = SEARCH_EFFORT * bytes.len() as u64;
    expected.into_iter().chain(fitting.map_while(move |(at, len)| {
        budget = budget.checked_sub(len)?;
        Some(at)
    }))
}

/// The length of the entry that may begin `rest`. `None` if its checksum and length are zero, or it does not fit.
fn plausible_len(rest: &[u8]) -> Option<u64> {
    let len = entry_len(rest);
    (len <= rest.len() as u64 && u64_at(rest, 0) != 0).then_some(len)
}
