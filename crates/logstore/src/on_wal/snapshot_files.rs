//! Implements [`SnapshotStore`] with the snapshot files of `oarlock-wal`. This module does not know the log.

use std::io::{self, IoSlice, Write};
use std::path::Path;

use oarlock_wal::snapshot;

use crate::{SnapshotError, SnapshotId, SnapshotSink, SnapshotSource, SnapshotStore};

/// A [`SnapshotStore`] with one checksummed file for each snapshot. [`WalStore`](super::WalStore) has one; open it
/// alone beside a [`LogStore`](crate::LogStore) of your own. Clones share the store.
///
/// The store takes no lock, and opening removes unfinished files. So give each member a directory of its own, and open
/// the log first, whose lock keeps a second process out.
///
/// ```
/// # let tmp = tempfile::tempdir()?;
/// use std::io::Write;
/// # use oarlock_logstore::{SnapshotFiles, SnapshotId, SnapshotStore};
///
/// let snapshots = SnapshotFiles::open(tmp.path().join("snap"))?;
/// // Give the store to `boot`, and then to `NodeBuilder::new`. The node uses it like this:
/// let id = SnapshotId::new(7, 2);
/// let mut sink = snapshots.create(id)?;
/// sink.write_all(b"state")?;
/// sink.commit()?;
/// assert_eq!(std::io::read_to_string(snapshots.open(id)?.content)?, "state");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct SnapshotFiles(pub(super) snapshot::SnapshotStore);

impl SnapshotFiles {
    /// Opens the snapshots in `dir`, which is created if it is missing.
    ///
    /// # Errors
    /// As for [`snapshot::Options::open`].
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, snapshot::Error> {
        Self::open_with(dir, snapshot::Options::new())
    }

    /// Opens the snapshots in `dir` with other options: read-only, without syncs, or on another file system.
    ///
    /// # Errors
    /// As for [`snapshot::Options::open`].
    pub fn open_with(
        dir: impl AsRef<Path>,
        options: snapshot::Options,
    ) -> Result<Self, snapshot::Error> {
        options.open(dir.as_ref()).map(Self)
    }
}

impl SnapshotStore for SnapshotFiles {
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError> {
        let writer = self.0.create(id.index, id.term).map_err(|error| snapshot_error(id, error))?;
        Ok(Box::new(FileSink { id, writer, failure: None }))
    }

    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError> {
        let reader =
            self.0.open_file(id.index, id.term).map_err(|error| snapshot_error(id, error))?;
        Ok(SnapshotSource { len: reader.len(), content: Box::new(reader) })
    }

    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError> {
        self.0
            .newest(|index, term| vouched(SnapshotId { index, term }))
            .map(|id| id.map(|id| SnapshotId { index: id.index, term: id.term }))
            .map_err(|error| snapshot_error(SnapshotId::default(), error))
    }

    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError> {
        let id = SnapshotId { index: keep_from, term: 0 };
        self.0.purge(keep_from).map(drop).map_err(|error| snapshot_error(id, error))
    }

    fn lost(&self) -> Vec<SnapshotId> {
        self.0.lost().into_iter().map(|id| SnapshotId::new(id.index, id.term)).collect()
    }
}

struct FileSink {
    id: SnapshotId,
    writer: snapshot::SnapshotWriter,
    /// The first error of a write. The caller may ignore it, and the poisoned writer does not name a full disk again.
    failure: Option<io::Error>,
}

impl Write for FileSink {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(buf)])
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        let written = self.writer.write_vectored(bufs);
        if let Err(error) = &written {
            self.failure.get_or_insert_with(|| io::Error::new(error.kind(), error.to_string()));
        }
        written
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl SnapshotSink for FileSink {
    fn commit(self: Box<Self>) -> Result<u64, SnapshotError> {
        let Self { id, writer, failure } = *self;
        if let Some(source) = failure {
            return Err(SnapshotError::io("write", source));
        }
        writer.commit().map(|file| file.len).map_err(|error| snapshot_error(id, error))
    }

    fn hurry(&mut self) {
        self.writer.hurry();
    }
}

fn snapshot_error(id: SnapshotId, error: snapshot::Error) -> SnapshotError {
    use snapshot::Error;
    match error {
        Error::NotFound { .. } => SnapshotError::NotFound(id),
        Error::Corrupt { .. } | Error::UnknownVersion { .. } | Error::Mismatch { .. } => {
            SnapshotError::Corrupt { id, detail: error.to_string() }
        }
        Error::Io { op, ref source, .. } => {
            SnapshotError::io(op, io::Error::new(source.kind(), error))
        }
        other => SnapshotError::Other(Box::new(other)),
    }
}
