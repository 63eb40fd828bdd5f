//! When a disk counts as slower than those of the peers, and when an apply loop counts as stalled.

use std::time::{Duration, Instant};

/// A disk counts as slow beside another one if it takes this many times as long. Among equal disks a write takes up to
/// twice as long as another, because it waits for the sync in progress and then for its own.
pub(super) const SLOWER_FACTOR: u32 = 3;

/// Measures how long a member takes to make a leader's entries durable, for one entry at a time.
#[derive(Debug, Default)]
pub(super) struct WriteLatency {
    /// The entry that is measured, and when it was written.
    pending: Option<(u64, Instant)>,
    /// The same for the last entry, which is measured next.
    newest: Option<(u64, Instant)>,
    last: Duration,
}

impl WriteLatency {
    /// Updates the measurement: the leader's log ends at `last_index`, and the member holds it up to `durable`. Returns
    /// the latency of the measured entry, if that entry has become durable.
    pub(super) fn follow(
        &mut self,
        now: Instant,
        durable: u64,
        last_index: u64,
    ) -> Option<Duration> {
        let ended = self.pending.take_if(|(index, _)| *index <= durable);
        let took = ended.map(|(_, since)| now.saturating_duration_since(since));
        self.last = took.unwrap_or(self.last);

        self.newest.take_if(|(index, _)| *index != last_index);
        if durable < last_index {
            let newest = *self.newest.get_or_insert((last_index, now));
            self.pending.get_or_insert(newest);
        }
        took
    }

    /// How long the entry that is measured has taken so far.
    pub(super) fn waiting(&self, now: Instant) -> Duration {
        self.pending.map_or(Duration::ZERO, |(_, since)| now.saturating_duration_since(since))
    }

    /// How long the last entry took, or the present one if that is longer.
    pub(super) fn latest(&self, now: Instant) -> Duration {
        self.last.max(self.waiting(now))
    }
}

/// Notices a leader whose disk keeps trailing that of another voter.
#[derive(Debug, Default)]
pub(super) struct Trailing {
    /// When the first of the slow writes in a row ended, and their number.
    run: Option<(Instant, u32)>,
}

impl Trailing {
    /// A write is slow only if it takes this much longer than [`SLOWER_FACTOR`] allows. A smaller difference is not
    /// worth an election, and may come from the scheduler.
    const MARGIN: Duration = Duration::from_millis(10);
    /// A disk is slow after `WRITES` slow writes in a row that span `TIMEOUTS` election timeouts.
    const WRITES: u32 = 4;
    const TIMEOUTS: u32 = 2;

    /// Whether the last write was slow.
    pub(super) const fn is_suspect(&self) -> bool {
        self.run.is_some()
    }

    /// Records a write that took `own` here and `fastest` on another voter. Returns whether the disk is slow; if so,
    /// the count starts again.
    pub(super) fn observe(
        &mut self,
        now: Instant,
        own: Duration,
        fastest: Duration,
        timeout: Duration,
    ) -> bool {
        let (since, writes) = self.run.take().unwrap_or((now, 0));
        if own <= fastest * SLOWER_FACTOR + Self::MARGIN {
            return false;
        }

        let is_slow = writes + 1 >= Self::WRITES && now >= since + timeout * Self::TIMEOUTS;
        self.run = (!is_slow).then_some((since, writes + 1));
        is_slow
    }
}

/// The node thread's last observation of the apply loop.
#[derive(Debug)]
pub(super) struct ApplyWatch {
    steps: u64,
    since: Instant,
    stalled: bool,
}

impl ApplyWatch {
    /// A loop that has made no step yet.
    pub(super) const fn new(now: Instant) -> Self {
        Self { steps: 0, since: now, stalled: false }
    }

    /// Whether a stall was reported, and no step has followed.
    pub(super) const fn is_stalled(&self) -> bool {
        self.stalled
    }

    /// Records the loop's count of steps. Returns whether it has made none for `timeout` although it has work, and this
    /// was not reported.
    pub(super) fn detect_stall(
        &mut self,
        now: Instant,
        busy: bool,
        steps: u64,
        timeout: Duration,
    ) -> bool {
        if !busy || steps != self.steps {
            *self = Self { steps, ..Self::new(now) };
            return false;
        }

        let is_late = now.saturating_duration_since(self.since) > timeout;
        if !is_late || self.stalled {
            return false;
        }
        self.stalled = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(100);

    #[test]
    fn only_many_slow_writes_in_a_row_show_a_slow_disk() {
        let (start, millis) = (Instant::now(), Duration::from_millis);
        // The number of the first write after which the disk counts as slow. The other voter takes 5 ms.
        let first_verdict = |writes: &[u64]| {
            let (mut trailing, mut now) = (Trailing::default(), start);
            writes.iter().position(|took| {
                now += millis(*took);
                trailing.observe(now, millis(*took), millis(5), TIMEOUT)
            })
        };
        assert_eq!(first_verdict(&[50; 9]), Some(4), "two timeouts after the first");
        assert_eq!(first_verdict(&[900; 9]), Some(3), "the fourth");
        assert_eq!(first_verdict(&[25; 99]), None, "about as fast");
        assert_eq!(first_verdict(&[5000, 5000, 5, 5000, 5000, 5]), None, "long syncs now and then");
    }

    #[test]
    fn an_apply_loop_that_makes_no_step_is_reported_once() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut watch = ApplyWatch::new(start);
        assert!(!watch.detect_stall(at(500), false, 0, TIMEOUT), "it has nothing to do");
        assert!(!watch.detect_stall(at(590), true, 0, TIMEOUT), "it has just been given something");
        assert!(watch.detect_stall(at(601), true, 0, TIMEOUT));
        assert!(!watch.detect_stall(at(900), true, 0, TIMEOUT), "this is known");
        assert!(!watch.detect_stall(at(901), true, 1, TIMEOUT), "it goes on");
        assert!(watch.detect_stall(at(1002), true, 1, TIMEOUT), "and stops again");
    }
}
