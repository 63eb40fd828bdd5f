//! Snapshots, backups and compaction on request, and settings that change while the node runs.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use oarlock_core::{Config, ConfigError, WaitError};
use parking_lot::Mutex;

use super::NodeHandle;
use crate::Pending;
use crate::driver::inbox::input::{Control, Data};
use crate::driver::requests::backup::{Backup, BackupRequest};
use crate::driver::requests::conditions::Condition;
use crate::waiter::pending;

/// # Snapshots, backups and settings
impl<R: Send + 'static> NodeHandle<R> {
    /// Takes a snapshot that covers everything that this node knows to be committed, unless such a snapshot exists.
    /// Resolves with the snapshot's index when it is durable. A state machine that keeps its own data is flushed
    /// instead.
    pub fn snapshot_now(&self, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Snapshot(self.vitals().commit.max(1)), timeout)
    }

    /// Takes a backup of the state machine as the node holds it: with its [sessions](crate::sessions), and with its own
    /// data if it keeps any. [`bootstrap_from_backup`](crate::bootstrap::bootstrap_from_backup) bootstraps a cluster
    /// from it.
    ///
    /// The backup covers everything that this node knows to be committed, and needs no majority. To include every write
    /// that any member has acknowledged, call [`read_index`](Self::read_index) first. The view comes from
    /// [`StateMachine::snapshot`](crate::StateMachine::snapshot), which may be called while the view of a regular
    /// snapshot is still being written. Log and snapshots stay as they are.
    ///
    /// To write a checked file in one call, use `save_backup`.
    ///
    /// A restored cluster keeps the sessions, but its log begins again. A new session ends a restored one that was
    /// opened at the same index, whose client then gets an error, and opens another.
    pub fn backup(&self, timeout: Duration) -> Pending<Backup, WaitError> {
        let (resolver, pending) = pending();
        let deadline = self.shared().after(timeout);
        let index = self.vitals().commit;
        let resolver = Mutex::new(Some(resolver));
        let request = Arc::new(BackupRequest { index, deadline, resolver });
        self.ask_node(Data::Backup(request), pending.by(deadline))
    }

    /// Compacts this member's log up to and including `index`. If no snapshot covers that index, the node takes one
    /// first. Resolves with the index up to which the log is compacted; the store frees its space afterwards, in whole
    /// segments.
    ///
    /// This overrides [`Config::snapshot_catchup_entries`], so a follower that lacks these entries will need a
    /// snapshot. The call waits for members that are receiving or restoring a snapshot.
    pub fn compact_log(&self, index: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Compacted(index), timeout)
    }

    /// Limits the total throughput, in bytes per second, of all snapshots that this member sends, including those under
    /// way; `None` lifts the limit. Returns whether the transport can do that. The transports of `oarlock-transport`
    /// can.
    pub fn set_snapshot_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) -> bool {
        let Some(transport) = self.shared().transport.get() else { return false };
        transport.set_snapshot_bandwidth(bytes_per_second)
    }

    /// The configuration in force: the one that the node was started with, or that of the last
    /// [`reconfigure`](Self::reconfigure).
    pub fn config(&self) -> Config {
        self.shared().settings.lock().clone()
    }

    /// Replaces the configuration of the running node, until its next start.
    ///
    /// | may change | settings |
    /// |---|---|
    /// | freely | `snapshot_count`, `snapshot_bytes`, `small_state_bytes`, `snapshot_catchup_entries` and `_bytes` |
    /// | freely | `restore_log_bytes`, `max_apply_bytes`, `max_apply_backlog`, `max_unsynced_bytes`, `max_learners` |
    /// | up to its value at the start | `max_request_bytes`, for proposals of this node's callers |
    /// | never | all others; in particular the timeouts, because leases depend on them |
    ///
    /// ```
    /// # fn tune(node: &oarlock_raftnode::NodeHandle<()>) -> Result<(), oarlock_raftnode::error::ConfigError> {
    /// node.reconfigure(node.config().snapshot_count(100_000))?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`ConfigError`], which names the setting. Nothing was changed.
    pub fn reconfigure(&self, config: Config) -> Result<(), ConfigError> {
        let shared = self.shared();
        shared.config.check_change(&config)?;

        let mut settings = shared.settings.lock();
        shared.max_request_bytes.store(config.max_request_bytes, Ordering::Relaxed);
        *settings = config;
        drop(settings);

        shared.inbox.control(Control::Reconfigured);
        Ok(())
    }
}
