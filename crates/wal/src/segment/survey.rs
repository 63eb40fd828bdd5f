//! Opens the segments of a directory: checks names, headers, lengths and mark slots, but no frames.

use std::ffi::{OsStr, OsString};
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Files, Segment};
use crate::format::{ChecksumKey, FRAMES_START, FooterState, HEADER_COPIES, HeaderError};
use crate::format::{SLOT_OFFSETS, SegmentHeader, Slot, SlotState, Trailer};
use crate::vfs::Vfs;
use crate::{Damage, Error, Lsn, SegmentId};

/// The names in a log's directory, by kind.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// Ascending.
    pub(crate) segments: Vec<SegmentId>,
    /// Temporary files of segments that were being prepared when a process died.
    pub(crate) temporaries: Vec<OsString>,
    /// Released segments that are kept to be recycled.
    pub(crate) spares: Vec<OsString>,
    /// Torn tails that earlier recoveries set aside.
    pub(crate) torn: Vec<OsString>,
    /// Files that do not belong to the log.
    pub(crate) unknown: Vec<OsString>,
}

/// The extension of a spare's name.
pub(crate) const SPARE: &str = "free";

/// The name of the lock file.
pub(crate) const LOCK: &str = "LOCK";

impl Listing {
    /// Lists `dir`; `None` if there is no such directory.
    pub(crate) fn read(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Self>, Error> {
        let names = match vfs.list(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            listed => listed.map_err(Error::io("list", dir))?,
        };

        let mut listing = Self::default();
        for name in names {
            let text = name.to_str().unwrap_or_default();
            if let Some(id) = SegmentId::from_file_name(text) {
                listing.segments.push(id);
            } else if has_segment_stem(text, ".tmp") {
                listing.temporaries.push(name);
            } else if has_segment_stem(text, ".free") {
                listing.spares.push(name);
            } else if is_torn_copy(text) {
                listing.torn.push(name);
            } else if is_path_of_segment(&name) {
                // The log would look missing, and a new one could be written over it (W18).
                let advice =
                    "`Vfs::list` has returned a path: let it return each entry's `file_name()`";
                return Err(Error::io("list", dir)(io::Error::new(
                    io::ErrorKind::InvalidData,
                    advice,
                )));
            } else if ![LOCK, "lost+found", "owner"].contains(&text) && !text.ends_with(".id") {
                listing.unknown.push(name);
            }
        }

        listing.segments.sort_unstable();
        listing.unknown.sort_unstable();
        Ok(Some(listing))
    }
}

/// Whether `name` is the number of a segment, followed by `suffix`.
fn has_segment_stem(name: &str, suffix: &str) -> bool {
    name.strip_suffix(suffix).and_then(SegmentId::from_stem).is_some()
}

fn is_path_of_segment(path: &OsStr) -> bool {
    let name = Path::new(path).file_name().and_then(OsStr::to_str);
    name.and_then(SegmentId::from_file_name).is_some()
}

fn is_torn_copy(name: &str) -> bool {
    name.split_once(".torn-").is_some_and(|(stem, _)| SegmentId::from_stem(stem).is_some())
}

/// An opened segment and its mark slots.
#[derive(Debug)]
pub(crate) struct Surveyed {
    pub(crate) segment: Arc<Segment>,
    pub(crate) slots: [SlotState; 2],
    /// The fixed part of the footer.
    pub(crate) footer: FooterState,
    /// Header copies that do not read back, while another copy does.
    pub(crate) damaged_headers: Vec<u32>,
}

impl Surveyed {
    /// Whether the log was closed at `end`, so that nothing stands behind it: the newest slot says so, and no slot is
    /// damaged.
    pub(crate) fn closed_at(&self, end: Lsn) -> bool {
        let newest = self.slots.iter().filter_map(SlotState::valid).max_by_key(|slot| slot.counter);
        !self.slots.contains(&SlotState::Damaged)
            && newest.is_some_and(|slot| slot.clean && slot.durable.lsn == end)
    }
}

/// Opens the segments `ids`. All of them must exist, have valid headers, and belong to one log.
pub(crate) fn survey(
    files: &Arc<Files>,
    dir: &Path,
    ids: &[SegmentId],
) -> Result<Vec<Surveyed>, Error> {
    let mut found: Vec<Surveyed> = Vec::with_capacity(ids.len());
    for &id in ids {
        let one = open(files, dir, id)?;
        if let Some(before) = found.last() {
            if before.segment.id.next() != Some(id) {
                let missing = before.segment.id.next().unwrap_or(id);
                return Err(Error::corrupt(missing, 0_u64, Damage::Missing));
            }
            let expected = before.segment.key.0;
            let found = one.segment.key.0;
            if expected != found {
                return Err(Error::corrupt(id, 0_u64, Damage::Foreign { expected, found }));
            }
        }
        found.push(one);
    }
    Ok(found)
}

/// Opens one segment. Its header must be valid, its length right, and at least one of its mark slots intact.
pub(crate) fn open(files: &Arc<Files>, dir: &Path, id: SegmentId) -> Result<Surveyed, Error> {
    let path = dir.join(id.to_string());
    let file = files.vfs.open(&path, files.access).map_err(Error::io("open", &path))?;
    let len = file.len().map_err(Error::io("read the length of", &path))?;
    let mut head = vec![0; FRAMES_START as usize];
    let available = len.min(u64::from(FRAMES_START)) as usize;
    files.read(&*file, &path, Lsn::new(id, 0), &mut head[..available])?;

    let (header, damaged_headers) = read_header(&head, id)?;

    let key = ChecksumKey(header.log_id);
    let slots = SLOT_OFFSETS.map(|at| Slot::decode(&head[at as usize..], key, Lsn::new(id, at)));
    if slots == [SlotState::Damaged; 2] {
        return Err(Error::corrupt(id, SLOT_OFFSETS[0], Damage::MarkSlots));
    }

    let newest = slots.iter().filter_map(SlotState::valid).max_by_key(|slot| slot.counter);
    let segment = Segment::new(files, header, path, file, newest);
    segment.check_length()?;

    let mut end = [0; Trailer::LEN];
    segment.read(&mut end, Trailer::offset(segment.size))?;
    let footer = Trailer::decode(&end, key, id, segment.size);
    Ok(Surveyed { segment: Arc::new(segment), slots, footer, damaged_headers })
}

/// The header of the segment `id`, from the copies in `head`, and the offsets of the copies that do not read back.
fn read_header(head: &[u8], id: SegmentId) -> Result<(SegmentHeader, Vec<u32>), Error> {
    let copies = HEADER_COPIES.map(|at| (at, SegmentHeader::decode(&head[at as usize..])));
    let mut valid = copies.iter().filter_map(|(_, copy)| copy.ok());
    let Some(header) = valid.next() else {
        for (_, copy) in copies {
            if let Err(HeaderError::Version(found)) = copy {
                let what = "format version";
                return Err(Error::UnknownVersion { segment: id, offset: 0, what, found });
            }
        }
        return Err(Error::corrupt(id, 0_u64, Damage::Header));
    };

    if valid.any(|other| other != header) {
        return Err(Error::corrupt(id, 0_u64, Damage::Header));
    }
    if header.id != id {
        return Err(Error::corrupt(id, 24_u64, Damage::Renamed { found: header.id }));
    }

    let damaged = copies.iter().filter(|(_, copy)| copy.is_err()).map(|(at, _)| *at);
    Ok((header, damaged.collect()))
}
