//! Changes of the members, and transfers of leadership.

use oarlock_core::StateMachine;
use oarlock_core::bootstrap::Boot;
use oarlock_core::util::random::Random;
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry, Cluster, Configuration};

use super::World;
use super::event::SimEvent;
use crate::harness::new_member;

/// Ids up to this one may become members; there are never more than seven at a time.
const MAX_ID: u64 = 12;

const MAX_MEMBERS: usize = 7;

impl<M: StateMachine> World<'_, M> {
    /// The leader is asked to hand over to `id`.
    pub(super) fn transfer(&mut self, id: u64) {
        if let Some(leader) = self.leader() {
            self.env.trace.log(leader, || format!("is to hand over to {id}"));
            self.notify(leader, |node| drop(node.core.handle_transfer(id))); // refused unless it votes
        }
    }

    /// Starts a member that `via` knows and that has never run.
    pub(super) fn join_missing(&mut self, via: u64) {
        let Some(node) = self.cluster.node(via) else {
            return;
        };
        let cluster = node.core.cluster();
        let missing: Vec<u64> = cluster
            .members()
            .map(|member| member.id)
            .filter(|id| {
                !self.cluster.members.contains_key(id)
                    && !self.env.features.requests.absent.contains(id)
            })
            .collect();
        if missing.is_empty() {
            return;
        }

        let cluster = Cluster::clone(cluster);
        for id in missing {
            let how = Boot::Join { id, cluster: cluster.clone() };
            self.add_member(id, how);
            self.after(10, SimEvent::Start(id));
        }
    }

    /// The leader is asked to add, promote or remove members, or to leave a joint configuration.
    pub(super) fn change_members(&mut self, random: &mut Random) {
        if self.is_operating() {
            return;
        }
        let Some(leader) = self.leader() else { return };
        let Some(node) = self.cluster.node(leader) else {
            return;
        };

        let configuration = node.core.configuration().clone();
        let change = if configuration.is_joint() && !configuration.auto_leave() {
            ChangeEntry::leave_joint()
        } else {
            let mut changes = self.draw_changes(&configuration, random);
            match (changes.len(), random.below(3)) {
                (0, _) => return,
                (1, 1..) => ChangeEntry::new(changes.remove(0)),
                (_, 0) => ChangeEntry::joint(changes, ConfChangeTransition::Explicit),
                _ => ChangeEntry::joint(changes, ConfChangeTransition::Auto),
            }
        };
        self.propose_change(leader, change);
    }

    /// A joint configuration that waits to be left keeps the levels from being upgraded (L5): the operator leaves it.
    pub(super) fn leave_joint(&mut self) {
        let Some(leader) = self.leader() else { return };
        let configuration = self.cluster.node(leader).map(|node| node.core.configuration());
        if configuration.is_some_and(|members| members.is_joint() && !members.auto_leave()) {
            self.propose_change(leader, ChangeEntry::leave_joint());
        }
    }

    pub(super) fn propose_change(&mut self, leader: u64, change: ChangeEntry) {
        self.env.trace.log(leader, || format!("is to change the members: {change:?}"));
        self.notify(leader, |node| _ = node.propose_change(change.into()));
    }

    /// Whether a member may be added to so many.
    pub(super) const fn has_room_beside(&self, members: usize) -> bool {
        members < MAX_MEMBERS && self.highest_id < MAX_ID
    }

    /// Up to two changes, of different members.
    fn draw_changes(&mut self, configuration: &Configuration, random: &mut Random) -> Vec<Change> {
        let mut changes: Vec<Change> = Vec::new();
        for _ in 0..random.within(1..3) {
            let Some(change) = self.one_change(configuration, random) else { continue };
            if changes.iter().all(|other| other.id() != change.id()) {
                changes.push(change);
            }
        }
        changes
    }

    fn one_change(&mut self, configuration: &Configuration, random: &mut Random) -> Option<Change> {
        let voters: Vec<u64> = configuration.voters().iter().copied().collect();
        let learners: Vec<u64> = configuration.learners().iter().copied().collect();
        let has_room = self.has_room_beside(configuration.ids().len());
        match random.below(6) {
            0..=2 if has_room => {
                self.highest_id += 1;
                let new = new_member(self.highest_id);
                Some(if random.coin() { Change::AddLearner(new) } else { Change::AddVoter(new) })
            }
            3 if !learners.is_empty() => random.choice(&learners).map(Change::Promote),
            4 | 5 if voters.len() > 1 => random.choice(&voters).map(Change::Remove),
            _ => None,
        }
    }
}
