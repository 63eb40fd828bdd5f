//! Collects how long this member's proposals take.

use oarlock_raftnode::{Observer, ProposalTimes};
use parking_lot::Mutex;

#[derive(Debug, Default)]
pub struct Metrics(Mutex<Totals>);

/// Sums since the start of the process.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Totals {
    proposals: u64,
    to_commit_us: u64,
    to_apply_us: u64,
}

impl Metrics {
    pub fn totals(&self) -> Totals {
        *self.0.lock()
    }
}

impl Observer for Metrics {
    fn proposal_timed(&self, times: &ProposalTimes) {
        let mut totals = self.0.lock();
        totals.proposals += 1;
        totals.to_commit_us += times.to_commit.as_micros() as u64;
        totals.to_apply_us += times.to_apply.as_micros() as u64;
    }
}
