//! The operator's requests in runs with all features: future voters, expected members, demotions and preferred leaders
//! (M4 to M7).

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_membership::{Change, ChangeEntry, ChangeRequest, Cluster};

use super::World;
use crate::harness::new_member;
use crate::sim::report::coverage::Situation;

impl<M: StateMachine> World<'_, M> {
    /// The operator sends a request to any member, which may not know the newest members.
    pub(super) fn request_change(&mut self, via: u64, random: &mut Random) {
        if self.is_operating() {
            return;
        }
        let Some(pid) = self.pid_of(via) else { return };
        let running = self.cluster.node(via);
        let Some(seen) = running.map(|node| Cluster::clone(node.core.cluster())) else { return };
        let Some(mut request) = self.draw_request(&seen, random) else { return };

        let earlier = self.env.features.requests.last_seen.replace(seen.clone());
        let expected = match random.below(3) {
            0 => earlier,
            1 => Some(seen),
            _ => None,
        };
        if let Some(expected) = &expected {
            request = request.expecting(expected);
        }

        let demotes_leader = request.demoted().is_some_and(|id| self.leader() == Some(id));
        self.env.trace.log(via, || format!("is to change the members: {request:?}"));
        self.act(pid, |node, cx| {
            let id = node.propose_change(request);
            let requests = &mut cx.env.features.requests;
            if let Some(expected) = expected {
                requests.expected.insert(id, expected);
            }
            if demotes_leader {
                requests.leader_demotions.insert(id);
            }
            Ok(())
        });
    }

    fn draw_request(&mut self, seen: &Cluster, random: &mut Random) -> Option<ChangeRequest> {
        // A cluster has room for one learner.
        if let Some(learner) = seen.learners().next() {
            let change = if random.coin() { Change::Promote } else { Change::Remove };
            return Some(ChangeRequest::new(change(learner.id)));
        }

        let voters: Vec<u64> = seen.voters().map(|member| member.id).collect();
        match random.below(4) {
            0 | 1 if self.has_room_beside(voters.len()) => {
                self.highest_id += 1;
                if random.one_in(3) {
                    self.env.features.requests.absent.insert(self.highest_id);
                }
                Some(ChangeRequest::add_future_voter(new_member(self.highest_id)))
            }
            2 => self.leader().map(ChangeRequest::demote),
            _ => random.choice(&voters).map(ChangeRequest::demote),
        }
    }

    /// Asks the leader to hand over to the member that it prefers.
    pub(super) fn transfer_to_preferred(&mut self) {
        let Some(leader) = self.leader() else { return };
        let preferred = self.cluster.node(leader).map(|node| node.core.preferred_leader());
        if let Some(preferred) = preferred.filter(|id| *id != leader) {
            self.env.features.coverage.count(Situation::PreferredLeader);
            self.transfer(preferred);
        }
    }

    /// After the faults the operator removes future voters that never started, and then moves the leadership.
    pub(super) fn tidy_members(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.env.features.are_on) else { return };
        match self.expected().intersection(&self.env.features.requests.absent).next().copied() {
            Some(id) => self.propose_change(leader, ChangeEntry::new(Change::Remove(id))),
            None => self.transfer_to_preferred(),
        }
    }
}
