//! How the bytes of a segment are read while a log is scanned.

use bytes::Bytes;

use crate::Error;
use crate::format::{FRAME_HEADER, FRAMES_START, frame_len};
use crate::segment::Segment;

/// Returns parts of segments, one at a time.
#[derive(Debug)]
pub(super) struct Source {
    /// Whether it may use maps, without a copy. Only the holder of the log's lock may, because nobody may write
    /// meanwhile. With read calls, a bad disk causes an error instead of a signal.
    may_map: bool,
    view: Bytes,
    /// As large as the largest part that was read by a call.
    buffer: Vec<u8>,
}

impl Source {
    pub(super) const fn new(may_map: bool) -> Self {
        Self { may_map, view: Bytes::new(), buffer: Vec::new() }
    }

    /// The whole segment.
    pub(super) fn read(&mut self, segment: &Segment) -> Result<&[u8], Error> {
        self.range(segment, 0, segment.size)
    }

    /// The segment up to the end of its first frame, by the length in that frame's header, which is not checked yet.
    pub(super) fn head(&mut self, segment: &Segment) -> Result<&[u8], Error> {
        let header_end = segment.size.min(FRAMES_START + FRAME_HEADER as u32);
        let len = frame_len(self.range(segment, FRAMES_START, header_end)?);
        self.range(segment, 0, FRAMES_START.saturating_add(len).min(segment.size))
    }

    /// The bytes from `start` to `end`, which must lie within the segment.
    pub(super) fn range(
        &mut self,
        segment: &Segment,
        start: u32,
        end: u32,
    ) -> Result<&[u8], Error> {
        self.view = Bytes::new(); // it would keep the previous segment mapped
        if self.may_map
            && let Some(view) = segment.brief_view(start, end)?
        {
            self.view = view;
            return Ok(&self.view);
        }
        let len = end.saturating_sub(start) as usize;
        if self.buffer.len() < len {
            // A whole segment may exceed the address space that is left, which must not abort the process.
            self.buffer = Vec::new();
            self.buffer
                .try_reserve_exact(len)
                .map_err(|error| segment.failed("read", error.into()))?;
            self.buffer.resize(len, 0);
        }
        segment.read(&mut self.buffer[..len], start)?;
        Ok(&self.buffer[..len])
    }
}
