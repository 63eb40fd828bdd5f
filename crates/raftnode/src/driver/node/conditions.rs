//! Decides whether the conditions that callers wait for hold, and starts the work for them.

use std::sync::Arc;

use oarlock_core::{Busy, Core, WaitError};

use super::Node;
use crate::driver::apply::handoff::ApplyJob;
use crate::driver::requests::backup::BackupRequest;
use crate::driver::requests::conditions::{Condition, ConditionWaiter};

impl Node {
    pub(super) fn on_wait(&mut self, condition: Condition, waiter: ConditionWaiter) {
        if self.callers.conditions.len() >= self.shared.config.max_waiting_proposals {
            return waiter.resolver.resolve(Err(WaitError::Busy(Busy::Requests)));
        }

        let commit = self.core.vitals().commit;
        match condition {
            Condition::Compacted(index) if index > commit => {
                return waiter.resolver.resolve(Err(WaitError::NotCommitted { index, commit }));
            }
            Condition::Compacted(index) => self.request_compaction(index),
            Condition::Snapshot(index) => self.request_snapshot(index),
            Condition::Leader
            | Condition::Voter(_)
            | Condition::CaughtUp { .. }
            | Condition::Applied(_) => {}
        }
        self.callers.conditions.add(condition, waiter, self.shared.now());
    }

    pub(super) fn on_backup(&mut self, request: Arc<BackupRequest>) {
        if self.callers.backups.len() >= self.shared.config.max_waiting_proposals {
            return request.resolve(Err(WaitError::Busy(Busy::Requests)));
        }
        self.tell_apply(ApplyJob::Backup(Arc::downgrade(&request)));
        self.callers.backups.push(request);
    }

    pub(super) fn answer_conditions(&mut self) {
        let applied = self.applied();
        self.callers.conditions.answer(|condition| outcome(condition, &mut self.core, applied));
    }
}

/// The answer for callers that wait for `condition`; `None` if they go on waiting.
fn outcome(condition: Condition, core: &mut Core, applied: u64) -> Option<Result<u64, WaitError>> {
    let leader = core.vitals().leader;
    match condition {
        Condition::Leader => (leader != 0).then_some(Ok(leader)),
        Condition::Voter(id) | Condition::CaughtUp { id, .. } if core.cluster().is_removed(id) => {
            Some(Err(WaitError::Removed { id }))
        }
        Condition::Voter(id) => core.cluster().member(id)?.is_voter().then_some(Ok(id)),
        Condition::CaughtUp { .. } if core.leads_in().is_none() => {
            Some(Err(WaitError::NotLeader { leader }))
        }
        Condition::CaughtUp { id, index } => core.confirm_caught_up(id, index).map(Ok),
        Condition::Snapshot(index) => at_least(core.snapshot_index(), index),
        Condition::Compacted(index) => at_least(core.log_bounds().0 - 1, index),
        Condition::Applied(index) => at_least(applied, index),
    }
}

fn at_least(value: u64, wanted: u64) -> Option<Result<u64, WaitError>> {
    (value >= wanted).then_some(Ok(value))
}
