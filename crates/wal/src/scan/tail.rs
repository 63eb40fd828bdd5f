//! Searches the bytes behind the end of the log, for a torn tail or for proof of damage.

use std::sync::Arc;

use crate::format::{HeaderSearch, is_zero};
use crate::segment::Segment;
use crate::{EntryId, Lsn};

/// The frames that are tried in one segment to find `first_after`. Only the report needs that entry.
const FIRST_AFTER_TRIES: u32 = 8;

/// The torn bytes in one segment: from the first invalid byte to the last that is not zero. In a recycled segment, to
/// the end of the last frame whose header reads back.
#[derive(Debug)]
pub(crate) struct TornBytes {
    pub(crate) segment: Arc<Segment>,
    pub(crate) start: u32,
    pub(crate) end: u32,
}

/// The state and the findings of the search behind the end of the log.
#[derive(Debug)]
pub(super) struct TailSearch {
    /// Where reading failed.
    failed: Lsn,
    /// The highest mark in any frame header.
    pub(super) mark: Lsn,
    /// The first readable entry behind the position where reading failed.
    pub(super) first_after: Option<EntryId>,
    pub(super) torn_bytes: Vec<TornBytes>,
}

impl TailSearch {
    pub(super) fn new(failed: Lsn) -> Self {
        Self { failed, mark: Lsn::default(), first_after: None, torn_bytes: Vec::new() }
    }

    /// Searches a segment from `start` on.
    pub(super) fn search(&mut self, segment: &Arc<Segment>, bytes: &[u8], start: u32) {
        let from = &bytes[(start as usize).min(bytes.len())..];
        if is_zero(from) {
            return;
        }
        let zeros = from.iter().rev().take_while(|byte| **byte == 0).count();
        let (mut end, whole) = ((bytes.len() - zeros) as u32, bytes.len() as u32);
        if segment.recycled {
            end = start; // the old contents of a recycled file are not zero, and mean nothing
        }
        let mut tries = FIRST_AFTER_TRIES;
        for header in HeaderSearch::new(bytes, segment.key, segment.id, start) {
            self.mark = self.mark.max(header.mark);
            if segment.recycled {
                let last = Lsn::new(segment.id, whole);
                end = end.max(header.end.min(last).offset());
            }
            if self.first_after.is_none() && header.lsn > self.failed && tries > 0 {
                self.first_after = header.first_entry(bytes, segment.key);
                tries -= 1;
            }
        }
        if end > start {
            self.torn_bytes.push(TornBytes { segment: segment.clone(), start, end });
        }
    }
}
