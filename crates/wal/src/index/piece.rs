//! The bytes of consecutive entries: a part of a segment's map, or a buffer filled by `pread`.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::format::{ChecksumKey, ENTRY_HEADER, FRAMES_START, entry_len, read_entry};
use crate::segment::Segment;
use crate::{Error, Lsn, SegmentId};

/// The most bytes that one call reads, unless a single entry is larger. An entry keeps this much memory alive.
const MAX_COPY: u32 = 64 << 10;

/// Consecutive entries of one segment, and their bytes. Holding the bytes lets the log release the segment meanwhile.
#[derive(Debug)]
pub(crate) struct Piece {
    pub(crate) bytes: Bytes,
    /// The offset of `bytes` in the file.
    start: u32,
    segment: SegmentId,
    key: ChecksumKey,
    pub(crate) first: u64,
    pub(crate) len: usize,
    /// The part of the footer's table that is still to be read: its position in the file, and the number of offsets.
    table: Option<(u32, usize)>,
    /// The segment, if the bytes are still to be read with `pread`. Holding it keeps its file from being overwritten.
    unread: Option<Arc<Segment>>,
}

impl Piece {
    /// The entries from `first` on. `entry_offsets` has the offset of each, except those in `table`, and then an upper
    /// bound for the end of the last.
    #[inline]
    pub(super) fn new(
        segment: &Arc<Segment>,
        first: u64,
        entry_offsets: &[u32],
        table: Option<(u32, usize)>,
        may_map: bool,
    ) -> Result<Self, Error> {
        let len = entry_offsets.len() - 1;
        let (start, end) = match table {
            Some(_) => (FRAMES_START, segment.size), // frames and footer: a sealed segment is never written again
            None => (entry_offsets[0], entry_offsets[len]),
        };
        let view = if may_map { segment.view(start, end)? } else { None };
        let (bytes, unread) = match view {
            Some(bytes) => (bytes, None),
            None => (Bytes::new(), Some(segment.clone())),
        };
        Ok(Self { bytes, start, segment: segment.id, key: segment.key, first, len, table, unread })
    }

    /// Fills in the rest of `entry_offsets`, and reads the bytes if they are not mapped. The piece may become shorter,
    /// down to one entry. It may have to wait for the disk, so the caller holds no lock.
    #[inline]
    pub(crate) fn load(&mut self, entry_offsets: &mut [u32]) -> Result<(), Error> {
        if self.unread.is_some() {
            return self.copy(entry_offsets);
        }
        if let Some((at, n)) = self.table {
            let table = self.bytes.get((at - self.start) as usize..).unwrap_or_default();
            decode_offsets(table, &mut entry_offsets[..n]);
        }
        Ok(())
    }

    #[inline(never)]
    fn copy(&mut self, entry_offsets: &mut [u32]) -> Result<(), Error> {
        let Some(segment) = self.unread.take() else { return Ok(()) };
        if let Some((at, n)) = self.table {
            decode_offsets(&segment.copy(at, at + 4 * n as u32)?, &mut entry_offsets[..n]);
        }

        let start = entry_offsets[0];
        let within_reach = start..=start.saturating_add(MAX_COPY);
        let ends = entry_offsets[1..=self.len].iter();
        let near = ends.take_while(|end| within_reach.contains(end)).count();
        let end = if near > 0 {
            entry_offsets[near]
        } else {
            // The entry is large, or other records follow it. Its header has its length, which is checked later.
            let header = segment.copy(start, start.saturating_add(ENTRY_HEADER as u32))?;
            (u64::from(start) + entry_len(&header)).min(segment.size.into()) as u32
        };

        self.bytes = segment.copy(start, end)?.into();
        self.start = start;
        self.len = near.max(1);
        Ok(())
    }

    /// Checks entry `index` at `offset`. Returns its term, its kind, and the range of its payload in `bytes`.
    #[inline]
    pub(crate) fn entry(&self, offset: u32, index: u64) -> Result<(u64, u8, Range<usize>), Error> {
        let from = offset.wrapping_sub(self.start) as usize; // a damaged table leads outside `bytes`
        let rest = self.bytes.get(from..).unwrap_or_default();
        match read_entry(rest, self.key, Lsn::new(self.segment, offset), index) {
            Ok((term, kind, payload)) => Ok((term, kind, from + payload.start..from + payload.end)),
            Err(fault) => Err(Error::corrupt(self.segment, offset, fault.damage)),
        }
    }
}

#[inline]
fn decode_offsets(table: &[u8], entry_offsets: &mut [u32]) {
    for (offset, bytes) in entry_offsets.iter_mut().zip(table.as_chunks().0) {
        *offset = u32::from_le_bytes(*bytes);
    }
}
