//! Creates segments: new files full of zeros, or recycled ones.

use std::io;
use std::path::Path;

use super::{Segment, ZEROS};
use crate::format::{FRAMES_START, HEADER_COPIES, SegmentHeader, Trailer};
use crate::vfs::{Access, File, Vfs};
use crate::{Error, NoRoom};

/// While no append is waiting, zeros are synced in units of this many bytes. The sync of an append then waits for one
/// unit at most, and not for a whole segment.
const SYNC_ZEROS_EVERY: u32 = 1 << 20;

impl Segment {
    /// Creates a durable segment under its final name, with every block written. `fill` writes behind the headers. It
    /// replaces a file that had the name before. A crash in between leaves only a temporary file, so a segment under
    /// its own name is always complete. `is_awaited` says whether an append may be waiting for the segment.
    ///
    /// After a failure the log is unchanged, and the call can be retried. The exception is a failed sync of the
    /// directory, which is an [`Error::Io`].
    pub(crate) fn make(
        vfs: &dyn Vfs,
        dir: &Path,
        header: SegmentHeader,
        sync: bool,
        is_awaited: impl Fn() -> bool,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> Result<Self, Error> {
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
                if sync
                    && (offset + ZEROS.len() as u32).is_multiple_of(SYNC_ZEROS_EVERY)
                    && !is_awaited()
                {
                    file.sync_data()?;
                }
            }
            for offset in HEADER_COPIES {
                file.write_all_at(&header.encode(), u64::from(offset))?;
            }
            fill(&*file)?;
            Ok(file)
        };
        Self::publish(vfs, dir, header, sync, &temporary, make)
    }

    /// Creates a segment from a spare, as durably as [`make`](Self::make) does. The file's blocks exist already, so
    /// only the headers, the slots and the trailer are written. The old contents are never read as frames, because
    /// their checksums belong to another segment. Removes the spare and returns `None` if its length is wrong or a
    /// reader holds bytes of it.
    pub(crate) fn recycle(
        vfs: &dyn Vfs,
        dir: &Path,
        header: SegmentHeader,
        sync: bool,
        spare: &Path,
    ) -> Result<Option<Self>, Error> {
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
        Self::publish(vfs, dir, header, sync, spare, make).map(Some)
    }

    /// Calls `make`, makes the file durable, and renames it from `from` to its final name. Removes it after a failure.
    fn publish(
        vfs: &dyn Vfs,
        dir: &Path,
        header: SegmentHeader,
        sync: bool,
        from: &Path,
        make: impl FnOnce() -> io::Result<Box<dyn File>>,
    ) -> Result<Self, Error> {
        let path = dir.join(header.id.to_string());
        let made = make().and_then(|file| {
            if sync {
                file.sync_all()?;
            }
            vfs.rename(from, &path)?;
            Ok(file)
        });
        let file = match made {
            Ok(file) => file,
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
        Ok(Self::new(header, path, file, None))
    }
}
