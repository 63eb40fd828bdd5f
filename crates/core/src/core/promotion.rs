//! Decides when a learner may become a voter (M2).
//!
//! A future voter catches up in rounds (M4). Each round ends when the learner has applied the entries that were
//! committed at the round's start.

use oarlock_logstore::convert;
use oarlock_membership::{Change, ChangeEntry};
use oarlock_wire::Forward;
use raft::ProgressState;

use super::Core;
use super::proposals::entry_of;

/// The part of the leader's log that a learner must have, in percent: etcd's `readyPercentThreshold`
/// (`server/etcdserver/server.go`).
pub(crate) const READY_PERCENT: u64 = 90;

/// Whether a learner that holds the log up to `matched` has caught up with a leader that holds it up to `last`.
fn has_caught_up(matched: u64, last: u64) -> bool {
    u128::from(matched) * 100 >= u128::from(last) * u128::from(READY_PERCENT)
}

impl Core {
    /// The member's matched index, if it covers `index` and is enough for a promotion. The member then counts as caught
    /// up for as long as it answers, because one entry in flight may be more than a tenth of a short log.
    #[doc(hidden)]
    pub fn confirm_caught_up(&mut self, id: u64, index: u64) -> Option<u64> {
        let raft = &self.raw.raft;
        let held = raft.prs().get(id)?.matched;
        if held < index || !has_caught_up(held, raft.prs().get(raft.id)?.matched) {
            return None;
        }
        self.proposals.caught_up.insert(id);
        Some(held)
    }

    /// Stops counting members as caught up if they no longer answer, fall behind, need a snapshot, or are no learners.
    pub(in crate::core) fn tick_promotions(&mut self) {
        let mut caught_up = std::mem::take(&mut self.proposals.caught_up);
        caught_up.retain(|id| {
            let progress = self.raw.raft.prs().get(*id);
            self.leads_in().is_some()
                && self.configuration.learners().contains(id)
                && self.is_active(*id)
                && self.priorities.can_lead(*id)
                && progress.is_some_and(|progress| self.priorities.is_recent(progress.matched))
                && progress.is_some_and(|progress| progress.state != ProgressState::Snapshot)
        });
        self.proposals.caught_up = caught_up;
    }

    /// Whether a change promotes a learner that has not caught up. It would count for the majority, and no entry would
    /// be committed until it has. As in etcd's `isLearnerReady`, nothing else is checked; an unknown learner is refused
    /// when the change is applied.
    pub(super) fn promotes_too_early(&self, forward: &Forward) -> bool {
        let Ok(Some(change)) = ChangeEntry::read(&convert::entry_view(&entry_of(forward))) else {
            return false;
        };

        let raft = &self.raw.raft;
        let last = raft.prs().get(raft.id).map_or(0, |own| own.matched);
        change.changes.iter().any(|change| match change {
            Change::Promote(id) if self.proposals.caught_up.contains(id) => false,
            Change::Promote(id) => {
                raft.prs().get(*id).is_some_and(|learner| !has_caught_up(learner.matched, last))
            }
            _ => false,
        })
    }
}
