//! Checks everything that a member keeps on disk: every byte of the log, and the snapshot files beside it.
//!
//! Start with [`Options::examine`]. An examination takes no lock and writes nothing.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::Serialize;

use crate::segment::{LOCK, Listing};
use crate::snapshot::{self, SnapshotReader};
use crate::vfs::{Access, Vfs};
use crate::{EntryId, Error, HardState, Lsn, Options, ReadOnly, SegmentId};

mod metered;
use metered::MeteredVfs;

/// The progress of an examination.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Progress {
    /// Bytes read and checked.
    pub done: u64,
    /// Bytes to read. If the log is being written, the number when the examination began.
    pub total: u64,
}

/// What an examination found. Examining changes nothing on disk.
#[derive(Debug)]
#[non_exhaustive]
pub struct Examination {
    /// The log, or why it cannot be read.
    pub log: Result<LogReport, Error>,
    /// The snapshot files, by name.
    pub snapshots: Vec<SnapshotReport>,
    /// Whether the log needs a snapshot that is missing or damaged: it begins after entry 1, and no intact snapshot
    /// file reaches its first entry.
    pub snapshot_missing: bool,
}

/// A log that was read completely, without an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LogReport {
    /// The entries that can be read.
    pub entries: RangeInclusive<u64>,
    /// The last entry, or, in an empty log, the one before the first.
    pub last: EntryId,
    /// The latest hard state.
    pub hard_state: HardState,
    /// The last entry that the newest snapshot mark covers.
    pub snapshot: Option<EntryId>,
    /// The number of segments, prepared ones included.
    pub segments: usize,
    /// The size of their files in bytes.
    pub bytes: u64,
    /// The position up to which the log is proven to have been durable. Damage before it is an error, and never cut
    /// off.
    pub proven: Lsn,
    /// How the log ends.
    pub end: End,
    /// Copies of segment headers that are invalid while another copy is valid, by segment and offset.
    pub damaged_headers: Vec<(SegmentId, u32)>,
    /// Files in the log's directory that are not part of it.
    pub unknown: Vec<String>,
}

/// How a log ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
#[non_exhaustive]
pub enum End {
    /// The log ends with its last batch.
    Whole,
    /// The last batch is being written: another process has the log open.
    BeingWritten {
        /// Where that batch begins.
        at: Lsn,
    },
    /// A crash left part of a batch that was never acknowledged. The next time the log is opened, that part is moved to
    /// a separate file.
    Torn {
        /// Where that batch begins.
        at: Lsn,
        /// How many bytes were left.
        bytes: u64,
    },
}

/// One file in the directory of the snapshots.
#[derive(Debug, Serialize)]
#[non_exhaustive]
pub struct SnapshotReport {
    /// The path of the file.
    pub path: PathBuf,
    /// Its length in bytes.
    pub bytes: u64,
    /// The condition of the file.
    #[serde(flatten)]
    pub state: SnapshotState,
}

/// The condition of a file among the snapshots.
#[derive(Debug, Serialize)]
#[serde(tag = "state", rename_all = "snake_case")]
#[non_exhaustive]
pub enum SnapshotState {
    /// A snapshot file, intact to its last byte.
    Whole {
        /// The last entry that the snapshot covers.
        covers: EntryId,
    },
    /// A damaged snapshot file.
    Damaged {
        /// Why the file is invalid.
        #[serde(serialize_with = "displayed")]
        error: snapshot::Error,
    },
    /// An unfinished file, one that was set aside earlier, or a file that is not a snapshot. The node ignores it.
    Ignored,
}

impl Options {
    /// Reads and checks every byte of the log in `dir`, and of the snapshot files in the given directory. It calls
    /// `progress` on this thread, at least once a megabyte. Neither locks nor writes.
    ///
    /// ```
    /// # let tmp = tempfile::tempdir()?;
    /// # let dir = tmp.path().join("wal");
    /// use oarlock_wal::{Options, examine::End};
    ///
    /// # Options::new().create(&dir, b"")?.close()?;
    /// let found = Options::new().examine(&dir, None, |_| {})?;
    /// assert!(found.is_whole());
    /// assert_eq!(found.log?.end, End::Whole);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Error::NotFound`], or [`Error::Io`] if a directory cannot be listed. The examination contains every other
    /// error.
    pub fn examine(
        &self,
        dir: impl AsRef<Path>,
        snapshots: Option<&Path>,
        progress: impl Fn(Progress) + Send + Sync + 'static,
    ) -> Result<Examination, Error> {
        Examination::new(self, dir.as_ref(), snapshots, progress)
    }
}

impl Examination {
    /// Whether nothing is damaged or missing. A torn tail does not count as damage.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.log.is_ok()
            && !self.snapshot_missing
            && !self.snapshots.iter().any(SnapshotReport::is_damaged)
    }

    fn new(
        options: &Options,
        dir: &Path,
        snapshots: Option<&Path>,
        progress: impl Fn(Progress) + Send + Sync + 'static,
    ) -> Result<Self, Error> {
        let files = options.files();
        let segments = Listing::read(&**files, dir)?.unwrap_or_default().segments;
        if segments.is_empty() {
            return Err(Error::NotFound { dir: dir.into() });
        }

        let names = match snapshots {
            Some(dir) => sorted_paths(&**files, dir)?,
            None => Vec::new(),
        };
        let log_files = segments.iter().map(|id| dir.join(id.to_string()));
        let total = log_files.chain(names.iter().cloned()).map(|path| len(&**files, &path)).sum();
        let metered: Arc<dyn Vfs> = Arc::new(MeteredVfs::new(files.clone(), total, progress));

        let log = options.clone().vfs(metered.clone()).open_read_only(dir);
        let log = log.map(|log| LogReport::new(&**files, dir, &log));
        let snapshots: Vec<_> =
            names.into_iter().map(|path| SnapshotReport::new(&*metered, path)).collect();

        let snapshot_missing = log.as_ref().is_ok_and(|log| {
            let before = log.entries.start().saturating_sub(1);
            before > 0 && !snapshots.iter().any(|report| report.covers(before))
        });
        Ok(Self { log, snapshots, snapshot_missing })
    }
}

impl LogReport {
    fn new(vfs: &dyn Vfs, dir: &Path, log: &ReadOnly) -> Self {
        let recovery = log.recovery();
        let end = match &recovery.torn {
            None => End::Whole,
            // Asked for as late as possible: a server that starts at this moment must not find the lock taken.
            Some(_) if vfs.is_locked(&dir.join(LOCK)).unwrap_or(false) => {
                End::BeingWritten { at: log.end() }
            }
            Some(torn) => End::Torn { at: log.end(), bytes: torn.bytes },
        };

        Self {
            entries: log.first_index()..=log.last_index(),
            last: recovery.last,
            hard_state: log.hard_state(),
            snapshot: log.snapshot().map(|mark| mark.id()),
            segments: log.segments().len(),
            bytes: log.segments().iter().map(|segment| segment.bytes).sum(),
            proven: log.proven(),
            end,
            damaged_headers: recovery.damaged_headers.clone(),
            unknown: recovery.unknown.iter().map(|name| name.to_string_lossy().into()).collect(),
        }
    }
}

impl SnapshotReport {
    fn new(vfs: &dyn Vfs, path: PathBuf) -> Self {
        let bytes = len(vfs, &path);
        let state = if !snapshot::is_snapshot(&path) {
            SnapshotState::Ignored
        } else {
            match SnapshotReader::open(vfs, &path).and_then(SnapshotReader::verify) {
                Ok(file) => SnapshotState::Whole {
                    covers: EntryId { term: file.id.term, index: file.id.index },
                },
                Err(error) => SnapshotState::Damaged { error },
            }
        };
        Self { path, bytes, state }
    }

    fn is_damaged(&self) -> bool {
        matches!(self.state, SnapshotState::Damaged { .. })
    }

    /// Whether this is a whole snapshot that includes the entry `index`.
    fn covers(&self, index: u64) -> bool {
        matches!(self.state, SnapshotState::Whole { covers } if covers.index >= index)
    }
}

/// The paths of the files in `dir`. A missing directory counts as empty.
fn sorted_paths(vfs: &dyn Vfs, dir: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut names = match vfs.list(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.map_err(Error::io("list", dir))?,
    };
    names.sort_unstable();
    Ok(names.into_iter().map(|name| dir.join(name)).collect())
}

/// The length of a file, or 0 if it cannot be read. Only reports use the value.
fn len(vfs: &dyn Vfs, path: &Path) -> u64 {
    vfs.open(path, Access::Read).and_then(|file| file.len()).unwrap_or(0)
}

fn displayed<S: serde::Serializer>(error: &snapshot::Error, to: S) -> Result<S::Ok, S::Error> {
    to.collect_str(error)
}
