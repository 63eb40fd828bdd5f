//! Group commit: how long the writer thread waits for more entries before it syncs.
//!
//! When a sync ends, the proposals that it made durable are answered, and most of their callers propose again. The
//! first new proposal would find the disk idle and be synced alone, and all others would wait behind it: two groups
//! would take turns, and each proposal would wait for nearly two syncs. So the next sync starts when as many entries
//! are waiting as there were when the last one ended, whether it covered them or not, or after the maximum delay.
//! `oarlock-wal` does the same for threads that wait for its log; PostgreSQL's `commit_delay` is a fixed time with the
//! same purpose.
//!
//! The maximum delay is a fraction of a sync's duration, so nothing gets slower by more than that fraction, and on a
//! fast disk there is none. It is halved each time callers do not come in time, and reset now and then. A lone caller
//! never waits, nor does a write that other members wait for; the writer recognises those writes.

use std::time::Duration;

/// The maximum delay is the duration of a sync, divided by this.
const SYNC_TIME_DIVISOR: u32 = 8;

/// The upper limit of the delay: callers do not take longer to come back because the disk is slower.
const LONGEST: Duration = Duration::from_millis(20);

/// A shorter delay than this is skipped: putting a thread to sleep and waking it takes nearly as long.
const SHORTEST: Duration = Duration::from_micros(200);

/// Syncs after which the full delay is tried again.
const RESET_AFTER_SYNCS: u32 = 64;

/// The number of halvings after which no delay is left.
const MAX_HALVINGS: u32 = 16;

/// Decides from the last syncs how long the next one waits. It has no clock; the caller passes the durations.
#[derive(Debug, Default)]
pub(super) struct GroupCommit {
    /// The entries that the last sync covered, plus those that arrived during it. The next sync expects as many.
    expected: usize,
    /// How long the last two syncs took, newest first.
    took: [Duration; 2],
    /// How often the maximum delay was halved.
    halved: u32,
    syncs: u32,
}

impl GroupCommit {
    /// How much longer to wait with the next sync, when `waiting` entries are waiting and the last sync ended `since`
    /// ago; `None` to start it now.
    pub(super) fn wait(&self, waiting: usize, since: Duration) -> Option<Duration> {
        if waiting >= self.expected {
            return None;
        }
        self.max_delay().checked_sub(since).filter(|left| !left.is_zero())
    }

    /// Uses the faster of the last two syncs, so that a single slow one does not count.
    fn max_delay(&self) -> Duration {
        let usual = self.took[0].min(self.took[1]);
        let max_delay = (usual / SYNC_TIME_DIVISOR).min(LONGEST) / (1 << self.halved);
        if max_delay < SHORTEST { Duration::ZERO } else { max_delay }
    }

    /// Records that the maximum delay passed before all expected entries arrived.
    pub(super) fn note_timeout(&mut self) {
        self.halved = (self.halved + 1).min(MAX_HALVINGS);
    }

    /// Records a sync of `covered` entries that `took` this long, and during which `behind` more entries arrived.
    pub(super) fn ended(&mut self, covered: usize, behind: usize, took: Duration) {
        if covered >= self.expected {
            self.halved = self.halved.saturating_sub(1);
        }
        self.syncs = self.syncs.wrapping_add(1);
        if self.syncs.is_multiple_of(RESET_AFTER_SYNCS) {
            self.halved = 0;
        }
        self.expected = covered + behind;
        self.took = [took, self.took[0]];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_millis(80);
    const MAX_DELAY: Duration = Duration::from_millis(10);
    const AT_ONCE: Duration = Duration::ZERO;

    /// After some syncs of `covered` entries with `behind` after them.
    fn after(covered: usize, behind: usize, took: Duration) -> GroupCommit {
        let mut commit = GroupCommit::default();
        for _ in 0..3 {
            commit.ended(covered, behind, took);
        }
        commit
    }

    #[test]
    fn a_lone_caller_never_waits() {
        assert_eq!(GroupCommit::default().wait(1, AT_ONCE), None);
        assert_eq!(after(1, 0, SLOW).wait(1, AT_ONCE), None);
    }

    #[test]
    fn those_who_come_back_are_waited_for_until_all_are_there() {
        let commit = after(1, 63, SLOW);
        assert_eq!(
            commit.wait(63, AT_ONCE),
            Some(MAX_DELAY),
            "the one who was synced alone comes back too"
        );
        assert_eq!(commit.wait(64, AT_ONCE), None);
        assert_eq!(commit.wait(63, MAX_DELAY / 2), Some(MAX_DELAY / 2), "since the sync ended");
        assert_eq!(commit.wait(63, MAX_DELAY), None, "and no longer than that");
    }

    #[test]
    fn patience_is_a_share_of_what_a_sync_takes_and_bounded() {
        assert_eq!(after(64, 0, Duration::from_secs(5)).wait(1, AT_ONCE), Some(LONGEST));
        assert_eq!(after(64, 0, SHORTEST * SYNC_TIME_DIVISOR).wait(1, AT_ONCE), Some(SHORTEST));
        assert_eq!(
            after(64, 0, SHORTEST * SYNC_TIME_DIVISOR / 2).wait(1, AT_ONCE),
            None,
            "a fast disk"
        );
    }

    #[test]
    fn one_slow_sync_among_fast_ones_changes_nothing() {
        let mut commit = after(64, 0, Duration::from_micros(100));
        commit.ended(64, 0, SLOW);
        assert_eq!(commit.wait(1, AT_ONCE), None);
        commit.ended(64, 0, SLOW);
        assert_eq!(commit.wait(1, AT_ONCE), Some(MAX_DELAY));
        commit.ended(64, 0, Duration::from_micros(100));
        assert_eq!(commit.wait(1, AT_ONCE), None, "it is fast again");
    }

    #[test]
    fn patience_halves_when_it_was_in_vain_and_is_tried_anew() {
        let mut commit = after(64, 64, SLOW);
        let mut max_delay = MAX_DELAY;
        for _ in 0..4 {
            assert_eq!(commit.wait(64, AT_ONCE), Some(max_delay));
            commit.note_timeout();
            commit.ended(64, 64, SLOW);
            max_delay /= 2;
        }
        for _ in 0..8 {
            commit.note_timeout();
        }
        assert_eq!(commit.wait(64, AT_ONCE), None, "nothing is left of it");
        while !commit.syncs.is_multiple_of(RESET_AFTER_SYNCS) {
            commit.ended(64, 64, SLOW);
        }
        assert_eq!(commit.wait(64, AT_ONCE), Some(MAX_DELAY));
    }

    #[test]
    fn patience_grows_again_when_all_came_back() {
        let mut commit = after(64, 0, SLOW);
        commit.note_timeout();
        commit.ended(60, 4, SLOW);
        assert_eq!(commit.wait(4, AT_ONCE), Some(MAX_DELAY / 2));
        commit.ended(64, 0, SLOW);
        assert_eq!(commit.wait(4, AT_ONCE), Some(MAX_DELAY));
    }
}
