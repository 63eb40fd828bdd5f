//! Prepares a log so that a node can start from it.
//!
//! [`boot`] is called once, before raft-rs sees the log. It writes everything that a new member needs in one synced
//! batch, so a crash at any time leaves a log that can be booted. It also checks everything on which raft-rs would
//! panic, and more. Each fault is a [`BootError`] that says what to do.

use std::time::Duration;

use bytes::Bytes;
use oarlock_logstore::{LogBatch, LogError, LogState, LogStore, SnapshotStore};
use oarlock_membership::Cluster;

mod error;
pub use error::BootError;

mod metadata;
pub use metadata::{Metadata, MetadataError};

pub use crate::error::{DirectoryVerdict, Remedy, Unwelcome};

mod checks;
pub use checks::newest_stored;

mod learners;

mod restores;
#[doc(hidden)]
pub use restores::{begin_restore, end_restore};

mod recovered;
pub use recovered::{BootState, Recovered};

mod start;
#[doc(hidden)]
pub use start::inspect;

mod backup;
#[doc(hidden)]
pub use backup::{bootstrap_as_admitted, cluster_of_backup};
pub use backup::{bootstrap_from_backup, bootstrap_from_state};

mod standalone;
#[doc(hidden)]
pub use standalone::PreparedRescue;
pub use standalone::{Standalone, plan_standalone};

/// How a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Boot {
    /// Bootstrap a cluster together with the other founders, which must all get the same list.
    ///
    /// A founder that lost its log must not do this again. Ask the others first (`Admission`).
    ///
    /// The state machines begin empty. [`bootstrap_from_backup`] lets them begin with a content.
    New {
        /// This member's id, which `cluster` must list.
        id: u64,
        /// The founders and the cluster's id. [`Cluster::bootstrapped_at`] adds the levels at which they start.
        cluster: Cluster,
    },
    /// Join a cluster that has added this member before (`NodeHandle::add_voter` or `change_members`).
    ///
    /// Every member answers `query_members`, also to callers outside the cluster. A member that has published a name
    /// has run before. Do not start it with an empty log, because it would vote again where it has voted before.
    ///
    /// ```no_run
    /// use oarlock_raftnode::{bootstrap::Boot, membership::Cluster, transport::query_members};
    /// # use std::time::Duration;
    /// let theirs = ["http://10.0.0.1:2380".to_string()];
    /// let cluster = Cluster::decode(&query_members(&theirs, Duration::from_secs(5))?)?;
    /// let own = cluster.member_by_peer_url("http://10.0.0.4:2380").filter(|own| !own.is_started());
    /// let how = Boot::Join { id: own.ok_or("add this member first, as a new one")?.id, cluster };
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    Join {
        /// This member's id.
        id: u64,
        /// The cluster as a member reports it. Its members are contacted until the log lists others.
        cluster: Cluster,
    },
    /// Continue from the log.
    Restart,
    /// Continue from the log as the only member, because the others are lost for good. This happens once: a log that
    /// was rescued before is restarted without a change.
    Standalone(Standalone),
}

/// Records that no promise longer than `longest` is in force, so that later starts need not wait for one. Call it only
/// when the core says so ([`Event::PromisesKept`](crate::Event::PromisesKept)), and never while
/// [`Recovered::promise`] runs.
///
/// The record is not synced. If a crash undoes it, the next start waits once more.
///
/// # Errors
/// The log could not be read or written, or its metadata cannot be decoded. After a failed write the log is poisoned.
pub fn forget_promises(store: &mut dyn LogStore, longest: Duration) -> Result<(), LogError> {
    let Some((metadata, record)) = stored_metadata(store)? else { return Ok(()) };
    if metadata.promised > longest {
        let metadata = Metadata { promised: longest, ..metadata }.encode_over(&record);
        store.append(&LogBatch { metadata: Some(metadata), ..LogBatch::default() })?;
    }
    Ok(())
}

/// Records durably that the log is used with a state machine that keeps its own data. From then on a rescue discards
/// entries only if it is told what the state machine has applied. `NodeBuilder` makes this call; make it yourself if
/// you create the [`Core`](crate::Core).
///
/// # Errors
/// The log could not be read or written. The member must not start.
pub fn record_own_data(store: &mut dyn LogStore) -> Result<(), LogError> {
    if let Some((_, record)) = stored_metadata(store)?
        && !metadata::has_own_data(&record)
    {
        write_metadata(store, metadata::with_own_data(&record))?;
    }
    Ok(())
}

/// Stores a verdict durably, so that later boots fail with [`BootError::DirectoryVerdict`]. The first verdict stays. A
/// node makes this call; make it yourself for [`Quarantine::verdict`](crate::Quarantine::verdict) if you drive a
/// [`Core`](crate::Core).
///
/// # Errors
/// The log could not be read or written.
pub fn record_verdict(store: &mut dyn LogStore, verdict: DirectoryVerdict) -> Result<(), LogError> {
    if let Some((_, record)) = stored_metadata(store)?
        && metadata::verdict(&record).is_none()
    {
        write_metadata(store, metadata::with_verdict(&record, verdict))?;
    }
    Ok(())
}

/// Raises the stored number of starts to `incarnation`, durably. Proposals may use it afterwards (O22).
///
/// # Errors
/// The log could not be read or written.
#[doc(hidden)]
pub fn raise_incarnation(store: &mut dyn LogStore, incarnation: u64) -> Result<(), LogError> {
    if let Some((stored, record)) = stored_metadata(store)?
        && stored.incarnation < incarnation
    {
        write_metadata(store, Metadata { incarnation, ..stored }.encode_over(&record))?;
    }
    Ok(())
}

/// The verdict that is stored with a log.
#[doc(hidden)]
#[must_use]
pub fn stored_verdict(state: &LogState) -> Option<DirectoryVerdict> {
    metadata::verdict(&state.metadata)
}

/// How often the member of a log has been rescued.
#[doc(hidden)]
#[must_use]
pub fn stored_rescues(state: &LogState) -> u64 {
    Metadata::decode(state.metadata.clone()).map_or(0, |metadata| metadata.rescue_epoch)
}

/// The log's metadata and its bytes; `None` if the log has no owner.
fn stored_metadata(store: &dyn LogStore) -> Result<Option<(Metadata, Bytes)>, LogError> {
    let record = store.state()?.metadata;
    if record.is_empty() {
        return Ok(None);
    }
    let metadata =
        Metadata::decode(record.clone()).map_err(|error| LogError::Other(error.into()))?;
    Ok(Some((metadata, record)))
}

/// Replaces the log's metadata durably.
fn write_metadata(store: &mut dyn LogStore, record: Bytes) -> Result<(), LogError> {
    store.append(&LogBatch { metadata: Some(record), ..LogBatch::default() })?;
    store.sync()
}

/// Whether a log has an owner. If it has, restart it, whatever the flags say about a new cluster.
///
/// Ask this before [`boot`], instead of whether a log exists: a crash between creating a log and its first boot leaves
/// one without an owner. [`Boot::Restart`] refuses such a log, and [`Boot::New`] accepts it.
///
/// # Errors
/// The errors of [`LogStore::state`].
pub fn is_initialised(store: &dyn LogStore) -> Result<bool, LogError> {
    Ok(!store.state()?.metadata.is_empty())
}

/// Prepares a log so that a node can start from it.
///
/// Everything that it writes is one batch, which is synced before this returns. After a crash the log is either
/// unchanged, and you make the same call again, or complete, and you restart it. [`is_initialised`] tells which.
///
/// # Errors
/// [`BootError`]. Nothing was written, unless the log itself failed.
///
/// ```
/// # use oarlock_raftnode::{bootstrap::{Boot, boot}, membership::Cluster, storage::{MemSnapshots, MemStore}};
/// let mut log = MemStore::new();
/// let cluster = Cluster::from_initial("token", &[("a", ["http://127.0.0.1:2380"])])?;
/// let id = cluster.member_by_name("a").expect("listed").id;
/// let first = boot(&mut log, &MemSnapshots::new(), &Boot::New { id, cluster })?;
/// assert_eq!((first.last_index, first.incarnation), (1, 1));
/// let again = boot(&mut log.crash(), &MemSnapshots::new(), &Boot::Restart)?;
/// assert_eq!((again.id, again.incarnation), (id, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn boot(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    boot: &Boot,
) -> Result<Recovered, BootError> {
    match boot {
        Boot::New { id, cluster } => start::bootstrap(store, snapshots, *id, cluster),
        Boot::Join { id, cluster } => start::join(store, snapshots, *id, cluster),
        Boot::Restart => start::restart(store, snapshots),
        Boot::Standalone(rescue) => standalone::rescue(store, snapshots, *rescue),
    }
}

/// Restarts a log that has an owner, and otherwise starts as `first` says. Use it in a service that bootstraps its
/// cluster from a list in its configuration. A crash between creating a log and its first boot leaves one without an
/// owner.
///
/// # Errors
/// As for [`boot`].
pub fn boot_or_restart(
    store: &mut dyn LogStore,
    snapshots: &dyn SnapshotStore,
    first: &Boot,
) -> Result<Recovered, BootError> {
    let how = if is_initialised(store)? { &Boot::Restart } else { first };
    boot(store, snapshots, how)
}
