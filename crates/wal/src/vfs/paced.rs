//! Gives the space of large removed files back in small steps, so that syncs of the log need not wait for it (W9).

use std::ffi::OsString;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use parking_lot::Mutex;

use super::anchor::reach;
use super::{Access, File, Lock, RealVfs, Vfs, above_stdio};

/// The bytes that are freed at once.
const STEP: u64 = 2 << 20;
/// The shortest pause after a step, and between two checks of a file that is still needed.
const PAUSE: Duration = Duration::from_millis(2);
/// How long the thread waits for a removed file to become unused. After that the file system frees it as usual.
const MAX_WAIT_FOR_USERS: Duration = Duration::from_secs(1);
/// The limit of removed files that wait. The file system frees further ones as usual.
const MAX_WAITING: usize = 16;

/// [`RealVfs`] with a thread, `oarlock-free`, that gives the space of large files back in steps of 2 MiB after
/// [`Vfs::remove_lazily`].
///
/// While a file system frees a whole file at once, syncs of other files may wait, especially on ext4 with `discard`. So
/// an append would be late whenever a snapshot or a segment is removed.
///
/// A file is shortened only when its removal is durable, it has no other name, and no [`File`] or view of any process
/// uses it. A program that reads a removed file without this crate, such as `cp`, may find it cut short.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let vfs = std::sync::Arc::new(oarlock_wal::vfs::PacedVfs::spawn()?);
/// let snapshots = oarlock_wal::snapshot::Options::new().vfs(vfs).open(dir.path())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct PacedVfs {
    to_free: SyncSender<Removed>,
    /// For each removal that is not durable yet: the directory, and the flag to set when that is synced.
    unsynced: Mutex<Vec<(PathBuf, Weak<AtomicBool>)>>,
}

/// A file without a name.
#[derive(Debug)]
struct Removed {
    file: fs::File,
    /// Whether no crash can bring the file back under a name that an opening would read.
    is_final: Arc<AtomicBool>,
    since: Instant,
}

impl PacedVfs {
    /// Starts the thread. The thread ends when this value is dropped and the waiting files are freed.
    ///
    /// # Errors
    /// The operating system's error, if it cannot start a thread.
    pub fn spawn() -> io::Result<Self> {
        let (to_free, removed) = sync_channel::<Removed>(MAX_WAITING);
        thread::Builder::new().name("oarlock-free".into()).spawn(move || {
            for file in removed {
                // After an error the file is closed, which frees the rest.
                drop(file.free());
            }
        })?;
        Ok(Self { to_free, unsynced: Mutex::default() })
    }
}

impl Removed {
    fn free(self) -> io::Result<()> {
        while self.is_needed()? {
            if self.since.elapsed() > MAX_WAIT_FOR_USERS {
                return Ok(());
            }
            thread::sleep(PAUSE);
        }

        let mut len = self.file.metadata()?.len();
        while len > 0 {
            len = len.saturating_sub(STEP);
            let begun = Instant::now();
            self.file.set_len(len)?;
            thread::sleep(begun.elapsed().max(PAUSE));
        }
        Ok(())
    }

    fn is_needed(&self) -> io::Result<bool> {
        let may_come_back = !self.is_final.load(Ordering::Acquire);
        // Handles and views hold a shared lock (W5). A reader that takes one later finds the name gone, and gives up.
        if may_come_back || self.file.metadata()?.nlink() > 0 || self.file.try_lock().is_err() {
            return Ok(true);
        }
        self.file.unlock().map(|()| false)
    }
}

impl Vfs for PacedVfs {
    fn remove_lazily(&self, path: &Path) -> io::Result<()> {
        let is_large = reach(path, Path::symlink_metadata)
            .is_ok_and(|found| found.is_file() && found.len() > STEP);
        let is_unfinished = path.extension() == Some("tmp".as_ref());
        let open = |path: &Path| fs::OpenOptions::new().write(true).open(path);
        let file = is_large.then(|| reach(path, open).and_then(above_stdio));

        RealVfs.remove(path)?;
        if let (Some(Ok(file)), Some(dir)) = (file, path.parent()) {
            // No opening reads an unfinished file, so its directory is not synced after the removal.
            let is_final = Arc::new(AtomicBool::new(is_unfinished));
            let mut unsynced = self.unsynced.lock();
            unsynced.retain(|(_, flag)| flag.strong_count() > 0);
            unsynced.push((dir.to_owned(), Arc::downgrade(&is_final)));
            drop(unsynced);
            drop(self.to_free.try_send(Removed { file, is_final, since: Instant::now() }));
        }
        Ok(())
    }

    /// The freeing thread syncs no directory itself: the kernel may report a failure only once, and the log must see
    /// it.
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let covered: Vec<_> = self.unsynced.lock().extract_if(.., |(of, _)| of == dir).collect();
        if let Err(error) = RealVfs.sync_dir(dir) {
            if super::is_out_of_descriptors(&error) {
                self.unsynced.lock().extend(covered); // the call is repeated
            }
            return Err(error);
        }
        for is_final in covered.iter().filter_map(|(_, flag)| flag.upgrade()) {
            is_final.store(true, Ordering::Release);
        }
        Ok(())
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        RealVfs.absolute(path)
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealVfs.create_dir_all(dir)
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        RealVfs.create_new(path)
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        RealVfs.open(path, access)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.rename(from, to)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.rename_new(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealVfs.remove(path)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        RealVfs.remove_dir(dir)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        RealVfs.list(dir)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        RealVfs.lock(path)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        RealVfs.is_locked(path)
    }

    fn device(&self, path: &Path) -> io::Result<u64> {
        RealVfs.device(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEN: u64 = 3 * STEP;

    /// Removes a large file while the result of `hold` lives. Syncs the file's directory if `syncs` is set, and
    /// otherwise another directory. Then does the thread's work, and returns the remaining length of the file.
    fn len_after_removal<T>(name: &str, syncs: bool, hold: impl FnOnce(&Path) -> T) -> u64 {
        let [dir, other] = [(); 2].map(|()| tempfile::tempdir().expect("a directory"));
        let path = dir.path().join(name);
        let watched = fs::File::create(&path).expect("created");
        watched.set_len(LEN).expect("extended");
        let _held = hold(&path);
        let (to_free, removed) = sync_channel(1);
        let vfs = PacedVfs { to_free, unsynced: Mutex::default() };
        vfs.remove_lazily(&path).expect("removed");
        assert!(!path.exists());
        vfs.sync_dir(if syncs { dir.path() } else { other.path() }).expect("synced");
        removed.try_recv().expect("handed over").free().expect("freed");
        watched.metadata().expect("open").len()
    }

    #[test]
    #[expect(unsafe_code, reason = "a view of a mapped file")]
    fn a_removed_file_is_shortened_only_when_nothing_needs_it() {
        assert_eq!(len_after_removal("1.wal", true, |_| ()), 0);
        assert_eq!(len_after_removal("1.snap.tmp", false, |_| ()), 0);
        assert_eq!(len_after_removal("1.wal", false, |_| ()), LEN, "a crash may bring it back");
        let link = |path: &Path| fs::hard_link(path, path.with_extension("copy")).expect("linked");
        assert_eq!(len_after_removal("1.wal", true, link), LEN, "it has another name");
        // SAFETY: the bytes are never read.
        let view = |path: &Path| unsafe { RealVfs.open(path, Access::Read)?.view(0, 1) };
        assert_eq!(len_after_removal("1.wal", true, view), LEN, "a reader holds bytes of it");
    }
}
