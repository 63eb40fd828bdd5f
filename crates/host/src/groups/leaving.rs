//! Keeps a removed member running, hidden from the application, while a split needs it (H13).
//!
//! A committed split is in the logs of a majority. Each of these members stays until it has applied its log, and until
//! its children have committed an entry, which takes a majority with their data. So the parent keeps a majority for as
//! long as it needs one, and a parent without a majority has no split left to complete.
//!
//! A member that was away may find that the others have left, so that no leader tells it which of its entries are
//! committed. If its host defers a descendant for it, the invitation names a committed entry: the split.
//!
//! A group can never have a majority again if too many voters are gone, belong to another history, or are on hosts that
//! are not listed. A removed member that fails to start stays for as long as it fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oarlock_host_core::members::host_of;
use oarlock_host_core::origin::{Origin, SplitTerm};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::transport::Transport;
use oarlock_raftnode::{LogReader, NodeHandle};

use super::invitations::has_had_leader;
use super::table::{Claim, Entry, Groups, State};
use crate::journal::Kind;
use crate::machines::Output;
use crate::peers::{Note, Subject};
use crate::run::Replica;
use crate::{Error, Group, Machines};

/// The most members that one visit looks at.
const MAX_PER_VISIT: usize = 4096;
/// After this many visits in which no peer has needed the member, it stops waiting for silent peers.
const QUIET_VISITS: u32 = 3;
/// After this many visits, a member stops waiting for entries that were appended after its removal. Its group continues
/// without it.
const BUSY_VISITS: u32 = 10;
/// After this many visits, the host logs a warning.
const WARN_VISITS: u32 = 60;

#[derive(Default)]
pub(super) struct Leavers {
    pub(super) members: BTreeMap<u64, Leaver>,
    /// The group with which the next visit begins.
    next: u64,
}

#[derive(Clone, Default)]
pub(super) struct Leaver {
    /// The member's last log index at its removal, or at its last start.
    last_index: u64,
    visits: u32,
    quiet_visits: u32,
    /// The peers whose last answer was `Gone`, and those whose last answer was `NotNeeded`.
    gone: BTreeSet<u64>,
    unconcerned: BTreeSet<u64>,
    /// The index and the term of the latest split that an invitation has named.
    split: Option<(u64, u64)>,
}

/// A member that was started. Its node may have ended since.
struct Started<R> {
    node: NodeHandle<R>,
    replica: Arc<Replica>,
    log: Arc<dyn LogReader>,
    last_index: u64,
}

impl<R: Send + 'static> Started<R> {
    /// The id of the history that the member knows; 0 for none.
    fn history(&self) -> u64 {
        self.replica
            .endpoint
            .history()
            .or_else(|| self.node.cluster().history())
            .map_or(0, |history| history.id)
    }
}

impl<M: Machines> Groups<M> {
    pub(crate) fn remove(self: &Arc<Self>, id: u64) -> Result<(), Error> {
        let claim = self.claim(id)?;
        if self.is_leaving(id) {
            // Check `runs` first, because a collision is noted before the node ends.
            let has_failed = !self.runs(id) && !self.collisions.lock().contains_key(&id);
            return if has_failed { claim.begin_removal() } else { Ok(()) };
        }
        let is_alone_and_done = |member: Started<Output<M>>| {
            member.node.cluster().members().len() == 1
                && member.node.vitals().applied >= member.last_index
        };
        let stays = self.can_apply(id) && !self.started_member(id).is_some_and(is_alone_and_done);
        let member = self.table.read().get(&id).map(|entry| entry.group.member);
        let (true, Some(member), Some(cluster)) = (stays, member, claim.cluster_id()) else {
            return claim.begin_removal();
        };
        self.engine.guard.record.add_durably(vec![Kind::Leaving(member).about(id, cluster)])?;
        claim.begin_leaving();
        Ok(())
    }

    pub(super) fn runs(&self, id: u64) -> bool {
        self.started_member(id).is_some_and(|member| member.node.end().is_none())
    }

    /// Whether the member can still apply entries. Only such a member stays after its removal.
    pub(super) fn can_apply(&self, id: u64) -> bool {
        // Check `runs` first, because a pause is recorded before the node ends.
        self.runs(id) || self.is_paused(id)
    }

    pub(super) fn is_leaving(&self, id: u64) -> bool {
        self.leavers.read().members.contains_key(&id)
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

    fn started_member(&self, id: u64) -> Option<Started<Output<M>>> {
        let (node, replica, log) = match &self.table.read().get(&id)?.state {
            State::Started { node, replica, log } => {
                (node.clone(), Arc::clone(replica), Arc::clone(log))
            }
            State::Down(_) | State::Removing(_) => return None,
        };
        Some(Started { node, replica, last_index: log.last_index(), log })
    }

    /// Whether a local child has yet to commit an entry. Until it has, its data may exist on this host alone.
    fn has_uncommitted_child(&self, parent: u64) -> bool {
        let children = self.engine.guard.record.journal().children(parent);
        let mut nodes = children.into_iter().filter_map(|child| self.node(child).ok());
        nodes.any(|node| node.end().is_none() && node.vitals().commit <= Group::FORK_INDEX)
    }

    /// Tells the leaving ancestors of an invited group that their splits are committed.
    pub(super) fn tell_leavers_of_splits(&self, invited: &Cluster, origin: &Origin) {
        if !has_had_leader(invited) {
            return; // its data may be on one host alone, and another may need this member's vote to split
        }
        for (split, SplitTerm { term, history }) in origin.splits_with_terms() {
            let is_parent = |own: &Started<_>| {
                own.replica.endpoint.cluster_id() == split.cluster
                    && [0, history].contains(&own.history())
            };
            let Some(own) = self.started_member(split.parent).filter(is_parent) else { continue };
            match self.leavers.write().members.get_mut(&split.parent) {
                Some(leaver) => leaver.split = leaver.split.max(Some((split.index, term))),
                None => continue,
            }
            // The earlier entries of the split's term are committed with it.
            own.replica.report_committed(split.index.min(own.last_index), term);
        }
    }

    /// The index up to which a member has to apply its log before it leaves.
    ///
    /// If its log lacks a committed split, a majority has reached that split without this member. None of the
    /// member's entries from that index on is committed, and the majority has passed the earlier commits. So the member
    /// waits only for the commits that it knows.
    fn index_to_apply(&self, own: &Started<Output<M>>) -> u64 {
        let id = own.replica.group.id;
        let split = self.leavers.read().members.get(&id).and_then(|leaver| leaver.split);
        let is_superseded = split.is_some_and(|(index, term)| {
            own.log.term(index.min(own.last_index)).is_ok_and(|logged| logged != term)
        });
        if is_superseded { own.node.vitals().commit.min(own.last_index) } else { own.last_index }
    }

    fn may_leave(&self, id: u64) -> bool {
        let Some(leaver) = self.leavers.read().members.get(&id).cloned() else { return false };
        // A member that is down or paused may have a split to apply. A member that has ended is judged by its applied
        // index.
        let Some(own) = self.started_member(id).filter(|_| !self.is_paused(id)) else {
            return false;
        };
        let (to_apply, node) = (self.index_to_apply(&own), &own.node);
        let (vitals, cluster) = (node.vitals(), node.cluster());
        let is_gone = |member: u64| {
            member != node.id()
                && (leaver.gone.contains(&member) || !self.engine.links.contains(host_of(member)))
        };
        let voters_left = cluster.voters().filter(|voter| !is_gone(voter.id)).count();
        if leaver.visits > 0 && 2 * voters_left <= cluster.voters().count() {
            return vitals.applied >= vitals.commit.min(own.last_index);
        }
        let awaited =
            if leaver.visits < BUSY_VISITS { to_apply } else { to_apply.min(leaver.last_index) };
        let is_unconcerned =
            |member| member == node.id() || is_gone(member) || leaver.unconcerned.contains(&member);
        let is_released = leaver.quiet_visits >= QUIET_VISITS
            || cluster.members().all(|member| is_unconcerned(member.id));
        is_released && vitals.applied >= awaited && !self.has_uncommitted_child(id)
    }

    /// Queues the removal of the members that may leave. Each visited member also asks its peers whether they need it.
    pub(super) fn advance_leavers(self: &Arc<Self>) {
        let ids: Vec<u64> = {
            let Leavers { members, next } = &mut *self.leavers.write();
            let mut due = members.range(*next..).map(|(id, _)| *id);
            let ids = due.by_ref().take(MAX_PER_VISIT).collect();
            *next = due.next().unwrap_or(0);
            ids
        };
        let _delay = (!ids.is_empty()).then(|| self.engine.links.delay_flush());
        let ready: Vec<_> = ids.iter().copied().filter(|id| self.may_leave(*id)).collect();
        for id in ids {
            self.ask_peers(id);
        }
        if !ready.is_empty() {
            let groups = Arc::clone(self);
            self.engine.jobs.short.push(Box::new(move || {
                if let Err(error) = groups.leave(&ready) {
                    let host = groups.engine.guard.host;
                    log::warn!("host {host} cannot remove groups, and will try again: {error:?}");
                }
            }));
        }
    }

    fn ask_peers(self: &Arc<Self>, group: u64) {
        let own = self.started_member(group);
        let vitals = own.as_ref().map(|own| own.node.vitals()).unwrap_or_default();
        let to_apply = own.as_ref().map_or(0, |own| self.index_to_apply(own));
        let visits = self.leavers.write().members.get_mut(&group).map(|leaver| {
            // Silence counts only once the member has applied its log. Before that, it may not know its peers, and the
            // peer whose return lets it apply the log has yet to be asked.
            let has_applied = vitals.applied >= to_apply.min(leaver.last_index);
            leaver.quiet_visits =
                if has_applied { leaver.quiet_visits.saturating_add(1) } else { 0 };
            leaver.visits = leaver.visits.saturating_add(1);
            leaver.visits
        });
        if visits == Some(WARN_VISITS) {
            log::warn!(
                "host {} keeps the removed group {group}, which may have a split to complete: start its other hosts, \
                 and resume its members that are paused or have failed, by `Host::rename_child` or `Host::restart`",
                self.engine.guard.host
            );
        }
        let Some(own) = own else { return };
        let (known, Started { node, replica, .. }) = (own.history(), own);
        let (cluster, from) = (replica.endpoint.cluster_id(), node.id());
        replica.endpoint.wake_if_dormant();
        let deleted = self.engine.guard.record.journal().deletions(group, cluster).max();
        let subject = if deleted.is_some() { Subject::LeavingDeleted } else { Subject::Leaving };
        // The history may have begun since the deletion.
        let history = if known == 0 { deleted.unwrap_or(0) } else { known };
        if deleted == Some(0) && history != 0 {
            self.deliver_note(Note {
                subject: Subject::Deleted,
                group,
                cluster,
                history,
                from,
                to: from,
            });
        }
        for to in node.cluster().members().map(|member| member.id).filter(|id| *id != from) {
            self.engine.links.send_note(Note { subject, group, cluster, history, from, to });
        }
    }

    /// Answers a member that is about to leave.
    pub(super) fn answer_leaver(&self, note: Note) {
        let is_here = |entry: &Entry<_>| match &entry.state {
            _ if entry.group.member != note.to => false,
            State::Started { replica, .. } => replica.endpoint.cluster_id() == note.cluster,
            State::Down(_) => true,
            State::Removing(_) => false,
        };
        let is_here = self.table.read().get(&note.group).is_some_and(is_here);
        let (own, is_leaving) = (self.started_member(note.group), self.is_leaving(note.group));
        // A group that was founded twice has the same member ids twice (H12).
        let is_other_history = note.history != 0
            && own.as_ref().is_some_and(|own| ![0, note.history].contains(&own.history()));
        let leaves_too = note.subject == Subject::LeavingDeleted || is_leaving;
        let needs = |own: Started<_>| {
            leaves_too && own.node.vitals().applied < self.index_to_apply(&own)
                || self.has_uncommitted_child(note.group)
        };
        let subject = match (is_leaving || self.can_apply(note.group)) && own.is_none_or(needs) {
            _ if !is_here || is_other_history => Subject::Gone,
            true => Subject::Needed,
            false => Subject::NotNeeded,
        };
        self.engine.links.send_note(note.answer(subject));
    }

    pub(super) fn hear_answer(&self, Note { subject, group, cluster, from, to, .. }: Note) {
        let is_asker = |replica: Arc<Replica>| {
            (replica.group.member, replica.endpoint.cluster_id()) == (to, cluster)
        };
        if self.replica(group).is_some_and(is_asker)
            && let Some(leaver) = self.leavers.write().members.get_mut(&group)
        {
            leaver.gone.remove(&from);
            leaver.unconcerned.remove(&from);
            match subject {
                Subject::Gone => _ = leaver.gone.insert(from),
                Subject::NotNeeded => _ = leaver.unconcerned.insert(from),
                _ => leaver.quiet_visits = 0,
            }
        }
    }

    /// Checks these members again, and begins the removal of those that may still leave.
    fn leave(self: &Arc<Self>, ids: &[u64]) -> Result<(), Error> {
        let claims: Vec<_> = ids.iter().filter_map(|id| self.try_claim(*id)).collect();
        let pause = |id, is_paused: bool| match self.replica(id) {
            Some(replica) if is_paused => replica.endpoint.pause(),
            Some(replica) => replica.endpoint.resume(),
            None => {}
        };
        let mut decided = Vec::new();
        for claim in claims.iter().filter(|claim| self.is_leaving(claim.id)) {
            pause(claim.id, true); // so that it acknowledges no entry after the check
            if self.may_leave(claim.id) {
                decided.push(claim);
            } else {
                pause(claim.id, false);
            }
        }
        self.discard(&decided).inspect_err(|_| {
            for claim in &decided {
                pause(claim.id, false);
            }
        })
    }
}

impl<M: Machines> Claim<M> {
    /// Hides a member whose removal is in the journal. After a restart, its wait begins anew.
    pub(super) fn begin_leaving(&self) {
        let is_kept = |entry: &Entry<_>| !matches!(entry.state, State::Removing(_));
        if self.groups.table.read().get(&self.id).is_some_and(is_kept) {
            let last_index =
                self.groups.started_member(self.id).map_or(0, |member| member.last_index);
            let leaver = Leaver { last_index, ..Leaver::default() };
            self.groups.leavers.write().members.insert(self.id, leaver);
        }
    }
}
