//! A file in memory for redb, which loses unsynced writes when its power is cut.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use redb::{BackendError, Database, StorageBackend};
use redb_log::RedbLog;

/// The unit that a disk writes completely or not at all.
const SECTOR: usize = 512;

/// Clones share the file.
#[derive(Clone, Debug, Default)]
pub struct Disk(Arc<Mutex<File>>);

#[derive(Debug, Default)]
struct File {
    written: Vec<u8>,
    synced: Vec<u8>,
    /// How many syncs succeed before one fails.
    syncs_until_failure: Option<u32>,
    is_off: bool,
}

impl Disk {
    fn with_content(bytes: Vec<u8>) -> Self {
        Self(Arc::new(Mutex::new(File {
            written: bytes.clone(),
            synced: bytes,
            ..File::default()
        })))
    }

    pub fn database(&self) -> Database {
        Database::builder().create_with_backend(self.clone()).expect("redb recovers")
    }

    pub fn log(&self) -> RedbLog {
        RedbLog::new(self.database()).expect("the log opens")
    }

    /// Returns the disk with only its synced bytes. All later operations on `self` fail.
    pub fn cut_power(&self) -> Self {
        let mut file = self.0.lock();
        file.is_off = true;
        Self::with_content(file.synced.clone())
    }

    /// As `cut_power`, but each unsynced sector for which `survives` returns true has reached the disk.
    pub fn cut_power_keeping(&self, mut survives: impl FnMut() -> bool) -> Self {
        let mut file = self.0.lock();
        file.is_off = true;
        let mut bytes = file.synced.clone();
        resize(&mut bytes, file.written.len());
        for (old, new) in bytes.chunks_mut(SECTOR).zip(file.written.chunks(SECTOR)) {
            if old != new && survives() {
                old.copy_from_slice(new);
            }
        }
        Self::with_content(bytes)
    }

    pub fn fail_next_sync(&self) {
        self.fail_sync_after(0);
    }

    pub fn fail_sync_after(&self, successes: u32) {
        self.0.lock().syncs_until_failure = Some(successes);
    }

    fn powered(&self) -> io::Result<MutexGuard<'_, File>> {
        let file = self.0.lock();
        if file.is_off { Err(io::Error::other("the power is cut")) } else { Ok(file) }
    }
}

/// As `Vec::resize` with zeros, which writes byte by byte in a debug build.
fn resize(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

impl File {
    fn range(&mut self, offset: u64, len: usize) -> io::Result<&mut [u8]> {
        let start = offset as usize;
        self.written.get_mut(start..start + len).ok_or(io::ErrorKind::UnexpectedEof.into())
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.powered()?.written.len() as u64)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        out.copy_from_slice(self.powered()?.range(offset, out.len())?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        resize(&mut self.powered()?.written, len as usize);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let file = &mut *self.powered()?;
        let left = file.syncs_until_failure;
        file.syncs_until_failure = left.and_then(|left| left.checked_sub(1));
        if left == Some(0) {
            return Err(io::Error::other("injected fault").into());
        }
        file.synced.clone_from(&file.written);
        Ok(())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.powered()?.range(offset, data.len())?.copy_from_slice(data);
        Ok(())
    }
}
