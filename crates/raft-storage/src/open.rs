//! The options, and which directories each opening call accepts.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use oarlock_wal::{self as wal, Vfs, snapshot};

use crate::metadata::{IMPORTING, Metadata};
use crate::start::Start;
use crate::storage::State;
use crate::{DiskStorage, Error, Opened, entry};

/// How to open a [`DiskStorage`], if the defaults do not fit.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// use oarlock_raft_storage::{Options, wal};
///
/// let options = Options::new().log(wal::Options::new().segment_size(8 << 20).mmap(false));
/// let opened = options.create(&dir, 1)?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Options {
    log: wal::Options,
    pub(crate) snapshots: snapshot::Options,
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The defaults of `oarlock-wal`.
    #[must_use]
    pub fn new() -> Self {
        Self { log: wal::Options::new(), snapshots: snapshot::Options::new() }
    }

    /// The options of the log, such as the size of its segments, which limits that of an entry.
    #[must_use]
    pub fn log(mut self, options: wal::Options) -> Self {
        self.log = options;
        self
    }

    /// Puts the log and the snapshots on a simulated disk, and starts no thread, so that a test repeats exactly. Call
    /// it after [`log`](Self::log).
    #[must_use]
    pub fn simulated(self, disk: Arc<dyn Vfs>) -> Self {
        Self {
            log: self.log.vfs(disk.clone()).maintainer(false),
            snapshots: self.snapshots.vfs(disk),
        }
    }

    /// As [`DiskStorage::create`], with these options.
    ///
    /// # Errors
    /// As [`DiskStorage::create`].
    pub fn create(&self, dir: impl AsRef<Path>, id: u64) -> Result<Opened, Error> {
        let dir = dir.as_ref();
        let metadata = Metadata { member: id, ..Metadata::default() };
        let log = self.unused_log(dir, id, &metadata.encode())?;
        Ok(Opened::new(self.load(log, dir, id)?, Start::First { dir: dir.into() }))
    }

    /// As [`DiskStorage::open_existing`], with these options.
    ///
    /// # Errors
    /// As [`DiskStorage::open_existing`].
    pub fn open_existing(&self, dir: impl AsRef<Path>, id: u64) -> Result<Opened, Error> {
        let dir = dir.as_ref();
        let log = match self.log.open(dir.join("wal")) {
            Err(wal::Error::NotFound { .. }) => return Err(Error::LogMissing { dir: dir.into() }),
            opened => opened?,
        };
        Ok(Opened::new(self.load(log, dir, id)?, Start::Later))
    }

    /// A log on which no member has run: a new one with `metadata`, an empty one, or that of an unfinished import.
    pub(crate) fn unused_log(
        &self,
        dir: &Path,
        member: u64,
        metadata: &[u8],
    ) -> Result<wal::Wal, Error> {
        let log_dir = dir.join("wal");
        if !self.log.exists(&log_dir)? {
            let snapshots = self.snapshots.clone().read_only(true).open(dir.join("snap"))?;
            if !snapshots.list().is_empty() {
                return Err(Error::LogMissing { dir: dir.into() });
            }
            return Ok(self.log.create(log_dir, metadata)?);
        }

        let log = self.log.open(log_dir)?;
        if log.metadata() != IMPORTING {
            let has_members = !own_metadata(&log, dir, member)?.confs.is_empty();
            let is_used = has_members
                || log.last_index() > 0
                || log.hard_state() != wal::HardState::default();
            if is_used {
                return Err(Error::LogExists { dir: dir.into() });
            }
        }
        Ok(log)
    }

    fn load(&self, log: wal::Wal, dir: &Path, member: u64) -> Result<DiskStorage, Error> {
        let mut metadata = own_metadata(&log, dir, member)?;
        if let Some(id) = metadata.snapshot {
            metadata = metadata.with_snapshot(id); // older logs keep `empty_at` beside a snapshot there
        }
        let state = State::new(metadata, conf_changes(&log)?, log.hard_state());

        let snapshots = self.snapshots.clone().open(dir.join("snap"))?;
        Ok(DiskStorage::assemble(log, snapshots, state))
    }
}

/// The metadata of a whole log that belongs to `member`.
fn own_metadata(log: &wal::Wal, dir: &Path, member: u64) -> Result<Metadata, Error> {
    if log.metadata() == IMPORTING {
        return Err(Error::ImportUnfinished { dir: dir.into() });
    }
    let metadata =
        Metadata::decode(&log.metadata()).ok_or_else(|| Error::Foreign { dir: dir.into() })?;
    if metadata.member != member {
        return Err(Error::OtherMember { owner: metadata.member, given: member });
    }
    Ok(metadata)
}

/// The indexes of the conf changes in the log. It reads and checks every entry that is not compacted.
fn conf_changes(log: &wal::Wal) -> Result<BTreeSet<u64>, Error> {
    let mut indexes = BTreeSet::new();
    let first = log.snapshot().map_or(0, |mark| mark.index) + 1;
    let _ = log.without_maps().visit(first..log.last_index() + 1, |entry| {
        if entry::is_conf_change(entry.kind) {
            indexes.insert(entry.index);
        }
        ControlFlow::<()>::Continue(())
    })?;
    Ok(indexes)
}

impl DiskStorage {
    /// Creates the storage of the new member `id` in `dir`, at its first start. While the storage is empty, the call
    /// can be repeated.
    ///
    /// # Errors
    /// [`Error::LogExists`] if the storage is not empty. [`Error::LogMissing`], before anything is created, if there
    /// are snapshots. Otherwise as [`open_existing`](Self::open_existing).
    pub fn create(dir: impl AsRef<Path>, id: u64) -> Result<Opened, Error> {
        Options::new().create(dir, id)
    }

    /// Opens the storage of the member `id` in `dir`, and never creates one. It reads the whole log once.
    ///
    /// # Errors
    /// [`Error::LogMissing`] and [`Error::ImportUnfinished`] if there is no whole log.
    /// [`Error::OtherMember`] and [`Error::Foreign`] for a wrong directory. [`Error::Log`] and [`Error::Snapshot`] for
    /// a directory that is in use or damaged.
    pub fn open_existing(dir: impl AsRef<Path>, id: u64) -> Result<Opened, Error> {
        Options::new().open_existing(dir, id)
    }
}
