//! The data directory that a restore writes. A restore that fails removes only what it has made (S8).

use std::{
    fs::{self, DirBuilder, File},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use oarlock_wal::{RealVfs, Vfs};

use super::restore::{cannot, sync};
use crate::{
    exclusion::{DirLock, UNFINISHED, unfinished},
    exit::{Failure, Kind},
};

/// The content of [`UNFINISHED`], for operators.
const NOTE: &str = "The restore of a backup into this directory has not finished. Unless it still runs, move the \
    directory aside, and restore again.\n";

/// The data directory to write. Unless the restore is finished, dropping this removes what the restore has made.
pub(super) struct Target {
    dir: PathBuf,
    has_made_dir: bool,
    has_made_note: bool,
    has_made_member: bool,
    _lock: DirLock,
}

impl Target {
    /// # Errors
    /// The directory is not empty, or cannot be read. Nothing is ever overwritten.
    pub(super) fn check(dir: &Path) -> Result<(), Failure> {
        unfinished(dir)?;
        // The root of a new ext4 volume has `lost+found`.
        let is_empty = fs::read_dir(dir).map(|mut entries| {
            entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
        });
        match is_empty {
            Ok(true) => Ok(()),
            Ok(false) => Err(not_empty(dir)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(cannot("read", dir, error)),
        }
    }

    /// Locks the directory, and marks it as incomplete before anything else is in it.
    pub(super) fn begin(dir: &Path) -> Result<Self, Failure> {
        let has_made_dir = !dir.exists();
        RealVfs.create_dir_all(dir).map_err(|error| cannot("create", dir, error))?;
        let lock = DirLock::for_restore(dir)?;
        // A member may have started before the lock was taken.
        Self::check(dir)?;

        let mut target = Self {
            dir: dir.to_owned(),
            has_made_dir,
            has_made_note: false,
            has_made_member: false,
            _lock: lock,
        };
        let path = dir.join(UNFINISHED);
        let failed = |error| cannot("write", &path, error);
        let mut note = File::create_new(&path).map_err(failed)?;
        target.has_made_note = true;
        note.write_all(NOTE.as_bytes()).and_then(|()| note.sync_all()).map_err(failed)?;
        sync(dir)?;
        Ok(target)
    }

    /// Creates `member`, unless a program that takes no lock has done so, such as an etcd.
    pub(super) fn create_member(&mut self) -> Result<(), Failure> {
        let member = self.dir.join("member");
        match DirBuilder::new().mode(0o700).create(&member) {
            Ok(()) => self.has_made_member = true,
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return Err(not_empty(&self.dir));
            }
            Err(error) => return Err(cannot("create", &member, error)),
        }
        Ok(())
    }

    /// Removes the mark. Call it when all files below the directory are durable.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        sync(&self.dir)?;
        let note = self.dir.join(UNFINISHED);
        fs::remove_file(&note).map_err(|error| cannot("remove", &note, error))?;

        self.has_made_dir = false;
        self.has_made_note = false;
        self.has_made_member = false;
        sync(&self.dir)
    }

    /// Removes what was written, so that the restore can be repeated. The note goes last.
    fn remove(&self) -> io::Result<()> {
        if self.has_made_member {
            fs::remove_dir_all(self.dir.join("member"))?;
        }
        if self.has_made_note {
            fs::remove_file(self.dir.join(UNFINISHED))?;
        }
        if self.has_made_dir {
            drop(fs::remove_dir(&self.dir)); // it stays if others have written there
        }
        Ok(())
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            log::warn!("move {} aside, since it is incomplete: {error}", self.dir.display());
        }
    }
}

fn not_empty(dir: &Path) -> Failure {
    let error = format!("the data directory {} is not empty", dir.display());
    let help = "move it away, or give another --data-dir: a restore overwrites nothing";
    Failure::new(Kind::Usage, error).at(dir, None).help(help)
}
