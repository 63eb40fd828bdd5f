//! The operating system's file system as a [`Vfs`].

use std::ffi::OsString;
use std::fs;
use std::io::{self, IoSlice, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::anchor::{self, reach};
use super::{Access, File, Lock, Vfs, is_out_of_descriptors, rename};
use crate::{NoRoom, mmap};

/// The pause before a second attempt to take a lock that another process may only be probing.
const LOCK_RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The operating system's file system.
///
/// Descriptors are close-on-exec, new files are 0600 and new directories 0700 (less the umask), and new files are never
/// created through a symbolic link. [`File::view`] uses a map that is made at the first view and renewed when the file
/// has grown beyond it.
///
/// Every open file, and every map of one, holds a shared lock on the file (`flock`), so that [`File::is_viewed`] also
/// sees other handles and processes. Opening a file fails with `NotFound` if it is renamed at the same time, because
/// it may be overwritten from then on.
///
/// On Linux with `/proc`, paths also work if the process may not search an ancestor of its working directory. A
/// descriptor of the directory that they are reached from then stays open until the process ends.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealVfs;

impl Vfs for RealVfs {
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        let path = std::path::absolute(or_current_dir(path))?;
        // With `..` in it, the path would lead through the working directory, which may be removed later.
        let up =
            path.ancestors().find(|up| up.components().next_back() == Some(Component::ParentDir));
        let resolved = up
            .and_then(|up| Some(anchor::canonicalize(up).ok()?.join(path.strip_prefix(up).ok()?)));
        Ok(resolved.unwrap_or(path))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let missing: Vec<&Path> =
            dir.ancestors().take_while(|d| !is_dir(or_current_dir(d))).collect();

        // A process may have died after it created the deepest existing directory and before it synced the name. If the
        // parent is not readable, another user created that directory, and it is not new.
        let present = dir.ancestors().nth(missing.len());
        if let Some(parent) = present.and_then(Path::parent) {
            match self.sync_dir(parent) {
                Err(e) if e.kind() == io::ErrorKind::PermissionDenied => {}
                done => done?,
            }
        }

        for made in missing.into_iter().rev() {
            match reach(made, |made| fs::DirBuilder::new().mode(0o700).create(made)) {
                Err(e) if e.kind() == io::ErrorKind::AlreadyExists && is_dir(made) => {}
                done => done?,
            }
            self.sync_dir(made.parent().unwrap_or(Path::new("")))?;
        }
        Ok(())
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create_new(true).mode(0o600);
        let file = reach(path, |path| options.open(path))?;
        Ok(Box::new(RealFile::new(file, None)?))
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(access == Access::ReadWrite);
        let file = reach(path, |path| options.open(path))?;
        Ok(Box::new(RealFile::new(file, Some(path.to_owned()))?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        reach(from, |from| reach(to, |to| fs::rename(from, to)))
    }

    /// Atomic on Linux, if the file system has `RENAME_NOREPLACE`. Elsewhere it checks first.
    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        reach(from, |from| reach(to, |to| rename::no_replace(from, to)))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        reach(path, |path| fs::remove_file(path))
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        reach(dir, |dir| fs::remove_dir(dir))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        let entries = reach(or_current_dir(dir), |dir| fs::read_dir(dir))?;
        entries.map(|entry| Ok(entry?.file_name())).collect()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        match reach(or_current_dir(dir), |dir| fs::File::open(dir))?.sync_all() {
            // A FUSE file system can answer with any code, and a failed sync must not be retried (O13).
            Err(error) if is_out_of_descriptors(&error) => Err(io::Error::other(error.to_string())),
            synced => synced,
        }
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let file = above_stdio(reach(path, |path| options.open(path))?)?;

        match file.try_lock() {
            // `is_locked` holds the lock for microseconds, which must not keep a server from starting.
            Err(fs::TryLockError::WouldBlock) => {
                thread::sleep(LOCK_RETRY_PAUSE);
                file.try_lock()?;
            }
            locked => locked?,
        }

        // Write the id only after taking the lock, for processes that are refused later. Overwrite before truncating,
        // so that no new block is needed. A full disk is no reason to refuse the lock.
        let lock = RealLock { file, path: path.to_owned(), process: std::process::id() };
        let holder = lock.process.to_string();
        let written = lock.file.write_all_at(holder.as_bytes(), 0);
        match written.and_then(|()| lock.file.set_len(holder.len() as u64)) {
            Err(error) if NoRoom::of(&error).is_none() => Err(error),
            _ => Ok(Box::new(lock)),
        }
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        let file = match reach(path, |path| fs::File::open(path)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            opened => opened?,
        };

        match file.try_lock_shared() {
            Err(fs::TryLockError::WouldBlock) => Ok(true),
            Err(fs::TryLockError::Error(error)) => Err(error),
            Ok(()) => file.unlock().map(|()| false),
        }
    }

    fn device(&self, path: &Path) -> io::Result<u64> {
        Ok(reach(path, Path::metadata)?.dev())
    }
}

/// Moves a file off descriptors 0 to 2. If the program has closed those, the lines that it prints would be written to
/// the file.
///
/// # Errors
/// The process has no other descriptor.
pub fn above_stdio(file: fs::File) -> io::Result<fs::File> {
    if file.as_raw_fd() > 2 { Ok(file) } else { file.try_clone() }
}

/// `Path::parent` of a bare name is the empty path, which the operating system rejects.
fn or_current_dir(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}

fn is_dir(path: &Path) -> bool {
    reach(path, Path::metadata).is_ok_and(|found| found.is_dir())
}

/// Whether `path` names `file`. It needs no descriptor.
fn has_name(file: &fs::File, path: &Path) -> io::Result<bool> {
    let named = match reach(path, Path::metadata) {
        Err(e) if matches!(e.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            return Ok(false);
        }
        named => named?,
    };
    let own = file.metadata()?;
    Ok((named.dev(), named.ino()) == (own.dev(), own.ino()))
}

#[derive(Debug)]
struct RealFile {
    /// Every map holds a reference too, and so keeps the lock.
    file: Arc<fs::File>,
    /// The first map. Nearly every view is a slice of it, and needs no lock.
    first: OnceLock<Bytes>,
    /// Whether the file was truncated since, so that the first map may extend beyond its end.
    truncated: AtomicBool,
    /// The map for views that the first one cannot serve; empty until then. Locked only to slice or replace it.
    map: Mutex<Bytes>,
    /// Held while the file's cursor is in use.
    cursor: Mutex<()>,
    /// The path of a file that was opened by its name, until the shared lock is held.
    unlocked: Option<PathBuf>,
}

impl RealFile {
    fn new(file: fs::File, unlocked: Option<PathBuf>) -> io::Result<Self> {
        let mut new = Self {
            file: Arc::new(above_stdio(file)?),
            first: OnceLock::new(),
            truncated: AtomicBool::new(false),
            map: Mutex::default(),
            cursor: Mutex::new(()),
            unlocked,
        };

        let mut held = new.lock_shared()?;
        if !held && new.unlocked.is_some() {
            // `is_viewed` holds the exclusive lock for microseconds.
            thread::sleep(LOCK_RETRY_PAUSE);
            held = new.lock_shared()?;
        }
        if held {
            new.unlocked = None;
        }
        Ok(new)
    }

    fn truncated(&self) -> bool {
        self.truncated.load(Ordering::Acquire)
    }

    /// The first map of the file, if it is still valid and reaches to `end`.
    fn first_map(&self, end: usize) -> Option<&Bytes> {
        self.first.get().filter(|map| end <= map.len() && !self.truncated())
    }

    /// Takes a shared lock, which keeps the file from being overwritten. If the file was opened by its name, it must
    /// still have its name: a writer renames a file first, then checks for locks, and then overwrites it. Returns false
    /// if another process holds the exclusive lock.
    fn lock_shared(&self) -> io::Result<bool> {
        match self.file.try_lock_shared() {
            Ok(()) => {}
            Err(fs::TryLockError::WouldBlock) => return Ok(false),
            // Without file locks, `is_viewed` is always true, and nothing is overwritten.
            Err(fs::TryLockError::Error(_)) => return Ok(true),
        }

        let Some(path) = &self.unlocked else { return Ok(true) };
        let same = has_name(&self.file, path);
        if same.as_ref().is_ok_and(|same| *same) {
            return Ok(true);
        }
        self.file.unlock()?;
        same.and(Err(io::ErrorKind::NotFound.into()))
    }
}

impl File for RealFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(&*self.file, bytes, offset)
    }

    /// std has no positioned write of several pieces, so this one moves the cursor, which nothing else uses. The
    /// additional system call costs little compared with the copy that it avoids, and needs no new dependency.
    fn write_all_vectored_at(&self, mut pieces: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let _cursor = self.cursor.lock();
        let mut file = &*self.file;
        file.seek(SeekFrom::Start(offset))?;
        IoSlice::advance_slices(&mut pieces, 0);
        while !pieces.is_empty() {
            match file.write_vectored(pieces) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => IoSlice::advance_slices(&mut pieces, written),
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        Ok(())
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(&*self.file, buf, offset)
    }

    #[cfg(target_os = "linux")]
    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        super::direct::read_exact_at(&self.file, buf, offset)
    }

    #[cfg(not(target_os = "linux"))]
    fn read_uncached_at(&self, _: &mut [u8], _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[expect(unsafe_code, reason = "a view of a mapped file")]
    unsafe fn view(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        if len == 0 {
            return Ok(Bytes::new());
        }
        let start = usize::try_from(offset).map_err(|_| io::ErrorKind::UnexpectedEof)?;
        let end = start.checked_add(len).ok_or(io::ErrorKind::UnexpectedEof)?;

        if let Some(map) = self.first_map(end) {
            return Ok(map.slice(start..end));
        }

        let mut map = self.map.lock();
        if map.len() < end {
            let size = self.len()?;
            if size < end as u64 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if self.unlocked.is_some() && !self.lock_shared()? {
                return Err(io::ErrorKind::NotFound.into());
            }
            // SAFETY: only the ranges that this method returns are borrowed, and its callers answer for those.
            let bytes = unsafe { mmap::map(&self.file, size) }?;
            if self.truncated() {
                *map = bytes;
            } else if let Err(bytes) = self.first.set(bytes) {
                *map = bytes; // the file has grown
            }
        }
        Ok(self.first_map(end).unwrap_or(&map).slice(start..end))
    }

    fn unmap(&mut self) {
        self.first.take();
        *self.map.get_mut() = Bytes::new();
    }

    fn is_viewed(&mut self) -> bool {
        // Drops this handle's own maps. If others remain, a reader holds them.
        self.unmap();
        if Arc::get_mut(&mut self.file).is_none() {
            return true;
        }
        // Takes the exclusive lock for a moment, to see whether that is possible, and then the shared one again.
        let alone = self.file.try_lock().is_ok();
        let shared = self.file.try_lock_shared().is_ok();
        // A second name, as backups by hard links create, means that another program needs the file unchanged.
        !alone || !shared || self.file.metadata().map_or(true, |data| data.nlink() > 1)
    }

    fn has_name(&self, path: &Path) -> io::Result<bool> {
        has_name(&self.file, path)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut map = self.map.lock();
        self.truncated.store(true, Ordering::Release);
        *map = Bytes::new(); // a map beyond the new end must not be used again
        self.file.set_len(len)
    }

    #[cfg(target_os = "linux")]
    fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        use rustix::fs::{FallocateFlags, fallocate};
        use rustix::io::{Errno, retry_on_intr};

        match retry_on_intr(|| fallocate(&*self.file, FallocateFlags::empty(), offset, len)) {
            // Sandboxes answer with ENOSYS or EPERM, and an empty range gets EINVAL.
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::INVAL) => {
                super::write_zeros(self, offset, len)
            }
            reserved => Ok(reserved?),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }
}

#[derive(Debug)]
struct RealLock {
    file: fs::File,
    path: PathBuf,
    /// The process that took the lock.
    process: u32,
}

impl Lock for RealLock {
    fn is_in_place(&self) -> io::Result<bool> {
        has_name(&self.file, &self.path)
    }
}

/// Closing the file is not enough: a child process shares the lock from its `fork` to its `exec` (flock(2)). For the
/// same reason, a child must not unlock the file.
impl Drop for RealLock {
    fn drop(&mut self) {
        if self.process == std::process::id() {
            let _ = self.file.unlock(); // closing the file follows in any case
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[expect(unsafe_code, reason = "a view of a mapped file")]
    fn view_of(file: &dyn File, offset: u64, len: usize) -> io::Result<Bytes> {
        // SAFETY: no test reads a view after it has written or truncated that range.
        unsafe { file.view(offset, len) }
    }

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("exists").permissions().mode() & 0o777
    }

    #[test]
    fn directories_and_files_are_for_their_owner_only() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let dir = tmp.path().join("a/b/c");
        RealVfs.create_dir_all(&dir).expect("creates");
        RealVfs.create_dir_all(&dir).expect("is there already");
        assert_eq!(mode(&dir), 0o700);
        assert_eq!(mode(&tmp.path().join("a")), 0o700);

        let file = dir.join("f");
        RealVfs.create_new(&file).expect("creates");
        assert_eq!(mode(&file), 0o600);
        assert_eq!(
            RealVfs.create_new(&file).expect_err("is there").kind(),
            io::ErrorKind::AlreadyExists
        );
        assert_eq!(RealVfs.list(&dir).expect("lists"), ["f"]);

        RealVfs.rename(&file, &dir.join("g")).expect("renames");
        RealVfs.sync_dir(&dir).expect("syncs");
        RealVfs.remove(&dir.join("g")).expect("removes");
        assert_eq!(
            RealVfs.open(&file, Access::Read).expect_err("gone").kind(),
            io::ErrorKind::NotFound
        );
    }

    #[test]
    fn a_file_is_not_created_through_a_symbolic_link() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let (link, target) = (tmp.path().join("link"), tmp.path().join("target"));
        std::os::unix::fs::symlink(&target, &link).expect("links");
        assert_eq!(
            RealVfs.create_new(&link).expect_err("a link").kind(),
            io::ErrorKind::AlreadyExists
        );
        assert!(!target.exists());
    }

    #[test]
    fn views_show_what_was_written_and_outlive_the_file() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let path = tmp.path().join("f");
        let file = RealVfs.create_new(&path).expect("creates");
        assert!(file.is_empty().expect("len"));
        assert_eq!(view_of(&*file, 0, 1).expect_err("empty").kind(), io::ErrorKind::UnexpectedEof);
        assert_eq!(
            view_of(&*file, u64::MAX, 1).expect_err("far").kind(),
            io::ErrorKind::UnexpectedEof
        );

        file.write_all_at(&[0; 8192], 0).expect("writes");
        let before = view_of(&*file, 0, 4).expect("views");
        file.write_all_at(b"oars", 4096).expect("writes");
        assert_eq!(view_of(&*file, 4096, 4).expect("same map"), "oars");

        file.write_all_at(b"more", 8192).expect("writes");
        let grown = view_of(&*file, 8190, 6).expect("a new map");
        assert_eq!(grown, &b"\0\0more"[..]);

        file.set_len(16).expect("cuts");
        assert_eq!(view_of(&*file, 8190, 6).expect_err("cut").kind(), io::ErrorKind::UnexpectedEof);
        file.sync_data().expect("syncs");
        file.sync_all().expect("syncs");
        drop(file);
        RealVfs.remove(&path).expect("removes");
        assert_eq!(before, &[0; 4][..]);
    }

    #[test]
    fn pieces_are_written_one_behind_the_other() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let file = RealVfs.create_new(&tmp.path().join("f")).expect("creates");
        // More pieces than one system call takes, empty ones among them.
        let parts: Vec<Vec<u8>> = (0..2500).map(|n| vec![n as u8; n % 5]).collect();
        let mut pieces: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        file.write_all_vectored_at(&mut pieces, 100).expect("writes");
        file.write_all_vectored_at(&mut [], 0).expect("nothing to write");
        let expected = parts.concat();
        assert_eq!(file.len().expect("len"), 100 + expected.len() as u64);
        assert_eq!(view_of(&*file, 100, expected.len()).expect("views"), expected);
        assert_eq!(view_of(&*file, 0, 100).expect("views"), &[0; 100][..]);
    }

    #[test]
    fn a_file_is_viewed_while_anybody_holds_bytes_of_it() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let path = tmp.path().join("f");
        let mut file = RealVfs.create_new(&path).expect("creates");
        file.write_all_at(&[7; 8192], 0).expect("writes");
        assert!(!file.is_viewed());
        drop(view_of(&*file, 0, 8).expect("views"));
        assert!(!file.is_viewed(), "the view was dropped");
        let view = view_of(&*file, 0, 8).expect("views");
        assert!(file.is_viewed());
        assert!(file.is_viewed(), "asking changes nothing");
        file.write_all_at(&[7; 8192], 8192).expect("grows");
        drop(view_of(&*file, 8192, 8).expect("a new map"));
        assert!(file.is_viewed(), "the old map is held");
        drop(file);

        let mut file = RealVfs.open(&path, Access::ReadWrite).expect("opens");
        assert!(file.is_viewed(), "the view outlives its handle");
        drop(view);
        assert!(!file.is_viewed());
        for access in [Access::Read, Access::ReadWrite] {
            let other = RealVfs.open(&path, access).expect("opens");
            assert!(
                file.is_viewed(),
                "open for {access:?} by another handle, as another process has"
            );
            let view = view_of(&*other, 0, 8).expect("views");
            drop(other);
            assert!(file.is_viewed(), "held by another handle that was open for {access:?}");
            drop(view);
            assert!(!file.is_viewed());
        }

        let second = tmp.path().join("second");
        fs::hard_link(&path, &second).expect("links");
        assert!(file.is_viewed(), "it has a second name");
        fs::remove_file(&second).expect("removes");
        assert!(!file.is_viewed());

        let reader = RealVfs.open(&path, Access::Read).expect("opens");
        RealVfs.remove(&path).expect("removes");
        assert_eq!(view_of(&*reader, 0, 8).expect("never written over"), &[7; 8][..]);
    }

    /// A file can be renamed between opening it and taking the shared lock.
    #[test]
    fn a_file_that_lost_its_name_while_it_was_opened_is_not_found() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let (path, spare) = (tmp.path().join("f"), tmp.path().join("g"));
        let mut file = RealVfs.create_new(&path).expect("creates");
        file.write_all_at(&[7; 8192], 0).expect("writes");
        let opened = || fs::File::open(&path).expect("opens");
        let (late, later) = (opened(), opened());
        RealVfs.rename(&path, &spare).expect("renames");
        for file in [late, later] {
            let found = RealFile::new(file, Some(path.clone()));
            assert_eq!(found.expect_err("renamed").kind(), io::ErrorKind::NotFound);
            RealVfs.create_new(&path).map(drop).unwrap_or_default(); // and then another file has it
        }
        assert!(!file.is_viewed(), "nobody was left holding it");
    }

    #[test]
    fn a_file_opened_for_reading_refuses_writes() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let path = tmp.path().join("f");
        RealVfs.create_new(&path).expect("creates").write_all_at(b"oar", 0).expect("writes");
        let file = RealVfs.open(&path, Access::Read).expect("opens");
        file.write_all_at(b"x", 0).expect_err("read only");
        let mut buf = [0; 3];
        file.read_exact_at(&mut buf, 0).expect("reads");
        assert_eq!(&buf, b"oar");
        assert_eq!(
            file.read_exact_at(&mut buf, 1).expect_err("short").kind(),
            io::ErrorKind::UnexpectedEof
        );
        RealVfs
            .open(&path, Access::ReadWrite)
            .expect("opens")
            .write_all_at(b"x", 0)
            .expect("writes");
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_lock_needs_no_room() {
        let full = Path::new("/dev/full"); // every write fails with ENOSPC
        drop(RealVfs.lock(full).expect("locked, although the process id cannot be written"));
    }

    /// A child process has such a copy of the descriptor from its `fork` to its `exec`.
    #[test]
    fn a_copy_of_the_descriptor_does_not_keep_the_lock() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let path = tmp.path().join("LOCK");
        let file = fs::File::create(&path).expect("creates");
        file.lock().expect("free");
        let copy = || file.try_clone().expect("a descriptor");
        let own = std::process::id();
        drop(RealLock { file: copy(), path: path.clone(), process: own + 1 });
        assert!(RealVfs.is_locked(&path).expect("asks"), "W7: a child has unlocked the file");
        drop(RealLock { file: copy(), path: path.clone(), process: own });
        assert!(!RealVfs.is_locked(&path).expect("asks"), "W7: the copy keeps the lock");
    }

    #[test]
    fn a_lock_is_exclusive_names_its_holder_and_ends_with_it() {
        let tmp = tempfile::tempdir().expect("tempdir");
        let path = tmp.path().join("LOCK");
        assert!(!RealVfs.is_locked(&path).expect("nothing there"));
        assert!(!path.exists(), "asking makes nothing");
        let lock = RealVfs.lock(&path).expect("free");
        assert!(RealVfs.is_locked(&path).expect("held"));
        assert_eq!(RealVfs.lock(&path).expect_err("held").kind(), io::ErrorKind::WouldBlock);
        assert_eq!(fs::read_to_string(&path).expect("reads"), std::process::id().to_string());
        drop(lock);
        assert!(!RealVfs.is_locked(&path).expect("given back"));
        drop(RealVfs.lock(&path).expect("free again"));
    }
}
