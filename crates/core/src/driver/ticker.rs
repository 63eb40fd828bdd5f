//! Computes when ticks are due.

use std::time::{Duration, Instant};

/// Turns the monotonic clock into ticks, and never into more of them than intervals have passed: election timeouts and
/// promises are counted in ticks, and must last about as long as configured.
#[derive(Debug)]
pub struct Ticker {
    interval: Duration,
    next: Option<Instant>,
    /// A later time for the next tick.
    postponed: Option<Instant>,
}

impl Ticker {
    /// With an interval of zero it never ticks. Tests use that, and advance the time themselves.
    pub fn new(interval: Duration, now: Instant) -> Self {
        Self { interval, next: (!interval.is_zero()).then_some(now + interval), postponed: None }
    }

    /// When the next tick is due.
    pub const fn next(&self) -> Option<Instant> {
        if self.postponed.is_some() { self.postponed } else { self.next }
    }

    /// Moves the next tick to `until`, but to no more than `intervals` after the last. The ticks in between are
    /// dropped.
    pub fn postpone(&mut self, until: Instant, intervals: u32) {
        self.postponed = self.next.map(|due| {
            let latest = due + self.interval * intervals.saturating_sub(1);
            until.clamp(due, latest)
        });
    }

    /// As [`postpone`](Self::postpone), right after a tick that fired only because a postponement reached its limit. At
    /// least one tick was dropped before that, so the next one may come early.
    pub fn keep_postponing(&mut self, until: Instant, intervals: u32) {
        self.next = self.next.min(Some(until));
        self.postpone(until, intervals);
    }

    /// Takes back a postponement. Returns whether there was one.
    pub fn resume(&mut self, now: Instant) -> bool {
        let was_postponed = self.postponed.take().is_some();
        if was_postponed {
            self.next = self.next.max(Some(now));
        }
        was_postponed
    }

    /// Whether the next tick is postponed.
    pub const fn is_postponed(&self) -> bool {
        self.postponed.is_some()
    }

    /// Whether the interval is zero, so that no tick is ever due.
    pub const fn is_inert(&self) -> bool {
        self.next.is_none()
    }

    /// Returns the number of ticks to run now, and the number of skipped ticks. After a pause at most two ticks run, or
    /// a process that was suspended would start a needless election.
    pub fn take(&mut self, now: Instant) -> (u32, u64) {
        if self.postponed.is_some_and(|until| now < until) {
            return (0, 0);
        }
        self.resume(now);
        let Some(due) = self.next.filter(|due| *due <= now) else { return (0, 0) };

        let missed = (now - due).as_nanos() / self.interval.as_nanos();
        let more = missed.min(1) as u32;
        let last_tick = if missed > 1 { now } else { due + self.interval * more };
        self.next = Some(last_tick + self.interval);

        let skipped = u64::try_from(missed).unwrap_or(u64::MAX) - u64::from(more);
        (1 + more, skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    #[test]
    fn ticks_come_with_the_clock_and_at_most_two_at_a_time() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut ticker = Ticker::new(INTERVAL, start);
        assert_eq!(ticker.take(at(9)), (0, 0));
        assert_eq!(ticker.take(at(14)), (1, 0), "late by a little");
        assert_eq!(ticker.next(), Some(at(20)), "which delays no other");
        assert_eq!(ticker.take(at(35)), (2, 0), "both are due");
        assert_eq!(ticker.next(), Some(at(40)));
        assert_eq!(ticker.take(at(1005)), (2, 95), "the process was stopped");
        assert_eq!(ticker.next(), Some(at(1015)));
    }

    #[test]
    fn a_postponed_tick_comes_alone_and_within_its_bound() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut ticker = Ticker::new(INTERVAL, start);
        ticker.postpone(at(900), 5);
        assert_eq!((ticker.take(at(49)), ticker.take(at(50))), ((0, 0), (1, 0)));
        ticker.postpone(at(55), 5);
        assert_eq!(ticker.next(), Some(at(60)), "never earlier than it was due");
        ticker.postpone(at(95), 5);
        assert!(ticker.resume(at(90)));
        assert_eq!((ticker.take(at(90)), ticker.next()), ((1, 0), Some(at(100))));
        ticker.keep_postponing(at(93), 5);
        assert_eq!(ticker.next(), Some(at(93)));
    }

    #[test]
    fn an_interval_of_zero_never_ticks() {
        let start = Instant::now();
        let mut ticker = Ticker::new(Duration::ZERO, start);
        assert!(ticker.is_inert());
        assert_eq!(ticker.take(start + Duration::from_hours(1)), (0, 0));
    }
}
