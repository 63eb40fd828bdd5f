//! The tasks of an operator that take several requests. Each runs on a thread of its own.

use std::time::{Duration, Instant};

use super::NodeHandle;
use crate::{Pending, waiter};

mod error;
pub use error::OperationError;

mod members;

/// # Operating a cluster
///
/// These calls keep the node running until they end, also if their result is dropped.
impl<R: Send + 'static> NodeHandle<R> {
    /// Resolves with `Ok` if this member votes, and would answer reads and proposals now. It asks a majority, for at
    /// most `timeout` or two election timeouts. Use it for a readiness probe, and before you stop the next member in an
    /// upgrade.
    pub fn ready(&self, timeout: Duration) -> Pending<(), OperationError> {
        let timeout = timeout.min(2 * self.shared().config.election_timeout());
        self.operate(timeout, |Operation { node, deadline }| {
            node.read_index_by(deadline).wait()?;

            let reason = if !node.cluster().voters().any(|voter| voter.id == node.id()) {
                "it does not vote yet: wait until it has caught up"
            } else if node.status().disk_full {
                "its disk is full: free some space"
            } else {
                return Ok(());
            };
            Err(OperationError::NotReady { reason })
        })
    }

    /// Lets a new member join at `url`, as [`add_voter`](Self::add_voter) does, and retries until the `timeout`. Does
    /// nothing if the URL is a member's already. While no leader can be reached, this member checks that against its
    /// own log.
    ///
    /// Start the new member then. It is a learner until it has caught up, so it does not count for the majority.
    pub fn invite(&self, url: impl Into<String>, timeout: Duration) -> Pending<(), OperationError> {
        let url = url.into();
        self.operate(timeout, move |operation| operation.invite(&url))
    }

    /// Removes the member at `url`, whether or not it runs, and retries until the `timeout`. A leader transfers its
    /// leadership first. The removed node ends with [`NodeEnd::Removed`](crate::NodeEnd::Removed).
    ///
    /// Fails with [`OperationError::Majority`] if most of the remaining voters are not connected to this member, and
    /// with [`OperationError::NoMember`] if no member has the URL, as after an earlier removal.
    pub fn remove(&self, url: impl Into<String>, timeout: Duration) -> Pending<(), OperationError> {
        let url = url.into();
        self.operate(timeout, move |operation| operation.remove(url))
    }

    /// As [`remove`](Self::remove), for a service's own member.
    #[doc(hidden)]
    pub fn leave(&self, timeout: Duration) -> Pending<(), OperationError> {
        self.operate(timeout, |operation| operation.remove_id(operation.node.id()))
    }

    /// Writes a [backup](Self::backup) to a file, with its machine level and a checksum. The backup includes every
    /// write that any member acknowledged before this call, so it needs a majority. Resolves with its
    /// [index](crate::Backup::index). [`SavedBackup`](crate::SavedBackup) checks and reads the file.
    ///
    /// The file is replaced as a whole, and synced. It may not lie in the member's directory. The `timeout` does not
    /// limit the writing.
    #[cfg(feature = "wal")]
    pub fn save_backup(
        &self,
        path: impl Into<std::path::PathBuf>,
        timeout: Duration,
    ) -> Pending<u64, OperationError> {
        let path = path.into();
        let path = std::path::absolute(&path).unwrap_or(path); // an empty one fails below
        self.operate(timeout, move |Operation { node, deadline }| {
            let failed = |source| OperationError::Backup { path: path.clone(), source };
            if let Some(dir) = node.shared().data_dir() {
                crate::driver::place_outside(dir, &path).map_err(failed)?;
            }

            node.read_index_by(deadline).wait()?;
            let left = deadline.saturating_duration_since(Instant::now());
            let mut backup = node.backup(left).wait()?;
            backup.save(&path).map_err(failed)?;
            Ok(backup.index())
        })
    }

    fn operate<T: Send + 'static>(
        &self,
        timeout: Duration,
        work: impl FnOnce(Operation<R>) -> Result<T, OperationError> + Send + 'static,
    ) -> Pending<T, OperationError> {
        let operation = Operation { node: self.clone(), deadline: self.shared().after(timeout) };
        waiter::spawn(move || work(operation), OperationError::Thread)
    }
}

/// One call in progress.
struct Operation<R> {
    node: NodeHandle<R>,
    deadline: Instant,
}
