//! Decoding of frames, the units of the log, and of the entries in them. `encode` writes them.

use bytes::Bytes;
use prost::Message;

use super::{Checkpoint, ChecksumKey, FRAMES_START, padded, u32_at, u64_at};
use crate::{Damage, EntryId, Error, HardState, Lsn, SegmentId, SnapshotMark};

/// Bytes in front of a frame's body.
pub(crate) const FRAME_HEADER: usize = 40;
/// Bytes in front of an entry's payload.
pub(crate) const ENTRY_HEADER: usize = 16;
/// The body of a hard state: term, vote and commit.
pub(super) const HARD_STATE_LEN: usize = 24;
/// Bytes in front of a snapshot mark's configuration, and the body of a truncation: index and term.
pub(super) const MARK_ID_LEN: usize = 16;
/// The upper bound of terms: a term shares a 64-bit word with the entry's kind.
pub(crate) const MAX_TERM: u64 = 1 << 56;

/// Set on every frame of a batch but the last. A batch counts only when its last frame reads back (W2).
pub(super) const MORE: u32 = 1;

/// What a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Kind {
    Checkpoint = 1,
    Metadata = 2,
    Entries = 3,
    HardState = 4,
    Compact = 5,
    Install = 6,
    Truncate = 7,
}

impl Kind {
    fn new(byte: u8) -> Option<Self> {
        let kinds = [
            Self::Checkpoint,
            Self::Metadata,
            Self::Entries,
            Self::HardState,
            Self::Compact,
            Self::Install,
            Self::Truncate,
        ];
        kinds.into_iter().find(|kind| *kind as u8 == byte)
    }
}

/// A decoded frame whose checksums match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Frame<'a> {
    pub(crate) lsn: Lsn,
    /// The frame's checksum, which the next frame repeats.
    pub(crate) crc: u32,
    /// The raw kind, which this version may not know.
    pub(crate) kind: u8,
    /// The flags; the upper two bytes are reserved.
    pub(crate) flags: u32,
    /// The checksum of the frame before.
    pub(crate) prev: u32,
    /// The index of the first entry, or of the snapshot.
    pub(crate) first_index: u64,
    /// The position known to be durable when the frame was written.
    pub(crate) mark: Lsn,
    /// The number of entries; for other kinds, the length of the body without padding.
    pub(crate) n: u32,
    pub(crate) body: &'a [u8],
}

/// Why no frame can be read, and the exact position of the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) at: Lsn,
    pub(crate) damage: Damage,
}

impl Fault {
    fn bounds(at: Lsn, found: u32) -> Self {
        Self { at, damage: Damage::Bounds { found } }
    }

    fn checksum(at: Lsn, expected: u32, found: u32) -> Self {
        Self { at, damage: Damage::Checksum { expected, found } }
    }
}

impl<'a> Frame<'a> {
    pub(crate) fn more(&self) -> bool {
        self.flags & MORE != 0
    }

    /// The kind, or `None` if this version does not know it or one of the flags.
    pub(crate) fn known(&self) -> Option<Kind> {
        Kind::new(self.kind).filter(|_| self.flags & !MORE == 0)
    }

    /// As [`Self::known`], but an unknown kind or flag is an [`Error::UnknownVersion`].
    pub(crate) fn require_known(&self) -> Result<Kind, Error> {
        self.known().ok_or_else(|| {
            let (what, found) = self.unknown();
            let offset = self.lsn.offset().into();
            Error::UnknownVersion { segment: self.lsn.segment(), offset, what, found }
        })
    }

    /// The kind or the flags that this version does not know.
    pub(crate) fn unknown(&self) -> (&'static str, u32) {
        match Kind::new(self.kind) {
            None => ("frame kind", self.kind.into()),
            Some(_) => ("frame flags", self.flags),
        }
    }

    pub(crate) fn len(&self) -> usize {
        FRAME_HEADER + self.body.len()
    }

    pub(crate) fn end(&self) -> Lsn {
        self.lsn.plus(self.len())
    }

    fn content(&self) -> &'a [u8] {
        self.body.get(..self.n as usize).unwrap_or(self.body)
    }

    pub(crate) fn metadata(&self) -> Bytes {
        Bytes::copy_from_slice(self.content())
    }

    /// The hard state, or `None` if the body is not as long as one.
    pub(crate) fn hard_state(&self) -> Option<HardState> {
        let [term, vote, commit] = [0, 8, 16].map(|at| u64_at(self.body, at));
        (self.n as usize == HARD_STATE_LEN).then_some(HardState { term, vote, commit })
    }

    /// The snapshot mark, or `None` if the body is too short for one.
    pub(crate) fn snapshot(&self) -> Option<SnapshotMark> {
        let conf = Bytes::copy_from_slice(self.content().get(MARK_ID_LEN..)?);
        Some(SnapshotMark { index: u64_at(self.body, 0), term: u64_at(self.body, 8), conf })
    }

    /// The last entry that a truncation keeps, or `None` if the body is not as long as one.
    pub(crate) fn last_kept(&self) -> Option<EntryId> {
        let [index, term] = [0, 8].map(|at| u64_at(self.body, at));
        (self.n as usize == MARK_ID_LEN).then_some(EntryId { index, term })
    }

    /// The checkpoint, or `None` if the body is no such message, or names an index that no entry can have.
    pub(crate) fn checkpoint(&self) -> Option<Checkpoint> {
        let checkpoint = Checkpoint::decode(self.content()).ok()?;
        let covered = checkpoint.mark().map_or(0, |mark| mark.index);
        (checkpoint.last().index.max(covered) < u64::MAX).then_some(checkpoint)
    }

    /// The entries of a frame of entries, in order.
    pub(crate) fn entries(&self) -> Entries<'a> {
        Entries { body: self.body, at: 0, lsn: self.lsn.plus(FRAME_HEADER) }
    }
}

/// The header of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryHead {
    pub(crate) lsn: Lsn,
    pub(crate) crc: u32,
    pub(crate) len: u32,
    pub(crate) term: u64,
    pub(crate) kind: u8,
}

impl EntryHead {
    /// The payload, cut out of the entry's bytes.
    pub(crate) fn payload<'a>(&self, bytes: &'a [u8]) -> &'a [u8] {
        let rest = bytes.get(ENTRY_HEADER..).unwrap_or_default();
        rest.get(..self.len as usize).unwrap_or_default()
    }
}

/// Iterates over the entries of a body. It checks only that they lie inside the body.
pub(crate) struct Entries<'a> {
    body: &'a [u8],
    at: usize,
    lsn: Lsn,
}

impl<'a> Iterator for Entries<'a> {
    type Item = (EntryHead, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let head = head_at(self.body.get(self.at..)?, self.lsn.plus(self.at))?;
        let end = self.at.checked_add(ENTRY_HEADER)?.checked_add(padded(head.len as usize))?;
        let bytes = self.body.get(self.at..end)?;
        self.at = end;
        Some((head, bytes))
    }
}

#[inline]
fn head_at(bytes: &[u8], lsn: Lsn) -> Option<EntryHead> {
    let bytes: &[u8; ENTRY_HEADER] = bytes.first_chunk()?;
    let word = u64_at(bytes, 8);
    Some(EntryHead {
        lsn,
        crc: u32_at(bytes, 0),
        len: u32_at(bytes, 4),
        term: word >> 8,
        kind: word as u8,
    })
}

/// The length that the frame at the beginning of `bytes` claims, header included. Nothing is checked.
pub(crate) fn frame_len(bytes: &[u8]) -> u32 {
    u32_at(bytes, 4).saturating_add(FRAME_HEADER as u32)
}

/// The length that the entry at the beginning of `bytes` claims, header and padding included. Nothing is checked.
pub(crate) fn entry_len(bytes: &[u8]) -> u64 {
    u64::from(u32_at(bytes, 4)).next_multiple_of(8) + ENTRY_HEADER as u64
}

/// Decodes the frame at `offset` of a segment whose first bytes are `bytes`, and checks all of it.
pub(crate) fn read_frame(
    bytes: &[u8],
    key: ChecksumKey,
    segment: SegmentId,
    offset: u32,
) -> Result<Frame<'_>, Fault> {
    let rest = bytes.get(offset as usize..).unwrap_or_default();
    read_frame_from(rest, key, Lsn::new(segment, offset))
}

/// Decodes the frame at the beginning of `rest`, whose position is `lsn`, and checks all of it.
pub(crate) fn read_frame_from(rest: &[u8], key: ChecksumKey, lsn: Lsn) -> Result<Frame<'_>, Fault> {
    let frame = read_frame_header(rest, key, lsn)?;
    check_body(&frame, key, u32_at(rest, 20))?;
    Ok(frame)
}

/// As [`read_frame_from`], but the body is not checked.
#[inline]
pub(crate) fn read_frame_header(
    rest: &[u8],
    key: ChecksumKey,
    lsn: Lsn,
) -> Result<Frame<'_>, Fault> {
    let Some(header) = rest.first_chunk::<FRAME_HEADER>() else {
        return Err(Fault::bounds(lsn, rest.len() as u32));
    };

    let crc = u32_at(header, 0);
    let len = u32_at(header, 4);
    let expected = key.crc(lsn, &header[4..]);
    if crc != expected {
        return Err(Fault::checksum(lsn, expected, crc));
    }

    let body = rest[FRAME_HEADER..].get(..len as usize).filter(|_| len.is_multiple_of(8));
    let body = body.ok_or(Fault::bounds(lsn, len))?;
    Ok(Frame {
        lsn,
        crc,
        kind: header[12],
        flags: u32_at(header, 12) >> 8,
        prev: u32_at(header, 16),
        first_index: u64_at(header, 24),
        mark: Lsn::from_bits(u64_at(header, 32)),
        n: u32_at(header, 8),
        body,
    })
}

/// Checks a frame's body against the digest in its header: the checksum of the body, or of the entries' checksums.
fn check_body(frame: &Frame<'_>, key: ChecksumKey, digest: u32) -> Result<(), Fault> {
    let at = frame.lsn.plus(FRAME_HEADER);
    let expected = if frame.kind == Kind::Entries as u8 {
        check_entries(frame, key)?
    } else {
        if padded(frame.n as usize) != frame.body.len() {
            return Err(Fault::bounds(frame.lsn, frame.n));
        }
        key.crc(at, frame.body)
    };

    if digest == expected { Ok(()) } else { Err(Fault::checksum(at, expected, digest)) }
}

/// Checks each entry, and that the entries fill the body. Returns the digest of their checksums.
fn check_entries(frame: &Frame<'_>, key: ChecksumKey) -> Result<u32, Fault> {
    let start = frame.lsn.plus(FRAME_HEADER);
    let mut hasher = key.hasher(start, 0);
    let mut count = 0;
    let mut end = start;
    for (head, bytes) in frame.entries() {
        let index = frame.first_index.wrapping_add(count.into());
        let expected = key.entry_crc(head.lsn, index, &bytes[4..]);
        if head.crc != expected {
            return Err(Fault::checksum(head.lsn, expected, head.crc));
        }
        hasher.update(&bytes[..4]);
        count += 1;
        end = head.lsn.plus(bytes.len());
    }

    if count != frame.n || end != frame.end() || count == 0 {
        return Err(Fault::bounds(end, frame.n));
    }
    Ok(hasher.finalize())
}

/// Decodes and checks entry `index`, whose header at `lsn` is the beginning of `bytes`. Returns its term, its kind, and
/// the range of its payload in `bytes`.
#[inline]
pub(crate) fn read_entry(
    bytes: &[u8],
    key: ChecksumKey,
    lsn: Lsn,
    index: u64,
) -> Result<(u64, u8, std::ops::Range<usize>), Fault> {
    let head = head_at(bytes, lsn).ok_or(Fault::bounds(lsn, bytes.len() as u32))?;
    let range = ENTRY_HEADER..ENTRY_HEADER + head.len as usize;
    let covered = bytes.get(4..padded(range.end)).ok_or(Fault::bounds(lsn, head.len))?;

    let expected = key.entry_crc(lsn, index, covered);
    if head.crc != expected {
        return Err(Fault::checksum(lsn, expected, head.crc));
    }
    Ok((head.term, head.kind, range))
}

/// The position of the first frame in a segment.
pub(crate) const fn first_frame(segment: SegmentId) -> Lsn {
    Lsn::new(segment, FRAMES_START)
}
