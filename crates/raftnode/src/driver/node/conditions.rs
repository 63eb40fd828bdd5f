//! Decides whether the goals that callers wait for are reached, and starts the work for them.

use std::sync::Arc;

use oarlock_core::{Busy, Core, WaitError};

use super::Node;
use crate::driver::apply::handoff;
use crate::driver::requests::backup::BackupRequest;
use crate::driver::requests::conditions::{Goal, Waiter};

impl Node {
    pub(super) fn on_wait(&mut self, goal: Goal, waiter: Waiter) {
        if self.conditions.len() >= self.shared.config.max_waiting_proposals {
            return waiter.resolver.resolve(Err(WaitError::Busy(Busy::Requests)));
        }
        let commit = self.core.vitals().commit;
        match goal {
            Goal::Compacted(index) if index > commit => {
                return waiter.resolver.resolve(Err(WaitError::NotCommitted { index, commit }));
            }
            Goal::Compacted(index) => self.request_compaction(index),
            Goal::Snapshot(index) => self.request_snapshot(index),
            Goal::Leader | Goal::Voter(_) | Goal::CaughtUp { .. } | Goal::Applied(_) => {}
        }
        self.conditions.add(goal, waiter);
    }

    pub(super) fn on_backup(&mut self, request: Arc<BackupRequest>) {
        if self.backups.len() >= self.shared.config.max_waiting_proposals {
            return request.resolve(Err(WaitError::Busy(Busy::Requests)));
        }
        self.tell_apply(handoff::Job::Backup(Arc::downgrade(&request)));
        self.backups.push(request);
    }

    pub(super) fn answer_goals(&mut self) {
        let applied = self.applied();
        self.conditions.answer(|goal| outcome(goal, &mut self.core, applied));
    }
}

/// The answer for callers that wait for `goal`; `None` if they go on waiting.
fn outcome(goal: Goal, core: &mut Core, applied: u64) -> Option<Result<u64, WaitError>> {
    let at_least = |value: u64, wanted: u64| (value >= wanted).then_some(Ok(value));
    let leader = core.vitals().leader;
    match goal {
        Goal::Leader => (leader != 0).then_some(Ok(leader)),
        Goal::Voter(id) | Goal::CaughtUp { id, .. } if core.cluster().is_removed(id) => {
            Some(Err(WaitError::Removed { id }))
        }
        Goal::Voter(id) => core.cluster().member(id)?.is_voter().then_some(Ok(id)),
        Goal::CaughtUp { .. } if core.leads_in().is_none() => {
            Some(Err(WaitError::NotLeader { leader }))
        }
        Goal::CaughtUp { id, index } => core.confirm_caught_up(id, index).map(Ok),
        Goal::Snapshot(index) => at_least(core.snapshot_index(), index),
        Goal::Compacted(index) => at_least(core.log_bounds().0 - 1, index),
        Goal::Applied(index) => at_least(applied, index),
    }
}
