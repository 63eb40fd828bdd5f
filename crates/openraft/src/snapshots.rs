//! The newest snapshot of a state machine in a file, for either version of openraft.

use std::io::{self, Cursor, Read, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use oarlock_wal::vfs::Lock;
use oarlock_wal::{Vfs, snapshot};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, round_trip};
use crate::log::blocking;
use crate::owner;
use crate::{Error, MessagePack};

/// Begins the content of a file: the name of the format, and its version.
const MAGIC: [u8; 8] = *b"OAROSNP\x01";

/// A state machine's `SnapshotData` that `DiskSnapshots` can keep in a file.
///
/// ```
/// use std::fs::File;
/// use std::io::{self, Read, Seek, Write};
///
/// struct OnDisk(File);
///
/// impl oarlock_openraft::SnapshotBytes for OnDisk {
///     fn into_bytes(mut self) -> io::Result<Vec<u8>> {
///         let mut bytes = Vec::new();
///         self.0.rewind()?;
///         self.0.read_to_end(&mut bytes)?;
///         Ok(bytes)
///     }
///
///     fn from_bytes(bytes: Vec<u8>) -> io::Result<Self> {
///         let mut file = tempfile::tempfile()?;
///         file.write_all(&bytes)?;
///         file.rewind()?;
///         Ok(Self(file))
///     }
/// }
/// ```
pub trait SnapshotBytes: Sized + Send + 'static {
    /// The whole snapshot, from its first byte. **Rewind a file or a cursor first**: it stands at its end after you or
    /// openraft have written it, and an empty result gets only a warning.
    ///
    /// # Errors
    /// If it cannot be serialized. That stops the member.
    fn into_bytes(self) -> io::Result<Vec<u8>>;

    /// The snapshot whose [`into_bytes`](Self::into_bytes) has returned `bytes`. Your `install_snapshot` gets it as it
    /// is, so rewind a file or a cursor here too.
    ///
    /// # Errors
    /// If they cannot be deserialized. That stops the member.
    fn from_bytes(bytes: Vec<u8>) -> io::Result<Self>;
}

impl SnapshotBytes for Vec<u8> {
    fn into_bytes(self) -> io::Result<Vec<u8>> {
        Ok(self)
    }

    fn from_bytes(bytes: Vec<u8>) -> io::Result<Self> {
        Ok(bytes)
    }
}

impl SnapshotBytes for Cursor<Vec<u8>> {
    fn into_bytes(self) -> io::Result<Vec<u8>> {
        Ok(self.into_inner())
    }

    fn from_bytes(bytes: Vec<u8>) -> io::Result<Self> {
        Ok(Self::new(bytes))
    }
}

/// How the log of a member holds the directory of its snapshots.
#[derive(Debug)]
pub(crate) enum Claim {
    /// No log is open, so each save takes the lock.
    None,
    Held {
        _lock: Box<dyn Lock>,
        /// The text of the owner's file.
        owner: String,
    },
    /// A build that outlasts `Raft::shutdown` must not take the lock from the next start.
    Closed,
}

/// The directory of the snapshots. Reading changes nothing, so it needs no lock.
#[derive(Debug)]
pub(crate) struct Files {
    pub(crate) disk: Arc<dyn Vfs>,
    pub(crate) dir: PathBuf,
    /// Also orders a build against an installation, and keeps both from removing the file that is being read.
    pub(crate) claim: Mutex<Claim>,
    /// The number of entries that a snapshot must cover. The state machine has them, so it can build one.
    required: AtomicU64,
    /// The number of entries in the newest snapshot that is known to be durable and intact.
    saved: AtomicU64,
    /// Held from the first save without a log. It tells a running group from a build that has outlasted its member.
    running: OnceLock<Box<dyn Lock>>,
    /// Known from the first lock on.
    place: OnceLock<snapshot::Place>,
}

impl Files {
    pub(crate) fn new(disk: Arc<dyn Vfs>, dir: PathBuf) -> Result<Arc<Self>, Error> {
        let dir = disk.absolute(&dir).map_err(|source| Error::Snapshot { dir, source })?;
        Ok(Arc::new(Self {
            disk,
            dir,
            claim: Mutex::new(Claim::None),
            required: 0.into(),
            saved: 0.into(),
            running: OnceLock::new(),
            place: OnceLock::new(),
        }))
    }

    pub(crate) fn require(&self, next_index: u64) {
        self.required.fetch_max(next_index, SeqCst);
    }

    pub(crate) fn required(&self) -> u64 {
        self.required.load(SeqCst)
    }

    pub(crate) fn covers(&self, index: u64) -> bool {
        index < self.saved.load(SeqCst)
    }

    pub(crate) fn lock(&self) -> io::Result<Box<dyn Lock>> {
        self.disk.create_dir_all(&self.dir)?;
        self.place.get_or_init(|| snapshot::Place::of(&*self.disk, &self.dir));
        match self.disk.lock(&self.dir.join(".lock")) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(in_use()),
            locked => locked,
        }
    }

    /// Makes the snapshot of the entries before `next_index` durable, unless a newer one is. Gives `data` back.
    pub(crate) async fn save<Meta, Data>(
        self: &Arc<Self>,
        next_index: u64,
        meta: &Meta,
        data: Data,
    ) -> Result<Data, Error>
    where
        Meta: Serialize + DeserializeOwned,
        Data: SnapshotBytes,
    {
        let files = self.clone();
        let meta = round_trip::<MessagePack, Meta>(meta, u64::MAX)?.bytes;
        blocking(move || {
            let data = data.into_bytes().map_err(Error::of_machine)?;
            if data.is_empty() {
                log::warn!(
                    "a snapshot has no bytes, so it restores no state. If the state machine has data, let \
                     `SnapshotBytes::into_bytes` rewind its file or cursor"
                );
            }

            files.write(next_index, &meta, &data).map_err(|error| files.failed(error))?;
            Data::from_bytes(data).map_err(Error::of_machine)
        })
        .await
    }

    /// The newest snapshot, if it covers the required entries. Damage is an error only if it covers more.
    pub(crate) async fn load<Meta, Data>(self: &Arc<Self>) -> Result<Option<(Meta, Data)>, Error>
    where
        Meta: DeserializeOwned + Send + 'static,
        Data: SnapshotBytes,
    {
        let files = self.clone();
        blocking(move || {
            let Some((meta, data)) = files.read().map_err(|error| files.failed(error))? else {
                return Ok(None);
            };
            let meta = decode::<MessagePack, _>(&meta)?;
            let data = Data::from_bytes(data).map_err(Error::of_machine)?;
            Ok(Some((meta, data)))
        })
        .await
    }

    /// Takes the writer's lock, unless this state machine has it. Returns whether it has the lock now. It does not if
    /// another state machine has saved here without a log, and still exists.
    fn try_lock_writer(&self) -> bool {
        if self.running.get().is_none()
            && let Ok(lock) = self.disk.lock(&self.dir.join(".writer"))
        {
            self.running.get_or_init(|| lock);
        }
        self.running.get().is_some()
    }

    /// Makes the directory again if it was deleted, with its lock and its owner (W22).
    fn restore_dir(&self, claim: &mut Claim) -> io::Result<()> {
        let Some(place) = self.place.get().filter(|_| !matches!(claim, Claim::Closed)) else {
            return Ok(());
        };
        if !place.restore(&*self.disk)? {
            return Ok(());
        }

        self.saved.store(0, SeqCst);
        if let Claim::Held { _lock, owner } = claim {
            *_lock = self.lock()?;
            owner::write(self, owner)?;
        }
        Ok(())
    }

    fn write(&self, next_index: u64, meta: &[u8], data: &[u8]) -> io::Result<()> {
        let mut claim = self.claim.lock();
        self.restore_dir(&mut claim)?;
        let _lock = match *claim {
            Claim::None => Some(self.lock()?),
            Claim::Held { .. } => None,
            Claim::Closed => return Err(io::Error::other("its log is closed; open that again")),
        };

        let store = snapshot::Options::new().vfs(self.disk.clone()).open(&self.dir)?;
        let newest = store.list().first().map_or(0, |newest| newest.index);
        let is_shared = matches!(*claim, Claim::None) && !self.try_lock_writer();
        // A file that this state machine has neither loaded nor saved may be another group's (R10).
        let is_unknown = newest > self.required();
        let is_outdated = newest > next_index;
        let is_suspect = is_shared || is_outdated;
        if is_unknown && is_suspect {
            return Err(in_use());
        }
        if is_outdated {
            return Ok(());
        }

        let mut file = store.create(next_index, 0)?;
        file.hurry(); // an installation, or a follower that needs the snapshot, may wait for the lock
        for part in [&MAGIC[..], &(meta.len() as u64).to_le_bytes(), meta, data] {
            file.write_all(part)?;
        }
        file.commit()?;

        self.require(next_index);
        self.saved.store(next_index, SeqCst);
        store.purge(next_index)?;
        Ok(())
    }

    fn read(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let mut claim = self.claim.lock();
        self.restore_dir(&mut claim)?;
        let store =
            snapshot::Options::new().vfs(self.disk.clone()).read_only(true).open(&self.dir)?;
        let Some(&newest) = store.list().first() else {
            self.saved.store(0, SeqCst);
            return Ok(None);
        };
        // A killed process may have left the file's name unsynced, and openraft will purge the entries that it covers.
        self.disk.sync_dir(&self.dir)?;

        let mut content = Vec::new();
        let read = match store.open_file(newest.index, newest.term) {
            Err(error @ snapshot::Error::UnknownVersion { .. }) => return Err(error.into()),
            Err(error) => Err(error.into()),
            Ok(mut file) => file.read_to_end(&mut content),
        };
        self.saved.store(if read.is_ok() { newest.index } else { 0 }, SeqCst);

        if let Err(error) = read {
            if newest.index <= self.required() {
                log::error!(
                    "a new snapshot will replace one that cannot be read: {error}; check the disk"
                );
                return Ok(None);
            }
            let reason = format!(
                "{error} ({}). If the file is damaged, move it aside and start again: the member then replays its \
                 log, or is refused if that lacks entries",
                error.kind()
            );
            return Err(io::Error::new(error.kind(), reason));
        }

        let foreign = "another program, or a later version, wrote it; use another directory";
        let parts =
            split(content).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, foreign))?;
        Ok((newest.index >= self.required()).then_some(parts))
    }

    pub(crate) fn failed(&self, source: io::Error) -> Error {
        Error::Snapshot { dir: self.dir.clone(), source }
    }
}

fn in_use() -> io::Error {
    let reason = "another log or process uses it; give each log a directory of its own";
    io::Error::new(io::ErrorKind::ResourceBusy, reason)
}

/// The metadata and the data in the content of a file.
fn split(mut content: Vec<u8>) -> Option<(Vec<u8>, Vec<u8>)> {
    let (len, rest) = content.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let (meta, data) = rest.split_at_checked(u64::from_le_bytes(*len).try_into().ok()?)?;
    let meta = meta.to_vec();
    let start = content.len() - data.len();
    content.drain(..start);
    Some((meta, content))
}

#[cfg(test)]
mod tests {
    use oarlock_wal::testing::SimDisk;

    use super::*;

    /// Counts the warnings about empty snapshots.
    struct Counter(AtomicU64);

    impl log::Log for Counter {
        fn enabled(&self, _: &log::Metadata<'_>) -> bool {
            true
        }

        fn log(&self, record: &log::Record<'_>) {
            if record.args().to_string().contains("rewind") {
                self.0.fetch_add(1, SeqCst);
            }
        }

        fn flush(&self) {}
    }

    #[tokio::test]
    async fn only_an_empty_snapshot_gets_a_warning() -> Result<(), Error> {
        static WARNINGS: Counter = Counter(AtomicU64::new(0));
        log::set_logger(&WARNINGS).expect("no other test sets a logger");
        log::set_max_level(log::LevelFilter::Warn);
        let files = Files::new(Arc::new(SimDisk::new()), "/snap".into())?;

        files.save(1, &1, vec![7]).await?;
        assert_eq!(WARNINGS.0.load(SeqCst), 0);
        files.save(2, &2, Vec::new()).await?;
        assert_eq!(WARNINGS.0.load(SeqCst), 1);
        Ok(())
    }
}
