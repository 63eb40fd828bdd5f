//! Disks that lose what was durable: they rot, or another disk takes their place, an empty one or an older copy.
//!
//! A member that has lost something must not take part any more. So no disk loses anything unless a majority still
//! holds all that is committed without it, and the operator replaces its member.

use std::collections::BTreeSet;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_logstore::{LogReader, LogStore};
use oarlock_membership::Cluster;
use oarlock_wal::testing::{SimDisk, Unsynced};
use raft::eraftpb::{Entry, EntryType};

use super::World;
use super::event::SimEvent;
use crate::harness::Loss;
use crate::sim::member::process::Caller;
use crate::sim::member::refusal::StartRefusal;
use crate::sim::member::{Member, Node};

impl<M: StateMachine> World<'_, M> {
    pub(super) fn has_lost(&self, id: u64) -> bool {
        self.cluster.members.get(&id).is_some_and(|member| member.loss.is_some())
    }

    /// The other members' reports of the cluster; empty unless member `id` has lost data.
    pub(super) fn answers_for(&self, id: u64) -> Vec<Cluster> {
        if !self.has_lost(id) {
            return Vec::new();
        }
        let others = self.cluster.nodes().filter(|node| node.id != id);
        let answers = others.map(Node::reported_members);
        answers.filter(|cluster| cluster.members().len() > 0).collect()
    }

    /// Whether a majority holds all that is committed, on disks that have lost nothing, if this member loses its own.
    fn can_spare(&self, id: u64) -> bool {
        let is_healthy = self.cluster.members.get(&id).is_some_and(Member::is_healthy);
        if !is_healthy || self.leader().is_none() || self.is_changing_members() {
            return false;
        }

        let known = self.cluster.nodes().map(|node| node.core.configuration());
        known.chain(self.cluster.witness.configuration()).all(|configuration| {
            self.is_held_without(id, configuration.voters())
                && self.is_held_without(id, configuration.voters_outgoing())
        })
    }

    /// Whether a majority of `voters` has the last committed entry on healthy disks, without that of member `id`.
    fn is_held_without(&self, id: u64, voters: &BTreeSet<u64>) -> bool {
        let committed = self.cluster.witness.committed();
        let term = self.cluster.witness.committed_term(committed);
        let holders = voters
            .iter()
            .filter(|voter| **voter != id)
            .filter_map(|voter| self.cluster.members.get(voter))
            .filter(|member| {
                member.is_healthy() && member.model.durable.term(committed).ok() == term
            });
        voters.is_empty() || 2 * holders.count() > voters.len()
    }

    /// Whether a change of the members may still come into force.
    fn is_changing_members(&self) -> bool {
        let committed = self.cluster.witness.committed();
        let mut members = self.cluster.members.values().filter(|member| !member.host.is_retired);
        members.any(|member| {
            let is_in_memory =
                member.node.as_ref().is_some_and(|node| self.has_open_change(node, committed));
            is_in_memory || has_durable_change(member, committed)
        })
    }

    /// Whether a running member knows of a change that is not complete at the index `committed`.
    fn has_open_change(&self, node: &Node<M>, committed: u64) -> bool {
        node.process.waiting.values().any(|caller| *caller == Caller::Change)
            || node.core.configuration().is_joint()
            || self.cluster.members.keys().any(|id| node.core.cluster().awaits_promotion(*id))
            || node.log.from(committed + 1).iter().any(is_change)
    }

    /// A few synced sectors of a member change, while it runs or is down.
    pub(super) fn rot_disk(&mut self, id: u64, random: &mut Random) {
        if !self.can_spare(id) {
            return;
        }

        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        // If rot takes all that was written since the last mark, the log looks torn (W3); if that is all, it looks new.
        if !member.model.durable.state().is_ok_and(|state| state.hard_state.term > 1) {
            return;
        }

        for _ in 0..random.within(1..5) {
            let Some(rot) = member.host.disk.rot(random.next(), |_| true) else { break };
            member.loss = Some(Loss::Rot);
            self.env.trace.log(id, || format!("rots: {rot:?}"));
        }

        if random.coin() && member.node.is_some() {
            member.kill(); // its next process meets what the running one may never read
            self.after(random.within(10..1_000), SimEvent::Start(id));
        }
        self.operate();
    }

    /// A member's machine is lost, and one with an empty disk takes its place.
    pub(super) fn lose_disk(&mut self, id: u64) {
        if self.can_spare(id) {
            self.replace_disk(id, SimDisk::new(), Loss::Disk);
        }
    }

    /// Copies a member's disk, or replaces the disk by an earlier copy. A leader must remember entries that the copy
    /// lacks, because otherwise no member could detect the loss (M1).
    pub(super) fn copy_disk(&mut self, id: u64) {
        let leader = self.leader_node();
        let acknowledged = leader.and_then(|node| node.core.matched_peers().get(&id).copied());
        let Some(member) = self.cluster.members.get_mut(&id).filter(|member| member.loss.is_none())
        else {
            return;
        };

        match member.host.copy.clone() {
            Some((copy, last)) => {
                let is_remembered = acknowledged.is_some_and(|index| index > last);
                if is_remembered && self.can_spare(id) {
                    self.replace_disk(id, copy.fork(), Loss::Older);
                }
            }
            None if member.model.durable.last_index() > 0 => {
                let copy = member.host.disk.after(Unsynced::Lost);
                member.host.copy = Some((copy, member.model.durable.last_index()));
            }
            None => {}
        }
    }

    fn replace_disk(&mut self, id: u64, disk: SimDisk, loss: Loss) {
        self.env.trace.log(id, || format!("has another disk: {loss:?}"));
        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        member.kill();
        member.host.disk = disk;
        member.loss = Some(loss);
        self.after(100, SimEvent::Start(id));
        self.operate();
    }

    /// A member that has lost entries has started. If it can reach a leader that remembers them, that leader's hello
    /// comes first, and the member has to go into quarantine. If there is none, no member can detect the loss (M1), and
    /// the simulator stops it.
    pub(super) fn check_quarantine(&mut self, id: u64) {
        let damaged = self.cluster.members.get(&id).filter(|member| !member.is_intact);
        let Some(node) = damaged.and_then(|member| member.node.as_ref()) else { return };
        let last = node.core.durable_index();

        let leader = self
            .leader()
            .filter(|&leader| leader != id && self.network.is_open_both_ways(id, leader));
        let mut remembers = false;
        if let Some(leader) = leader
            && let Some(hello) = self.introduce(leader, id)
        {
            let _ = self.admit(id, &hello, true); // quarantined, a member still lets others in
            remembers = self
                .cluster
                .node(hello.id)
                .is_some_and(|node| node.process.admission.remembered(&node.core, id) > last);
        }

        let Some(member) = self.cluster.members.get_mut(&id) else { return };
        if member.node.as_ref().is_none_or(|node| !node.core.is_participating()) {
            return;
        }
        if remembers {
            let what = format!("{id} takes part, and a leader remembers what it has lost (M1)");
            return self.cluster.witness.violation(what);
        }
        member.kill();
        member.host.is_refused = true;
        self.env.trace.log(id, || StartRefusal::Forgotten.to_string());
    }
}

/// Whether a member's disk holds a change of the members after the index `committed`.
fn has_durable_change<M: StateMachine>(member: &Member<M>, committed: u64) -> bool {
    let log = &member.model.durable;
    let first = log.first_index().max(committed + 1);
    let next = log.last_index() + 1;
    first < next
        && log.entries(first, next, u64::MAX).is_ok_and(|entries| entries.iter().any(is_change))
}

fn is_change(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
}
