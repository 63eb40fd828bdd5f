//! A leader that is to become a learner hands leadership over first (M6).

use oarlock_membership::{ChangeRequest, Cluster};
use raft::StateRole;

use super::{Queued, entry_of};
use crate::core::Core;
use crate::wire::Forward;
use crate::{Busy, ProposeError, convert};

impl Core {
    /// Whether a change would make this leader a learner. A change that every member will refuse does not.
    pub(super) fn demotes_self(&self, forward: &Forward) -> bool {
        let Ok(Some(request)) = ChangeRequest::read(&convert::entry_view(&entry_of(forward)))
        else {
            return false;
        };
        request.demoted() == Some(self.raw.raft.id)
            && Cluster::clone(&self.cluster).apply_request(&self.configuration, &request).is_ok()
    }

    /// Begins a transfer, and lets the demotion wait for the next leader. Refuses the demotion if no voter can take
    /// over, or if a transfer for it has failed.
    pub(super) fn hand_over_before(&mut self, demotion: Queued) {
        let attempt = Some((demotion.forward.id, self.raw.raft.term));
        match self.successor().filter(|_| self.proposals.own_demotion != attempt) {
            Some(to) => {
                self.proposals.own_demotion = attempt;
                self.proposals.changes.push_front(demotion);
                self.begin_transfer(to);
            }
            None => self.refuse(&demotion, ProposeError::Busy(Busy::NoSuccessor)),
        }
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
