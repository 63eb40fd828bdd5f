//! Each member's snapshot files. A member's directory is created with its first snapshot.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use oarlock_host_core::members::{GroupMember, generation_of};
use oarlock_raftnode::SnapshotId;
use oarlock_raftnode::storage::{
    SnapshotError, SnapshotFiles, SnapshotSink, SnapshotSource, SnapshotStore,
};
use oarlock_raftnode::wal::Vfs;
use oarlock_raftnode::wal::snapshot::{Options, Place};
use parking_lot::Mutex;

#[derive(Clone, Debug)]
pub(crate) struct SnapshotDirs {
    pub(crate) root: PathBuf,
    pub(crate) vfs: Arc<dyn Vfs>,
}

impl SnapshotDirs {
    fn dir(&self, group: GroupMember) -> PathBuf {
        self.root.join(format!("{}-{}", group.id, generation_of(group.member)))
    }

    pub(super) fn store(&self, group: GroupMember) -> Arc<dyn SnapshotStore> {
        Arc::new(LazyFiles {
            dir: self.dir(group),
            vfs: Arc::clone(&self.vfs),
            files: Mutex::default(),
        })
    }

    /// Removes a member's snapshots durably.
    pub(super) fn destroy(&self, group: GroupMember) -> io::Result<()> {
        let dir = self.dir(group);
        let names = match self.vfs.list(&dir) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            listed => listed?,
        };
        names.iter().try_for_each(|name| self.vfs.remove(&dir.join(name)))?;
        self.vfs.sync_dir(&dir)?;
        self.vfs.remove_dir(&dir)
    }
}

struct LazyFiles {
    dir: PathBuf,
    vfs: Arc<dyn Vfs>,
    /// The store, and the place of the directory that holds all members' stores.
    files: Mutex<Option<(SnapshotFiles, Place)>>,
}

impl LazyFiles {
    fn files(&self) -> Result<SnapshotFiles, SnapshotError> {
        let mut files = self.files.lock();
        if let Some((files, _)) = &*files {
            return Ok(files.clone());
        }

        let opened = SnapshotFiles::open_with(&self.dir, Options::new().vfs(Arc::clone(&self.vfs)));
        let opened = opened.map_err(|error| SnapshotError::Other(error.into()))?;
        let root = Place::of(&*self.vfs, self.dir.parent().unwrap_or(&self.dir));
        *files = Some((opened.clone(), root));
        Ok(opened)
    }

    /// `None` if there is no directory.
    fn existing(&self) -> Result<Option<SnapshotFiles>, SnapshotError> {
        let is_missing = self.files.lock().is_none()
            && self.vfs.list(&self.dir).is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        (!is_missing).then(|| self.files()).transpose()
    }
}

impl SnapshotStore for LazyFiles {
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError> {
        if let Some((_, root)) = &*self.files.lock() {
            root.restore(&*self.vfs).map_err(|error| SnapshotError::Other(error.into()))?;
        }
        self.files()?.create(id)
    }

    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError> {
        self.existing()?.ok_or(SnapshotError::NotFound(id))?.open(id)
    }

    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError> {
        self.existing()?.map_or(Ok(None), |files| files.newest(vouched))
    }

    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError> {
        self.existing()?.map_or(Ok(()), |files| files.purge(keep_from))
    }
}
