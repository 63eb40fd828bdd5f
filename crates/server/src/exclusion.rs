//! How a restore and a starting member exclude each other (S8): by a lock, and by a mark that outlasts a crash.

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
};

use oarlock_etcd_config::data_files::is_at;

use crate::exit::{Failure, Kind};

/// A file in the data directory for as long as it is incomplete. A member does not start beside it.
pub(crate) const UNFINISHED: &str = "restore.unfinished";

/// Refuses a data directory whose restore runs, or was interrupted: it has nothing, or a part of the data.
///
/// # Errors
/// A [`Failure`] of kind damaged (exit 65).
pub(crate) fn unfinished(data_dir: &Path) -> Result<(), Failure> {
    let note = data_dir.join(UNFINISHED);
    if note.symlink_metadata().is_err() {
        return Ok(());
    }
    let error = format!("the restore of a backup into {} has not finished", data_dir.display());
    let help = "if it still runs, wait for its end. Otherwise move the directory aside, and run `oarlock snapshot \
        restore` again. If that restore had a --wal-dir, move that aside too";
    Err(Failure::new(Kind::Damaged, error).at(note, None).help(help))
}

/// The `flock` on a data directory itself. The image's `oarlock-restore` takes it too.
pub(crate) struct DirLock {
    /// `None` if this user cannot list the directory, and so cannot restore to it either.
    _dir: Option<File>,
}

impl DirLock {
    /// Keeps restores out of `dir` while a member starts. Afterwards its files do. `None` if `dir` does not exist.
    ///
    /// # Errors
    /// A restore runs there, or was interrupted.
    pub(crate) fn for_start(dir: &Path) -> Result<Option<Self>, Failure> {
        Self::take(dir, File::try_lock_shared)
    }

    /// Keeps members and other restores out of `dir`.
    ///
    /// # Errors
    /// A member starts there, or a restore runs or was interrupted.
    pub(crate) fn for_restore(dir: &Path) -> Result<Self, Failure> {
        Self::take(dir, File::try_lock)?.ok_or_else(|| in_use(dir))
    }

    fn take(
        dir: &Path,
        try_lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Option<Self>, Failure> {
        let file = match File::open(dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened.ok(),
        };
        let is_taken = file.as_ref().is_some_and(|file| {
            // Any other error means that the file system has no locks.
            let is_locked = matches!(try_lock(file), Err(TryLockError::WouldBlock));
            // A failed restore may have removed the directory.
            is_locked || !is_at(file, dir)
        });

        // The mark is read after the lock is taken, so no restore can begin between the two (S8).
        unfinished(dir)?;
        if is_taken {
            return Err(in_use(dir));
        }
        Ok(Some(Self { _dir: file }))
    }
}

fn in_use(dir: &Path) -> Failure {
    let error = format!("another process has locked the data directory {}", dir.display());
    let help = "stop the member that starts there, or wait for the end of the restore; then try again. A wrapper \
        such as `flock DATA_DIR oarlock` holds that lock too: let it lock a file outside the data directory";
    Failure::new(Kind::InUse, error).at(dir, None).help(help)
}
