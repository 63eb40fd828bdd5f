//! Writes a backup to a file, which is replaced as a whole.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::Instant;

use oarlock_core::SnapshotView;
use oarlock_core::util::ids::random_id;
use oarlock_wal::vfs::{SyncPacer, above_stdio};

use super::Backup;
use super::frame::PIECE_BYTES;
use crate::log;

impl Backup {
    /// Writes a temporary file and renames it, so that a crash leaves the earlier backup whole.
    #[doc(hidden)]
    pub fn save(&mut self, path: &Path) -> io::Result<()> {
        if fs::metadata(path).is_ok_and(|found| !found.is_file() && !found.is_dir()) {
            let reason =
                "this is no regular file, and the backup would replace it: give the name of a file";
            return Err(io::Error::new(ErrorKind::InvalidInput, reason));
        }

        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{:08x}.part", random_id() as u32));

        let file = File::create_new(&temporary)?;
        let written = above_stdio(file).and_then(|file| self.stream(file));
        if let Err(error) = written.and_then(|()| fs::rename(&temporary, path)) {
            let _ = fs::remove_file(&temporary); // the first error is the one to report
            return Err(error);
        }

        if let Some(fault) = self.fault() {
            log::error!("in the backup {}, {fault}", path.display());
        }
        File::open(parent(path))?.sync_all()
    }

    fn stream(&mut self, file: File) -> io::Result<()> {
        let mut to = Paced { file, pacer: SyncPacer::new(), synced: Ok(()) };
        self.write_framed(&mut to)?;
        to.synced?;
        to.file.sync_all()
    }
}

/// The directory of `path`.
///
/// # Errors
/// That directory is missing, or lies in the member's `dir`.
pub fn place_outside(dir: &Path, path: &Path) -> io::Result<PathBuf> {
    let place = parent(path).canonicalize()?;
    if dir.canonicalize().is_ok_and(|dir| place.starts_with(dir)) {
        let reason = format!(
            "the directory {} is the member's own, and would take the backup with it: name another place",
            dir.display()
        );
        return Err(io::Error::new(ErrorKind::InvalidInput, reason));
    }
    Ok(place)
}

/// A file that is synced in pieces, which a log on the same disk waits for.
struct Paced {
    file: File,
    pacer: SyncPacer,
    /// The first failed sync. It is kept here, because a view may drop an error, and no later sync repeats it (W15).
    synced: io::Result<()>,
}

impl Write for Paced {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.file.write(&bytes[..bytes.len().min(PIECE_BYTES)])?;
        if self.synced.is_ok() {
            self.synced = self.pacer.wrote(written as u64, || {
                let begun = Instant::now();
                self.file.sync_data().map(|()| begun.elapsed())
            });
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
