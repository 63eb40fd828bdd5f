//! The size of the log's entries, by index. Compaction uses it to keep as many as a limit in bytes allows (O26), and a
//! follower with a slow state machine to limit the growth of its log.

use std::collections::VecDeque;

/// Entries are counted together in pieces of about this many bytes. A log of a gigabyte has about a thousand pieces,
/// and the result is exact to within one piece.
const PIECE: u64 = 1 << 20;

/// The entries that were written since this node was started, in order of their index, in pieces of about [`PIECE`]
/// bytes.
#[derive(Debug, Default)]
pub(super) struct LogSizes {
    pieces: VecDeque<Piece>,
    /// Whether each write is a piece of its own.
    pub(super) is_exact: bool,
}

#[derive(Debug)]
struct Piece {
    /// The index of its last entry.
    last: u64,
    bytes: u64,
}

impl LogSizes {
    /// Entries `first` to `last` are written, and come to `bytes`. They replace those from `first` on.
    pub(super) fn add(&mut self, first: u64, last: u64, bytes: u64) {
        while self.pieces.back().is_some_and(|piece| piece.last >= first) {
            self.pieces.pop_back();
        }
        match self.pieces.back_mut() {
            Some(piece) if !self.is_exact && piece.bytes + bytes <= PIECE => {
                *piece = Piece { last, bytes: piece.bytes + bytes };
            }
            _ => self.pieces.push_back(Piece { last, bytes }),
        }
    }

    /// The highest index that is followed by more than `limit` bytes of entries up to `end`; 0 if there is none.
    /// Entries from before this node's start are not counted, because the previous compaction left at most the limit.
    pub(super) fn beyond(&self, end: u64, limit: u64) -> u64 {
        let mut bytes = 0;
        let up_to_end = self.pieces.iter().rev().skip_while(|piece| piece.last > end);
        for piece in up_to_end {
            if bytes + piece.bytes > limit {
                return piece.last;
            }
            bytes += piece.bytes;
        }
        0
    }

    /// How many bytes of entries follow `index`.
    pub(super) fn after(&self, index: u64) -> u64 {
        self.pieces
            .iter()
            .rev()
            .take_while(|piece| piece.last > index)
            .map(|piece| piece.bytes)
            .sum()
    }

    /// The log was compacted up to `index`.
    pub(super) fn forget(&mut self, index: u64) {
        while self.pieces.front().is_some_and(|piece| piece.last <= index) {
            self.pieces.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_in_bytes_becomes_an_index() {
        let mut sizes = LogSizes::default();
        for index in 1..=100 {
            sizes.add(index, index, PIECE); // large ones: each a piece of its own
        }
        assert_eq!(sizes.beyond(100, 10 * PIECE), 90, "10 stay");
        assert_eq!(sizes.beyond(50, 10 * PIECE), 40, "what comes after the end does not count");
        assert_eq!(sizes.beyond(5, 10 * PIECE), 0, "all stay");
        assert_eq!(sizes.after(98), 2 * PIECE);
        sizes.forget(95);
        assert_eq!(sizes.beyond(100, 10 * PIECE), 0);
        assert_eq!(sizes.beyond(100, 2 * PIECE), 98);
        sizes.add(98, 98, PIECE);
        assert_eq!(sizes.after(95), 3 * PIECE, "three were overwritten by one");
    }

    #[test]
    fn small_entries_share_a_piece() {
        let mut sizes = LogSizes::default();
        for index in 1..=100_000 {
            sizes.add(index, index, 1024);
        }
        assert!(sizes.pieces.len() <= 100, "{} pieces", sizes.pieces.len());
        let first = sizes.beyond(100_000, 10 * PIECE);
        let kept = (100_000 - first) * 1024;
        assert!(kept <= 10 * PIECE && kept > 8 * PIECE, "{kept} bytes stay");
    }
}
