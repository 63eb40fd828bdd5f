//! Notices a worker that is stuck in a turn, and times the rounds of the writer.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::permits::{Permit, Permits};

/// Detects stuck workers. Each turn holds a permit of the period in which it began.
#[derive(Default)]
pub(crate) struct Watchdog(Mutex<Periods>);

#[derive(Default)]
struct Periods {
    current: Permits,
    previous: Permits,
    current_ends: Option<Instant>,
}

impl Watchdog {
    /// Begins a turn, which lasts until the returned permit is dropped.
    pub(crate) fn enter(&self) -> Permit {
        self.0.lock().current.acquire()
    }

    /// Returns whether a turn has lasted for a whole period. If none has, begins the next period when that is due.
    pub(crate) fn detect_stall(&self, now: Instant, period: Duration) -> bool {
        let periods = &mut *self.0.lock();
        if periods.current_ends.is_some_and(|ends| now < ends) {
            return false;
        }
        if periods.previous.in_use() > 0 {
            return true;
        }
        std::mem::swap(&mut periods.previous, &mut periods.current);
        periods.current_ends = Some(now + period);
        false
    }
}

/// How long the writer takes for a round.
#[derive(Default)]
pub(crate) struct RoundTimer(Mutex<Rounds>);

#[derive(Default)]
struct Rounds {
    /// When the round in progress began.
    began: Option<Instant>,
    /// The lengths of the last round with a sync, and of the one before.
    last: Duration,
    previous: Duration,
}

impl RoundTimer {
    pub(crate) fn begin(&self, now: Instant) {
        self.0.lock().began = Some(now);
    }

    pub(crate) fn end(&self, now: Instant, has_synced: bool) {
        let rounds = &mut *self.0.lock();
        if let Some(began) = rounds.began.take().filter(|_| has_synced) {
            rounds.previous = rounds.last;
            rounds.last = now.saturating_duration_since(began);
        }
    }

    /// The usual duration of a round: the shorter of the last two, because a single slow round says nothing about the
    /// next.
    pub(crate) fn usual(&self) -> Duration {
        let rounds = self.0.lock();
        rounds.last.min(rounds.previous)
    }

    /// The age of the round in progress, and the length of the last one with a sync.
    pub(crate) fn times(&self, now: Instant) -> (Duration, Duration) {
        let Rounds { began, last, .. } = *self.0.lock();
        (began.map_or(Duration::ZERO, |began| now.saturating_duration_since(began)), last)
    }
}
