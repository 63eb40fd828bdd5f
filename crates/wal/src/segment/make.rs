//! Creates segments: new files, whose space is zeroed or only reserved, or recycled ones.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Files, Segment};
use crate::format::{FRAMES_START, HEADER_COPIES, SegmentHeader, Trailer};
use crate::vfs::{Access, File, SyncPacer, ZEROS, is_name_lost, is_out_of_descriptors};
use crate::{Error, NoRoom};

/// How much a segment that is being made is needed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// The log is being created, recovered or repaired, so it has no append to delay.
    Offline,
    /// An append is waiting for it, or soon will be. The rest of its space is only reserved.
    Awaited,
    /// It is made ahead. Its zeros are synced in pieces, so that the sync of an append waits for one piece at most.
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
    /// Whether the caller syncs the directory. The segment must not be used before that.
    pub(super) defers_dir_sync: bool,
}

impl Target<'_> {
    /// Creates a durable segment under its final name, with all of its space. `fill` writes behind the headers. A
    /// crash in between leaves only a temporary file, so a segment under its own name is always complete.
    ///
    /// After a failure the log is unchanged, and the call can be retried. The exception is a failed sync of the
    /// directory, which is an [`Error::Io`].
    pub(super) fn make(
        self,
        urgency: impl Fn() -> Urgency,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> Result<Segment, Error> {
        let temporary = self.dir.join(self.header.id.to_string()).with_extension("tmp");
        let written = self.write_new(&temporary, urgency, fill);
        self.publish(&temporary, written)
    }

    /// Writes a whole segment to `temporary`, in place of any file that an earlier attempt left there.
    fn write_new(
        self,
        temporary: &Path,
        urgency: impl Fn() -> Urgency,
        fill: impl FnOnce(&dyn File) -> io::Result<()>,
    ) -> io::Result<Box<dyn File>> {
        let vfs = &*self.files.vfs;
        match vfs.remove(temporary) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }

        let file = vfs.create_new(temporary)?;
        self.reserve(&*file, urgency)?;
        for offset in HEADER_COPIES {
            file.write_all_at(&self.header.encode(), u64::from(offset))?;
        }
        fill(&*file)?;
        Ok(file)
    }

    /// Gives a new file its space. Zeros are preferred, because an append's sync then has no metadata to write.
    fn reserve(self, file: &dyn File, urgency: impl Fn() -> Urgency) -> io::Result<()> {
        let size = u64::from(self.header.size);
        let mut pacer = SyncPacer::new();
        let mut end = 0;
        loop {
            let len = (size - end).min(ZEROS.len() as u64);
            file.write_all_at(&ZEROS[..len as usize], end)?;
            end += len;
            if end == size {
                return Ok(());
            }

            match urgency() {
                Urgency::Unwanted => return Err(io::ErrorKind::Interrupted.into()),
                Urgency::Awaited => return file.allocate(end, size - end),
                Urgency::Ahead if self.sync => pacer.wrote(len, || file.timed_sync())?,
                Urgency::Ahead | Urgency::Offline => {}
            }
        }
    }

    /// Creates a segment from a spare, as durably as [`make`](Self::make) does. The file's blocks exist already, so
    /// only the headers, the slots and the trailer are written. The old contents are never read as frames, because
    /// their checksums belong to another segment. Removes the spare and returns `None` if its length is wrong, it
    /// cannot be read, or a reader holds bytes of it. The spare stays if no descriptor is free to open it.
    pub(super) fn recycle(
        self,
        spare: &Path,
        urgency: impl Fn() -> Urgency,
    ) -> Result<Option<Segment>, Error> {
        let vfs = &*self.files.vfs;
        let file = match self.open_spare(spare, urgency) {
            Ok(Some(file)) => file,
            Err(source) if is_out_of_descriptors(&source) => {
                return Err(Error::NotPrepared { path: spare.into(), source });
            }
            Ok(None) | Err(_) => {
                let _ = vfs.remove(spare); // a leftover spare is harmless, and the next opening sees it again
                return Ok(None);
            }
        };

        let written = self.overwrite_ends(&*file).map(|()| file);
        self.publish(spare, written).map(Some)
    }

    /// Opens a spare file for reuse. `None` if it has another size, or a reader still views it.
    fn open_spare(
        self,
        spare: &Path,
        urgency: impl Fn() -> Urgency,
    ) -> io::Result<Option<Box<dyn File>>> {
        let mut file = self.files.vfs.open(spare, Access::ReadWrite)?;
        let is_viewed = file.is_viewed();
        let len = file.len()?;
        if len != u64::from(self.header.size) || is_viewed {
            return Ok(None);
        }

        warm_up(&*file, self.header.size, urgency)?;
        Ok(Some(file))
    }

    /// Gives a spare file its new headers, and clears its old slots and trailer.
    fn overwrite_ends(self, file: &dyn File) -> io::Result<()> {
        let mut head = vec![0; FRAMES_START as usize];
        for offset in HEADER_COPIES {
            let copy = &mut head[offset as usize..][..SegmentHeader::LEN];
            copy.copy_from_slice(&self.header.encode());
        }
        file.write_all_at(&head, 0)?;
        file.write_all_at(&[0; Trailer::LEN], Trailer::offset(self.header.size).into())
    }

    /// Makes the `written` file durable, and renames it from `from` to its final name. Removes it after any failure.
    fn publish(self, from: &Path, written: io::Result<Box<dyn File>>) -> Result<Segment, Error> {
        let Self { files, dir, header, sync, replaces, defers_dir_sync } = self;
        let vfs = &*files.vfs;
        let path = dir.join(header.id.to_string());

        let made = written.and_then(|file| {
            if sync {
                file.sync_all()?;
            }
            // If the directory was replaced meanwhile, the name may be that of another log's file (W10).
            if is_name_lost(file.has_name(from)) {
                return Ok(None);
            }
            if replaces {
                vfs.rename(from, &path)?;
            } else {
                vfs.rename_new(from, &path)?;
            }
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

        if sync && !defers_dir_sync {
            // A failure here concerns the names of the log's segments, so it is an `Error::Io`.
            vfs.sync_dir(dir).map_err(Error::io("sync", dir))?;
        }
        Ok(Segment::new(files, header, path, file, None))
    }
}

/// Reads a spare into the page cache while no append waits for it. An append that begins or ends inside a block would
/// otherwise have to read that block.
///
/// It reads backwards, because the kernel would read megabytes ahead, and the log's syncs would queue behind them.
fn warm_up(file: &dyn File, size: u32, urgency: impl Fn() -> Urgency) -> io::Result<()> {
    let mut piece = vec![0; ZEROS.len()];
    for offset in (0..size).step_by(ZEROS.len()).rev() {
        let len = piece.len().min((size - offset) as usize);
        file.read_exact_at(&mut piece[..len], u64::from(offset))?;
        if urgency() != Urgency::Ahead {
            break;
        }
    }
    Ok(())
}
