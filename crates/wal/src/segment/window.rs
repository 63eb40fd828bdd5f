//! Reads segments with `pread`, a piece at a time. Through a map, an unreadable block would end the process (W16).

use std::ops::Range;

use super::Segment;
use crate::format::{FRAME_HEADER, FRAMES_START, frame_len, read_frame_header};
use crate::{Damage, Error, Lsn};

/// The bytes of a piece, which stay in the processor's cache until they are checked.
const PIECE: u32 = 256 << 10;

/// A buffer for parts of segments. It grows to the largest batch or footer, plus a piece.
#[derive(Debug, Default)]
pub(crate) struct Window {
    buffer: Vec<u8>,
    /// The bytes of the buffer that the current part fills.
    len: usize,
}

impl Window {
    /// All of `range`, which must lie within the segment.
    pub(crate) fn all(&mut self, segment: &Segment, range: Range<u32>) -> Result<&[u8], Error> {
        self.len = 0;
        self.extend(segment, range)?;
        Ok(&self.buffer[..self.len])
    }

    /// The first piece of `range`.
    pub(crate) fn piece(&mut self, segment: &Segment, range: Range<u32>) -> Result<&[u8], Error> {
        self.all(segment, range.start..range.end.min(range.start.saturating_add(PIECE)))
    }

    /// The first frame, by the length in its header, which is not checked yet.
    pub(crate) fn head(&mut self, segment: &Segment) -> Result<&[u8], Error> {
        let len = frame_len(self.all(segment, first_bytes(segment, FRAME_HEADER as u32))?);
        self.all(segment, first_bytes(segment, len))
    }

    /// About a piece of `range`, which begins with a frame. The bytes end with a whole batch, unless they include an
    /// invalid frame header or reach the end of `range`. Only the frames' headers are checked.
    pub(crate) fn batches(&mut self, segment: &Segment, range: Range<u32>) -> Result<&[u8], Error> {
        let piece = self.piece(segment, range.clone())?.len();
        let start = Lsn::new(segment.id, range.start);
        let mut at = 0;
        loop {
            let rest = &self.buffer[at..self.len];
            let needed = match read_frame_header(rest, segment.key, start.plus(at)) {
                Ok(frame) => {
                    at += frame.len();
                    if at >= piece && !frame.more() {
                        return Ok(&self.buffer[..at]);
                    }
                    continue;
                }
                Err(_) if rest.len() < FRAME_HEADER => FRAME_HEADER as u32,
                Err(fault) if matches!(fault.damage, Damage::Bounds { .. }) => frame_len(rest),
                Err(_) => 0,
            };

            let wanted =
                range.start..(range.start + at as u32).saturating_add(needed).min(range.end);
            if wanted.len() <= self.len {
                return Ok(&self.buffer[..self.len]);
            }
            self.extend(segment, wanted)?;
        }
    }

    /// Reads the rest of `range`, whose first bytes the buffer holds.
    fn extend(&mut self, segment: &Segment, range: Range<u32>) -> Result<(), Error> {
        if let Some(more) = range.len().checked_sub(self.buffer.len()) {
            // A batch may exceed the address space that is left, which must not abort the process.
            self.buffer.try_reserve(more).map_err(|error| segment.failed("read", error.into()))?;
            self.buffer.resize(range.len(), 0);
        }
        segment.read(&mut self.buffer[self.len..range.len()], range.start + self.len as u32)?;
        self.len = range.len();
        Ok(())
    }
}

/// The first `len` bytes of a segment's frames, as far as the segment reaches.
fn first_bytes(segment: &Segment, len: u32) -> Range<u32> {
    FRAMES_START..FRAMES_START.saturating_add(len).min(segment.size)
}
