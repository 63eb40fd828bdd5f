//! A log opened for reading only, for tools: no lock, no write, no repair (W7).

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use crate::index::Piece;
use crate::recover::Recovery;
use crate::scan::{Scan, ScanMode, scan};
use crate::segment::{Listing, survey};
use crate::state::State;
use crate::vfs::Access;
use crate::{Entry, Error, HardState, Lsn, Options, SnapshotMark, read};

/// A complete, checked log as it was when it was opened. Entries appended later do not appear.
///
/// Get one from [`Options::open_read_only`](crate::Options::open_read_only). It need not be closed. It keeps only the
/// newest 32 segments open, so reading an older one fails if a writer has released it since.
#[derive(Debug)]
pub struct ReadOnly {
    state: State,
    recovery: Recovery,
    log_id: u64,
    end: Lsn,
    proven: Lsn,
    segments: Vec<SegmentReport>,
}

/// One segment of a checked log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SegmentReport {
    /// The number of the segment.
    pub segment: crate::SegmentId,
    /// The length of its file.
    pub bytes: u64,
    /// Where the frames end; `None` if the segment is only prepared.
    pub end: Option<u64>,
    /// The length of the footer at the end of the file; `None` if it has no valid one.
    pub footer: Option<u64>,
}

/// How often a log is read again if a writer changes it meanwhile.
const TRIES: usize = 10;

impl ReadOnly {
    pub(crate) fn open(options: &Options, dir: &Path) -> Result<Self, Error> {
        let mut before = None;
        for _ in 0..TRIES {
            let error = match Self::try_open(options, dir) {
                Ok(log) => return Ok(log),
                Err(error) => error,
            };

            // A writer may append, roll or release between two reads, which then contradict each other. Real damage is
            // found at the same position again.
            let position = match &error {
                Error::Corrupt { segment, offset, damage, .. } => {
                    Some((*segment, *offset, Some(*damage)))
                }
                Error::Io { source, .. } if source.kind() == io::ErrorKind::NotFound => None,
                _ => return Err(error),
            };
            if position.is_some() && position == before {
                return Err(error);
            }
            before = position;
        }
        Self::try_open(options, dir)
    }

    fn try_open(options: &Options, dir: &Path) -> Result<Self, Error> {
        let listing = Listing::read(&**options.files(), dir)?.unwrap_or_default();
        if listing.segments.is_empty() {
            return Err(Error::NotFound { dir: dir.into() });
        }
        Self::read(options, dir, &listing)
    }

    /// Reads the log that consists of the segments in `listing`.
    pub(crate) fn read(options: &Options, dir: &Path, listing: &Listing) -> Result<Self, Error> {
        let surveyed = survey(&options.segment_files(Access::Read), dir, &listing.segments)?;
        let scan = scan(&surveyed, ScanMode::Everything)?;
        let recovery = Recovery::of(&surveyed, listing, &scan);
        let Scan { state, end, proven, ends, ready, .. } = scan;

        let log_id = surveyed.first().map_or(0, |one| one.segment.key.0);
        let live = ends.iter().map(|(segment, end)| (segment, Some(u64::from(*end))));
        let prepared = ready.iter().map(|segment| (segment, None));
        let segments = live
            .chain(prepared)
            .map(|(segment, end)| {
                let footer = state.index.footer_len(segment.id);
                SegmentReport { segment: segment.id, bytes: segment.size.into(), end, footer }
            })
            .collect();
        Ok(Self { state, recovery, log_id, end: end.lsn, proven, segments })
    }

    /// The owner's metadata. See [`Wal::metadata`](crate::Wal::metadata).
    #[must_use]
    pub fn metadata(&self) -> Bytes {
        self.state.metadata.clone()
    }

    /// The latest hard state.
    #[must_use]
    pub fn hard_state(&self) -> HardState {
        self.state.hard_state
    }

    /// The newest snapshot mark.
    #[must_use]
    pub fn snapshot(&self) -> Option<SnapshotMark> {
        self.state.mark.clone()
    }

    /// The index of the first entry that can be read; one more than the last index if the log is empty.
    #[must_use]
    pub fn first_index(&self) -> u64 {
        self.state.index.first()
    }

    /// The index of the last entry.
    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.state.index.last()
    }

    /// The term of an entry. See [`Wal::term`](crate::Wal::term).
    ///
    /// # Errors
    /// [`Error::OutOfRange`].
    pub fn term(&self, index: u64) -> Result<u64, Error> {
        self.state.term(index)
    }

    /// The entry at `index`.
    ///
    /// # Errors
    /// [`Error::OutOfRange`], [`Error::Corrupt`] if it was damaged since, [`Error::Io`].
    pub fn entry(&self, index: u64) -> Result<Entry, Error> {
        read::entry(index, |range, entry_offsets| self.piece(range, entry_offsets))
    }

    /// The entries of `range`, up to `max_bytes` of payload but at least one.
    ///
    /// # Errors
    /// As [`entry`](Self::entry).
    pub fn entries(&self, range: Range<u64>, max_bytes: u64) -> Result<Vec<Entry>, Error> {
        self.state.check_range(&range)?;
        read::entries(range, max_bytes, |range, entry_offsets| self.piece(range, entry_offsets))
    }

    fn piece(&self, range: Range<u64>, entry_offsets: &mut [u32]) -> Result<Piece, Error> {
        let may_map = true;
        let piece = self.state.index.piece(range.start, range.end, entry_offsets, may_map)?;
        piece.ok_or_else(|| self.state.out_of_range(range.start))
    }

    /// What opening the log for writing would find and repair. `rewritten` is 0, and no torn tail has copies, because
    /// nothing was changed. While another process writes the log, a torn tail may be a batch in flight.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// The log's identity.
    #[must_use]
    pub fn log_id(&self) -> u64 {
        self.log_id
    }

    /// Where the last complete batch ends.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.end
    }

    /// Everything before this position is known to have been durable. Damage before it is an error, and never cut off.
    #[must_use]
    pub fn proven(&self) -> Lsn {
        self.proven
    }

    /// The files, oldest first.
    #[must_use]
    pub fn segments(&self) -> &[SegmentReport] {
        &self.segments
    }
}
