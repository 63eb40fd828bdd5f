//! The host's timed work. It never waits: what may block becomes a job.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use super::table::Groups;
use crate::record::RECORD_GROUP;
use crate::{Error, Machines};

/// The pause between two visits of all groups.
const VISIT_INTERVAL: Duration = Duration::from_secs(1);
/// The most groups that one visit asks to compact.
const MAX_COMPACTIONS: usize = 256;

impl<M: Machines> Groups<M> {
    /// Wakes the nodes whose deadline has come, and begins the host's own work that is due.
    pub(crate) fn tick(self: &Arc<Self>) {
        let now = (self.engine.scheduler.clock)();
        self.engine.scheduler.fire_timers(now);
        if self.check_running().is_err() {
            return self.stop_nodes(false);
        }
        if let Err(error) = self.engine.log.check() {
            return self.engine.guard.fail(error.into()); // by a sync that was no round's (H3)
        }
        let invitations = std::mem::take(&mut *self.engine.router.invitations.lock());
        // A predecessor's removal goes first, and needs the group's one job.
        let may_join = |(id, _): &(u64, _)| {
            *id != RECORD_GROUP && !matches!(self.node(*id), Err(Error::Removed { .. }))
        };
        for (id, invitation) in invitations.into_iter().filter(may_join) {
            self.in_job(id, move |claim| match claim.join(invitation) {
                Ok(()) | Err(Error::Removed { .. } | Error::Stopped) => {}
                Err(error) => log::warn!("cannot join group {id}: {error:?}"),
            });
        }
        let mut next_visit = self.next_visit.lock();
        if now >= *next_visit {
            *next_visit = now + VISIT_INTERVAL;
            self.follow_removals();
            self.limit_log();
        }
    }

    /// Asks the groups with the longest logs to compact, while all logs together exceed their budget (H5).
    fn limit_log(&self) {
        let mut groups: Vec<_> =
            self.started().into_iter().map(|(node, it)| (it.log_bytes(), node)).collect();
        let total: u64 = groups.iter().map(|(bytes, _)| bytes).sum();
        let mut excess = total.saturating_sub(self.settings.log_bytes);
        if excess == 0 {
            return;
        }
        groups.retain(|(_, node)| node.end().is_none());
        groups.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, node) in groups.into_iter().take(MAX_COMPACTIONS) {
            let vitals = node.vitals();
            drop(node.compact_log(vitals.applied, VISIT_INTERVAL)); // it goes on without a caller
            // A group whose state machine lags may free nothing.
            excess = excess.saturating_sub(if vitals.applied < vitals.commit { 0 } else { bytes });
            if excess == 0 {
                return;
            }
        }
    }
}
