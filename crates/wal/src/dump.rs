//! Every record of a log as it stands on disk, for people to read. Overwritten records are shown too.

use std::io;
use std::iter::Peekable;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::vec::IntoIter;

use bytes::Bytes;

use crate::format::{FRAMES_START, Fault, FooterState, HeaderSearch, Trailer, is_zero, read_frame};
use crate::segment::{Files, Listing, Segment, Surveyed, open};
use crate::{Damage, Error, SegmentId};

mod follow;
pub use follow::{Follow, FollowEvent};

mod record;
pub(crate) use record::hex;
pub use record::{Content, MarkSlot, Record};

/// Iterates over the records of a log in the order in which they were written, including those that were overwritten
/// later.
///
/// One segment is in memory at a time, and stays there while one of its entries is held.
///
/// At an invalid frame, the iterator yields one [`Error::Corrupt`] and continues with the next valid frame, in this
/// segment or the next. A dump cannot tell damage from a torn tail, which a crash leaves.
/// [`Options::open_read_only`](crate::Options::open_read_only) can, because it reads the whole log.
#[derive(Debug)]
pub struct Dump {
    files: Arc<Files>,
    dir: PathBuf,
    segments: Peekable<IntoIter<SegmentId>>,
    current: Option<SegmentRecords>,
    /// Whether a segment was shown. After the first one, a missing segment is an error.
    begun: bool,
}

impl Dump {
    pub(crate) fn open(files: Arc<Files>, dir: &Path) -> Result<Self, Error> {
        let segments = Listing::read(&*files.vfs, dir)?.unwrap_or_default().segments;
        if segments.is_empty() {
            return Err(Error::NotFound { dir: dir.into() });
        }

        let segments = segments.into_iter().peekable();
        Ok(Self { files, dir: dir.into(), segments, current: None, begun: false })
    }

    /// Opens the next segment and returns its header; `None` after the last segment.
    fn open_next_segment(&mut self) -> Option<Result<Record, Error>> {
        loop {
            let id = self.segments.next()?;
            let surveyed = match open(&self.files, &self.dir, id) {
                // A live writer released it since the directory was listed.
                Err(Error::Io { source, .. })
                    if source.kind() == io::ErrorKind::NotFound && !self.begun =>
                {
                    continue;
                }
                opened => opened,
            };

            self.begun = true;
            return Some(surveyed.and_then(|surveyed| self.begin_segment(&surveyed)));
        }
    }

    /// Reads a segment, whose records come next. Returns the record of its header.
    fn begin_segment(&mut self, surveyed: &Surveyed) -> Result<Record, Error> {
        let segment = &surveyed.segment;
        let mut bytes = vec![0; segment.size as usize];
        segment.read(&mut bytes, 0)?;

        let footer = match surveyed.footer {
            FooterState::Valid(trailer) => Some(trailer),
            _ => None,
        };
        if let Some(trailer) = &footer {
            bytes.truncate(trailer.table() as usize);
        }

        let next_listed = self.segments.peek();
        let missing = segment.id.next().filter(|next| next_listed.is_some_and(|id| id != next));
        self.current = Some(SegmentRecords {
            segment: segment.clone(),
            bytes: bytes.into(),
            at: FRAMES_START,
            footer,
            missing,
        });
        Ok(Record::of_segment(surveyed))
    }
}

impl Iterator for Dump {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(found) = self.current.as_mut().and_then(SegmentRecords::next) {
            return Some(found);
        }
        self.current = None;
        self.open_next_segment()
    }
}

/// The iteration over one segment.
#[derive(Debug)]
struct SegmentRecords {
    segment: Arc<Segment>,
    /// The bytes of the segment, without its footer.
    bytes: Bytes,
    at: u32,
    footer: Option<Trailer>,
    /// The segment that must follow, if any later one exists.
    missing: Option<SegmentId>,
}

impl Iterator for SegmentRecords {
    type Item = Result<Record, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let Self { segment, bytes, at, footer, missing } = self;
        let Fault { at: position, damage } = match read_frame(bytes, segment.key, segment.id, *at) {
            Ok(frame) => {
                *at = frame.end().offset();
                return Some(Ok(Record::of_frame(&frame, bytes)));
            }
            Err(fault) => fault,
        };

        let rest = bytes.get(*at as usize..).unwrap_or_default();
        // A recycled file has old bytes behind the frames; only frames count there.
        let mut behind = HeaderSearch::new(bytes, segment.key, segment.id, *at);
        let has_ended = is_zero(rest) || (segment.recycled && behind.next().is_none());
        if has_ended {
            if let Some(trailer) = footer.take() {
                return Some(Ok(Record::of_footer(segment, &trailer)));
            }
            let missing = missing.take()?;
            return Some(Err(Error::corrupt(missing, 0_u64, Damage::Missing)));
        }

        // The dump goes on at the next frame that reads back.
        let headers = HeaderSearch::new(bytes, segment.key, segment.id, at.saturating_add(8));
        let next = headers
            .map(|header| header.lsn.offset())
            .find(|offset| read_frame(bytes, segment.key, segment.id, *offset).is_ok());
        *at = next.unwrap_or(segment.size);
        Some(Err(Error::corrupt(segment.id, position.offset(), damage)))
    }
}
