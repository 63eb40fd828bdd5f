//! The footer of a sealed segment: the offsets of its entries, so that opening need not read its frames.

use super::{ChecksumKey, FRAMES_START, padded, u32_at, u64_at};
use crate::{Batch, EntryId, Lsn, SegmentId};

const MAGIC: [u8; 4] = *b"OARF";

/// Flag: a snapshot was installed while the segment was written.
const RESET: u32 = 1;

/// The fixed part of a footer, in the last bytes of the file. A footer consists of the table of offsets, the runs of
/// terms, and this trailer, in that order.
///
/// It records what the segment's frames did to the index *when the segment was sealed*, and ignores what later segments
/// overwrote: a crash may lose their frames, and then the entries of this segment are valid again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Trailer {
    /// Length of the file.
    pub(crate) size: u32,
    /// How many entries there are.
    pub(crate) n: u32,
    /// How many runs of consecutive entries have the same term.
    terms: u32,
    /// Where the frames end.
    pub(crate) end: u32,
    /// The checksum of the last frame.
    pub(crate) chain: u32,
    /// The index of the first entry, or of the next one if there is none. It overwrote the entries of earlier segments
    /// from this index on.
    pub(crate) first: u64,
    /// The last snapshot that was installed: it removed every entry before it.
    pub(crate) reset: Option<EntryId>,
    /// The checksum of table and terms.
    crc: u32,
}

/// The footer at the end of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FooterState {
    /// No footer was ever written: the bytes are zeros, or left from an earlier use of the file.
    Missing,
    Valid(Trailer),
    Damaged,
}

impl Trailer {
    pub(crate) const LEN: usize = 64;

    /// The offset of the trailer in a file of this length.
    pub(crate) const fn offset(size: u32) -> u32 {
        size.saturating_sub(Self::LEN as u32)
    }

    /// The offset of the table.
    pub(crate) fn table(&self) -> u32 {
        self.size.saturating_sub(len(self.n.into(), self.terms.into()) as u32)
    }

    /// Decodes the last bytes of a segment.
    pub(crate) fn decode(
        bytes: &[u8],
        key: ChecksumKey,
        segment: SegmentId,
        size: u32,
    ) -> FooterState {
        let Some(bytes) = bytes.first_chunk::<{ Self::LEN }>() else { return FooterState::Missing };
        if bytes[8..12] != MAGIC || u32_at(bytes, 12) != segment.0 {
            return FooterState::Missing;
        }

        let base = EntryId { index: u64_at(bytes, 48), term: u64_at(bytes, 56) };
        let trailer = Self {
            size,
            n: u32_at(bytes, 20),
            terms: u32_at(bytes, 24),
            end: u32_at(bytes, 28),
            chain: u32_at(bytes, 32),
            first: u64_at(bytes, 40),
            reset: (u32_at(bytes, 16) & RESET != 0).then_some(base),
            crc: u32_at(bytes, 4),
        };

        let fits = len(trailer.n.into(), trailer.terms.into()) <= u64::from(size)
            && (FRAMES_START..=trailer.table()).contains(&trailer.end);
        let is_known = u32_at(bytes, 16) & !RESET == 0;
        let at = Lsn::new(segment, Self::offset(size));
        let is_valid = is_known && fits && key.crc(at, &bytes[4..]) == u32_at(bytes, 0);
        if is_valid { FooterState::Valid(trailer) } else { FooterState::Damaged }
    }

    fn encode(&self, key: ChecksumKey, segment: SegmentId) -> [u8; Self::LEN] {
        let base = self.reset.unwrap_or_default();
        let flags = if self.reset.is_some() { RESET } else { 0 };

        let mut out = [0; Self::LEN];
        out[8..12].copy_from_slice(&MAGIC);
        let words = [segment.0, flags, self.n, self.terms, self.end, self.chain];
        // 36..40: reserved.
        for (field, word) in out[12..36].as_chunks_mut().0.iter_mut().zip(words) {
            *field = word.to_le_bytes();
        }
        let words = [self.first, base.index, base.term];
        for (field, word) in out[40..].as_chunks_mut().0.iter_mut().zip(words) {
            *field = word.to_le_bytes();
        }

        out[4..8].copy_from_slice(&self.crc.to_le_bytes());
        let crc = key.crc(Lsn::new(segment, Self::offset(self.size)), &out[4..]);
        out[..4].copy_from_slice(&crc.to_le_bytes());
        out
    }

    /// Checks the table and the terms in `bytes`, which is the whole footer. Returns where terms begin, as `(index,
    /// term)`, or `None` if a checksum does not match.
    pub(crate) fn terms(
        &self,
        bytes: &[u8],
        key: ChecksumKey,
        segment: SegmentId,
    ) -> Option<Vec<(u64, u64)>> {
        let table = self.table();
        let trailer = Self::offset(self.size);
        let body = bytes.get(..trailer.checked_sub(table)? as usize)?;
        let crc = key.crc(Lsn::new(segment, table), body);
        if crc != self.crc {
            return None;
        }

        let (terms, _) = body.get(padded(self.n as usize * 4)..)?.as_chunks::<16>();
        let terms: Vec<_> = terms.iter().map(|run| (u64_at(run, 0), u64_at(run, 8))).collect();

        let is_ascending = terms.is_sorted_by(|(index, term), (next_index, next_term)| {
            index < next_index && term != next_term
        });
        let covers_entries = match terms.first().zip(terms.last()) {
            None => self.n == 0,
            Some(((first, _), (last, _))) => {
                *first == self.first && last - first < u64::from(self.n)
            }
        };
        (is_ascending && covers_entries).then_some(terms)
    }

    /// The last entry of the log when the segment was sealed, given that it was `before` when the segment began. `None`
    /// if the footer does not continue from there.
    pub(crate) fn last(&self, before: EntryId, terms: &[(u64, u64)]) -> Option<EntryId> {
        let before = self.reset.unwrap_or(before);
        let next = before.index.checked_add(1)?;
        match terms.last() {
            None => (self.first == next).then_some(before),
            Some((_, term)) if (1..=next).contains(&self.first) => {
                Some(EntryId { term: *term, index: (self.first - 1).checked_add(self.n.into())? })
            }
            Some(_) => None,
        }
    }
}

/// The contents of a footer. `end`, `chain`, `first` and `reset` have the same meaning as in [`Trailer`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Footer {
    pub(crate) end: u32,
    pub(crate) chain: u32,
    pub(crate) first: u64,
    pub(crate) reset: Option<EntryId>,
    /// The offset of each entry.
    pub(crate) offsets: Vec<u32>,
    /// Where terms begin: `(index, term)`.
    pub(crate) terms: Vec<(u64, u64)>,
}

impl Footer {
    /// The offset of the table in a file of `size` bytes. `None` if there is no space for it behind the frames; the
    /// segment then has no footer.
    pub(crate) fn table(&self, size: u32) -> Option<u32> {
        let len = len(self.offsets.len() as u64, self.terms.len() as u64);
        let table = u64::from(size).checked_sub(len)? as u32;
        (table >= self.end).then_some(table)
    }

    /// The bytes of the footer for a file of `size` bytes, and their offset, if there is space.
    pub(crate) fn encode(
        &self,
        key: ChecksumKey,
        segment: SegmentId,
        size: u32,
    ) -> Option<(u32, Vec<u8>)> {
        let table = self.table(size)?;

        let mut out = Vec::with_capacity((size - table) as usize);
        for offset in &self.offsets {
            out.extend_from_slice(&offset.to_le_bytes());
        }
        out.resize(padded(out.len()), 0);
        for (index, term) in &self.terms {
            out.extend_from_slice(&index.to_le_bytes());
            out.extend_from_slice(&term.to_le_bytes());
        }

        let trailer = Trailer {
            size,
            n: self.offsets.len() as u32,
            terms: self.terms.len() as u32,
            end: self.end,
            chain: self.chain,
            first: self.first,
            reset: self.reset,
            crc: key.crc(Lsn::new(segment, table), &out),
        };
        out.extend_from_slice(&trailer.encode(key, segment));
        Some((table, out))
    }
}

/// The length of a footer for `n` entries with `terms` runs of terms, in bytes.
pub(crate) const fn len(n: u64, terms: u64) -> u64 {
    (4 * n).next_multiple_of(8) + 16 * terms + Trailer::LEN as u64
}

/// The number of entries in a segment, and of runs of terms. Overwritten entries may be included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FooterCounts {
    pub(crate) entries: u64,
    pub(crate) terms: u64,
    /// The last term.
    pub(crate) term: u64,
}

impl FooterCounts {
    /// Adds the entries of a batch. Terms that go up and down within a batch, which never happens in a Raft log, are
    /// not all counted. The footer may then not fit, and the segment has none. The same happens if one batch of many
    /// terms fills a segment.
    pub(crate) fn with(self, batch: &Batch<'_>) -> Self {
        let Some((first, last)) = batch.entries.first().zip(batch.entries.last()) else {
            return self;
        };
        let pairs = if first.term == last.term { &[] } else { batch.entries };
        let changes = pairs.windows(2).filter(|pair| pair[0].term != pair[1].term).count() as u64;
        let begun = u64::from(self.terms == 0 || self.term != first.term);
        let entries = self.entries + batch.entries.len() as u64;
        Self { entries, terms: self.terms + begun + changes, term: last.term }
    }

    pub(crate) fn footer_len(self) -> u64 {
        len(self.entries, self.terms)
    }

    /// The minimal footer that a segment of its own must have space for. A batch is not refused because of many terms.
    pub(crate) fn least_footer_len(self) -> u64 {
        len(self.entries, self.terms.min(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: ChecksumKey = ChecksumKey(7);
    const SEGMENT: SegmentId = SegmentId(3);
    const SIZE: u32 = 16 << 10;

    fn sample() -> Footer {
        Footer {
            end: 13_000,
            chain: 99,
            first: 5,
            reset: Some(EntryId { term: 2, index: 4 }),
            offsets: vec![12_400, 12_500, 12_700],
            terms: vec![(5, 2), (7, 3)],
        }
    }

    fn written(footer: &Footer) -> Vec<u8> {
        let (table, bytes) = footer.encode(KEY, SEGMENT, SIZE).expect("fits");
        let mut file = vec![0; SIZE as usize];
        file[table as usize..].copy_from_slice(&bytes);
        file
    }

    fn read(file: &[u8], segment: SegmentId) -> Option<(Trailer, Vec<(u64, u64)>)> {
        let at = Trailer::offset(SIZE) as usize;
        match Trailer::decode(&file[at..], KEY, segment, SIZE) {
            FooterState::Valid(trailer) => {
                Some((trailer, trailer.terms(&file[trailer.table() as usize..], KEY, segment)?))
            }
            _ => None,
        }
    }

    #[test]
    fn what_is_encoded_is_decoded() {
        let footer = sample();
        let file = written(&footer);
        let (trailer, terms) = read(&file, SEGMENT).expect("reads back");
        assert_eq!((trailer.n, trailer.first, trailer.reset), (3, 5, footer.reset));
        assert_eq!((trailer.end, trailer.chain), (13_000, 99));
        assert_eq!(terms, footer.terms);
        let table = trailer.table() as usize;
        assert_eq!([0, 4, 8].map(|i| u32_at(&file, table + i)), [12_400, 12_500, 12_700]);
    }

    /// W3, W4: a checksum covers every byte, and is valid only in its own position.
    #[test]
    fn a_flipped_bit_or_another_segment_invalidates_a_footer() {
        let file = written(&sample());
        let table = SIZE as usize - len(3, 2) as usize;
        for bit in table * 8..file.len() * 8 {
            let mut bad = file.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(read(&bad, SEGMENT), None, "bit {bit}");
        }
        assert_eq!(read(&file, SegmentId(4)), None);
        let state = |bytes: &[u8], segment| Trailer::decode(bytes, KEY, segment, SIZE);
        let end = &file[Trailer::offset(SIZE) as usize..];
        assert_eq!(state(end, SegmentId(4)), FooterState::Missing, "an earlier use of the file");
        assert_eq!(state(&[0; Trailer::LEN], SEGMENT), FooterState::Missing);
        assert_eq!(state(&[1; Trailer::LEN], SEGMENT), FooterState::Missing);
        let mut bad = end.to_vec();
        bad[20] ^= 1;
        assert_eq!(state(&bad, SEGMENT), FooterState::Damaged);
    }

    #[test]
    fn a_footer_that_does_not_fit_is_not_encoded() {
        let footer = Footer { end: SIZE - len(3, 2) as u32, ..sample() };
        assert!(footer.encode(KEY, SEGMENT, SIZE).is_some());
        let footer = Footer { end: footer.end + 8, ..footer };
        assert_eq!(footer.encode(KEY, SEGMENT, SIZE), None);
    }

    #[test]
    fn a_footer_must_continue_the_log() {
        let before = EntryId { term: 1, index: 9 };
        let follow = |first, n: u32, reset, terms: &[(u64, u64)]| {
            let file = written(&Footer {
                first,
                reset,
                offsets: vec![12_400; n as usize],
                terms: terms.to_vec(),
                ..sample()
            });
            let (trailer, terms) = read(&file, SEGMENT).expect("reads back");
            trailer.last(before, &terms)
        };

        let id = |term, index| Some(EntryId { term, index });
        assert_eq!(follow(10, 2, None, &[(10, 1)]), id(1, 11), "appended");
        assert_eq!(follow(8, 1, None, &[(8, 2)]), id(2, 8), "overwritten");
        assert_eq!(follow(10, 0, None, &[]), Some(before), "nothing");
        assert_eq!(follow(11, 2, None, &[(11, 1)]), None, "a gap");
        assert_eq!(follow(9, 0, None, &[]), None, "truncated without a new entry");
        assert_eq!(follow(21, 1, id(3, 20), &[(21, 3)]), id(3, 21), "installed");
        assert_eq!(follow(21, 0, id(3, 20), &[]), id(3, 20), "installed, and nothing more");
    }
}
