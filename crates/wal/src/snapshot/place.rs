//! Makes a directory of snapshots again if it was deleted, but not if its disk or its parent is gone (W22).

use std::io;
use std::path::{Path, PathBuf};

use crate::Vfs;

/// Where a directory was when it was opened.
#[derive(Clone, Debug)]
pub struct Place {
    dir: PathBuf,
    /// `None` if the file system does not tell.
    devices: Option<Devices>,
}

#[derive(Clone, Copy, Debug)]
struct Devices {
    own: u64,
    parent: u64,
}

impl Place {
    /// Records the place of `dir`, which exists, and has an absolute path.
    #[must_use]
    pub fn of(vfs: &dyn Vfs, dir: &Path) -> Self {
        let parent = dir.parent().and_then(|parent| vfs.device(parent).ok());
        let devices = vfs.device(dir).ok().zip(parent).map(|(own, parent)| Devices { own, parent });
        Self { dir: dir.to_owned(), devices }
    }

    /// Makes the directory again, durably, if only it is missing. Returns whether it has done that.
    ///
    /// # Errors
    /// The directory's file system is no longer mounted, its parent is missing, or it cannot be made.
    pub fn restore(&self, vfs: &dyn Vfs) -> io::Result<bool> {
        let Some((was, parent)) = self.devices.zip(self.dir.parent()) else { return Ok(false) };
        let was_mounted = was.own != was.parent;
        match vfs.device(&self.dir) {
            Ok(device) if was_mounted && device == was.parent => return Err(unmounted()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            _ => return Ok(false), // the next use reports any other error
        }

        // If the file system is gone, mounting it again would hide the snapshots in a new directory (W22).
        if was_mounted || vfs.device(parent)? != was.parent {
            return Err(unmounted());
        }
        vfs.create_dir_all(&self.dir)?;
        log::warn!(
            "the directory {} was deleted with its snapshots, and is made again; a restart needs a new snapshot",
            self.dir.display()
        );
        Ok(true)
    }
}

fn unmounted() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "its file system is gone: mount that again")
}
