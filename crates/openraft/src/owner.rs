//! Ties a directory of snapshots to one log (R10).

use std::cell::RefCell;
use std::io;
use std::path::{self, Path};
use std::sync::Arc;

use oarlock_wal::Wal;
use oarlock_wal::vfs::Access;
use parking_lot::Mutex;

use crate::Error;
use crate::codec::IMPORTING;
use crate::log::blocking;
use crate::snapshots::{Claim, Files};

/// The file that names the log of a directory.
const OWNER_FILE: &str = ".owner";
/// The most bytes that are read of it.
const MAX_FILE_LEN: u64 = 8 << 10;

/// The parts of this crate that a call has passed through.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) snapshots: Option<Arc<Files>>,
    pub(crate) log: Option<Arc<Owner>>,
}

tokio::task_local! {
    static FOUND: RefCell<Found>;
}

/// Awaits `call`. The opening calls take any state machine and source, so their types do not tell whether one is this
/// crate's, or wraps it. Those of this crate [`announce`] themselves when they are called.
pub(crate) async fn collect_announced<R>(call: impl Future<Output = R>) -> (R, Found) {
    FOUND.scope(RefCell::default(), async { (call.await, FOUND.with(RefCell::take)) }).await
}

pub(crate) fn announce(note: impl FnOnce(&mut Found)) {
    let _outside_of_discover = FOUND.try_with(|found| note(&mut found.borrow_mut()));
}

/// A log, as the owner of snapshots.
#[derive(Debug)]
pub(crate) struct Owner {
    /// The WAL's random id, which stays when the log is moved.
    id: String,
    path: String,
    /// Whether the log was opened without entries, or for an import.
    is_new: bool,
    claimed: Mutex<Option<Arc<Files>>>,
}

impl Owner {
    pub(crate) fn new(wal: &Wal, dir: &Path) -> Arc<Self> {
        let dir = path::absolute(dir).unwrap_or_else(|_| dir.into());
        let id = format!("{:016x}", wal.log_id());
        let path = dir.display().to_string();
        let is_new = wal.last_index() == 0 || wal.metadata() == IMPORTING;
        Arc::new(Self { id, path, is_new, claimed: Mutex::new(None) })
    }

    /// Refuses the snapshots of another log. A new log succeeds one at its path, and an import its `source`.
    pub(crate) fn check(&self, files: &Files, source: Option<&Self>) -> Result<(), Error> {
        let text = read(files).map_err(|error| files.failed(error))?;
        let [id, copy, path] = Vec::from_iter(text.splitn(3, ' '))[..] else { return Ok(()) };
        let is_damaged = id != copy;
        let succeeds_at_path = self.is_new && Path::new(path) == Path::new(&self.path);
        let succeeds_source = source.is_some_and(|source| source.id == id);
        if id == self.id || succeeds_at_path || succeeds_source || is_damaged {
            return Ok(());
        }
        Err(Error::SnapshotsOfOtherLog { dir: files.dir.clone(), owner: path.into() })
    }

    /// Locks the directory until [`release`](Self::release), and makes it this log's, if [`check`](Self::check) agrees.
    pub(crate) async fn claim(
        self: &Arc<Self>,
        files: Arc<Files>,
        source: Option<Arc<Self>>,
    ) -> Result<(), Error> {
        let owner = self.clone();
        blocking(move || {
            if let Some(source) = &source {
                source.release(Claim::None);
            }

            let mut claim = files.claim.lock();
            let _lock = files.lock().map_err(|error| files.failed(error))?;
            owner.check(&files, source.as_deref())?;
            let text = format!("{0} {0} {1}", owner.id, owner.path);
            write(&files, &text).map_err(|error| files.failed(error))?;
            *claim = Claim::Held { _lock, owner: text };
            *owner.claimed.lock() = Some(files.clone());
            Ok(())
        })
        .await
    }

    /// The snapshots that the log was opened with.
    pub(crate) fn snapshots(&self) -> Option<Arc<Files>> {
        self.claimed.lock().clone()
    }

    /// Unlocks the directory, once a snapshot that is being saved is durable.
    pub(crate) fn release(&self, next: Claim) {
        let claimed = self.claimed.lock().take();
        if let Some(files) = claimed {
            *files.claim.lock() = next;
        }
    }
}

/// The text of the owner's file, which is empty if there is none.
fn read(files: &Files) -> io::Result<String> {
    let file = match files.disk.open(&files.dir.join(OWNER_FILE), Access::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        opened => opened?,
    };
    let mut bytes = vec![0; file.len()?.min(MAX_FILE_LEN) as usize];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(String::from_utf8_lossy(&bytes).into())
}

/// Writes in place. A crash leaves the old id, the new one, or a damaged file, which the next start replaces.
pub(crate) fn write(files: &Files, text: &str) -> io::Result<()> {
    let path = files.dir.join(OWNER_FILE);
    let file = match files.disk.open(&path, Access::ReadWrite) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => files.disk.create_new(&path)?,
        opened => opened?,
    };
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    file.sync_all()?;
    files.disk.sync_dir(&files.dir)
}
