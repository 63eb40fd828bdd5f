//! Creates segments: new files full of zeros, or recycled ones.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Files, Segment, ZEROS};
use crate::format::{FRAMES_START, HEADER_COPIES, SegmentHeader, Trailer};
use crate::vfs::{Access, File, is_name_lost};
use crate::{Error, NoRoom};

/// While no append is waiting, zeros are synced in units of this many bytes. The sync of an append then waits for one
/// unit at most, and not for a whole segment.
const SYNC_ZEROS_EVERY: u32 = 1 << 20;

/// How much a segment that is being made is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// An append may be waiting for it.
    Awaited,
    /// It is made ahead.
    Ahead,
    /// The log is being closed, which waits for this work to end.
    Unwanted,
}

/// A segment that is to be made.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) files: &'a Arc<Files>,
    pub(super) dir: &'a Path,
    pub(super) header: SegmentHeader,
    pub(super) sync: bool,
    /// Whether it takes the place of a file. Otherwise a file that has its name is not this log's, and stays (W10).
    pub(super) replaces: bool,
}

impl Target<'_> {
    /// Creates a durable segment under its final name, with every block written. `fill` writes behind the headers. A
    /// crash in between leaves only a temporary file, so a segment under its own name is always complete.
    ///
    /// After a failure the log is unchanged, and the call can be retried. The exception is a failed sync of the
    /// directory, which is an [`Error::Io`].
    pub(super) fn make(
        self,
        urgency: impl Fn() -> Urgency,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> Result<Segment, Error> {
        let Self { files, dir, header, sync, .. } = self;
        let vfs = &*files.vfs;
        let temporary = dir.join(header.id.to_string()).with_extension("tmp");
        let make = || {
            match vfs.remove(&temporary) {
                Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
                _ => {}
            }
            let file = vfs.create_new(&temporary)?;
            for offset in (0..header.size).step_by(ZEROS.len()) {
                let piece = ZEROS.len().min((header.size - offset) as usize);
                file.write_all_at(&ZEROS[..piece], u64::from(offset))?;
                if (offset + ZEROS.len() as u32).is_multiple_of(SYNC_ZEROS_EVERY) {
                    match urgency() {
                        Urgency::Unwanted => return Err(io::ErrorKind::Interrupted.into()),
                        Urgency::Ahead if sync => file.sync_data()?,
                        _ => {}
                    }
                }
            }
            for offset in HEADER_COPIES {
                file.write_all_at(&header.encode(), u64::from(offset))?;
            }
            fill(&*file)?;
            Ok(file)
        };
        self.publish(&temporary, make)
    }

    /// Creates a segment from a spare, as durably as [`make`](Self::make) does. The file's blocks exist already, so
    /// only the headers, the slots and the trailer are written. The old contents are never read as frames, because
    /// their checksums belong to another segment. Removes the spare and returns `None` if its length is wrong or a
    /// reader holds bytes of it.
    pub(super) fn recycle(self, spare: &Path) -> Result<Option<Segment>, Error> {
        let (vfs, header) = (&*self.files.vfs, self.header);
        let open = || {
            let mut file = vfs.open(spare, Access::ReadWrite)?;
            let viewed = file.is_viewed();
            let good = file.len()? == u64::from(header.size) && !viewed;
            Ok::<_, io::Error>(good.then_some(file))
        };
        let Ok(Some(file)) = open() else {
            let _ = vfs.remove(spare); // a leftover spare is harmless, and the next opening sees it again
            return Ok(None);
        };
        let make = || {
            let mut head = vec![0; FRAMES_START as usize];
            for offset in HEADER_COPIES {
                let copy = &mut head[offset as usize..][..SegmentHeader::LEN];
                copy.copy_from_slice(&header.encode());
            }
            file.write_all_at(&head, 0)?;
            file.write_all_at(&[0; Trailer::LEN], Trailer::offset(header.size).into())?;
            // An append that begins or ends inside a block has to read that block. Reading the file here puts it into
            // the page cache.
            let mut piece = vec![0; ZEROS.len()];
            for offset in (0..header.size).step_by(ZEROS.len()) {
                piece.truncate((header.size - offset) as usize);
                file.read_exact_at(&mut piece, u64::from(offset))?;
            }
            Ok(file)
        };
        self.publish(spare, make).map(Some)
    }

    /// Calls `make`, makes the file durable, and renames it from `from` to its final name. Removes it after a failure.
    fn publish(
        self,
        from: &Path,
        make: impl FnOnce() -> io::Result<Box<dyn File>>,
    ) -> Result<Segment, Error> {
        let Self { files, dir, header, sync, replaces } = self;
        let vfs = &*files.vfs;
        let path = dir.join(header.id.to_string());
        let made = make().and_then(|file| {
            if sync {
                file.sync_all()?;
            }
            // If the directory was replaced meanwhile, the name may be that of another log's file (W10).
            if is_name_lost(file.has_name(from)) {
                return Ok(None);
            }
            if replaces { vfs.rename(from, &path) } else { vfs.rename_new(from, &path) }?;
            Ok(Some(file))
        });
        let file = match made {
            Ok(Some(file)) => file,
            Ok(None) => {
                return Err(Error::NotPrepared { path, source: io::ErrorKind::NotFound.into() });
            }
            Err(source) => {
                // Ignores a second error: the next attempt or the next opening removes the file.
                let _ = vfs.remove(from);
                return Err(if NoRoom::of(&source).is_some() {
                    Error::NoSpace { path, source }
                } else {
                    Error::NotPrepared { path, source }
                });
            }
        };
        if sync {
            // A failure here concerns the names of the log's segments, so it is an `Error::Io`.
            vfs.sync_dir(dir).map_err(Error::io("sync", dir))?;
        }
        Ok(Segment::new(files, header, path, file, None))
    }
}
