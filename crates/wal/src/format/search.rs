//! Searches for frame headers behind the end of the log. The caller decides what they prove.

use super::frame::{FRAME_HEADER, Kind};
use super::{ChecksumKey, padded, read_entry, u32_at, u64_at};
use crate::{EntryId, Lsn, SegmentId};

/// The header of a frame behind a position where reading failed. Its own checksum is sufficient: the durable position
/// that it names was correct when it was written, even if the body is damaged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundHeader {
    pub(crate) lsn: Lsn,
    /// Where the body ends, if the length in the header is right.
    pub(crate) end: Lsn,
    pub(crate) mark: Lsn,
    /// The index of the first entry, if it is a frame of entries.
    pub(crate) entries_from: Option<u64>,
}

impl FoundHeader {
    /// The first entry in the bytes of this `frame`, if it reads back.
    pub(crate) fn first_entry(&self, frame: &[u8], key: ChecksumKey) -> Option<EntryId> {
        let lsn = self.lsn.plus(FRAME_HEADER);
        let index = self.entries_from?;
        let (term, ..) = read_entry(frame.get(FRAME_HEADER..)?, key, lsn, index).ok()?;
        Some(EntryId { term, index })
    }
}

/// Searches for frame headers at every multiple of eight. The time is proportional to the number of bytes, whatever
/// they contain (W8).
pub(crate) struct HeaderSearch<'a> {
    bytes: &'a [u8],
    key: ChecksumKey,
    /// The position of `bytes`.
    start: Lsn,
    at: usize,
}

impl<'a> HeaderSearch<'a> {
    /// Searches the segment whose first bytes are `bytes`, from `offset` on.
    pub(crate) fn new(bytes: &'a [u8], key: ChecksumKey, segment: SegmentId, offset: u32) -> Self {
        Self { bytes, key, start: Lsn::new(segment, 0), at: padded(offset as usize) }
    }

    /// Searches the `bytes` at `start`, which is a multiple of eight.
    pub(crate) fn within(bytes: &'a [u8], key: ChecksumKey, start: Lsn) -> Self {
        Self { bytes, key, start, at: 0 }
    }

    /// Goes to the next offset that may hold a header: in every version, the kind is not zero and the reserved field is
    /// zero. This check skips most offsets, both in zeros and in the old contents of a recycled file.
    fn advance(&mut self) -> Option<usize> {
        let (words, _) = self.bytes.get(self.at + 8..)?.as_chunks::<8>();
        let at = self.at + 8 * words.iter().position(|word| is_plausible(u64_at(word, 0)))?;
        self.at = at + 8;
        Some(at)
    }

    fn header_at(&self, at: usize) -> Option<FoundHeader> {
        let lsn = self.start.plus(at);
        let header: &[u8; FRAME_HEADER] = self.bytes.get(at..)?.first_chunk()?;
        // A mark always lies before its frame. A recycled file has millions of old bytes to search, so a checksum may
        // match by chance; this check keeps such a header from proving anything, because a mark beyond the end would
        // lie behind the frame.
        let mark = Lsn::from_bits(u64_at(header, 32));
        if mark > lsn || self.key.crc(lsn, &header[4..]) != u32_at(header, 0) {
            return None;
        }

        let entries_from = (header[12] == Kind::Entries as u8).then(|| u64_at(header, 24));
        let end = lsn.plus(FRAME_HEADER + u32_at(header, 4) as usize);
        Some(FoundHeader { lsn, end, mark, entries_from })
    }
}

/// Whether `word` can be the second one of a frame header: its kind is not zero, and its last two bytes are.
fn is_plausible(word: u64) -> bool {
    word >> 48 == 0 && (word >> 32) & 0xff != 0
}

impl Iterator for HeaderSearch<'_> {
    type Item = FoundHeader;

    fn next(&mut self) -> Option<FoundHeader> {
        while let Some(at) = self.advance() {
            if let Some(header) = self.header_at(at) {
                return Some(header);
            }
        }
        None
    }
}
