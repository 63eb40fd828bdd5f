//! The entries of one segment. Their offsets are in memory, or in the segment's footer.

use std::sync::Arc;

use super::Piece;
use crate::format::{Footer, Trailer};
use crate::segment::Segment;
use crate::{EntryId, Error};

/// The live entries of one segment.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) segment: Arc<Segment>,
    /// The first live entry.
    pub(super) first: u64,
    /// The number of live entries.
    pub(super) len: u64,
    /// How many offsets precede that of the first live entry.
    skip: u64,
    offsets: Offsets,
    /// An upper bound for the end of the last entry written to the segment.
    end: u32,
    /// The last entry of the log when the segment began. The segment's checkpoint has its term.
    pub(super) after: u64,
    /// The last snapshot that was installed in the segment.
    reset: Option<EntryId>,
}

/// The offsets of the entries that the segment holds, or held when it was sealed.
#[derive(Debug)]
enum Offsets {
    /// The active segment.
    Growing(Vec<u32>),
    /// A sealed segment whose footer is not written yet. The footer ignores entries that were overwritten since.
    Sealed(Arc<Footer>),
    /// A sealed segment: the table in its footer begins at `at` in the file, and takes no heap.
    Table { at: u32 },
}

/// A sealed segment that still lacks its footer or its last mark slot.
#[derive(Clone, Debug)]
pub(crate) struct Sealed {
    pub(crate) segment: Arc<Segment>,
    /// The footer, unless it is on disk already.
    pub(crate) footer: Option<Arc<Footer>>,
}

impl Run {
    /// The run of a segment that begins after entry `after`.
    pub(super) fn new(segment: Arc<Segment>, after: u64) -> Self {
        let offsets = Offsets::Growing(Vec::new());
        Self { segment, first: after + 1, len: 0, skip: 0, offsets, end: 0, after, reset: None }
    }

    pub(super) fn next(&self) -> u64 {
        self.first + self.len
    }

    /// Removes all entries; the next one in the log is `next`.
    pub(super) fn clear(&mut self, next: u64) {
        self.first = next;
        self.skip = 0;
        self.set_len(0);
    }

    /// Removes the entries from `index` on.
    pub(super) fn truncate(&mut self, index: u64) {
        if index < self.first {
            self.clear(index);
        } else {
            self.set_len(self.len.min(index - self.first));
        }
    }

    fn set_len(&mut self, len: u64) {
        self.len = len;
        if let Offsets::Growing(offsets) = &mut self.offsets {
            offsets.truncate((self.skip + len) as usize);
        }
    }

    /// Removes the first entry.
    pub(super) fn shift(&mut self) {
        if self.len > 0 {
            self.skip += 1;
            self.len -= 1;
        }
        self.first += 1;
    }

    /// Adds an entry at `offset`. The buffer grows by a sixteenth instead of doubling, so an entry takes four and a
    /// quarter bytes at most.
    pub(super) fn push(&mut self, offset: u32) {
        if let Offsets::Growing(offsets) = &mut self.offsets {
            if offsets.len() == offsets.capacity() {
                offsets.reserve_exact((offsets.len() / 16).max(256));
            }
            offsets.push(offset);
            self.len += 1;
        }
    }

    /// Sets the end of the last entry.
    pub(super) fn extend_to(&mut self, end: u32) {
        self.end = end;
    }

    /// Records for the footer that a snapshot was installed.
    pub(super) fn installed(&mut self, base: EntryId) {
        self.reset = Some(base);
    }

    /// The first entry that the segment held when it was sealed; it may have been removed since.
    pub(super) fn first_stored(&self) -> u64 {
        self.first - self.skip
    }

    /// How many entries the segment holds, or held when it was sealed.
    pub(super) fn stored_len(&self) -> u64 {
        self.skip + self.len
    }

    /// Seals the segment, whose frames end at `end`, the last one with the checksum `chain`. `terms` are those of its
    /// entries. `None` if it was sealed before.
    pub(super) fn seal(&mut self, end: u32, chain: u32, terms: Vec<(u64, u64)>) -> Option<Sealed> {
        let Offsets::Growing(offsets) = &mut self.offsets else { return None };
        let offsets = std::mem::take(offsets);
        let first = self.first_stored();
        let footer = Arc::new(Footer { end, chain, first, reset: self.reset, offsets, terms });

        self.end = end;
        self.offsets = Offsets::Sealed(footer.clone());
        Some(Sealed { segment: self.segment.clone(), footer: Some(footer) })
    }

    /// The footer is on disk, if there was space for it: frees the offsets in memory.
    pub(super) fn footer_written(&mut self) {
        if let Offsets::Sealed(footer) = &self.offsets
            && let Some(at) = footer.table(self.segment.size)
        {
            self.offsets = Offsets::Table { at };
        }
    }

    /// Takes all entries from a footer that was checked. The caller has removed the entries that it overwrites.
    pub(super) fn adopt(&mut self, trailer: &Trailer) {
        self.offsets = Offsets::Table { at: trailer.table() };
        self.len = trailer.n.into();
        self.end = trailer.end;
        self.reset = trailer.reset;
    }

    /// The entries of `lo..hi`, at most `entry_offsets.len() - 1` of them. The run must contain `lo`.
    pub(super) fn piece(
        &self,
        lo: u64,
        hi: u64,
        entry_offsets: &mut [u32],
        may_map: bool,
    ) -> Result<Piece, Error> {
        let len = hi.min(self.next()).saturating_sub(lo) as usize;
        let len = len.min(entry_offsets.len().saturating_sub(1));
        let from = (self.skip + (lo - self.first)) as usize;

        let table = match &self.offsets {
            Offsets::Growing(offsets) => {
                self.copy_offsets(offsets, from, &mut entry_offsets[..=len])
            }
            Offsets::Sealed(footer) => {
                self.copy_offsets(&footer.offsets, from, &mut entry_offsets[..=len])
            }
            Offsets::Table { at } => {
                entry_offsets[len] = self.end;
                let has_successor = lo + (len as u64) < self.next();
                Some((at + 4 * from as u32, len + usize::from(has_successor)))
            }
        };
        Piece::new(&self.segment, lo, &entry_offsets[..=len], table, may_map)
    }

    /// Fills `entry_offsets` with the offset of each entry, followed by an upper bound for the end of the last one.
    /// Returns `None`, because no table remains to be read.
    fn copy_offsets(
        &self,
        offsets: &[u32],
        from: usize,
        entry_offsets: &mut [u32],
    ) -> Option<(u32, usize)> {
        let offsets = offsets.get(from..).unwrap_or_default();
        let available = offsets.len().min(entry_offsets.len());
        entry_offsets[..available].copy_from_slice(&offsets[..available]);
        entry_offsets[available..].fill(self.end);
        None
    }

    /// The length of the footer on disk.
    pub(super) fn footer_len(&self) -> Option<u64> {
        match self.offsets {
            Offsets::Table { at } => Some(u64::from(self.segment.size - at)),
            _ => None,
        }
    }

    /// The heap that the run takes, in bytes.
    pub(super) fn heap_bytes(&self) -> usize {
        match &self.offsets {
            Offsets::Growing(offsets) => 4 * offsets.capacity(),
            Offsets::Sealed(footer) => 4 * footer.offsets.capacity() + 16 * footer.terms.capacity(),
            Offsets::Table { .. } => 0,
        }
    }
}
