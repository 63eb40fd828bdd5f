//! Bounds the descriptors and maps of a log, however many segments it has (W11).
//!
//! The newest segments stay open, and are read through maps. An older one is opened again when it is read, and read by
//! calls, so that the entries which a reader holds keep no file open. When the process has no room for another map,
//! the log gives up all of its own, and later maps only the segments that are still read.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use crate::vfs::{Access, BlockReader, File, Outcome, Vfs};
use crate::{Damage, Error, Lsn};

/// How many of the newest segments stay open. It exceeds the sum of the unsynced and the prepared segments, so a file
/// is always synced through the descriptor that wrote it.
const MAX_NEWEST: usize = 32;

/// How many older segments are open at a time.
const MAX_REOPENED: usize = 8;

/// How many reads use `pread` after a map found no room. Without a pause, scattered reads would each map a segment.
const PAUSE_READS: u32 = 4096;

/// The files of one log.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) vfs: Arc<dyn Vfs>,
    pub(crate) access: Access,
    /// False if the options or the file system allow no maps, or the disk has failed a read.
    has_maps: AtomicBool,
    /// How many more reads use `pread`, before maps are tried again.
    pause: AtomicU32,
    newest: Queue,
    reopened: Queue,
}

/// Open files, in the order in which they were opened.
#[derive(Debug, Default)]
struct Queue(Mutex<VecDeque<Weak<Slot>>>);

/// The handle of a segment, or `None` while its file is closed.
type Slot = RwLock<Option<Handle>>;

#[derive(Debug)]
struct Handle {
    file: Arc<dyn File>,
    is_newest: bool,
}

/// The file of one segment, open or not.
#[derive(Debug)]
pub(super) struct SegmentFile {
    pub(super) files: Arc<Files>,
    pub(super) path: PathBuf,
    slot: Arc<Slot>,
}

impl Files {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, access: Access, has_maps: bool) -> Arc<Self> {
        Arc::new(Self {
            vfs,
            access,
            has_maps: has_maps.into(),
            pause: AtomicU32::new(0),
            newest: Queue::default(),
            reopened: Queue::default(),
        })
    }

    /// Reads the bytes at `at` from the segment `file` with `pread`. An unreadable block is damage (W16).
    pub(super) fn read(
        &self,
        file: &dyn File,
        path: &Path,
        at: Lsn,
        buf: &mut [u8],
    ) -> Result<(), Error> {
        let reader = BlockReader { vfs: Some(&*self.vfs), path, file };
        let outcome = reader.read(buf, at.offset().into());
        if outcome.as_ref().is_ok_and(|outcome| *outcome != Outcome::Whole) {
            // A bad block makes its whole folio raise SIGBUS.
            self.has_maps.store(false, Ordering::Relaxed);
        }

        match outcome {
            Ok(Outcome::Whole | Outcome::Retried) => Ok(()),
            Ok(Outcome::Unreadable(block)) => {
                Err(Error::corrupt(at.segment(), block, Damage::Unreadable))
            }
            Err(source) => Err(Error::io("read", path)(source)),
        }
    }

    /// Counts a read against the pause, if there is one. Returns whether that read may use a map.
    #[inline]
    fn admit_view(&self) -> bool {
        let pause = self.pause.load(Ordering::Relaxed);
        if pause > 0 {
            // Threads may count two reads as one, which only makes the pause longer.
            self.pause.store(pause - 1, Ordering::Relaxed);
            return false;
        }
        self.has_maps.load(Ordering::Relaxed)
    }

    /// Handles the error of a view, and returns `None` if calls can read the bytes. The caller has locked no slot.
    #[cold]
    fn failed(&self, error: io::Error) -> io::Result<Option<Bytes>> {
        if error.kind() == io::ErrorKind::OutOfMemory {
            self.pause.store(PAUSE_READS, Ordering::Relaxed);
            self.newest.unmap();
            self.reopened.unmap();
            log::debug!("the log gives up its maps, and reads with pread for a while: {error}");
            return Ok(None);
        }

        if error.kind() != io::ErrorKind::Unsupported {
            return Err(error);
        }
        if self.has_maps.swap(false, Ordering::Relaxed) {
            log::info!("the log's files cannot be mapped, and are read with pread: {error}");
        }
        Ok(None)
    }
}

impl Queue {
    /// Closes the oldest files until one more fits `limit`. A file that a thread is using stays open for now.
    fn make_room(&self, limit: usize) {
        let mut closed = Vec::new(); // dropped after the lock, because unmapping takes time
        let mut queue = self.0.lock();
        queue.retain(|slot| slot.strong_count() > 0);

        let mut excess = (queue.len() + 1).saturating_sub(limit);
        queue.retain(|slot| {
            let Some(slot) = slot.upgrade().filter(|_| excess > 0) else { return true };
            excess -= 1;
            let mut slot = slot.write();
            closed.extend(slot.take_if(|handle| Arc::strong_count(&handle.file) == 1));
            slot.is_some()
        });
    }

    /// Gives up the maps, and keeps the files open. A file that a thread is using keeps its map for now.
    fn unmap(&self) {
        for slot in self.0.lock().iter().filter_map(Weak::upgrade) {
            if let Some(handle) = &mut *slot.write()
                && let Some(file) = Arc::get_mut(&mut handle.file)
            {
                file.unmap();
            }
        }
    }

    fn push(&self, slot: &Arc<Slot>) {
        self.0.lock().push_back(Arc::downgrade(slot));
    }

    fn remove(&self, slot: &Arc<Slot>) {
        self.0.lock().retain(|other| other.as_ptr() != Arc::as_ptr(slot));
    }
}

impl SegmentFile {
    /// The newest file of the log.
    pub(super) fn new(files: &Arc<Files>, path: PathBuf, file: Box<dyn File>) -> Self {
        let new = Self { files: files.clone(), path, slot: Arc::default() };
        new.set_newest(file.into());
        new
    }

    fn set_newest(&self, file: Arc<dyn File>) {
        self.files.newest.make_room(MAX_NEWEST);
        *self.slot.write() = Some(Handle { file, is_newest: true });
        self.files.newest.push(&self.slot);
    }

    /// Counts the file as the newest again. For a segment that is going to be written, after the log was opened.
    pub(super) fn renew(&self) -> io::Result<()> {
        let file = self.get()?;
        self.files.newest.remove(&self.slot);
        self.files.reopened.remove(&self.slot);
        self.set_newest(file);
        Ok(())
    }

    /// The open file. It is not closed while the result is held.
    pub(super) fn get(&self) -> io::Result<Arc<dyn File>> {
        if let Some(handle) = &*self.slot.read() {
            return Ok(handle.file.clone());
        }

        // Closing comes first, so that a process without free descriptors gets one.
        self.files.reopened.make_room(MAX_REOPENED);
        let file: Arc<dyn File> = self.files.vfs.open(&self.path, self.files.access)?.into();
        {
            let mut slot = self.slot.write();
            if let Some(handle) = &*slot {
                return Ok(handle.file.clone()); // another thread was faster
            }
            *slot = Some(Handle { file: file.clone(), is_newest: false });
        }
        self.files.reopened.push(&self.slot);
        Ok(file)
    }

    /// A view for a reader to keep, or `None` if the bytes have to be read with `pread`. It opens no file.
    #[inline]
    #[expect(unsafe_code, reason = "a view of a mapped file")]
    pub(super) fn view(&self, offset: u32, len: u32) -> io::Result<Option<Bytes>> {
        let view = match &*self.slot.read() {
            Some(Handle { file, is_newest: true }) if self.files.admit_view() => {
                // SAFETY: the index names only bytes that were written completely and are never written again. A file
                // becomes another segment only when `File::is_viewed` says that no view is held: the reference count
                // tells for this handle, and the shared lock on the file for every other, in this process or another.
                // `PacedVfs` shortens no file that has this lock. The log's own lock excludes a second writer. One case
                // remains: if the file is written or truncated behind the log's back, bytes under a checksum change,
                // or a read raises SIGBUS.
                unsafe { file.view(offset.into(), len as usize) }
            }
            _ => return Ok(None),
        };
        view.map(Some).or_else(|error| self.files.failed(error))
    }

    /// Whether a reader is known to hold bytes of the file. A closed file is checked again before it is overwritten.
    pub(super) fn is_viewed(&mut self) -> bool {
        let mut slot = self.slot.write();
        let Some(handle) = slot.as_mut() else { return false };
        Arc::get_mut(&mut handle.file).is_none_or(File::is_viewed)
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use crate::RealVfs;

    /// The files of sysfs can be read, but not mapped.
    #[test]
    fn a_file_system_without_maps_is_read_by_calls() {
        let files = Files::new(Arc::new(RealVfs), Access::Read, true);
        let path = PathBuf::from("/sys/devices/system/cpu/online");
        let file = RealVfs.open(&path, Access::Read).expect("opens");
        let file = SegmentFile::new(&files, path, file);
        assert_eq!(file.view(0, 1).expect("W11"), None);
        assert!(!files.has_maps.load(Ordering::Relaxed));
    }
}
