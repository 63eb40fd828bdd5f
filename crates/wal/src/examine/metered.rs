//! A file system that reports how many bytes have been read. It does not know what the files hold.

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Progress;
use crate::vfs::{Access, File, Lock, Vfs};

/// Bytes after which progress is reported; a segment would be too large a step.
const REPORT_EVERY: usize = 1 << 20;

/// A read-only [`Vfs`] that counts the bytes read.
#[derive(Debug)]
pub(super) struct MeteredVfs {
    vfs: Arc<dyn Vfs>,
    meter: Arc<Meter>,
}

struct Meter {
    done: AtomicU64,
    total: u64,
    report: Box<dyn Fn(Progress) + Send + Sync>,
}

impl fmt::Debug for Meter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Meter").field("total", &self.total).finish_non_exhaustive()
    }
}

impl Meter {
    fn add(&self, bytes: usize) {
        // A segment is read again when a writer interferes; progress never exceeds the total.
        let done = self.done.fetch_add(bytes as u64, Ordering::Relaxed) + bytes as u64;
        (self.report)(Progress { done: done.min(self.total), total: self.total });
    }
}

impl MeteredVfs {
    pub(super) fn new(
        vfs: Arc<dyn Vfs>,
        total: u64,
        report: impl Fn(Progress) + Send + Sync + 'static,
    ) -> Self {
        let meter = Meter { done: AtomicU64::new(0), total, report: Box::new(report) };
        Self { vfs, meter: Arc::new(meter) }
    }
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Vfs for MeteredVfs {
    fn absolute(&self, path: &Path) -> io::Result<PathBuf> {
        self.vfs.absolute(path)
    }

    fn create_dir_all(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn create_new(&self, _: &Path) -> io::Result<Box<dyn File>> {
        read_only()
    }

    fn open(&self, path: &Path, access: Access) -> io::Result<Box<dyn File>> {
        if access == Access::ReadWrite {
            return read_only();
        }
        let file = self.vfs.open(path, access)?;
        Ok(Box::new(MeteredFile { file, meter: self.meter.clone() }))
    }

    fn rename(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn rename_new(&self, _: &Path, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<OsString>> {
        self.vfs.list(dir)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        read_only()
    }

    fn lock(&self, _: &Path) -> io::Result<Box<dyn Lock>> {
        read_only()
    }

    fn is_locked(&self, path: &Path) -> io::Result<bool> {
        self.vfs.is_locked(path)
    }
}

#[derive(Debug)]
struct MeteredFile {
    file: Box<dyn File>,
    meter: Arc<Meter>,
}

impl File for MeteredFile {
    fn write_all_at(&self, _: &[u8], _: u64) -> io::Result<()> {
        read_only()
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let mut at = offset;
        for piece in buf.chunks_mut(REPORT_EVERY) {
            self.file.read_exact_at(piece, at)?;
            at += piece.len() as u64;
            self.meter.add(piece.len());
        }
        Ok(())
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

    fn set_len(&self, _: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&self) -> io::Result<()> {
        read_only()
    }

    fn sync_all(&self) -> io::Result<()> {
        read_only()
    }
}
