//! The node thread watches the writer thread and the apply loop for stalls (O12).

use std::sync::atomic::Ordering;
use std::time::Instant;

use oarlock_core::Stalled;
use oarlock_core::driver::stall::has_stalled;

use super::Node;

impl Node {
    /// If a write is older than an election timeout, the leader steps down (O12), and so it does for a read without
    /// which no more entries can be applied. With a stalled state machine it hands over if another voter has applied
    /// further (O45).
    pub(super) fn check_stalls(&mut self, now: Instant) {
        let timeout = self.shared.config.election_timeout();
        if timeout.is_zero() {
            return; // time does not pass by itself
        }
        let waits = [self.writes.front().map(|(_, at, _)| *at), self.reading];
        let stalled =
            has_stalled(waits.map(|since| Some(now.saturating_duration_since(since?))), timeout);
        if stalled != self.core.is_disk_stalled() {
            if stalled {
                self.shared.report_stall(Stalled::Disk, timeout);
            }
            self.core.handle_disk_stall(stalled);
        }
        let steps = self.shared.apply_steps.load(Ordering::Relaxed);
        let restores = self.restoring || self.shared.is_to_be_restored();
        if self.apply_watch.stalls(now, self.unapplied > 0 || restores, steps, timeout) {
            if restores {
                self.shared.report_long_restore(timeout);
            } else {
                self.shared.report_stall(Stalled::Apply, timeout);
            }
        }
        self.core.handle_apply_stall(self.apply_watch.is_stalled());
    }
}
