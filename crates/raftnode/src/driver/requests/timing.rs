//! Measures how long this node's proposals take until they are committed and applied.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use oarlock_core::{Observer, ProposalTimes, Vitals};
use parking_lot::Mutex;

/// How many commit times are kept for entries that are not applied. Further commits get the time of a later one.
const MAX_COMMITS: usize = 16_384;

pub(crate) struct Timing {
    observer: Arc<dyn Observer>,
    /// Commit indexes that are not applied yet, ascending, and when this node learned each.
    commits: Mutex<VecDeque<(u64, Instant)>>,
}

impl fmt::Debug for Timing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Timing").finish_non_exhaustive()
    }
}

impl Timing {
    pub(crate) fn new(observer: Arc<dyn Observer>) -> Self {
        Self { observer, commits: Mutex::default() }
    }

    pub(crate) fn note_progress(&self, vitals: &Vitals) {
        let mut commits = self.commits.lock();
        let applied = commits.partition_point(|(index, _)| *index <= vitals.applied);
        commits.drain(..applied);

        let known = commits.back().map_or(vitals.applied, |(index, _)| *index);
        if vitals.commit > known && commits.len() < MAX_COMMITS {
            commits.push_back((vitals.commit, Instant::now()));
        }
    }

    /// Reports the proposal that was made at `proposed`, and has just been applied at `index`.
    pub(crate) fn report(&self, index: u64, proposed: Instant) {
        let commits = self.commits.lock();
        let now = Instant::now();
        let covering = commits.partition_point(|(commit, _)| *commit < index);
        let committed = commits.get(covering).map_or(now, |(_, at)| *at);
        drop(commits);

        let times = ProposalTimes::new(index, committed - proposed, now - proposed);
        self.observer.proposal_timed(&times);
    }
}
