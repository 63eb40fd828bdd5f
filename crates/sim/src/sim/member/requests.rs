//! Checks of future voters, changes that expect certain members and demotions (M4 to M6).
//!
//! The witness applies these requests with the members' own code. The checks here do not use that code.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::StateMachine;
use oarlock_core::util::random::Random;
use oarlock_logstore::convert;
use oarlock_membership::{ChangeRequest, Cluster, Profile, ProposalId};
use oarlock_wire::AttributeUpdate;
use raft::eraftpb::Entry;

use super::{Context, Node};
use crate::sim::report::coverage::Situation;

#[derive(Default)]
pub(crate) struct Requests {
    /// Future voters that are never started.
    pub(crate) absent: BTreeSet<u64>,
    /// The members as the operator saw them before the last request.
    pub(crate) last_seen: Option<Cluster>,
    /// The members that proposals expect.
    pub(crate) expected: BTreeMap<ProposalId, Cluster>,
    /// The proposals to demote the member that was leading at the time.
    pub(crate) leader_demotions: BTreeSet<ProposalId>,
    /// The index of the last change that was counted. Every member applies each change.
    counted: u64,
}

/// A profile for one start of a member. There are few priorities, so that some members have the same.
pub(crate) fn draw_profile(random: &mut Random) -> Profile {
    let profile = Profile::new().with_priority(random.below(4) as u32);
    profile.with_label("zone", random.below(3).to_string()).expect("the label is short")
}

/// Whether each member is a voter, by id.
fn roles(cluster: &Cluster) -> BTreeMap<u64, bool> {
    cluster.members().map(|member| (member.id, member.is_voter())).collect()
}

impl<M: StateMachine> Node<M> {
    /// The member's profile, if the cluster has another one.
    pub(crate) fn unpublished_profile(&self) -> Option<AttributeUpdate> {
        let member = self.id;
        let profile = self.process.profile.as_ref()?;
        let is_due = self.core.cluster().profile(member) != profile;
        is_due.then(|| AttributeUpdate::Profile { member, profile: profile.clone() })
    }

    /// Checks the effect of an entry that was just applied to the members `before`.
    pub(crate) fn check_request(&self, entry: &Entry, before: &Cluster, cx: &mut Context<'_, M>) {
        let Ok(Some(request)) = ChangeRequest::read(&convert::entry_view(entry)) else { return };
        let Some(proposal) = request.entry().proposal else { return };

        let index = entry.index;
        let requests = &mut cx.env.features.requests;
        let old = roles(before);
        let new = roles(self.core.cluster());
        let expects_others =
            requests.expected.get(&proposal).is_some_and(|seen| roles(seen) != old);
        let demoted = request.demoted().filter(|_| old != new);

        let witness = &mut *cx.witness;
        if let Some(absent) = requests.absent.iter().find(|id| new.get(id) == Some(&true)) {
            witness.violation(format!("{absent} has never started, and is a voter (M4)"));
        }
        if expects_others && old != new {
            witness
                .violation(format!("change {index} expects other members, and takes effect (M5)"));
        }
        if demoted == Some(self.id) && self.core.leads_in().is_some() {
            witness.violation(format!("{} leads as a learner (M6)", self.id));
        }
        if demoted.is_some() && demoted == witness.leader_of(entry.term) {
            witness.violation(format!("a leader has appended its own demotion at {index} (M6)"));
        }

        if index <= requests.counted {
            return;
        }
        requests.counted = index;
        let origin = proposal.origin;
        let promotes = before.awaits_promotion(origin) && new.get(&origin) == Some(&true);
        let adds_absent =
            requests.absent.iter().any(|id| new.contains_key(id) && !old.contains_key(id));
        let was_leader = requests.leader_demotions.contains(&proposal);

        let coverage = &mut cx.env.features.coverage;
        coverage.count_if(Situation::Promotion, promotes);
        coverage.count_if(Situation::AbsentVoter, adds_absent);
        coverage.count_if(Situation::OtherMembers, expects_others);
        coverage.count_if(Situation::Demotion, demoted.is_some());
        coverage.count_if(Situation::LeaderDemotion, demoted.is_some() && was_leader);
    }
}
