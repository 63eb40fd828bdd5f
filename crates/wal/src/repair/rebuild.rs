//! Chooses the snapshot from which a log is rebuilt, and writes the new segment (W14).

use std::collections::BTreeMap;
use std::io;

use super::damaged_files::{DamagedFiles, MAX_SEGMENT_LEN};
use super::owner::{Owner, is_purge_mark, named_snapshot};
use super::replay::Replay;
use super::salvage::{Place, Salvage};
use super::{Cut, Rebuild, Remedy, Severity};
use crate::format::{BLOCK, Checkpoint, Encoder, FRAME_HEADER, FRAMES_START, Position};
use crate::format::{SegmentHeader, Slot, Staging, checkpoint_len, first_frame, read_entry};
use crate::segment::Segment;
use crate::snapshot::{self, SnapshotId, SnapshotReader};
use crate::vfs::{Access, File, is_eio};
use crate::{Batch, Entry, Error, HardState, SegmentId, SnapshotMark};

/// The most that an entry adds to a footer: its offset, and the beginning of a term.
const FOOTER_PER_ENTRY: u64 = 4 + 16;

/// The remedy that takes the place of `cut`, if that would give up a snapshot.
pub(super) fn instead_of(
    cut: Option<&Cut>,
    damaged_files: &DamagedFiles<'_>,
    intact: Option<&[SnapshotMark]>,
) -> Result<Option<Remedy>, Error> {
    let salvage = Salvage::read(damaged_files)?;
    let newest = salvage.marked().max().unwrap_or(0);
    let in_cut = cut.and_then(|cut| cut.snapshot).map_or(0, |id| id.index);

    let mut choices = Vec::new();
    for mark in snapshots(&salvage, damaged_files, intact)?.into_values().rev() {
        if in_cut >= newest.max(mark.index) {
            break;
        }
        let Some(replay) = Replay::after(mark.id(), &salvage, damaged_files)? else { continue };
        let is_marked = salvage.marked().any(|index| index == mark.index);
        let rebuild = Rebuild::new(mark, replay, &salvage, damaged_files);
        // A snapshot that only the caller names must not turn a possible cut into a refusal.
        if in_cut < newest || rebuild.fits() {
            choices.push(rebuild);
        }
        if is_marked {
            break;
        }
    }

    // The newest snapshot is the best, unless the log never recorded it, and loses nothing with an older one.
    let best = choices.into_iter().min_by_key(|rebuild| rebuild.severity > Severity::Nothing);
    Ok(best.map(|rebuild| {
        let has_owner = salvage.metadata().is_some();
        if has_owner && rebuild.fits() { Remedy::Rebuild(rebuild) } else { Remedy::None }
    }))
}

/// The snapshots from which the log can begin, by index.
fn snapshots(
    salvage: &Salvage,
    damaged_files: &DamagedFiles<'_>,
    intact: Option<&[SnapshotMark]>,
) -> Result<BTreeMap<u64, SnapshotMark>, Error> {
    let named = match salvage.metadata().and_then(|bytes| named_snapshot(bytes)) {
        Some(mark) if has_intact_file(damaged_files, &mark)? => Some(mark),
        _ => None,
    };

    // An adapter cannot open its log at just any mark.
    let given = intact.unwrap_or_default().iter().filter(|mark| match salvage.owner {
        Owner::RaftRs => salvage.marked().any(|index| index == mark.index),
        Owner::Openraft => salvage.metadata().is_some_and(|bytes| is_purge_mark(mark, bytes)),
        Owner::Groups | Owner::Other => true,
    });

    // The log's own marks come last, so that they replace others at their index.
    let all = given.chain(&named).chain(salvage.marks.values());
    let usable = all.filter(|mark| mark.index < u64::MAX && salvage.owner.can_spare(mark, intact));
    Ok(usable.map(|mark| (mark.index, mark.clone())).collect())
}

/// Whether the directory `snap` beside the log has the snapshot of `mark`, and it reads back.
fn has_intact_file(damaged_files: &DamagedFiles<'_>, mark: &SnapshotMark) -> Result<bool, Error> {
    let name = format!("{}.snap", SnapshotId::new(mark.index, mark.term));
    let path = damaged_files.dir.with_file_name("snap").join(name);
    let reader = SnapshotReader::open(&**damaged_files.options.files(), &path);
    match reader.and_then(SnapshotReader::verify) {
        // The file may be intact (W16).
        Err(snapshot::Error::Io { op, path, source }) if is_eio(&source) => {
            Err(Error::Io { op, path, source })
        }
        verified => Ok(verified.is_ok()),
    }
}

impl Rebuild {
    fn new(
        mark: SnapshotMark,
        replay: Replay,
        salvage: &Salvage,
        damaged_files: &DamagedFiles<'_>,
    ) -> Self {
        let last = replay.last();
        let severity = if replay.doubts.is_empty() {
            Severity::Nothing
        } else if replay.committed > last.index {
            Severity::Committed
        } else {
            Severity::Acknowledged
        };

        // One number stays free, so that the log is refused for as long as any old segment is left.
        let used = damaged_files.ids.iter().copied().fold(salvage.proven.segment(), Ord::max);
        Self {
            segment: SegmentId(used.0.saturating_add(2)),
            removed: damaged_files.ids.to_vec(),
            snapshot: mark.id(),
            last,
            hard_state: replay.hard_state,
            lost: (replay.end > last.index).then(|| last.index + 1..=replay.end),
            doubts: replay.doubts.into_iter().collect(),
            severity,
            conf: mark.conf,
            metadata: replay.metadata,
            entries: replay.entries,
        }
    }

    /// The metadata of the new log. With [`Doubt::Metadata`](super::Doubt::Metadata) it may be outdated, so check that
    /// your program can start with it.
    #[must_use]
    pub fn metadata(&self) -> &[u8] {
        &self.metadata
    }

    fn fits(&self) -> bool {
        self.len() <= MAX_SEGMENT_LEN && self.segment.next().is_some()
    }

    fn checkpoint(&self) -> Checkpoint {
        let mark = SnapshotMark::new(self.snapshot.index, self.snapshot.term, self.conf.clone());
        let state = HardState { commit: self.hard_state.commit.min(mark.index), ..self.hard_state };
        Checkpoint::new(self.metadata.clone(), state, self.snapshot, Some(&mark))
    }

    /// The bytes that the new segment needs. One block is for the hard state and the footer's trailer.
    fn len(&self) -> u64 {
        let overhead = FRAME_HEADER as u64 + FOOTER_PER_ENTRY;
        let entries: u64 = self.entries.iter().map(|place| u64::from(place.len) + overhead).sum();
        let rest = u64::from(FRAMES_START + BLOCK) + checkpoint_len(&self.checkpoint());
        (entries + rest).next_multiple_of(BLOCK.into())
    }

    /// Creates the new segment, durably and in one step.
    pub(super) fn write(&self, damaged_files: &DamagedFiles<'_>) -> Result<(), Error> {
        let sizes = damaged_files.found.values().map(|salvaged| salvaged.segment.size);
        let size = sizes.fold(self.len() as u32, Ord::max);
        let header =
            SegmentHeader { log_id: damaged_files.key.0, id: self.segment, size, recycled: false };
        let files = damaged_files.options.segment_files(Access::Read);
        Segment::create_filled(&files, damaged_files.dir, header, |file| {
            self.fill(damaged_files, file)
        })
    }

    fn fill(&self, damaged_files: &DamagedFiles<'_>, file: &dyn File) -> io::Result<()> {
        let mut end = Position { lsn: first_frame(self.segment), chain: 0, last: self.last };
        let mut staging = Staging::default();
        let mut write = |encode: &dyn Fn(&mut Encoder<'_>)| {
            staging.clear();
            // The file gets its name only when it is durable, so each frame can vouch for those before it.
            let at = end.lsn;
            let mut encoder = Encoder::new(&mut staging, damaged_files.key, at, end.chain, at);
            encode(&mut encoder);
            (end.lsn, end.chain) = encoder.end();
            file.write_all_at(staging.whole().unwrap_or_default(), at.offset().into())
        };

        let shares_payloads = false;
        write(&|encoder| encoder.checkpoint(&self.checkpoint()))?;
        for place in &self.entries {
            let entry = [read(damaged_files, place).map_err(io::Error::other)?];
            write(&|encoder| encoder.batch(&Batch::of(&entry), shares_payloads))?;
        }
        write(&|encoder| encoder.batch(&Batch::hard_state(self.hard_state), shares_payloads))?;

        let slot = Slot { counter: 1, durable: end, clean: false };
        file.write_all_at(&slot.encode(damaged_files.key, self.segment), slot.offset().into())
    }
}

/// Reads an entry, and checks it again, because it is about to get a new checksum.
fn read(damaged_files: &DamagedFiles<'_>, place: &Place) -> Result<Entry, Error> {
    let bytes = bytes::Bytes::from(damaged_files.read(place.lsn, place.end().offset())?);
    let (term, kind, payload) = read_entry(&bytes, damaged_files.key, place.lsn, place.id.index)
        .map_err(|fault| Error::corrupt(fault.at.segment(), fault.at.offset(), fault.damage))?;
    Ok(Entry::new(place.id.index, term, kind, bytes.slice(payload)))
}
