//! The operations on names and directories.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use super::{Access, File, Lock};

/// The file system operations that the log and the snapshot files need.
///
/// Errors are those of the operating system. Implementations handle `EINTR` and short transfers themselves. Return
/// errors with their kinds, and do not unwrap them: a panic in the middle of a change poisons the log.
///
/// The defaults are safe: a wrapper that forgets one loses only speed or a repair, or gives a simulation a thread.
pub trait Vfs: std::fmt::Debug + Send + Sync + 'static {
    /// A path that names what `path` names now, wherever the process goes later. Logs and snapshot stores call this
    /// once, when they are opened. A file system without a working directory returns `path`, and one over `std::fs`
    /// returns `std::path::absolute(path)`.
    fn absolute(&self, path: &Path) -> io::Result<PathBuf>;

    /// Creates `dir` and its missing parents, readable by the owner only (0700), and makes their names durable.
    ///
    /// If `dir` exists, its name is made durable too, because the process that created it may have died before it did
    /// so.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Creates a file that only its owner can read and write (0600). Fails with `AlreadyExists` if the name exists,
    /// even as a dangling symbolic link. The name is durable after [`sync_dir`](Self::sync_dir).
    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>>;

    /// Opens an existing file. Fails with `NotFound` if there is none.
    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>>;

    /// Renames a file atomically, replacing any file named `to`. Durable after a [`sync_dir`](Self::sync_dir) of the
    /// directory (of both, if they differ).
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// As [`rename`](Self::rename), but fails with `AlreadyExists` if a file is named `to`.
    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a name. Open files and views of it stay readable. Durable after [`sync_dir`](Self::sync_dir).
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// As [`remove`](Self::remove), for callers that do not need the file's space at once: for released segments, and
    /// for snapshots that are purged or abandoned. The default calls `remove`.
    fn remove_lazily(&self, path: &Path) -> io::Result<()> {
        self.remove(path)
    }

    /// Removes an empty directory. It may be back after a crash.
    fn remove_dir(&self, dir: &Path) -> io::Result<()>;

    /// The names in a directory, in no particular order. Fails with `NotFound` if there is no such directory.
    ///
    /// **Return each entry's `file_name()`, not its `path()`.** Otherwise a log does not open.
    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>>;

    /// Makes the names in `dir` durable. This crate has no other way to do that.
    ///
    /// A [lack of descriptors](super::is_out_of_descriptors) must mean that `dir` could not be opened, so that no sync
    /// has failed. Only after that error does this crate repeat the call.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes the exclusive lock on the file `path`, creates the file if missing, and writes this process's id into it
    /// in decimal. Fails with `WouldBlock` at once if any process, including this one, holds the lock. The lock ends
    /// when the returned value is dropped, or the process dies; the file stays.
    ///
    /// **Keep the locked file inside the returned value.** Without a real lock, a second opening of the log succeeds,
    /// and the two overwrite each other's acknowledged entries.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>>;

    /// Whether the lock on `path` is held, for reports: the answer may be outdated when it arrives. Creates no file.
    fn is_locked(&self, path: &Path) -> io::Result<bool>;

    /// The number of the file system that holds `path`. Fails with `NotFound` if nothing has that name. The default
    /// fails with `Unsupported`, so that a deleted directory of snapshots stays an error, and is not made again.
    fn device(&self, path: &Path) -> io::Result<u64> {
        let _ = path;
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Whether this is a simulation, whose runs must be repeatable. A log on it starts no thread
    /// [unless it is asked to](crate::Options::maintainer). The default is `false`.
    fn is_simulated(&self) -> bool {
        false
    }
}
