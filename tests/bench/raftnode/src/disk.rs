//! A disk that is slow when it is told to.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_wal::vfs::{Access, File, Lock};
use oarlock_wal::{RealVfs, Vfs};
use parking_lot::Mutex;

/// The real disk, with an adjustable delay before every sync. Clones share their settings.
#[derive(Clone, Debug, Default)]
pub(crate) struct Disk(Arc<Mutex<Duration>>);

impl Disk {
    /// From now on every sync takes this much longer.
    pub(crate) fn delay(&self, delay: Duration) {
        *self.0.lock() = delay;
    }

    fn pause(&self) {
        let delay = *self.0.lock();
        if !delay.is_zero() {
            std::thread::sleep(delay);
        }
    }
}

impl Vfs for Disk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealVfs.create_dir_all(dir)
    }

    fn create_new(&self, path: &Path) -> io::Result<Box<dyn File>> {
        Ok(Box::new(SlowFile { file: RealVfs.create_new(path)?, disk: self.clone() }))
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        Ok(Box::new(SlowFile { file: RealVfs.open(path, access)?, disk: self.clone() }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        RealVfs.remove(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        RealVfs.list(dir)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.pause();
        RealVfs.sync_dir(dir)
    }

    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        RealVfs.absolute(path)
    }

    fn rename_new(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealVfs.rename_new(from, to)
    }

    fn remove_dir(&self, dir: &Path) -> io::Result<()> {
        RealVfs.remove_dir(dir)
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        RealVfs.is_locked(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Lock>> {
        RealVfs.lock(path)
    }
}

#[derive(Debug)]
struct SlowFile {
    file: Box<dyn File>,
    disk: Disk,
}

impl File for SlowFile {
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, offset)
    }

    fn write_all_vectored_at(&self, pieces: &mut [io::IoSlice<'_>], offset: u64) -> io::Result<()> {
        self.file.write_all_vectored_at(pieces, offset)
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buf, offset)
    }

    #[expect(unsafe_code, reason = "the log is measured with its maps")]
    unsafe fn view(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        // SAFETY: the caller's promise is passed on.
        unsafe { self.file.view(offset, len) }
    }

    fn is_viewed(&mut self) -> bool {
        self.file.is_viewed()
    }

    fn read_uncached_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_uncached_at(buf, offset)
    }

    fn has_name(&self, path: &Path) -> io::Result<bool> {
        self.file.has_name(path)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.disk.pause();
        self.file.sync_data()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.disk.pause();
        self.file.sync_all()
    }
}
