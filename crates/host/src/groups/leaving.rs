//! Keeps a removed member running, hidden from the application, until it has applied its committed entries (H13).
//!
//! A read index tells the member which entries are committed. When the member leaves, its host keeps its proof of
//! commit, and gives that *final* proof to each member that asks. For a member without a majority, this proof replaces
//! the read index.
//!
//! A group can never have a majority again if too many voters are gone, belong to another history, or are on hosts that
//! are not listed. The member then applies what it knows to be committed, and leaves. It stays if only the outgoing
//! half of a joint configuration has lost its majority.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use oarlock_host_core::members::host_of;
use oarlock_host_core::origin::Origin;
use oarlock_host_core::proof::Proof;
use oarlock_raftnode::bootstrap::BootError;
use oarlock_raftnode::membership::quorum;
use oarlock_raftnode::{NodeEnd, NodeHandle};

use super::leavers::Leaver;
use super::table::{Claim, Entry, Groups, State};
use crate::journal::{JournalEntry, Kind};
use crate::machines::Output;
use crate::peers::{LifecycleKind, LifecycleMessage};
use crate::run::Replica;
use crate::{Awaited, Error, Group, Machines, RemovedMember, log};

/// After this many visits, the host logs a warning.
const WARN_VISITS: u32 = 60;
/// After the warning, a member queries its peers only once in this many visits.
const SLOW_VISITS: u32 = 5;

/// Whether this member is the group's only one, and has applied its whole log.
fn is_alone_and_done<R: Send + 'static>(node: &NodeHandle<R>, replica: &Replica) -> bool {
    replica.unapplied() == 0 && node.cluster().members().len() == 1
}

/// Whether a member that is down with this error could start at another try.
fn may_start_again(error: &Error) -> bool {
    match error {
        Error::Held { .. } => false,
        Error::Boot { source, .. } => !matches!(**source, BootError::DirectoryVerdict { .. }),
        _ => true,
    }
}

/// Whether `entry` is the member that a leaving peer's `message` asks about.
fn is_addressed<R>(entry: &Entry<R>, message: LifecycleMessage, asks_any_member: bool) -> bool {
    if entry.group.member != message.to && !asks_any_member {
        return false;
    }
    match &entry.state {
        State::Started { replica, .. } => {
            // If a group was bootstrapped twice, both histories use the same member ids (H12).
            replica.endpoint.cluster_id() == message.cluster
                && (message.history == 0 || [0, message.history].contains(&replica.history()))
                && !(asks_any_member && replica.log.last_index() == 0)
        }
        State::Down(_) => true,
        State::Removing(_) => false,
    }
}

fn hosts_of(members: impl Iterator<Item = u64>) -> Vec<u32> {
    BTreeSet::from_iter(members.map(host_of)).into_iter().collect()
}

impl<M: Machines> Groups<M> {
    pub(crate) fn remove(self: &Arc<Self>, id: u64) -> Result<(), Error> {
        let claim = self.claim(id)?;
        if self.is_leaving(id) {
            // Check `runs` first, because a collision is noted before the node ends.
            let has_failed = !self.runs(id) && !self.collisions.lock().contains_key(&id);
            return if has_failed { claim.begin_removal() } else { Ok(()) };
        }

        // Check `runs` first, because a pause is recorded before the node ends.
        let may_apply = self.runs(id) || self.is_paused(id);
        let stays = may_apply
            && !self
                .started_member(id)
                .is_some_and(|(node, replica)| is_alone_and_done(&node, &replica));
        let member = self.table.read().get(&id).map(|entry| entry.group.member);
        let cluster = claim.cluster_id();

        // A member with nothing more to apply is destroyed at once.
        if !stays {
            return claim.begin_removal();
        }
        let (Some(member), Some(cluster)) = (member, cluster) else { return claim.begin_removal() };

        self.engine.guard.record.add_durably(vec![Kind::Leaving(member).about(id, cluster)])?;
        claim.begin_leaving();
        Ok(())
    }

    pub(crate) fn discard_unapplied(self: &Arc<Self>, id: u64) -> Result<(), Error> {
        let claim = self.claim(id)?;
        if matches!(self.node(id), Ok(_) | Err(Error::Down { .. })) {
            return Err(Error::NotRemoved { group: id });
        }

        let waiting = self.removed_member(id);
        claim.begin_removal()?;
        if let Some(RemovedMember { unapplied, .. }) = waiting {
            let count = unapplied.map_or_else(|| "unknown".into(), |count| count.to_string());
            let host = self.engine.guard.host;
            log::warn!("host {host} discards the removed group {id}; unapplied entries: {count}");
        }
        Ok(())
    }

    pub(crate) fn removed_members(&self) -> Vec<RemovedMember> {
        let ids = self.leavers.read().ids();
        ids.into_iter().filter_map(|id| self.removed_member(id)).collect()
    }

    fn removed_member(&self, group: u64) -> Option<RemovedMember> {
        let unapplied = self.replica(group).map(|replica| replica.unapplied());
        Some(RemovedMember { group, unapplied, waits_for: self.awaited(group)? })
    }

    /// The groups whose leaving member has ended, or did not start.
    pub(super) fn failed_leavers(&self) -> Vec<u64> {
        let mut ids = self.leavers.read().ids();
        ids.retain(|id| match self.started_node(*id) {
            Ok(node) => node.end().is_some_and(|end| !matches!(end, NodeEnd::Removed)),
            Err(error) => matches!(error, Error::Down { .. }),
        });
        ids
    }

    pub(super) fn runs(&self, id: u64) -> bool {
        self.started_node(id).is_ok_and(|node| node.end().is_none())
    }

    pub(super) fn is_leaving(&self, id: u64) -> bool {
        self.leavers.read().get(id).is_some()
    }

    /// Hides the members that the journal lists as leaving. Call it after the members have started.
    pub(super) fn resume_leaving(self: &Arc<Self>) -> Result<(), Error> {
        let leaving = self.engine.guard.record.journal().leaving();
        for (id, member, cluster) in leaving {
            if self.table.read().get(&id).is_some_and(|entry| entry.group.member == member) {
                let claim = self.claim(id)?;
                if claim.cluster_id().is_none_or(|own| own == cluster) {
                    claim.begin_leaving();
                }
            }
        }
        Ok(())
    }

    /// What a leaving member waits for; `None` if it waits for nothing, or is not leaving.
    fn awaited(&self, id: u64) -> Option<Awaited> {
        let Some((node, replica)) = self.started_member(id) else {
            let Err(Error::Down { source, .. }) = self.started_node(id) else { return None };
            return Some(if may_start_again(&source) {
                Awaited::Restart
            } else {
                Awaited::Discard
            });
        };

        // Check `node.end()` first, because collisions and pauses are recorded before the node ends.
        let has_ended = node.end().is_some();
        let is_paused = self.is_paused(id);
        if has_ended && self.collisions.lock().contains_key(&id) {
            return Some(Awaited::RenameChild);
        }

        let leavers = self.leavers.read();
        let leaver = leavers.get(id)?;
        let vitals = node.vitals();
        // A member in quarantine, or one that has ended, makes no progress by itself.
        let obstacle = if vitals.is_quarantined {
            Some(Awaited::Discard)
        } else {
            has_ended.then_some(Awaited::Restart)
        };

        let to_apply = leaver.index_to_apply(vitals.commit, has_ended);
        if vitals.applied < to_apply.min(replica.log.last_index()) {
            return obstacle.or(Some(Awaited::Apply));
        }

        let has_applied_log = replica.unapplied() == 0;
        // A lost peer counts as gone only once the log is applied, so that a rescue destroys no unapplied entries
        // (H18).
        let is_gone = |member: u64| {
            leaver.gone().contains(&member)
                || !self.engine.links.contains(host_of(member))
                || (has_applied_log && self.engine.guard.record.is_lost(host_of(member)))
        };

        let voters = self.awaited_voters(&node, &replica);
        let cluster = node.cluster();
        let others = voters.iter().copied().filter(|id| *id != node.id() && !is_gone(*id));
        let left = others.clone().count() + usize::from(voters.contains(&node.id()));
        // This counts only the incoming half of a joint configuration, which can only make the member wait longer. An
        // empty member knows no voters, so any one that is left counts as a majority.
        let may_have_majority = quorum::is_majority(left, cluster.voters().count());

        let is_released = leaver.knows_commits(&replica)
            || is_alone_and_done(&node, &replica)
            || (vitals.is_quarantined && has_applied_log);
        let awaits_majority = may_have_majority && !is_released;
        if is_paused || awaits_majority {
            return obstacle.or(Some(Awaited::Majority { hosts: hosts_of(others) }));
        }
        None
    }

    /// Returns the voters of a leaving member's group. An empty member knows no voters, but one may need its vote. So
    /// in a deleted group, each listed host counts as a voter until that host reports that it has no member with
    /// entries.
    fn awaited_voters(&self, node: &NodeHandle<Output<M>>, replica: &Replica) -> Vec<u64> {
        if replica.log.last_index() == 0 && self.deletion_of(replica).is_some() {
            return self.engine.links.ids().into_iter().map(u64::from).collect();
        }
        node.cluster().voters().map(|voter| voter.id).collect()
    }

    /// The history id in the group's recorded deletion, or 0 if the deletion has none; `None` if the group is not
    /// deleted.
    fn deletion_of(&self, replica: &Replica) -> Option<u64> {
        let journal = self.engine.guard.record.journal();
        journal.deletions(replica.group.id, replica.endpoint.cluster_id()).max()
    }

    fn may_leave(&self, id: u64) -> bool {
        // A query from an earlier visit has given the peers one visit interval to answer with their proofs.
        let has_asked = self.leavers.read().get(id).is_some_and(Leaver::has_asked);
        has_asked && self.awaited(id).is_none()
    }

    /// Queues the removal of the members that may leave. Each visited member also requests a read index, and queries
    /// its peers.
    pub(super) fn advance_leavers(self: &Arc<Self>) {
        let ids = self.leavers.write().visit();
        let _delay = (!ids.is_empty()).then(|| self.engine.links.delay_flush());
        let mut ready = Vec::new();
        for id in ids {
            self.advance_read(id);
            if self.may_leave(id) {
                ready.push(id);
            }
            self.invite_absent_voters(id);
            let visits = self.count_visit(id);
            if visits < WARN_VISITS || visits.is_multiple_of(SLOW_VISITS) {
                self.ask_peers(id, visits);
            }
        }

        if !ready.is_empty() {
            let groups = Arc::clone(self);
            self.engine.jobs.short.push(Box::new(move || {
                let claims: Vec<_> = ready.iter().filter_map(|id| groups.try_claim(*id)).collect();
                let decided = claims.iter().filter(|claim| groups.may_leave(claim.id));
                if let Err(error) = groups.discard(&Vec::from_iter(decided)) {
                    let host = groups.engine.guard.host;
                    log::warn!("host {host} cannot remove groups, and will try again: {error:?}");
                }
            }));
        }
    }

    /// Polls a leaving member's read index request, and retries the request until it succeeds.
    fn advance_read(&self, id: u64) {
        let is_due = self.leavers.write().get_mut(id).is_some_and(Leaver::poll_read);
        let Some((node, replica)) = self.started_member(id).filter(|_| is_due) else { return };
        if node.leader() == 0 {
            // A waiting read would exempt the member from the limit on elections (H8).
            return replica.endpoint.wake_if_dormant();
        }

        let read = node.read_index();
        if let Some(leaver) = self.leavers.write().get_mut(id) {
            leaver.begin_read(read);
        }
    }

    /// Invites voters that have never started, if the leaving member still cannot tell which entries are committed. The
    /// hosts of a deleted group would not start those voters otherwise.
    fn invite_absent_voters(&self, id: u64) {
        let Some(replica) = self.replica(id) else { return };
        let gone = self.leavers.read().get(id).map(|leaver| leaver.gone().clone());
        let gone = gone.unwrap_or_default();

        let needs_votes = !gone.is_empty()
            && replica.unapplied() > 0
            && matches!(self.awaited(id), Some(Awaited::Majority { .. }));
        let needed_votes = replica.endpoint.needs_votes.swap(needs_votes, Relaxed);
        if needs_votes && !needed_votes {
            for member in gone {
                replica.endpoint.invite_soon(member);
            }
        }
    }

    fn count_visit(&self, id: u64) -> u32 {
        let visits = self.leavers.write().get_mut(id).map(Leaver::count_visit);
        if visits == Some(WARN_VISITS)
            && let Some(awaited) = self.awaited(id)
        {
            let host = self.engine.guard.host;
            log::warn!("host {host} keeps the removed group {id}, because {awaited}");
        }
        visits.unwrap_or(0)
    }

    fn ask_peers(self: &Arc<Self>, group: u64, visits: u32) {
        // A member that is replaying its log may know neither its peers nor its history.
        let own = self.started_member(group).filter(|(node, replica)| !replica.is_replaying(node));
        let Some((node, replica)) = own else { return };

        let cluster = replica.endpoint.cluster_id();
        let from = node.id();
        let proof = replica.proof();
        let deleted = self.deletion_of(&replica);
        let kind =
            if deleted.is_some() { LifecycleKind::LeavingDeleted } else { LifecycleKind::Leaving };
        // The group may have got its history id after the deletion was recorded.
        let history = if proof.history == 0 { deleted.unwrap_or(0) } else { proof.history };
        let message = LifecycleMessage { kind, group, cluster, history, from, to: from };
        if deleted == Some(0) && history != 0 {
            self.deliver_lifecycle(LifecycleMessage { kind: LifecycleKind::Deleted, ..message });
        }

        let mut peers = self.awaited_voters(&node, &replica);
        peers.extend(node.cluster().learners().map(|learner| learner.id));
        // If the group has moved without this member, only other hosts may have a final proof. After a deletion, they
        // send it in their answers to the member's removal queries.
        if deleted.is_none() && visits.is_multiple_of(SLOW_VISITS) {
            let mut others = self.engine.links.linked();
            others.retain(|host| peers.iter().all(|peer| host_of(*peer) != *host));
            peers.extend(others.into_iter().map(u64::from));
        }

        for to in peers.into_iter().filter(|id| *id != from) {
            let query = LifecycleMessage { to, ..message };
            self.engine.links.send_lifecycle_with(query, Some(proof.clone()));
        }
        if let Some(leaver) = self.leavers.write().get_mut(group) {
            leaver.note_query();
        }
    }

    /// Answers a member that is about to leave, and has sent this proof.
    pub(super) fn answer_leaver(&self, message: LifecycleMessage, proof: Option<&Proof>) {
        let LifecycleMessage { group, cluster, .. } = message;
        let asks_any_member = proof.is_some_and(|proof| proof.end().0 == 0);
        let is_here = self
            .table
            .read()
            .get(&group)
            .is_some_and(|entry| is_addressed(entry, message, asks_any_member));
        if !is_here {
            let journal = self.engine.guard.record.journal();
            let left =
                journal.proof(group, cluster).or_else(|| journal.proof_of_split(group, cluster));
            drop(journal);
            let gone = message.answer(LifecycleKind::Gone);
            return self.engine.links.send_lifecycle_with(gone, left);
        }

        self.engine.links.send_lifecycle(message.answer(LifecycleKind::NotNeeded));
    }

    /// Handles a peer's answer to a leaving member. First pass the answer's proof to
    /// [`handle_proof`](Self::handle_proof).
    pub(super) fn handle_answer(
        &self,
        LifecycleMessage { kind, group, cluster, from, to, .. }: LifecycleMessage,
    ) {
        let is_asker = self.replica(group).is_some_and(|replica| {
            replica.group.member == to && replica.endpoint.cluster_id() == cluster
        });
        if !is_asker {
            return;
        }

        if let Some(leaver) = self.leavers.write().get_mut(group) {
            leaver.handle_answer(from, kind);
        }
    }

    /// Lets the local member of a group, whether or not it is leaving, commit the entries that a proof covers.
    pub(super) fn handle_proof(&self, group: u64, cluster: u64, proof: &Proof) {
        let Some(replica) = self.replica(group) else { return };
        if replica.endpoint.cluster_id() != cluster || !replica.accepts(proof) {
            return;
        }
        let covered = replica.commit_covered(proof);

        if let Some(leaver) = self.leavers.write().get_mut(group) {
            leaver.handle_proof(proof, covered);
        }
    }

    /// Tells the local ancestors of an invited group that their splits are committed.
    pub(super) fn tell_ancestors_of_splits(&self, origin: &Origin) {
        for (split, term) in origin.splits_with_terms() {
            self.handle_proof(split.parent, split.cluster, &term.proof(split.index));
        }
    }

    /// The journal entry that keeps a destroyed member's proof. A group that has never had another member needs none,
    /// nor does one that has never committed an entry.
    pub(super) fn proof_to_keep(&self, id: u64) -> Option<JournalEntry> {
        let (node, replica) = self.started_member(id)?;
        let mut proof = replica.proof();
        if let Some(leaver) = self.leavers.read().get(id) {
            leaver.finish_proof(&mut proof);
        }

        let cluster = node.cluster();
        let was_alone = cluster.members().len() == 1 && cluster.removed().is_empty();
        (!was_alone && proof.end().0 > Group::FORK_INDEX)
            .then(|| JournalEntry::of_proof(id, replica.endpoint.cluster_id(), &proof))
    }
}

impl<M: Machines> Claim<M> {
    /// Hides a member whose removal is in the journal. After a restart, its wait begins anew.
    pub(super) fn begin_leaving(&self) {
        if self.groups.table.read().get(&self.id).is_none_or(Entry::is_removing) {
            return;
        }

        let replica = self.groups.replica(self.id);
        let is_deleted = replica.is_some_and(|own| self.groups.deletion_of(&own).is_some());
        self.hide(is_deleted);
        self.groups.advance_read(self.id);
    }

    /// Hides the group's member from the application. The member need not have started yet.
    pub(super) fn hide(&self, is_deleted: bool) {
        self.groups.leavers.write().begin(self.id, is_deleted);
    }
}
