//! Future voters, changes that expect certain members, demotions and preferred leaders (M4 to M7).
//!
//! The witness applies these requests with the members' own code. The checks here do not use that code.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_logstore::convert;
use oarlock_membership::{Change, ChangeEntry, ChangeRequest, Cluster, Profile, ProposalId};
use oarlock_wire::{AttributeUpdate, levels};
use raft::eraftpb::Entry;

use super::changes::entrant;
use super::coverage::Met;
use super::life::{Asked, Life};
use super::member::StepContext;
use super::world::World;

#[derive(Default)]
pub(super) struct Requests {
    /// Future voters that are never started.
    pub(super) absent: BTreeSet<u64>,
    /// The members as the operator saw them before the last request.
    last_seen: Option<Cluster>,
    /// The members that proposals expect.
    expected: BTreeMap<ProposalId, Cluster>,
    /// The proposals to demote the member that was leading at the time.
    leader_demotions: BTreeSet<ProposalId>,
    /// The index of the last change that was counted. Every member applies each change.
    counted: u64,
}

/// A profile for one start of a member. There are few priorities, so that some members have the same.
pub(super) fn draw_profile(random: &mut Random) -> Profile {
    let profile = Profile::new().with_priority(random.below(4) as u32);
    profile.with_label("zone", random.below(3).to_string()).expect("the label is short")
}

fn roles(cluster: &Cluster) -> BTreeMap<u64, bool> {
    cluster.members().map(|member| (member.id, member.is_voter())).collect()
}

impl<M: StateMachine> Life<M> {
    fn has_request_level(&self) -> bool {
        self.core.cluster().levels().library >= levels::MEMBER_REQUESTS
    }

    /// The member's profile, if the cluster has another one and its level allows profiles.
    pub(super) fn unpublished_profile(&self, member: u64) -> Option<AttributeUpdate> {
        let profile = self.profile.as_ref()?;
        let is_due = self.has_request_level() && self.core.cluster().profile(member) != profile;
        is_due.then(|| AttributeUpdate::Profile { member, profile: profile.clone() })
    }

    /// Checks the effect of an entry that was just applied to the members `before`.
    pub(super) fn check_request(
        &self,
        id: u64,
        entry: &Entry,
        before: &Cluster,
        context: &mut StepContext<'_>,
    ) {
        let Ok(Some(request)) = ChangeRequest::read(&convert::entry_view(entry)) else { return };
        let Some(proposal) = request.entry().proposal else { return };
        let (requests, index) = (&mut context.features.requests, entry.index);
        let (old, new) = (roles(before), roles(self.core.cluster()));
        let is_voter = |id: &u64| new.get(id) == Some(&true);
        let expects_others =
            requests.expected.get(&proposal).is_some_and(|seen| roles(seen) != old);
        let demoted = request.demoted().filter(|_| old != new);
        let witness = &mut *context.witness;
        if let Some(absent) = requests.absent.iter().find(|id| is_voter(id)) {
            witness.violation(format!("{absent} has never started, and is a voter (M4)"));
        }
        if expects_others && old != new {
            witness
                .violation(format!("change {index} expects other members, and takes effect (M5)"));
        }
        if demoted == Some(id) && self.core.leads_in().is_some() {
            witness.violation(format!("{id} leads as a learner (M6)"));
        }
        if demoted.is_some() && demoted == witness.leader_of(entry.term) {
            witness.violation(format!("a leader has appended its own demotion at {index} (M6)"));
        }
        if index > requests.counted {
            requests.counted = index;
            let (coverage, origin) = (&mut context.features.coverage, proposal.origin);
            let is_added = |id: &u64| new.contains_key(id) && !old.contains_key(id);
            let was_leader = requests.leader_demotions.contains(&proposal);
            coverage.count_if(Met::Promotion, before.awaits_promotion(origin) && is_voter(&origin));
            coverage.count_if(Met::AbsentVoter, requests.absent.iter().any(is_added));
            coverage.count_if(Met::OtherMembers, expects_others);
            coverage.count_if(Met::Demotion, demoted.is_some());
            coverage.count_if(Met::LeaderDemotion, demoted.is_some() && was_leader);
        }
    }
}

impl<M: StateMachine> World<'_, M> {
    /// The operator sends a request to any member, which may not know the newest members.
    pub(super) fn request_change(&mut self, via: u64, random: &mut Random) {
        let Some(life) = self.life_of(via).filter(|_| !self.is_operating()) else { return };
        let running = self.members[&via].life.as_ref().filter(|life| life.has_request_level());
        let Some(seen) = running.map(|life| Cluster::clone(life.core.cluster())) else { return };
        let Some(mut request) = self.draw_request(&seen, random) else { return };
        let earlier = self.features.requests.last_seen.replace(seen.clone());
        let expected = match random.below(3) {
            0 => earlier,
            1 => Some(seen),
            _ => None,
        };
        if let Some(expected) = &expected {
            request = request.expecting(expected);
        }
        let demotes_leader = request.demoted().is_some_and(|id| self.leader() == Some(id));
        self.trace.log(via, || format!("is to change the members: {request:?}"));
        self.try_step(life, |life, context| {
            let id = life.propose(via, Asked::Change, None, Err(request));
            let requests = &mut context.features.requests;
            requests.expected.extend(expected.map(|expected| (id, expected)));
            requests.leader_demotions.extend(demotes_leader.then_some(id));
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
                self.used += 1;
                self.features.requests.absent.extend(random.one_in(3).then_some(self.used));
                Some(ChangeRequest::add_future_voter(entrant(self.used)))
            }
            2 => self.leader().map(ChangeRequest::demote),
            _ => random.choice(&voters).map(ChangeRequest::demote),
        }
    }

    /// Asks the leader to hand over to the member that it prefers.
    pub(super) fn transfer_to_preferred(&mut self) {
        let Some(leader) = self.leader() else { return };
        let preferred =
            self.members[&leader].life.as_ref().map(|life| life.core.preferred_leader());
        if let Some(preferred) = preferred.filter(|id| *id != leader) {
            self.features.coverage.count(Met::PreferredLeader);
            self.transfer(preferred);
        }
    }

    /// After the faults the operator removes future voters that never started, and then moves the leadership.
    pub(super) fn tidy_members(&mut self) {
        let Some(leader) = self.leader().filter(|_| self.features.are_on) else { return };
        match self.expected().intersection(&self.features.requests.absent).next().copied() {
            Some(id) => self.propose_change(leader, ChangeEntry::new(Change::Remove(id))),
            None => self.transfer_to_preferred(),
        }
    }
}
