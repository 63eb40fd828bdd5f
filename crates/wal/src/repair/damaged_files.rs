//! The files of a damaged log.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use crate::format::{BLOCK, ChecksumKey, FRAMES_START, Position};
use crate::segment::Salvaged;
use crate::vfs::{Access, BlockReader};
use crate::{Error, Lsn, Options, SegmentId};

/// The length of the largest segment that a repair reads or writes. Offsets have 32 bits.
pub(super) const MAX_SEGMENT_LEN: u64 = 4095 << 20;

/// The files of a damaged log, opened for reading.
pub(super) struct DamagedFiles<'a> {
    pub(super) options: &'a Options,
    pub(super) dir: &'a Path,
    /// All files with the name of a segment, ascending.
    pub(super) ids: &'a [SegmentId],
    /// Those that have a valid header of this log.
    pub(super) found: BTreeMap<SegmentId, Salvaged>,
    pub(super) key: ChecksumKey,
    /// For each segment in which a read has met unreadable blocks, the end of the last one.
    unreadable: RefCell<BTreeMap<SegmentId, u32>>,
}

impl<'a> DamagedFiles<'a> {
    /// `None` if no segment has a header, so that the key of the checksums is unknown.
    pub(super) fn open(
        options: &'a Options,
        dir: &'a Path,
        ids: &'a [SegmentId],
    ) -> Result<Option<Self>, Error> {
        let files = options.segment_files(Access::Read);
        let mut found = BTreeMap::new();
        for &id in ids {
            found.extend(Salvaged::open(&files, dir, id)?.map(|salvaged| (id, salvaged)));
        }

        // Segments of another log do not belong to this one, even if the oldest file is one of them.
        let mut logs: BTreeMap<u64, usize> = BTreeMap::new();
        for salvaged in found.values() {
            *logs.entry(salvaged.segment.key.0).or_default() += 1;
        }
        let log_id = logs.into_iter().max_by_key(|(_, segments)| *segments).map(|(id, _)| id);
        found.retain(|_, salvaged| Some(salvaged.segment.key.0) == log_id);

        let unreadable = RefCell::default();
        Ok(log_id.map(ChecksumKey).map(|key| Self { options, dir, ids, found, key, unreadable }))
    }

    /// The positions that the valid mark slots name.
    pub(super) fn durable(&self) -> impl Iterator<Item = Position> {
        self.found.values().flat_map(|salvaged| &salvaged.slots).map(|slot| slot.durable)
    }

    /// The bytes from `from` to the offset `end`, or to the end of the file. The segment need not have a header.
    /// Unreadable blocks are filled with bytes that are neither zeros nor records.
    pub(super) fn read(&self, from: Lsn, end: u32) -> Result<Vec<u8>, Error> {
        let path = self.dir.join(from.segment().to_string());
        let read = self.options.files().open(&path, Access::Read).and_then(|file| {
            let end = file.len()?.min(end.into()).min(MAX_SEGMENT_LEN);
            let start = end.min(from.offset().into());
            let mut bytes = vec![0; (end - start) as usize];

            let reader =
                BlockReader { vfs: Some(&**self.options.files()), path: &path, file: &*file };
            if let Some(last) = reader.salvage(&mut bytes, start)?.pop() {
                let mut unreadable = self.unreadable.borrow_mut();
                let end = unreadable.entry(from.segment()).or_default();
                *end = (last as u32 + BLOCK).max(*end);
            }
            Ok(bytes)
        });
        read.map_err(Error::io("read", &path))
    }

    /// Whether a read has met an unreadable block in the segment of `from`, there or later.
    pub(super) fn has_unreadable(&self, from: Lsn) -> bool {
        self.unreadable.borrow().get(&from.segment()).is_some_and(|end| *end > from.offset())
    }

    /// Whether something at `end` or behind it cannot be read, so that marks may be missing: a segment that is missing,
    /// belongs to another log or has no header, a truncated file, an unreadable block, or two damaged mark slots. The
    /// caller has read all segments.
    pub(super) fn may_lack_marks(&self, end: Lsn, proven: Lsn) -> bool {
        let Self { ids, found, .. } = self;
        let closed = found.get(&end.segment()).is_some_and(|salvaged| salvaged.closed_at(end));
        if closed && proven <= end {
            return false;
        }

        let mut behind = ids.iter().filter(|id| **id >= end.segment());
        let mut neighbours = behind.clone().zip(behind.clone().skip(1));
        let has_hole = neighbours.any(|(id, next)| id.next() != Some(*next));
        let lacks_last = ids.last().is_some_and(|last| *last < proven.segment());
        if has_hole || lacks_last {
            return true;
        }

        behind.any(|id| {
            found.get(id).is_none_or(Salvaged::may_lack_marks)
                || self.has_unreadable(end.max(Lsn::new(*id, FRAMES_START)))
        })
    }
}
