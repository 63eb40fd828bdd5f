//! Encoding batches into frames.

use std::io::IoSlice;

use prost::Message;

use super::frame::{ENTRY_HEADER, FRAME_HEADER, HARD_STATE_LEN, Kind, MARK_ID_LEN, MORE};
use super::{Checkpoint, ChecksumKey, padded};
use crate::{Batch, Entry, EntryId, HardState, Lsn, SnapshotMark};

/// Bytes that a batch takes.
pub(crate) fn batch_len(batch: &Batch<'_>) -> u64 {
    let metadata = batch.metadata.as_ref().map_or(0, |metadata| len_with_body(metadata.len()));
    let install = batch.install.as_ref().map_or(0, mark_len);
    let entries = entries_len(batch.entries);
    let hard_state = batch.hard_state.map_or(0, |_| len_with_body(HARD_STATE_LEN));
    let compact = batch.compact.as_ref().map_or(0, mark_len);
    metadata + install + entries + hard_state + compact
}

/// The length of a frame whose body has `body` bytes before its padding.
fn len_with_body(body: usize) -> u64 {
    (FRAME_HEADER + padded(body)) as u64
}

fn mark_len(mark: &SnapshotMark) -> u64 {
    len_with_body(MARK_ID_LEN + mark.conf.len())
}

fn entries_len(entries: &[Entry]) -> u64 {
    if entries.is_empty() {
        return 0;
    }
    let body: u64 =
        entries.iter().map(|entry| (ENTRY_HEADER + padded(entry.data.len())) as u64).sum();
    FRAME_HEADER as u64 + body
}

/// Bytes that a truncation takes.
pub(crate) const TRUNCATION_LEN: u64 = (FRAME_HEADER + MARK_ID_LEN) as u64;

/// Bytes that a checkpoint takes.
pub(crate) fn checkpoint_len(checkpoint: &Checkpoint) -> u64 {
    len_with_body(checkpoint.encoded_len())
}

/// Payloads of this length or more are *shared*: written from the caller's memory, because a copy costs more than two
/// more pieces in the write. Measured: with 256 payloads of 8 KiB sharing saves a fifth of the time, with 256 of 1 KiB
/// it loses as much.
const MIN_SHARED_LEN: usize = 2 << 10;

/// Encoded frames that are about to be written. The buffers are reused from batch to batch.
#[derive(Debug, Default)]
pub(crate) struct Staging {
    /// Everything but the shared payloads.
    bytes: Vec<u8>,
    /// The shared payloads: the offset in `bytes` at which each is inserted, and the number of its entry in the batch.
    shared: Vec<(usize, usize)>,
    shared_bytes: usize,
    /// The offsets of the batch's entries in the segment.
    offsets: Vec<u32>,
    /// The entries' checksums, concatenated.
    checksums: Vec<u8>,
}

impl Staging {
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        self.offsets.clear();
    }

    /// Frees buffers that are larger than `keep` bytes.
    pub(crate) fn shrink_to(&mut self, keep: usize) {
        self.bytes.shrink_to(keep);
    }

    /// The length of the staged frames in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() + self.shared_bytes
    }

    /// The offsets of the batch's entries in the segment.
    pub(crate) fn offsets(&self) -> &[u32] {
        &self.offsets
    }

    /// All bytes in one slice, if no payload is shared.
    pub(crate) fn whole(&self) -> Option<&[u8]> {
        self.shared.is_empty().then_some(&self.bytes)
    }

    /// All bytes in pieces; `entries` are those of the batch.
    pub(crate) fn pieces<'a>(&'a self, entries: &'a [Entry]) -> Vec<IoSlice<'a>> {
        let mut pieces = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut from = 0;
        for (at, entry) in &self.shared {
            pieces.push(IoSlice::new(&self.bytes[from..*at]));
            pieces.extend(entries.get(*entry).map(|entry| IoSlice::new(&entry.data)));
            from = *at;
        }
        pieces.push(IoSlice::new(&self.bytes[from..]));
        pieces
    }
}

/// Encodes consecutive frames, the first for a given position.
pub(crate) struct Encoder<'a> {
    out: &'a mut Staging,
    key: ChecksumKey,
    /// The position of the first byte.
    base: Lsn,
    /// The checksum of the last frame.
    prev: u32,
    /// The durable position that each frame records.
    mark: Lsn,
}

impl<'a> Encoder<'a> {
    pub(crate) fn new(
        out: &'a mut Staging,
        key: ChecksumKey,
        base: Lsn,
        prev: u32,
        mark: Lsn,
    ) -> Self {
        Self { out, key, base, prev, mark }
    }

    /// The position of the next frame, and the checksum of the last one.
    pub(crate) fn end(&self) -> (Lsn, u32) {
        (self.position(), self.prev)
    }

    /// The position of the next byte.
    fn position(&self) -> Lsn {
        self.base.plus(self.out.len())
    }

    pub(crate) fn checkpoint(&mut self, checkpoint: &Checkpoint) {
        self.frame(Kind::Checkpoint, false, 0, &[&checkpoint.encode_to_vec()]);
    }

    /// Encodes a batch. With `share`, large payloads are not copied.
    pub(crate) fn batch(&mut self, batch: &Batch<'_>, share: bool) {
        let mut left = batch.records();
        let mut more = || {
            left -= 1;
            left > 0
        };

        if let Some(metadata) = &batch.metadata {
            self.frame(Kind::Metadata, more(), 0, &[metadata]);
        }
        if let Some(mark) = &batch.install {
            self.snapshot(Kind::Install, more(), mark);
        }
        if !batch.entries.is_empty() {
            self.entries(more(), batch.entries, share);
        }
        if let Some(HardState { term, vote, commit }) = batch.hard_state {
            let words = [term, vote, commit].map(u64::to_le_bytes);
            self.frame(Kind::HardState, more(), 0, &[words.as_flattened()]);
        }
        if let Some(mark) = &batch.compact {
            self.snapshot(Kind::Compact, more(), mark);
        }
    }

    /// Encodes the removal of the entries after `last`, as a batch of its own.
    pub(crate) fn truncation(&mut self, last: EntryId) {
        let words = [last.index, last.term].map(u64::to_le_bytes);
        self.frame(Kind::Truncate, false, last.index, &[words.as_flattened()]);
    }

    fn snapshot(&mut self, kind: Kind, more: bool, mark: &SnapshotMark) {
        let words = [mark.index, mark.term].map(u64::to_le_bytes);
        self.frame(kind, more, mark.index, &[words.as_flattened(), &mark.conf]);
    }

    fn entries(&mut self, more: bool, entries: &[Entry], share: bool) {
        let (start, at) = self.begin_frame();
        let body = self.position();
        self.out.checksums.clear();

        for (n, entry) in entries.iter().enumerate() {
            let lsn = self.position();
            self.out.offsets.push(lsn.offset());

            let mut header = [0; ENTRY_HEADER];
            header[4..8].copy_from_slice(&(entry.data.len() as u32).to_le_bytes());
            header[8..].copy_from_slice(&(entry.term << 8 | u64::from(entry.kind)).to_le_bytes());
            let padding = &[0; 8][..padded(entry.data.len()) - entry.data.len()];
            let bytes = &mut self.out.bytes;
            let at = bytes.len();
            bytes.extend_from_slice(&header);

            let crc = if share && entry.data.len() >= MIN_SHARED_LEN {
                self.out.shared.push((bytes.len(), n));
                self.out.shared_bytes += entry.data.len();
                bytes.extend_from_slice(padding);
                let mut hasher = self.key.hasher(lsn, entry.index);
                for part in [&header[4..], &entry.data, padding] {
                    hasher.update(part);
                }
                hasher.finalize()
            } else {
                bytes.extend_from_slice(&entry.data);
                bytes.extend_from_slice(padding);
                // Computes the checksum right after the copy, while the bytes are in the CPU cache.
                self.key.entry_crc(lsn, entry.index, &bytes[at + 4..])
            };

            let crc = crc.to_le_bytes();
            bytes[at..at + 4].copy_from_slice(&crc);
            self.out.checksums.extend_from_slice(&crc);
        }

        let first = entries.first().map_or(0, |entry| entry.index);
        let digest = self.key.crc(body, &self.out.checksums);
        self.end_frame((start, at), Kind::Entries, more, entries.len(), first, digest);
    }

    fn frame(&mut self, kind: Kind, more: bool, first: u64, parts: &[&[u8]]) {
        let (start, at) = self.begin_frame();
        let body = self.out.bytes.len();
        let position = self.position();
        for part in parts {
            self.out.bytes.extend_from_slice(part);
        }
        let n = self.out.bytes.len() - body;
        self.out.bytes.resize(body + padded(n), 0);

        let digest = self.key.crc(position, &self.out.bytes[body..]);
        self.end_frame((start, at), kind, more, n, first, digest);
    }

    /// Reserves the header of a frame that begins here. Returns its offset in the buffer and its position in the log.
    fn begin_frame(&mut self) -> (usize, Lsn) {
        let start = self.out.bytes.len();
        let at = self.position();
        self.out.bytes.extend_from_slice(&[0; FRAME_HEADER]);
        (start, at)
    }

    /// Fills in the header at `start` of the frame that ends here.
    fn end_frame(
        &mut self,
        (start, at): (usize, Lsn),
        kind: Kind,
        more: bool,
        n: usize,
        first: u64,
        digest: u32,
    ) {
        let len = self.position().offset() - at.offset() - FRAME_HEADER as u32;
        let header = &mut self.out.bytes[start..start + FRAME_HEADER];
        header[4..8].copy_from_slice(&len.to_le_bytes());
        header[8..12].copy_from_slice(&(n as u32).to_le_bytes());
        header[12] = kind as u8;
        header[13] = if more { MORE as u8 } else { 0 };
        header[16..20].copy_from_slice(&self.prev.to_le_bytes());
        header[20..24].copy_from_slice(&digest.to_le_bytes());
        header[24..32].copy_from_slice(&first.to_le_bytes());
        header[32..40].copy_from_slice(&self.mark.bits().to_le_bytes());

        self.prev = self.key.crc(at, &header[4..]);
        header[..4].copy_from_slice(&self.prev.to_le_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SegmentId;
    use crate::format::{FRAMES_START, Frame, HeaderSearch, MAX_TERM, first_frame, read_frame};

    const SEGMENT: SegmentId = SegmentId(3);
    /// The checksum of the frame before the sample.
    const PREVIOUS_CRC: u32 = 17;
    /// The number of frames in [`sample`]: one of each kind.
    const FRAMES: usize = 6;

    /// A checkpoint and a batch of every kind, as they stand in a segment.
    fn sample(key: ChecksumKey) -> Vec<u8> {
        let mut frames = Staging::default();
        let mark = Lsn::new(SegmentId(2), 99 * 8);
        let mut encoder = Encoder::new(&mut frames, key, first_frame(SEGMENT), PREVIOUS_CRC, mark);
        encoder.checkpoint(&Checkpoint::default());
        let entries = [Entry::new(5, 2, 1, "five"), Entry::new(6, MAX_TERM - 1, 255, "")];
        let batch = Batch {
            metadata: Some("metadata".into()),
            install: Some(SnapshotMark::new(4, 2, "conf")),
            entries: &entries,
            hard_state: Some(HardState { term: 2, vote: 1, commit: 5 }),
            compact: Some(SnapshotMark::new(5, 2, "")),
        };
        let before = encoder.end().0;
        encoder.batch(&batch, false);
        let (end, _) = encoder.end();
        assert_eq!(u64::from(end.offset() - before.offset()), batch_len(&batch));
        let mut bytes = vec![0; FRAMES_START as usize];
        bytes.extend_from_slice(frames.whole().expect("nothing is shared"));
        bytes
    }

    /// Sharing payloads does not change the bytes that are written.
    #[test]
    fn shared_payloads_are_encoded_as_copied_ones() {
        let key = ChecksumKey(7);
        let payload = |len: usize| (0..len).map(|i| i as u8).collect::<Vec<_>>();
        let lens =
            [MIN_SHARED_LEN, 3, MIN_SHARED_LEN + 3, 0, MIN_SHARED_LEN - 1, 3 * MIN_SHARED_LEN + 7];
        let entries: Vec<_> =
            (5..).zip(lens).map(|(index, len)| Entry::new(index, 2, 1, payload(len))).collect();
        let state = HardState { term: 2, vote: 1, commit: 5 };
        let batch = Batch { hard_state: Some(state), ..Batch::of(&entries) };

        let [copied, shared] = [false, true].map(|share| {
            let mut staging = Staging::default();
            let mut encoder =
                Encoder::new(&mut staging, key, first_frame(SEGMENT), PREVIOUS_CRC, Lsn::default());
            encoder.batch(&batch, share);
            let end = encoder.end();

            let pieces = staging.pieces(&entries);
            assert_eq!(pieces.len(), if share { 2 * 3 + 1 } else { 1 });
            let bytes = pieces.iter().flat_map(|piece| piece.iter().copied()).collect::<Vec<_>>();
            assert_eq!((bytes.len(), bytes.len() as u64), (staging.len(), batch_len(&batch)));
            (bytes, end, staging.offsets().to_vec(), staging.whole().is_some())
        });

        assert_eq!((&copied.0, copied.1, &copied.2), (&shared.0, shared.1, &shared.2));
        assert_eq!((copied.3, shared.3), (true, false));
    }

    fn frames(bytes: &[u8], key: ChecksumKey) -> Vec<Frame<'_>> {
        let mut frames: Vec<Frame<'_>> = Vec::new();
        loop {
            let at = frames.last().map_or(FRAMES_START, |frame| frame.end().offset());
            match read_frame(bytes, key, SEGMENT, at) {
                Ok(frame) => frames.push(frame),
                Err(_) => return frames,
            }
        }
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        let key = ChecksumKey(7);
        let bytes = sample(key);
        let frames = frames(&bytes, key);
        let kinds: Vec<_> = frames.iter().filter_map(Frame::known).collect();
        use Kind::{Checkpoint, Compact, Entries, HardState as State, Install, Metadata};
        assert_eq!(kinds, [Checkpoint, Metadata, Install, Entries, State, Compact]);
        let more: Vec<_> = frames.iter().map(Frame::more).collect();
        assert_eq!(more, [false, true, true, true, true, false]);
        assert_eq!(frames[0].prev, PREVIOUS_CRC);
        assert!(frames.windows(2).all(|pair| pair[1].prev == pair[0].crc), "a chain");
        assert!(frames.iter().all(|frame| frame.mark == Lsn::new(SegmentId(2), 99 * 8)));
        assert_eq!(frames[1].metadata(), "metadata");
        assert_eq!(frames[2].snapshot(), Some(SnapshotMark::new(4, 2, "conf")));
        let heads: Vec<_> = frames[3].entries().map(|(head, _)| (head.term, head.kind)).collect();
        assert_eq!((frames[3].first_index, heads), (5, vec![(2, 1), (MAX_TERM - 1, 255)]));
        assert_eq!(frames[4].hard_state(), Some(HardState { term: 2, vote: 1, commit: 5 }));
        assert_eq!(frames.last().map(|frame| frame.end().offset() as usize), Some(bytes.len()));
    }

    /// W3: every byte of a frame is under a checksum.
    #[test]
    fn no_flipped_bit_goes_unnoticed() {
        let key = ChecksumKey(7);
        let bytes = sample(key);
        for bit in FRAMES_START as usize * 8..bytes.len() * 8 {
            let mut bad = bytes.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let read = frames(&bad, key);
            assert!(read.len() < FRAMES, "bit {bit}");
            assert!(
                read.iter().all(|frame| (frame.end().offset() as usize) <= bit / 8),
                "bit {bit}"
            );
        }
    }

    /// W4: a frame is valid only at its own position, in its own log.
    #[test]
    fn a_frame_elsewhere_is_no_frame() {
        let key = ChecksumKey(7);
        let bytes = sample(key);
        let found = |bytes: &[u8], key, segment| HeaderSearch::new(bytes, key, segment, 0).count();
        assert_eq!(found(&bytes, key, SEGMENT), FRAMES);
        assert_eq!(found(&bytes, key, SegmentId(4)), 0);
        assert_eq!(found(&bytes, ChecksumKey(8), SEGMENT), 0);
        for shift in (8..200).step_by(8) {
            let mut moved = vec![0; shift];
            moved.extend(&bytes);
            assert_eq!(found(&moved, key, SEGMENT), 0, "moved by {shift}");
        }
    }

    #[test]
    fn a_cut_frame_is_a_fault_and_no_panic() {
        let key = ChecksumKey(7);
        let bytes = sample(key);
        for len in 0..bytes.len() {
            assert!(frames(&bytes[..len], key).len() < FRAMES, "{len} bytes");
            let _ = HeaderSearch::new(&bytes[..len], key, SEGMENT, FRAMES_START).count();
        }
    }
}
