//! Encoding and decoding of the bytes on disk, without I/O. `docs/internals/formats/wal.md` describes the format byte
//! by byte.
//!
//! All numbers are little-endian. Frames and entries begin at multiples of eight.

use crate::Lsn;

mod checkpoint;
pub(crate) use checkpoint::Checkpoint;

mod encode;
pub(crate) use encode::{Encoder, Staging, TRUNCATION_LEN, batch_len, checkpoint_len};

mod footer;
pub(crate) use footer::{Footer, FooterCounts, FooterState, Trailer};

mod frame;
pub(crate) use frame::{
    ENTRY_HEADER, FRAME_HEADER, Fault, Frame, Kind, MAX_TERM, entry_len, first_frame, frame_len,
    read_entry, read_frame, read_frame_from, read_frame_header,
};

mod header;
pub(crate) use header::{HEADER_COPIES, HeaderError, SegmentHeader};

mod search;
pub(crate) use search::HeaderSearch;

mod slot;
pub(crate) use slot::{Position, SLOT_OFFSETS, Slot, SlotState};

/// The version of the format that this crate writes, and the only one it reads.
pub const FORMAT_VERSION: u32 = 1;

/// Where the frames of a segment begin: after three blocks with header copies and mark slots.
pub(crate) const FRAMES_START: u32 = 3 * BLOCK;

/// The largest unit that a device may tear.
pub(crate) const BLOCK: u32 = 4096;

/// The key of every checksum in a log, so that bytes of another log never pass for a record (W4).
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChecksumKey(pub(crate) u64);

impl ChecksumKey {
    /// The checksum of `bytes` at position `lsn`.
    pub(crate) fn crc(self, lsn: Lsn, bytes: &[u8]) -> u32 {
        self.entry_crc(lsn, 0, bytes)
    }

    /// The checksum of the entry with this index. The index is part of the key, so an entry that is read alone proves
    /// that it is the right one, even if the table that led to it is wrong.
    #[inline]
    pub(crate) fn entry_crc(self, lsn: Lsn, index: u64, bytes: &[u8]) -> u32 {
        let mut hasher = self.hasher(lsn, index);
        hasher.update(bytes);
        hasher.finalize()
    }

    /// Starts a checksum for the position `lsn`. Two different initial values always give different CRCs.
    #[inline]
    fn hasher(self, lsn: Lsn, index: u64) -> crc32fast::Hasher {
        let position = lsn.bits().wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let mut x = self.0 ^ position ^ index.wrapping_mul(0xc2b2_ae3d_27d4_eb4f);
        x = (x ^ x >> 32).wrapping_mul(0xd6e8_feb8_6659_fd93);
        crc32fast::Hasher::new_with_initial((x ^ x >> 32) as u32)
    }
}

/// `len` rounded up to the next multiple of eight.
pub(crate) const fn padded(len: usize) -> usize {
    len.next_multiple_of(8)
}

/// The four bytes at `at`; zeros beyond the end, so that a damaged offset cannot cause a panic.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let word = bytes.get(at..).and_then(|rest| rest.first_chunk());
    word.copied().map_or(0, u32::from_le_bytes)
}

/// The eight bytes at `at`; zeros beyond the end.
#[inline]
pub(crate) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let word = bytes.get(at..).and_then(|rest| rest.first_chunk());
    word.copied().map_or(0, u64::from_le_bytes)
}

/// Whether all of `bytes` are zero. Comparing with a block of zeros is as fast as `memcmp`.
pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    static ZEROS: [u8; BLOCK as usize] = [0; BLOCK as usize];
    bytes.chunks(ZEROS.len()).all(|chunk| chunk == &ZEROS[..chunk.len()])
}
