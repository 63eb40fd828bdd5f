//! How to create and open the log.

use std::path::Path;

use oarlock_wal::Wal;

use crate::{Error, FORMAT_VERSION, GroupLog, format::MAGIC};

/// How to create or open a [`GroupLog`].
#[derive(Clone, Debug)]
pub struct Options {
    wal: oarlock_wal::Options,
    pub(crate) sweep_bytes: u64,
    /// `None` starts the sweeper, and leaves the maintainer to the options of the underlying log.
    pub(crate) threads: Option<bool>,
}

impl Default for Options {
    fn default() -> Self {
        Self::new()
    }
}

impl Options {
    /// The defaults.
    #[must_use]
    pub fn new() -> Self {
        Self { wal: oarlock_wal::Options::new(), sweep_bytes: 256 << 20, threads: None }
    }

    /// The options of the underlying log: the size of segments, the file system, an observer. A batch may take a
    /// quarter of a segment. With [`verify`](oarlock_wal::Options::verify), damage to any old entry keeps all groups
    /// from starting; without it, only a read of that entry fails.
    #[must_use]
    pub fn wal(mut self, options: oarlock_wal::Options) -> Self {
        self.wal = options;
        self
    }

    /// Sets [`oarlock_wal::Options::mmap`] in the options that [`wal`](Self::wal) has set before.
    #[must_use]
    pub fn mmap(mut self, on: bool) -> Self {
        self.wal = self.wal.mmap(on);
        self
    }

    /// Starts a sweep (garbage collection) after this many bytes were appended or released, or after 16 times the size
    /// of the last sweep's tables if that is more. Defaults to 256 MiB, and is at least two segments. A lower value
    /// keeps the files smaller, and shortens the replay at a start. Removing many groups starts a sweep too.
    ///
    /// Choose more than is appended in about a second. A sweep frees at most this much, so with less the files grow
    /// until the writes slow down.
    #[must_use]
    pub const fn sweep_bytes(mut self, bytes: u64) -> Self {
        self.sweep_bytes = bytes;
        self
    }

    /// Whether two threads prepare segments and sweep. Without them, call [`GroupLog::sweep`], and do the work of the
    /// [maintainer](oarlock_wal::Options::maintainer) on [`GroupLog::wal`]. By default, a thread sweeps, and the
    /// [options of the underlying log](Self::wal) decide about the other.
    #[must_use]
    pub const fn threads(mut self, on: bool) -> Self {
        self.threads = Some(on);
        self
    }

    /// Whether there is a log in `dir`.
    ///
    /// # Errors
    /// The directory cannot be listed.
    pub fn exists(&self, dir: impl AsRef<Path>) -> Result<bool, Error> {
        Ok(self.wal.exists(dir)?)
    }

    /// Creates a log without groups in `dir`, durably.
    ///
    /// # Errors
    /// As for [`oarlock_wal::Options::create`].
    pub fn create(&self, dir: impl AsRef<Path>) -> Result<GroupLog, Error> {
        self.assemble(self.wal_options().create(dir, &[MAGIC, &[FORMAT_VERSION]].concat())?)
    }

    /// Opens the log in `dir`, and reads the records since the start of its last finished sweep.
    ///
    /// # Errors
    /// As for [`oarlock_wal::Options::open`]; [`Error::Foreign`], [`Error::UnknownVersion`] and [`Error::Corrupt`].
    /// Damage to any of these records keeps all groups from starting, since it may hide any group's vote.
    pub fn open(&self, dir: impl AsRef<Path>) -> Result<GroupLog, Error> {
        self.assemble(self.wal_options().open(dir)?)
    }

    /// Opens the log in `dir`, or creates one. A lost log cannot be told from one that was never created, so call
    /// [`open`](Self::open) if you know that one must exist.
    ///
    /// # Errors
    /// As for [`open`](Self::open) and [`create`](Self::create).
    pub fn open_or_create(&self, dir: impl AsRef<Path>) -> Result<GroupLog, Error> {
        if self.exists(&dir)? { self.open(dir) } else { self.create(dir) }
    }

    fn wal_options(&self) -> oarlock_wal::Options {
        match self.threads {
            Some(on) => self.wal.clone().maintainer(on),
            None => self.wal.clone(),
        }
    }

    fn assemble(&self, wal: Wal) -> Result<GroupLog, Error> {
        match wal.metadata().strip_prefix(MAGIC) {
            Some([FORMAT_VERSION]) => GroupLog::new(wal, self),
            Some(&[found, ..]) if found > FORMAT_VERSION => Err(Error::UnknownVersion { found }),
            _ => Err(Error::Foreign),
        }
    }
}
