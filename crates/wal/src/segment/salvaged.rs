//! Opens damaged segments for a repair, which saves their readable part. Opening a log never uses this module.

use std::path::Path;
use std::sync::Arc;

use super::{Files, Segment};
use crate::format::{ChecksumKey, FRAMES_START, HEADER_COPIES, SLOT_OFFSETS};
use crate::format::{SegmentHeader, Slot, SlotState};
use crate::vfs::BlockReader;
use crate::{Error, Lsn, SegmentId};

/// A segment that may be damaged.
#[derive(Debug)]
pub(crate) struct Salvaged {
    pub(crate) segment: Arc<Segment>,
    /// The length of the file, up to its proper length.
    len: u32,
    pub(crate) slots: Vec<Slot>,
    /// Damaged mark slots. A crash can tear only one.
    pub(crate) slots_lost: usize,
    /// Whether opening would refuse the segment or log a warning, even if its frames are intact.
    pub(crate) damaged: bool,
}

impl Salvaged {
    /// `None` if nothing can be read: without a header, the key for the checksums is unknown.
    pub(crate) fn open(
        files: &Arc<Files>,
        dir: &Path,
        id: SegmentId,
    ) -> Result<Option<Self>, Error> {
        let path = dir.join(id.to_string());
        let file = files.vfs.open(&path, files.access).map_err(Error::io("open", &path))?;
        let len = file.len().map_err(Error::io("read the length of", &path))?;
        let mut head = vec![0; FRAMES_START as usize];
        let available = len.min(head.len() as u64) as usize;
        let reader = BlockReader { vfs: Some(&*files.vfs), path: &path, file: &*file };
        reader.salvage(&mut head[..available], 0).map_err(Error::io("read", &path))?;

        let copies = HEADER_COPIES.map(|at| SegmentHeader::decode(&head[at as usize..]).ok());
        let mut valid = copies.iter().flatten();
        let Some(header) = valid.next().copied() else { return Ok(None) };
        if header.id != id || valid.any(|other| *other != header) {
            return Ok(None);
        }

        let key = ChecksumKey(header.log_id);
        let slots =
            SLOT_OFFSETS.map(|at| Slot::decode(&head[at as usize..], key, Lsn::new(id, at)));
        let slots_lost = slots.iter().filter(|slot| **slot == SlotState::Damaged).count();
        let damaged = len != u64::from(header.size)
            || slots_lost == slots.len()
            || copies.iter().any(Option::is_none);

        let slots: Vec<_> = slots.iter().filter_map(SlotState::valid).collect();
        let newest = slots.iter().max_by_key(|slot| slot.counter).copied();
        let segment = Arc::new(Segment::new(files, header, path, file, newest));
        let len = len.min(header.size.into()) as u32;
        Ok(Some(Self { segment, len, slots, slots_lost, damaged }))
    }

    /// Whether bytes are missing that could have proven something durable: part of the file, which had its full length
    /// from the beginning (W1), or both mark slots.
    pub(crate) fn may_lack_marks(&self) -> bool {
        self.len < self.segment.size || self.slots_lost > 1
    }

    /// Whether the log was closed at `end`, so that nothing stood behind it: the newest slot says so, and no slot is
    /// damaged.
    pub(crate) fn closed_at(&self, end: Lsn) -> bool {
        let newest = self.slots.iter().max_by_key(|slot| slot.counter);
        self.slots_lost == 0 && newest.is_some_and(|slot| slot.clean && slot.durable.lsn == end)
    }
}
