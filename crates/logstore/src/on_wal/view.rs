//! Opens a log and its snapshots for reading only.

use std::io;
use std::path::Path;
use std::sync::Arc;

use oarlock_wal::ReadOnly;

use super::reader::WalReader;
use super::store::state;
use crate::{
    LogBatch, LogError, LogReader, LogState, LogStore, SnapshotFiles, SnapshotStore, WalOptions,
    WalStoreError,
};

/// The read-only form of a [`WalStore`](super::WalStore), for tools. It takes no lock, writes and repairs nothing, and
/// works beside a running node, whose later writes it does not see.
///
/// It implements [`LogStore`], so that `plan_standalone` accepts it. All methods
/// that would write fail.
///
/// ```
/// # let tmp = tempfile::tempdir()?;
/// # use oarlock_logstore::{LogStore, WalOptions, WalView};
/// # Box::new(WalOptions::new(tmp.path()).open_or_create()?).close()?;
/// let view = WalView::open(tmp.path())?;
/// assert_eq!(view.state()?.last_index, 0);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct WalView {
    pub(super) log: Arc<ReadOnly>,
    pub(super) snapshots: SnapshotFiles,
}

impl WalView {
    /// Opens the log in `<dir>/wal`, after checking every byte of it, and the snapshots in `<dir>/snap`.
    ///
    /// # Errors
    /// As for [`WalOptions::open_read_only`].
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, WalStoreError> {
        WalOptions::new(dir).open_read_only()
    }

    /// What opening the log for writing would find and repair, such as a torn tail. The view ends before that tail.
    #[must_use]
    pub fn recovery(&self) -> &oarlock_wal::Recovery {
        self.log.recovery()
    }

    /// The snapshots beside the log. A damaged one is skipped, and not renamed.
    #[must_use]
    pub fn snapshots(&self) -> Arc<dyn SnapshotStore> {
        Arc::new(self.snapshots.clone())
    }
}

fn read_only(op: &'static str) -> LogError {
    LogError::Io { op, source: io::ErrorKind::ReadOnlyFilesystem.into() }
}

impl LogStore for WalView {
    fn state(&self) -> Result<LogState, LogError> {
        let log = &self.log;
        state(log.metadata(), log.hard_state(), log.snapshot(), log.first_index(), log.last_index())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        Arc::new(WalReader::Viewed(Arc::clone(&self.log)))
    }

    fn append(&mut self, _: &LogBatch<'_>) -> Result<(), LogError> {
        Err(read_only("append to"))
    }

    fn max_batch(&self) -> u64 {
        0
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Err(read_only("sync"))
    }

    fn release(&mut self, _: u64) -> Result<(), LogError> {
        Err(read_only("release"))
    }

    fn size(&self) -> u64 {
        self.log.segments().iter().map(|segment| segment.bytes).sum()
    }

    fn close(self: Box<Self>) -> Result<(), LogError> {
        Ok(())
    }
}
