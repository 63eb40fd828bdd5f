//! The newest snapshot of a state machine in a file, for either version of openraft.

use std::io::{self, Cursor, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_wal::{Vfs, snapshot};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{decode, encode};
use crate::log::blocking;
use crate::{Error, MessagePack};

/// Begins the content of a file: the name of the format, and its version.
const MAGIC: [u8; 8] = *b"OAROSNP\x01";

/// A state machine's `SnapshotData` that `DiskSnapshots` can keep in a file.
pub trait SnapshotBytes: Sized + Send + 'static {
    /// The whole snapshot.
    ///
    /// # Errors
    /// If it cannot be serialized. That stops the member.
    fn into_bytes(self) -> io::Result<Vec<u8>>;

    /// The snapshot whose [`into_bytes`](Self::into_bytes) has returned `bytes`.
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

/// The directory of the snapshots. Only saving changes it, so it can be read before the log has locked others out.
#[derive(Debug)]
pub(crate) struct Files {
    disk: Arc<dyn Vfs>,
    dir: PathBuf,
    /// Orders a build against an installation, and keeps both from removing the file that is being read.
    in_use: Mutex<()>,
}

impl Files {
    pub(crate) fn new(disk: Arc<dyn Vfs>, dir: PathBuf) -> Result<Arc<Self>, Error> {
        let dir = disk.absolute(&dir).map_err(|source| Error::Snapshot { dir, source })?;
        Ok(Arc::new(Self { disk, dir, in_use: Mutex::new(()) }))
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
        let (files, meta) = (self.clone(), encode::<MessagePack, _>(meta)?);
        blocking(move || {
            let data = data.into_bytes().map_err(Error::of_machine)?;
            files.write(next_index, &meta, &data).map_err(|error| files.failed(error))?;
            Data::from_bytes(data).map_err(Error::of_machine)
        })
        .await
    }

    /// The newest snapshot. Damage is an error, because the log may not continue an older one.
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
            Ok(Some((
                decode::<MessagePack, _>(&meta)?,
                Data::from_bytes(data).map_err(Error::of_machine)?,
            )))
        })
        .await
    }

    fn write(&self, next_index: u64, meta: &[u8], data: &[u8]) -> io::Result<()> {
        let _in_use = self.in_use.lock();
        let store = snapshot::Options::new().vfs(self.disk.clone()).open(&self.dir)?;
        if store.list().first().is_some_and(|newest| newest.index > next_index) {
            return Ok(());
        }
        let mut file = store.create(next_index, 0)?;
        file.hurry(); // an installation, or a follower that needs the snapshot, may wait for the lock
        for part in [&MAGIC[..], &(meta.len() as u64).to_le_bytes(), meta, data] {
            file.write_all(part)?;
        }
        file.commit()?;
        store.purge(next_index)?;
        Ok(())
    }

    fn read(&self) -> io::Result<Option<(Vec<u8>, Vec<u8>)>> {
        let _in_use = self.in_use.lock();
        let store =
            snapshot::Options::new().vfs(self.disk.clone()).read_only(true).open(&self.dir)?;
        let Some(&newest) = store.list().first() else { return Ok(None) };
        // A killed process may have left the file's name unsynced, and openraft will purge the entries that it covers.
        self.disk.sync_dir(&self.dir)?;
        let mut file = store.open_file(newest.index, newest.term)?;
        let (mut magic, mut len, mut meta, mut data) = (Vec::new(), [0; 8], Vec::new(), Vec::new());
        file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
        if magic != MAGIC {
            let reason = "another program, or a later version, wrote it; use another directory";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        file.read_exact(&mut len)?;
        file.by_ref().take(u64::from_le_bytes(len)).read_to_end(&mut meta)?;
        file.read_to_end(&mut data)?;
        Ok(Some((meta, data)))
    }

    fn failed(&self, source: io::Error) -> Error {
        Error::Snapshot { dir: self.dir.clone(), source }
    }
}
