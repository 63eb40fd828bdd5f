//! A leader transfers leadership before it is demoted or removed (M6).

use std::collections::BTreeSet;
use std::sync::Arc;

use oarlock_logstore::convert;
use oarlock_membership::{ChangeRequest, Cluster, Configuration};
use oarlock_wire::{Forward, ForwardKind};
use raft::StateRole;

use super::Core;
use super::proposals::{Queued, entry_of};
use crate::effects::Event;
use crate::{Busy, ProposeError};

impl Core {
    /// The members after a change, if it were applied now; `None` if every member would refuse it.
    fn members_after(&self, change: &Forward) -> Option<(Cluster, Configuration)> {
        let request = ChangeRequest::read(&convert::entry_view(&entry_of(change))).ok()??;
        let mut cluster = Cluster::clone(&self.cluster);
        let configuration = cluster.apply_request(&self.configuration, &request).ok()?;
        Some((cluster, configuration))
    }

    /// The voters that could succeed this leader, if a change demotes or removes it. `None` if the leader stays a
    /// voter, or if the change replaces all voters: the new voters cannot lead before the change is applied.
    pub(super) fn successors_for(&self, change: &Forward) -> Option<BTreeSet<u64>> {
        let (_, after) = self.members_after(change)?;
        let staying = after.voters() & self.configuration.voters();
        (!after.voters().contains(&self.raw.raft.id) && !staying.is_empty()).then_some(staying)
    }

    /// Begins a transfer to one of `successors`, and lets the change wait for the next leader. Refuses the change if
    /// none of them can take over, or if a transfer for it has failed.
    pub(super) fn hand_over_before(&mut self, change: Queued, successors: &BTreeSet<u64>) {
        let attempt = Some((change.forward.id, self.raw.raft.term));
        let untried =
            self.successor_among(|id| successors.contains(&id) && !self.priorities.was_offered(id));
        let successor = untried.or_else(|| self.successor_among(|id| successors.contains(&id)));

        if let Some(to) = successor
            && self.proposals.transfer_for != attempt
        {
            self.proposals.transfer_for = attempt;
            self.proposals.changes.push_front(change);
            self.begin_transfer(to);
        } else {
            self.refuse(&change, ProposeError::Busy(Busy::NoSuccessor));
        }
    }

    /// The members after a change, if it removes this member.
    fn members_without_self(&self, change: &Forward) -> Option<Cluster> {
        let (cluster, after) = self.members_after(change)?;
        (!after.contains(self.raw.raft.id)).then_some(cluster)
    }

    /// Remembers a proposal of this node if it removes this member.
    pub(super) fn note_own_removal(&mut self, forward: &Forward) {
        if forward.kind != ForwardKind::Normal && self.members_without_self(forward).is_some() {
            self.proposals.own_removal = Some(forward.clone());
        }
    }

    /// Answers the caller that proposed this member's removal, when another member reports that removal. The entry
    /// itself will no longer arrive. Returns whether there was such a caller.
    #[doc(hidden)]
    pub fn answer_own_removal(&mut self) -> bool {
        let is_joint_answered = self.answer_joint_change();
        let Some(removal) = self.proposals.own_removal.take() else { return is_joint_answered };
        let Some(cluster) = self.members_without_self(&removal) else { return is_joint_answered };
        self.events.push_back(Event::Members { id: removal.id, result: Ok(Arc::new(cluster)) });
        true
    }

    /// A member can be elected while its demotion is in the log and not committed. raft-rs would let it lead on as a
    /// learner (`Raft::post_conf_change`), and beside a single voter it would confirm reads without asking that voter.
    pub(in crate::core) fn step_down_if_demoted(&mut self) {
        let raft = &self.raw.raft;
        if self.present && raft.state == StateRole::Leader && !raft.promotable() {
            self.step_down();
        }
    }
}
