//! The small files beside a member's log. Their names and contents are released formats.
//!
//! | file | exists if | holds |
//! |---|---|---|
//! | `duplicate` | a sole founder has found its real cluster running | nothing |
//! | `rescued` | the last start was asked to rescue | nothing, the removed members' URLs, or the rescues so far |
//! | `restarted` | a rescued server has started as usual | its number of rescues at that time |
//! | `owner` | the member has run with self-repair | its ids, which a damaged log cannot tell |
//! | `repairing` | a repair may have removed the member | the cluster that has confirmed the owner |
//!
//! While `rescued` exists, no further rescue takes place. `NodeSetup` creates it before its first query, and
//! the server writes its number of rescues there at a refusal. A normal start deletes it, and the server then writes
//! `restarted`. A log that counts more rescues than that file was rescued since, perhaps by an earlier release.
//!
//! A rescue invalidates `owner` before it changes the log, and the next boot rewrites the file. So the old majority
//! cannot confirm a rescued directory.

use std::io;
use std::path::{Path, PathBuf};

#[cfg(feature = "wal")]
use oarlock_wal::{RealVfs, Vfs};

#[cfg(feature = "wal")]
mod files;
#[cfg(feature = "wal")]
pub(crate) use files::{Confirmation, Owner, exists, with_path};
#[cfg(feature = "wal")]
pub use files::{FileError, Markers};

/// The path of the file `duplicate` of the member in `dir`.
#[must_use]
pub fn duplicate(dir: &Path) -> PathBuf {
    dir.join("duplicate")
}

/// Whether that file exists. The log's file system also reaches it below a directory that may not be searched.
#[must_use]
pub fn is_duplicate(dir: &Path) -> bool {
    #[cfg(feature = "wal")]
    if exists(&RealVfs, &duplicate(dir)) {
        return true;
    }
    duplicate(dir).exists()
}

/// Creates that file durably. A running node does so, whichever log it has.
///
/// # Errors
/// The directory cannot be written.
pub fn mark_duplicate(dir: &Path) -> io::Result<()> {
    #[cfg(feature = "wal")]
    match RealVfs.create_new(&duplicate(dir)) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => RealVfs.sync_dir(dir),
    }
    #[cfg(not(feature = "wal"))]
    {
        std::fs::File::create(duplicate(dir))?;
        std::fs::File::open(dir)?.sync_all()
    }
}
