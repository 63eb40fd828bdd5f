//! Prepares a log so that a node can start from it.
//!
//! [`boot`] is called once, before raft-rs sees the log. It writes everything that a new member needs in one synced
//! batch, so a crash at any time leaves a log that can be booted. It also checks everything on which raft-rs would
//! panic, and more. Each fault is a [`BootError`] that says what to do.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_logstore::{
    LogBatch, LogError, LogReader, LogState, LogStore, SnapshotId, SnapshotMark, SnapshotStore,
};
use oarlock_membership::{Cluster, Levels, Member, RescueProof, StandalonePlan};
use oarlock_transport::Identity;
use oarlock_wire::levels::Rises;
use oarlock_wire::{LogSummary, SnapshotHead, Window};
use raft::eraftpb::HardState;

use crate::log_view::{ConfChangeIndex, HistoryState, LoggedIds};
use crate::{Config, LogView, StartError, log};

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap";

mod error;
pub use error::BootError;

mod metadata;
pub use metadata::{Metadata, MetadataError};

mod admission;
#[expect(deprecated, reason = "it is released")]
pub use admission::{Admission, Answer, Decision, check_not_bootstrapped};

mod welcome;
pub use welcome::{Place, check_birth, check_max_learners, check_welcome};

mod objections;
#[doc(hidden)]
pub use objections::{RunningMember, has_run};

pub use crate::error::{Remedy, Unwelcome, Verdict};

mod checks;
pub use checks::newest_stored;

mod learners;

mod restores;
#[doc(hidden)]
pub use restores::{begin_restore, end_restore};

mod seal;
pub use seal::FieldChanged;

mod start;
#[doc(hidden)]
pub use start::inspect;

mod backup;
#[doc(hidden)]
pub use backup::found_as_admitted;
pub use backup::{found_from_backup, found_from_state};

mod standalone;
pub use standalone::{Standalone, plan_standalone, plan_standalone_with_data};

/// How a node starts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Boot {
    /// Found a cluster together with the other founding members, which must all get the same list.
    ///
    /// A founding member that lost its log must not do this again. Ask the others first ([`Admission`]).
    ///
    /// The state machines begin empty. [`found_from_backup`] lets them begin with a content.
    New {
        /// This member's id, which `cluster` must list.
        id: u64,
        /// The founding members and the cluster's id. [`Cluster::founded_at`] adds the levels at which they start.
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
    /// As [`Standalone`](Self::Standalone), for a state machine with its own storage. The log's commit index is not
    /// synced, so after a power cut the state machine may know better what was committed. Entries up to `applied` are
    /// never discarded. Data that is older than its head is refused before anything is written.
    StandaloneWithData {
        /// The options of the rescue.
        rescue: Standalone,
        /// What [`StateMachine::applied_index`](crate::StateMachine::applied_index) returns.
        applied: u64,
    },
}

/// The state from which a node starts. All of it is durable.
///
/// It is valid for one start of the booted log, because it contains the vote and the incarnation at that time. So it
/// cannot be cloned, and a node refuses an old one ([`StartError::NotRecovered`]).
///
/// # Fields that may be changed
///
/// A caller may change `contacts`, `rescued` and `promised`, and before the first start the
/// [limit of learners](Cluster::with_max_learners) in `cluster` ([`StartError::MaxLearners`]). All other fields
/// describe the log. With other values a node could vote twice, or skip or repeat entries, so it refuses them with
/// [`StartError::NotRecovered`]. [`check_unchanged`](Self::check_unchanged) names the field.
#[derive(Debug)]
pub struct Recovered {
    /// This member's id.
    pub id: u64,
    /// The cluster at the snapshot. Without a snapshot it has only an id, and the log's entries fill it.
    pub cluster: Cluster,
    /// The members to connect to until applied entries list others: the founding members, or those that a peer
    /// reported.
    pub contacts: Vec<Member>,
    /// The snapshot to restore the state machine from, with its configuration; entries after it are applied again.
    pub snapshot: Option<SnapshotMark>,
    /// The head of that snapshot.
    pub head: Option<SnapshotHead>,
    /// The size of that snapshot in bytes, including its head; 0 without a snapshot.
    pub snapshot_len: u64,
    /// Term, vote and commit index. The commit index is at least the snapshot's index.
    pub hard_state: HardState,
    /// The index of the first entry in the log.
    pub first_index: u64,
    /// The index of the last entry.
    pub last_index: u64,
    /// The number of this start, from 1. It is part of the ids of proposals.
    pub incarnation: u64,
    /// The id of the data directory (*birth id* in log lines): a random number from when it was created. A peer that
    /// knows another number for this member refuses it, because votes and acknowledgements were lost with the old
    /// directory.
    #[doc(alias = "data_directory_id")]
    pub birth: u64,
    /// The data directory ids that other members had published at the snapshot.
    pub births: BTreeMap<u64, u64>,
    /// The proposals that were applied up to the snapshot.
    pub window: Window,
    /// How often this member was rescued by a forced standalone restart.
    pub rescue_epoch: u64,
    /// The plan of the rescue that this boot has made, if it made one.
    pub rescued: Option<StandalonePlan>,
    /// The longest time for which an earlier start of this member may have promised its vote to a leader, if the
    /// promise may still be in force. The member keeps that promise after the start, whatever its present configuration
    /// is.
    pub promised: Duration,
    /// The cluster at the stored commit index; empty after a bootstrap without a snapshot, a join or a rescue.
    committed_cluster: Cluster,
    /// The conf changes after the snapshot. They were collected while the log was checked, so that it need not be read
    /// again.
    pub(crate) changes: ConfChangeIndex,
    /// The entries after the snapshot that raise the levels, and the levels at the snapshot.
    pub(crate) rises: Rises,
    /// The history ids and the data directory ids in the log.
    pub(crate) ids: LoggedIds,
    /// How the last terms of the log begin.
    pub(crate) summary: LogSummary,
    /// A random number for each boot.
    pub(crate) nonce: u64,
    /// The levels of the cluster that this boot has joined; zero after any other boot.
    pub(crate) joined_levels: Levels,
    /// Whether the snapshot is a head without content.
    pub(crate) is_bare: bool,
    /// The index of the log's newest snapshot mark. It is above `snapshot` if that mark's file could not be used.
    pub(crate) marked_index: u64,
    /// The learner limit that is stored in the log's metadata; `None` if there is none yet.
    kept_max_learners: Option<u64>,
    rescue_proof: Option<RescueProof>,
    /// The index of a snapshot whose restore is not known to be complete; 0 if there is none.
    restoring: u64,
    /// The public fields as the boot returned them; `None` until it returns.
    seal: Option<Box<seal::Seal>>,
}

impl Recovered {
    /// The highest levels in the log, or those of the cluster that this boot has joined.
    #[doc(hidden)]
    #[must_use]
    pub fn reached_levels(&self) -> Levels {
        self.rises.in_log().higher(self.joined_levels)
    }

    /// Whether this member has bootstrapped an empty cluster alone, and has always been alone.
    #[must_use]
    pub fn is_sole_founder(&self) -> bool {
        RunningMember::booted(self).is_sole_founder()
    }

    /// The data directory ids in the whole log, by member.
    #[doc(hidden)]
    #[must_use]
    pub fn known_births(&self) -> BTreeMap<u64, u64> {
        self.births.clone().into_iter().chain(self.ids.births.iter().copied()).collect()
    }

    /// The members with the latest URLs that are known before the replay (M8). A joiner's contacts are newer than its
    /// log, until that has its addition.
    #[doc(hidden)]
    #[must_use]
    pub fn latest_members(&self) -> Vec<Member> {
        let log = &self.committed_cluster;
        if !log.has_listed(self.id) {
            return self.contacts.clone();
        }
        let added_later = self.contacts.iter().filter(|contact| !log.has_listed(contact.id));
        log.members().chain(added_later).cloned().collect()
    }

    /// The members that the log has removed up to its stored commit index, or that this boot's rescue has removed.
    pub(crate) fn committed_removals(&self) -> Box<[u64]> {
        let by_rescue = self.rescued.iter().flat_map(|plan| &plan.removed);
        self.committed_cluster.removed().iter().chain(by_rescue).copied().collect()
    }

    /// The history of the log. It is not final in a member that may still be joining.
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> HistoryState {
        let commit = self.hard_state.commit;
        let is_settled =
            self.ids.is_committed(commit) && self.known_births().contains_key(&self.id);
        HistoryState { history: self.ids.history(), is_settled, commit }
    }

    /// The summary of the log, as a hello would have it (M20).
    #[doc(hidden)]
    #[must_use]
    pub fn log_summary(&self) -> LogSummary {
        let mut summary = self.summary.clone();
        summary.commit = self.hard_state.commit;
        summary
    }

    /// The proof of this member's rescues, for its reports (M14).
    #[doc(hidden)]
    #[must_use]
    pub fn rescue_proof(&self) -> Option<RescueProof> {
        self.rescue_proof.clone()
    }

    /// Whether the snapshot is a head without content.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_bare(&self) -> bool {
        self.is_bare
    }

    /// The index that raft-rs gets as applied at the start: the snapshot's index, however many earlier entries the log
    /// keeps for followers. It is never derived from the commit index.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |mark| mark.index)
    }

    /// The identity of this member for a transport: its id, cluster and incarnation, and the peer URLs from the
    /// founding list, the joined cluster or the snapshot. If its URLs have changed since, set them with
    /// [`Identity::urls`].
    #[must_use]
    pub fn identity(&self) -> Identity {
        let own = self.own_member();
        Identity::new(self.id, self.cluster.id())
            .incarnation(self.incarnation)
            .urls(own.into_iter().flat_map(|own| &own.peer_urls))
    }

    /// This member in the cluster, or else among the contacts.
    fn own_member(&self) -> Option<&Member> {
        let listed = self.cluster.member(self.id);
        listed.or_else(|| self.contacts.iter().find(|member| member.id == self.id))
    }

    /// The levels that a member must read to continue from here: those of the last entry that raises them, committed or
    /// not.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.rises.in_log()
    }

    /// The members that can confirm that this member belongs to the cluster: all others that it knows. Members that a
    /// rescue has removed are left out. A snapshot from before the rescue still lists them, and if they returned with
    /// the old cluster's id, they would end the rescued member.
    pub fn others(&self) -> impl Iterator<Item = &Member> {
        let is_current = self.cluster.epoch() >= self.rescue_epoch;
        let members = self.cluster.members().filter(move |_| is_current);
        let contacts = self
            .contacts
            .iter()
            .filter(move |contact| !is_current || !self.cluster.has_listed(contact.id));
        members.chain(contacts).filter(|member| member.id != self.id)
    }

    /// The snapshot to restore the state machine from.
    #[must_use]
    pub fn snapshot_id(&self) -> Option<SnapshotId> {
        self.snapshot.as_ref().map(SnapshotMark::id)
    }

    /// Checks that a state machine that contains the commands up to `applied` can continue with this log.
    ///
    /// # Errors
    /// [`StartError::StateMachineAhead`] and [`StartError::StateMachineBehind`].
    pub fn check_applied(&self, applied: u64) -> Result<(), StartError> {
        let last_index = self.last_index;
        let snapshot = self.applied();
        if applied > last_index {
            return Err(StartError::StateMachineAhead { applied, last_index });
        }
        if self.is_bare && applied < snapshot {
            return Err(StartError::StateMachineBehind { applied, snapshot });
        }
        Ok(())
    }

    /// Whether this is the unchanged result of booting a log in the given state.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of(&self, state: &LogState) -> bool {
        if let Err(changed) = self.check_unchanged() {
            log::error!(target: LOG_TARGET, "member {:x} cannot start: {changed}", self.id);
            return false;
        }

        let Ok(metadata) = Metadata::decode(state.metadata.clone()) else { return false };
        metadata.id == self.id
            && metadata.cluster_id == self.cluster.id()
            && metadata.birth == self.birth
            && metadata.incarnation == self.incarnation
            && state.hard_state.term == self.hard_state.term
            && state.hard_state.vote == self.hard_state.vote
            && state.last_index == self.last_index
    }

    /// Makes the [promise](Config::promise) of this configuration durable, before the first leader is told of it. After
    /// a crash, the next incarnation keeps the promise even if its configuration is another one. The core never
    /// promises more than this call recorded; without it, the core promises nothing.
    /// `NodeBuilder` makes this call; make it yourself if you create the
    /// [`Core`](crate::Core).
    ///
    /// Writes and syncs only if the promise is longer than any before. Only [`forget_promises`] shortens it.
    ///
    /// # Errors
    /// The log could not be written, and is poisoned; or its metadata cannot be decoded ([`LogError::Other`] with a
    /// [`MetadataError`]). The member must not start.
    pub fn promise(&mut self, store: &mut dyn LogStore, config: &Config) -> Result<(), LogError> {
        let promised = config.promise();
        // Read it from the log, because `self` may be from before an earlier call.
        let Some((metadata, record)) = stored_metadata(store)? else { return Ok(()) };
        self.promised = self.promised.max(metadata.promised);
        if promised > self.promised {
            write_metadata(store, Metadata { promised, ..metadata }.encode_over(&record))?;
            self.promised = promised;
        }
        Ok(())
    }

    /// The log for raft-rs, with up to `budget` bytes of entries in memory, and with the snapshot to offer to
    /// followers.
    ///
    /// # Errors
    /// As for [`LogView::new`]. [`LogError::Other`] with a [`FieldChanged`] if `snapshot` or `hard_state` was changed.
    pub fn view(&self, reader: Arc<dyn LogReader>, budget: u64) -> Result<LogView, LogError> {
        self.check_view_fields().map_err(|changed| LogError::Other(changed.into()))?;

        let start = self.snapshot.clone();
        let hard_state = self.hard_state.clone();
        let changes = self.changes.clone();
        let mut view = LogView::with_changes(reader, start, hard_state, budget, changes)?;

        if self.is_bare {
            view.set_bare_head(self.applied());
        } else if let Some(head) = &self.head {
            view.set_snapshot(head.mark.clone(), head.announce(self.snapshot_len));
        }
        Ok(view)
    }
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

/// Stores a verdict durably, so that later boots fail with [`BootError::Verdict`]. The first verdict stays. A node
/// makes this call; make it yourself for [`Quarantine::verdict`](crate::Quarantine::verdict) if you drive a
/// [`Core`](crate::Core).
///
/// # Errors
/// The log could not be read or written.
pub fn record_verdict(store: &mut dyn LogStore, verdict: Verdict) -> Result<(), LogError> {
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
pub fn stored_verdict(state: &LogState) -> Option<Verdict> {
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
    let recovered = match boot {
        Boot::New { id, cluster } => start::found(store, snapshots, *id, cluster),
        Boot::Join { id, cluster } => start::join(store, snapshots, *id, cluster),
        Boot::Restart => start::restart(store, snapshots),
        Boot::Standalone(rescue) => standalone::rescue(store, snapshots, *rescue, None),
        Boot::StandaloneWithData { rescue, applied } => {
            standalone::rescue(store, snapshots, *rescue, Some(*applied))
        }
    };
    recovered.map(Recovered::sealed)
}

/// Restarts a log that has an owner, and otherwise starts as `first` says. Use it in a service that founds its cluster
/// from a list in its configuration. A crash between creating a log and its first boot leaves one without an owner.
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
