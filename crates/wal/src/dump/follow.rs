//! Follows a log while another process or thread writes it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use super::Record;
use crate::format::{Fault, first_frame, read_frame_from};
use crate::segment::{Files, Listing, Segment, Surveyed, open};
use crate::vfs::Vfs;
use crate::{Damage, Error, Lsn, SegmentId};

/// Reads the batches of a log as they are written, from the oldest segment on.
///
/// It takes no lock, writes nothing and starts no thread. Get one from [`Options::follow`](crate::Options::follow),
/// call [`poll`](Self::poll) until it returns [`FollowEvent::Nothing`], and poll again later.
///
/// The reader keeps up when the writer rolls to a new segment, releases segments, or is killed and started again. The
/// batches that it returns have been written, but may not be durable yet.
#[derive(Debug)]
pub struct Follow {
    files: Arc<Files>,
    dir: PathBuf,
    /// Where the next batch begins.
    at: Lsn,
    /// The checksum of the last frame shown; `None` at the beginning, and after segments were missed.
    chain: Option<u32>,
    /// The segment being read. Opened again each time it has nothing new, because a recovery replaces files.
    current: Option<Surveyed>,
    /// Whether that segment's header was shown.
    header_shown: bool,
    /// Bytes read ahead, and their position.
    read_ahead: (Lsn, Bytes),
}

/// What [`Follow::poll`] found.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FollowEvent {
    /// The header of the next segment.
    Segment(Record),
    /// The next whole batch, in one record or several.
    Batch(Vec<Record>),
    /// Segments were released before they were read. Reading continues at `to`; the batches in between are not shown.
    Missed {
        /// Where the next batch would have begun.
        from: Lsn,
        /// Where reading continues.
        to: Lsn,
    },
    /// Nothing was written since the last call.
    Nothing,
}

/// Bytes read at once, unless a frame is longer.
const READ_AHEAD: u32 = 64 << 10;

impl Follow {
    pub(crate) fn open(files: Arc<Files>, dir: &Path) -> Result<Self, Error> {
        let at = first_frame(oldest(&*files.vfs, dir)?);
        let read_ahead = (Lsn::default(), Bytes::new());
        Ok(Self {
            files,
            dir: dir.into(),
            at,
            chain: None,
            current: None,
            header_shown: false,
            read_ahead,
        })
    }

    /// Returns the next batch or header, or [`FollowEvent::Nothing`]. Never waits.
    ///
    /// # Errors
    /// [`Error::Corrupt`] where a frame is invalid and later frames are valid; [`Error::NotFound`] if the log is gone;
    /// [`Error::UnknownVersion`], [`Error::Io`]. Polling after an error tries the same position again.
    pub fn poll(&mut self) -> Result<FollowEvent, Error> {
        let surveyed = match self.current.take() {
            Some(surveyed) => surveyed,
            None => match self.segment(self.at.segment())? {
                Some(surveyed) => surveyed,
                None => return self.skip_to_oldest(),
            },
        };
        if let Some(batch) = self.batch(&surveyed.segment)? {
            return Ok(self.show_header_or_batch(surveyed, batch));
        }

        // Check for a batch before looking for the next segment: once that one has begun, this one is complete.
        let Some(next) = self.at.segment().next() else { return Ok(FollowEvent::Nothing) };
        let Some(successor) = self.segment(next)? else { return Ok(FollowEvent::Nothing) };
        let Some(first) = self.frame(&successor.segment, first_frame(next))? else {
            return Ok(FollowEvent::Nothing); // the segment is prepared and holds no frame
        };
        if self.chain == Some(first.prev) {
            self.at = first_frame(next);
            self.header_shown = false;
            let event = self.show_header(&successor);
            self.current = Some(successor);
            return Ok(event);
        }

        let Some(surveyed) = self.segment(self.at.segment())? else { return self.skip_to_oldest() };
        let Some(batch) = self.batch(&surveyed.segment)? else {
            let Fault { at, damage } = self.fault(&surveyed.segment)?;
            return Err(Error::corrupt(at.segment(), at.offset(), damage));
        };
        Ok(self.show_header_or_batch(surveyed, batch))
    }

    /// Shows the segment's header first, and `batch` if that was done. The next poll continues in this segment.
    fn show_header_or_batch(
        &mut self,
        surveyed: Surveyed,
        batch: Vec<LinkedRecord>,
    ) -> FollowEvent {
        let event =
            if self.header_shown { self.show_batch(batch) } else { self.show_header(&surveyed) };
        self.current = Some(surveyed);
        event
    }

    fn show_header(&mut self, surveyed: &Surveyed) -> FollowEvent {
        self.header_shown = true;
        FollowEvent::Segment(Record::of_segment(surveyed))
    }

    fn show_batch(&mut self, batch: Vec<LinkedRecord>) -> FollowEvent {
        if let Some(last) = batch.last() {
            self.at = last.end;
            self.chain = Some(last.crc);
        }
        FollowEvent::Batch(batch.into_iter().map(|found| found.record).collect())
    }

    /// The segment being read is gone: continues with the oldest one.
    fn skip_to_oldest(&mut self) -> Result<FollowEvent, Error> {
        let from = self.at;
        let to = first_frame(oldest(&*self.files.vfs, &self.dir)?);
        if to < from {
            return Err(Error::corrupt(from.segment(), 0_u64, Damage::Missing));
        }

        self.at = to;
        self.chain = None;
        self.header_shown = false;
        Ok(FollowEvent::Missed { from, to })
    }

    /// Opens a segment; `None` if it does not exist.
    fn segment(&self, id: SegmentId) -> Result<Option<Surveyed>, Error> {
        match open(&self.files, &self.dir, id) {
            Err(Error::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            opened => opened.map(Some),
        }
    }

    /// The batch that begins at `at`, if it is complete.
    fn batch(&mut self, segment: &Segment) -> Result<Option<Vec<LinkedRecord>>, Error> {
        let mut batch = Vec::new();
        let mut at = self.at;
        let mut chain = self.chain;
        loop {
            let Some(found) = self.frame(segment, at)? else { return Ok(None) };
            if chain.is_some_and(|chain| chain != found.prev) {
                return Ok(None);
            }

            at = found.end;
            chain = Some(found.crc);
            let more = found.record.more;
            batch.push(found);
            if !more {
                return Ok(Some(batch));
            }
        }
    }

    /// The frame at `at`, if it is complete.
    fn frame(&mut self, segment: &Segment, at: Lsn) -> Result<Option<LinkedRecord>, Error> {
        let (start, buffered) = &self.read_ahead;
        let ahead = at.bits().checked_sub(start.bits());
        if let Some(ahead) = ahead.filter(|ahead| *ahead < buffered.len() as u64) {
            let rest = buffered.slice(ahead as usize..);
            if let Ok(found) = LinkedRecord::read(&rest, segment, at) {
                return Ok(Some(found));
            }
        }

        let left = segment.size.saturating_sub(at.offset());
        let mut len = READ_AHEAD.min(left);
        loop {
            let mut bytes = vec![0; len as usize];
            segment.read(&mut bytes, at.offset())?;
            let bytes = Bytes::from(bytes);
            match LinkedRecord::read(&bytes, segment, at) {
                Ok(found) => {
                    self.read_ahead = (at, bytes);
                    return Ok(Some(found));
                }
                // The header is whole, and the body extends beyond the bytes read ahead.
                Err(Fault { damage: Damage::Bounds { found }, at: position })
                    if position == at && len < left && found > len / 2 =>
                {
                    len = left.min(found.saturating_add(READ_AHEAD));
                }
                Err(_) => return Ok(None),
            }
        }
    }

    /// Why no batch can be read here.
    fn fault(&self, segment: &Segment) -> Result<Fault, Error> {
        let mut at = self.at;
        let mut bytes = vec![0; segment.size.saturating_sub(at.offset()) as usize];
        segment.read(&mut bytes, at.offset())?;

        let mut chain = self.chain;
        loop {
            let passed = (at.offset() - self.at.offset()) as usize;
            let rest = &bytes[passed.min(bytes.len())..];
            let frame = match read_frame_from(rest, segment.key, at) {
                Ok(frame) => frame,
                Err(fault) => return Ok(fault),
            };
            if let Some(expected) = chain.filter(|chain| *chain != frame.prev) {
                let damage = Damage::Chain { expected, found: frame.prev };
                return Ok(Fault { at, damage });
            }
            at = frame.end();
            chain = Some(frame.crc);
        }
    }
}

/// A frame that was read, and the checksums that link it to its neighbours.
#[derive(Debug)]
struct LinkedRecord {
    record: Record,
    end: Lsn,
    prev: u32,
    crc: u32,
}

impl LinkedRecord {
    fn read(bytes: &Bytes, segment: &Segment, at: Lsn) -> Result<Self, Fault> {
        let frame = read_frame_from(bytes, segment.key, at)?;
        let record = Record::of_frame(&frame, bytes);
        Ok(Self { record, end: frame.end(), prev: frame.prev, crc: frame.crc })
    }
}

/// The oldest segment on disk.
fn oldest(vfs: &dyn Vfs, dir: &Path) -> Result<SegmentId, Error> {
    let listing = Listing::read(vfs, dir)?;
    let oldest = listing.and_then(|listing| listing.segments.first().copied());
    oldest.ok_or_else(|| Error::NotFound { dir: dir.into() })
}
