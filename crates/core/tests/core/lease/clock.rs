//! Clocks with the largest drift and the most miscounted ticks that leases allow for.

use std::collections::VecDeque;

/// The allowed drift in percent, and the two speeds in permille that differ by about that much.
pub(crate) const DRIFT: u32 = 10;
pub(crate) const SLOWEST: u64 = 955;
pub(crate) const FASTEST: u64 = 1045;

/// How many ticks too many a member may count within one promise: as many as leases allow for.
const MAX_SURPLUS_TICKS: u64 = 5;
/// The longest promise, in ticks.
const LONGEST_PROMISE_TICKS: u64 = 20;
/// The length of a tick, in microseconds of the member's own clock.
const TICK: u64 = 100_000;
/// The time between two miscounts. It is longer than any promise, so that no promise suffers the same miscount twice.
const MISCOUNT_INTERVAL: u64 = 25 * TICK;

pub(crate) struct Clock {
    speed: u64,
    /// The clock's time, the time of its next tick, and that tick's delay, in microseconds.
    micros: u64,
    due: u64,
    late: u64,
    /// Surplus ticks that the member is about to count.
    extra: u32,
    /// The times until which a promise may contain a late tick, and surplus ticks.
    late_until: u64,
    surplus_until: u64,
    /// For each step within the longest promise: the clock's time, and the ticks counted by then.
    counted: VecDeque<(u64, u64)>,
}

impl Clock {
    pub(crate) fn new(rng: &mut fastrand::Rng, micros: u64) -> Self {
        let due = micros + rng.u64(..TICK);
        Self {
            speed: rng.u64(SLOWEST..=FASTEST),
            micros,
            due,
            late: 0,
            extra: 0,
            late_until: 0,
            surplus_until: 0,
            counted: VecDeque::new(),
        }
    }

    pub(crate) const fn micros(&self) -> u64 {
        self.micros
    }

    pub(crate) const fn set_speed(&mut self, speed: u64) {
        self.speed = speed;
    }

    /// Counts four ticks too many: a late one, one that is made up for, and two after a snapshot. If a tick was late
    /// already, counts only the last two. Further calls do nothing until all promises of this time have ended.
    pub(crate) const fn add_surplus_ticks(&mut self) {
        if self.micros >= self.surplus_until {
            self.extra = if self.micros < self.late_until { 2 } else { 4 };
            self.surplus_until = self.micros + MISCOUNT_INTERVAL;
        }
    }

    /// Whether the next tick is less than a third of a tick away.
    pub(crate) const fn ticks_soon(&self) -> bool {
        self.late == 0 && self.due < self.micros + TICK / 3
    }

    /// Lets `millis` milliseconds pass, and returns the ticks that the member counts. If `calm`, a tick is sometimes
    /// late, and then two are counted at once.
    ///
    /// # Panics
    /// If the ticks exceed the allowance of leases. A stale read would then be the schedule's fault, not the lease's.
    pub(crate) fn advance(&mut self, rng: &mut fastrand::Rng, millis: u64, calm: bool) -> u32 {
        let ticks = self.ticks(rng, millis, calm);
        let total = self.counted.back().map_or(0, |(_, total)| *total) + u64::from(ticks);
        self.counted.push_back((self.micros, total));
        while self.counted.front().is_some_and(|(_, before)| total - before > LONGEST_PROMISE_TICKS)
        {
            self.counted.pop_front();
        }
        for (then, before) in &self.counted {
            let (ticks, whole) = (total - before, (self.micros - then) / TICK);
            assert!(
                ticks <= whole + MAX_SURPLUS_TICKS,
                "{ticks} ticks counted in the time of {whole}"
            );
        }
        ticks
    }

    fn ticks(&mut self, rng: &mut fastrand::Rng, millis: u64, calm: bool) -> u32 {
        self.micros += millis * self.speed;
        let extra = std::mem::take(&mut self.extra);
        if self.micros < self.due + self.late {
            return extra;
        }
        self.late = 0;
        if calm && self.micros >= self.surplus_until && rng.u32(..64) == 0 {
            self.late = rng.u64(..TICK * 19 / 10);
            self.late_until = self.due + MISCOUNT_INTERVAL;
        }
        let ticks = if self.micros >= self.due + TICK { 2 } else { 1 };
        self.due += u64::from(ticks) * TICK;
        ticks + extra
    }
}
