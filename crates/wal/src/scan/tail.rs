//! Searches the bytes behind the end of the log, for a torn tail or for proof of damage.

use std::ops::Range;
use std::sync::Arc;

use crate::format::{FRAME_HEADER, HeaderSearch, is_zero};
use crate::segment::{Segment, Window};
use crate::{EntryId, Error, Lsn};

/// The frames that are tried in one segment to find `first_after`. Only the report needs that entry.
const FIRST_AFTER_TRIES: usize = 8;

/// Consecutive pieces share so many bytes that each frame header, at a multiple of eight, is whole in exactly one.
const OVERLAP: u32 = FRAME_HEADER as u32 - 8;

/// The torn bytes in one segment: from the first invalid byte to the last that is not zero. In a recycled segment, to
/// the end of the last frame whose header reads back.
#[derive(Clone, Debug)]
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

    /// Searches a range of a segment.
    pub(super) fn search(
        &mut self,
        segment: &Arc<Segment>,
        range: Range<u32>,
        window: &mut Window,
    ) -> Result<(), Error> {
        let start = range.start;
        let last = Lsn::new(segment.id, range.end);
        let mut at = start;
        let mut end = start;
        let mut later_frames = Vec::new();

        loop {
            let bytes = window.piece(segment, at..range.end)?;
            let piece_end = at + bytes.len() as u32;
            if !is_zero(bytes) {
                // The old contents of a recycled file are not zero, and mean nothing.
                if !segment.recycled {
                    let trailing_zeros = bytes.iter().rev().take_while(|byte| **byte == 0).count();
                    end = piece_end - trailing_zeros as u32;
                }
                for header in HeaderSearch::within(bytes, segment.key, Lsn::new(segment.id, at)) {
                    self.mark = self.mark.max(header.mark);
                    if segment.recycled {
                        end = end.max(header.end.min(last).offset());
                    }
                    if header.lsn > self.failed && later_frames.len() < FIRST_AFTER_TRIES {
                        later_frames.push(header);
                    }
                }
            }

            if piece_end >= range.end {
                break;
            }
            at = piece_end - OVERLAP;
        }

        for header in later_frames {
            if self.first_after.is_none() {
                let frame =
                    window.all(segment, header.lsn.offset()..header.end.min(last).offset())?;
                self.first_after = header.first_entry(frame, segment.key);
            }
        }

        if end > start {
            self.torn_bytes.push(TornBytes { segment: segment.clone(), start, end });
        }
        Ok(())
    }
}
