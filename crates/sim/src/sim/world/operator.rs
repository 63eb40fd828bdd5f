//! The operator replaces members whose disks have lost something, as `docs/operate/recover.md` says.

use std::collections::BTreeSet;

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_membership::{Change, ChangeEntry};
use oarlock_transport::PeerInfo;

use super::World;
use super::event::SimEvent;
use crate::harness::new_member;
use crate::sim::member::Node;

/// Milliseconds between two of the operator's checks.
const CHECK_INTERVAL: u64 = 700;

pub(super) struct Operator {
    random: Random,
    /// Whether the next check is scheduled.
    is_busy: bool,
    /// New members that the cluster does not know yet.
    to_add: BTreeSet<u64>,
    /// Members that have a successor, or need none.
    replaced: BTreeSet<u64>,
    /// The hellos of members from before the newest rescue.
    pub(super) left_over: Vec<PeerInfo>,
}

impl Operator {
    pub(super) const fn new(random: Random) -> Self {
        Self {
            random,
            is_busy: false,
            to_add: BTreeSet::new(),
            replaced: BTreeSet::new(),
            left_over: Vec::new(),
        }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// Schedules the operator's checks, until no member has to be replaced or added.
    pub(super) fn operate(&mut self) {
        if !self.operator.is_busy {
            self.operator.is_busy = true;
            self.after(CHECK_INTERVAL, SimEvent::OperatorCheck);
        }
    }

    /// Whether the operator is replacing members. Disturbances then leave the members alone.
    pub(super) const fn is_operating(&self) -> bool {
        self.operator.is_busy
    }

    pub(super) fn replace_damaged_members(&mut self) {
        self.operator.is_busy = false;
        self.retire_removed();
        if let Some(leader) = self.leader() {
            self.refuse_left_over(leader);
        }

        let ids = self.cluster.ids();
        let damaged: Vec<u64> = ids
            .into_iter()
            .filter(|id| self.has_lost(*id) && !self.cluster.members[id].host.is_retired)
            .collect();
        if damaged.is_empty() && self.operator.to_add.is_empty() {
            return;
        }
        self.operate();

        let Some(leader) = self.leader() else { return };
        if let Some(change) = self.next_repair(leader, &damaged) {
            self.propose_change(leader, change);
        }
    }

    /// The next change towards a cluster in which new members have replaced the `damaged` ones.
    fn next_repair(&mut self, leader: u64, damaged: &[u64]) -> Option<ChangeEntry> {
        let node = self.cluster.node(leader)?;
        let configuration = node.core.configuration();
        self.operator.to_add.retain(|id| node.core.cluster().member(*id).is_none());
        if configuration.is_joint() {
            return (!configuration.auto_leave()).then(ChangeEntry::leave_joint);
        }

        for &id in damaged.iter().filter(|id| configuration.contains(**id)) {
            let member = &self.cluster.members[&id];
            let is_evident =
                member.host.is_refused || member.node.as_ref().is_some_and(Node::is_in_quarantine);
            // Rot that nothing has read yet is noticed late.
            if is_evident || self.operator.random.one_in(8) {
                return Some(ChangeEntry::new(Change::Remove(id)));
            }
        }

        let &new = self.operator.to_add.first()?;
        Some(ChangeEntry::new(Change::AddVoter(new_member(new))))
    }

    /// Has new members added to a cluster that has lost all but one.
    pub(super) fn add_new_members(&mut self, count: u64) {
        self.operator.to_add = (self.highest_id + 1..self.highest_id + 1 + count).collect();
        self.highest_id += count;
        self.operate();
    }

    /// Stops the damaged members that are removed by now, and has a new one added for each.
    fn retire_removed(&mut self) {
        for (id, member) in &mut self.cluster.members {
            let is_damaged = member.loss.is_some() && self.cluster.witness.was_removed(*id);
            if is_damaged && self.operator.replaced.insert(*id) {
                member.kill();
                member.host.is_retired = true;
                self.outcome.replaced += 1;
                self.highest_id += 1;
                self.operator.to_add.insert(self.highest_id);
            }
        }
    }
}
