//! [`Recovered`], the result of a boot.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use oarlock_logstore::{LogError, LogReader, LogState, LogStore, SnapshotId, SnapshotMark};
use oarlock_membership::{Cluster, Levels, Member, RescueProof, StandalonePlan, cluster_id};
use oarlock_transport::Identity;
use oarlock_wire::levels::{LIBRARY, LevelUpgrades};
use oarlock_wire::{LogSummary, SnapshotHead, Window};
use raft::eraftpb::HardState;

use super::{Metadata, stored_metadata, write_metadata};
#[cfg(doc)]
use super::{MetadataError, forget_promises};
use crate::log_view::{ConfChangeIndex, HistoryState, LoggedIds, SecretState};
use crate::{Config, LogView, StartError};

/// The highest bootstrap levels that are tried for a cluster's id. Each pair of levels costs one hash.
const MAX_BOOTSTRAP_LEVELS: Levels = Levels::new(LIBRARY, 255);

/// The state from which a node starts. All of it is durable.
///
/// It is valid for one start of the booted log, because it contains the vote and the incarnation at that time. So it
/// cannot be cloned, and a node refuses an old one ([`StartError::NotRecovered`]).
///
/// It dereferences to the fields of a [`BootState`], which are read-only: with other values a node could vote twice, or
/// skip or repeat entries. What does not describe the log has a setter.
///
/// ```
/// # fn change(mut recovered: oarlock_raftnode::bootstrap::Recovered) {
/// recovered.set_max_learners(recovered.cluster.max_learners() + 1);
/// # }
/// ```
/// ```compile_fail,E0594
/// # fn change(mut recovered: oarlock_raftnode::bootstrap::Recovered) {
/// recovered.last_index += 1;
/// # }
/// ```
#[derive(Debug)]
pub struct Recovered {
    pub(super) state: BootState,
}

impl Deref for Recovered {
    type Target = BootState;

    fn deref(&self) -> &BootState {
        &self.state
    }
}

/// What a boot has found in the log. A [`Recovered`] dereferences to it.
#[derive(Debug)]
pub struct BootState {
    /// This member's id.
    pub id: u64,
    /// The cluster at the snapshot. Without a snapshot it has only an id, and the log's entries fill it.
    pub cluster: Cluster,
    /// The members to connect to until applied entries list others: the founders, or those that a peer reported.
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
    /// The id of the data directory: a random number from when it was created. A peer that
    /// knows another number for this member refuses it, because votes and acknowledgements were lost with the old
    /// directory.
    pub directory_id: u64,
    /// The data directory ids that other members had published at the snapshot.
    pub directory_ids: BTreeMap<u64, u64>,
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
    pub(super) committed_cluster: Cluster,
    /// The conf changes after the snapshot. They were collected while the log was checked, so that it need not be read
    /// again.
    pub(crate) changes: ConfChangeIndex,
    /// The entries after the snapshot that raise the levels, and the levels at the snapshot.
    pub(crate) level_upgrades: LevelUpgrades,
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
    pub(super) kept_max_learners: Option<u64>,
    pub(super) rescue_proof: Option<RescueProof>,
    /// The index of a snapshot whose restore is not known to be complete; 0 if there is none.
    pub(super) restoring: u64,
}

impl Recovered {
    pub(super) const fn new(state: BootState) -> Self {
        Self { state }
    }

    /// Replaces the members to connect to until applied entries list others.
    pub fn set_contacts(&mut self, contacts: Vec<Member>) {
        self.state.contacts = contacts;
    }

    /// Sets the [limit of learners](Cluster::with_max_learners), before the first start. A later start with another
    /// limit fails with [`StartError::MaxLearners`].
    pub fn set_max_learners(&mut self, limit: u64) {
        self.state.cluster = self.cluster.clone().with_max_learners(limit);
    }

    /// Replaces the plan of this boot's rescue.
    pub fn set_rescued(&mut self, plan: Option<StandalonePlan>) {
        self.state.rescued = plan;
    }

    /// Sets how long an earlier start may have promised its vote. [`promise`](Self::promise), which a node calls,
    /// raises it again to what the log has recorded.
    pub const fn set_promised(&mut self, promised: Duration) {
        self.state.promised = promised;
    }

    /// The highest levels in the log, or those of the cluster that this boot has joined.
    #[doc(hidden)]
    #[must_use]
    pub fn reached_levels(&self) -> Levels {
        self.level_upgrades.in_log().higher(self.joined_levels)
    }

    // Three tests ask whether this member is alone. They differ because each guards another decision:
    // - `is_sole_founder` lets a running member be stopped as a duplicate (M9). That must never end a real cluster, so
    //   it excludes a restored member, and one with any later change of the members, even an uncommitted one.
    // - `has_always_been_alone` makes a server ask its list at a restart (M25). A restored member could serve beside
    //   another history too, so it counts.
    // - `is_unelected_sole_founder` holds back the first campaign for the founding delay (M9). It ends with the first
    //   election, so that later restarts do not wait.

    /// Whether this member has bootstrapped an empty cluster alone, and has always been alone.
    #[must_use]
    pub fn is_sole_founder(&self) -> bool {
        let is_alone = self.cluster.members().len() <= 1 && self.cluster.removed().is_empty();
        let has_later_change = self.changes.within(2, u64::MAX).next().is_some();
        is_alone && !has_later_change && self.rescue_epoch == 0 && self.is_bootstrapped_alone()
    }

    /// Whether the cluster's id is derived from this member alone. The id also hashes the bootstrap levels, which no
    /// snapshot records; they are at most those of the log.
    fn is_bootstrapped_alone(&self) -> bool {
        let base = cluster_id([self.id]);
        let is_own = |levels| Cluster::new(base).bootstrapped_at(levels).id() == self.cluster.id();
        let highest = self.level_upgrades.in_log().lower(MAX_BOOTSTRAP_LEVELS);
        (0..=highest.machine).any(|machine| {
            (0..=highest.library).any(|library| is_own(Levels::new(library, machine)))
        })
    }

    /// Whether this member was not rescued, and no other one is known to have been in its cluster, however that began.
    #[doc(hidden)]
    #[must_use]
    pub fn has_always_been_alone(&self) -> bool {
        let log = &self.committed_cluster;
        let is_alone = log.members().chain(&self.contacts).all(|member| member.id == self.id);
        is_alone && log.removed().is_empty() && self.rescue_epoch == 0
    }

    /// Whether this member has bootstrapped its cluster alone, perhaps from a backup, and its log shows no election.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unelected_sole_founder(&self) -> bool {
        let is_alone = self.contacts.iter().all(|member| member.id == self.id);
        let has_bootstrapped = self.last_index > 0 && self.rescue_epoch == 0;

        // The bootstrap entries have term 1, and the summary knows only later terms.
        let has_had_leader = self.summary.last_term().is_some()
            || self.snapshot.as_ref().is_some_and(|mark| mark.term > 1);
        is_alone && has_bootstrapped && !has_had_leader
    }

    /// The data directory ids in the whole log, by member.
    #[doc(hidden)]
    #[must_use]
    pub fn known_directory_ids(&self) -> BTreeMap<u64, u64> {
        self.ids.directory_ids_after(&self.directory_ids)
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
            self.ids.is_committed(commit) && self.known_directory_ids().contains_key(&self.id);
        HistoryState { history: self.ids.history(), is_settled, commit }
    }

    /// What the log says of the cluster's secret.
    #[doc(hidden)]
    #[must_use]
    pub fn secret(&self) -> SecretState {
        self.ids.secret(self.hard_state.commit)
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
        self.state.is_bare
    }

    /// The index that raft-rs gets as applied at the start: the snapshot's index, however many earlier entries the log
    /// keeps for followers. It is never derived from the commit index.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.snapshot.as_ref().map_or(0, |mark| mark.index)
    }

    /// The identity of this member for a transport: its id, cluster and incarnation, and the peer URLs from the
    /// bootstrap list, the joined cluster or the snapshot. If its URLs have changed since, set them with
    /// [`Identity::urls`].
    #[must_use]
    pub fn identity(&self) -> Identity {
        let own = self.own_member();
        Identity::new(self.id, self.cluster.id())
            .incarnation(self.incarnation)
            .urls(own.into_iter().flat_map(|own| &own.peer_urls))
    }

    /// This member in the cluster, or else among the contacts.
    pub(super) fn own_member(&self) -> Option<&Member> {
        let listed = self.cluster.member(self.id);
        listed.or_else(|| self.contacts.iter().find(|member| member.id == self.id))
    }

    /// The levels that a member must read to continue from here: those of the last entry that raises them, committed or
    /// not.
    #[must_use]
    pub fn levels(&self) -> Levels {
        self.level_upgrades.in_log()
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

    /// Whether this is the result of booting a log in the given state.
    #[doc(hidden)]
    #[must_use]
    pub fn is_of(&self, state: &LogState) -> bool {
        let Ok(metadata) = Metadata::decode(state.metadata.clone()) else { return false };
        metadata.id == self.id
            && metadata.cluster_id == self.cluster.id()
            && metadata.directory_id == self.directory_id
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
        self.state.promised = self.promised.max(metadata.promised);
        if promised > self.promised {
            write_metadata(store, Metadata { promised, ..metadata }.encode_over(&record))?;
            self.state.promised = promised;
        }
        Ok(())
    }

    /// The log for raft-rs, with up to `budget` bytes of entries in memory, and with the snapshot to offer to
    /// followers.
    ///
    /// # Errors
    /// As for [`LogView::new`].
    pub fn view(&self, reader: Arc<dyn LogReader>, budget: u64) -> Result<LogView, LogError> {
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

#[cfg(test)]
mod tests {
    use oarlock_logstore::{MemSnapshots, MemStore};

    use super::*;
    use crate::bootstrap::{Boot, boot};

    /// A snapshot from before a rescue lists the members that the rescue has removed. They may come back with the old
    /// cluster's id, and would end the rescued one.
    #[test]
    fn a_rescued_member_does_not_ask_whom_the_rescue_removed() {
        let listed = [("a", ["http://h1:1"]), ("b", ["http://h2:1"]), ("c", ["http://h3:1"])];
        let cluster = Cluster::from_initial("t", &listed).expect("valid");
        let id = cluster.member_by_name("a").expect("listed").id;
        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let bootstrapped = Boot::New { id, cluster: cluster.clone() };
        let mut recovered = boot(&mut log, &snapshots, &bootstrapped).expect("it boots");
        assert_eq!(recovered.others().count(), 2, "the founders");
        recovered.state.cluster = cluster;
        assert_eq!(recovered.others().count(), 2, "each once");
        recovered.state.contacts.retain(|member| member.id == id);
        assert_eq!(recovered.others().count(), 2);
        recovered.state.rescue_epoch = 1;
        assert_eq!(recovered.others().count(), 0);
    }
}
