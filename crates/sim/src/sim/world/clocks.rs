//! Time as each member sees it: its clock, its ticks, and pauses in which it does nothing at all.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_core::StateMachine;
use oarlock_core::driver::ticker::Ticker;
use oarlock_core::util::random::Random;

use super::World;
use super::event::{ProcessId, SimEvent};
use crate::sim::case::Fault;

/// Milliseconds between two ticks, by a member's own clock.
const TICK: u64 = 100;

/// Clocks run at most this much too slow or too fast, in percent of the time between two ticks.
const MAX_SKEW: u64 = 25;

/// By how many percent the fastest clock is faster than the slowest: what a cluster with lease reads has to allow for.
pub(super) const DRIFT: u32 = 67;

/// Milliseconds after a pause within which the member handles all events that have waited.
const RESUME_WINDOW: u64 = 10;

pub(super) struct Clocks {
    random: Random,
    /// The origin of all clocks. Only differences matter.
    epoch: Instant,
    clocks: BTreeMap<u64, Clock>,
    pauses: BTreeMap<u64, Pause>,
}

/// A monotonic clock. It goes on while its member restarts.
struct Clock {
    /// Simulated milliseconds in which this clock advances by `TICK`.
    tick: u64,
    /// The clock's reading at `at`, which is in milliseconds since the start of the run.
    shown: Duration,
    at: u64,
    ticker: Ticker,
}

/// A member stands still: as by SIGSTOP, or while its virtual machine is moved.
struct Pause {
    /// Which process of the member stands still.
    start: u64,
    /// The clock's reading after the pause, if the clock stands still as well.
    clock: Option<Duration>,
    /// The events that wait for the member, in order.
    waits: Vec<SimEvent>,
}

impl Clock {
    fn shows(&self, now: u64) -> Duration {
        self.shown + Duration::from_micros((now - self.at) * 1_000 * TICK / self.tick)
    }

    const fn set(&mut self, shown: Duration, now: u64) {
        self.shown = shown;
        self.at = now;
    }
}

impl Clocks {
    pub(super) fn new(random: Random) -> Self {
        let epoch = Instant::now();
        Self { random, epoch, clocks: BTreeMap::new(), pauses: BTreeMap::new() }
    }

    /// What a member's clock shows; 0 before its first start.
    pub(super) fn shows(&self, id: u64, now: u64) -> Duration {
        self.clocks.get(&id).map_or(Duration::ZERO, |clock| clock.shows(now))
    }

    /// The reading of a member's clock as an `Instant`.
    pub(super) fn time(&self, id: u64, now: u64) -> Instant {
        self.epoch + self.shows(id, now)
    }

    /// The milliseconds until a member's clock shows `reading`; at least one.
    pub(super) fn delay_until(&self, id: u64, reading: Duration, now: u64) -> u64 {
        let tick = self.clocks.get(&id).map_or(TICK, |clock| clock.tick);
        let left = reading.saturating_sub(self.shows(id, now));
        (left.as_micros() as u64 * tick).div_ceil(1_000 * TICK).max(1)
    }

    pub(super) fn is_paused(&self, (id, start): ProcessId) -> bool {
        self.pauses.get(&id).is_some_and(|pause| pause.start == start)
    }

    /// Keeps an event for a paused member until the pause ends. Returns any other event.
    pub(super) fn hold(&mut self, pid: Option<ProcessId>, what: SimEvent) -> Option<SimEvent> {
        if let Some(pid) = pid
            && self.is_paused(pid)
            && let Some(pause) = self.pauses.get_mut(&pid.0)
        {
            pause.waits.push(what);
            return None;
        }
        Some(what)
    }
}

impl<M: StateMachine> World<'_, M> {
    /// The clock of a member that starts.
    pub(super) fn start_clock(&mut self, pid: ProcessId) {
        let id = pid.0;
        let now = self.env.trace.now;
        let mut random = Random::new(self.case.seed).named("clock").branch(id);
        let drifts = self.faults.contains(&Fault::Drift);
        let tick = if drifts { random.within(TICK - MAX_SKEW..TICK + MAX_SKEW + 1) } else { TICK };
        let shown = Duration::from_secs(random.within(1..1_000_000));

        let interval = Duration::from_millis(TICK);
        let epoch = self.clocks.epoch;
        let ticker = Ticker::new(interval, epoch + shown);
        let new = Clock { tick, shown, at: now, ticker };
        let clock = self.clocks.clocks.entry(id).or_insert(new);

        // The members start at the same time, and do not tick at the same time.
        let since = Duration::from_millis(self.clocks.random.below(TICK));
        clock.ticker = Ticker::new(interval, epoch + clock.shows(now) - since);
        self.await_tick(pid);
    }

    fn await_tick(&mut self, pid: ProcessId) {
        let Some(clock) = self.clocks.clocks.get(&pid.0) else { return };
        let Some(due) = clock.ticker.next() else { return };
        let delay = self.clocks.delay_until(pid.0, due - self.clocks.epoch, self.env.trace.now);
        self.after(delay, SimEvent::Tick(pid));
    }

    /// A member looks at its clock, as the node thread does: after a pause at most two ticks are made up for.
    pub(super) fn tick(&mut self, pid: ProcessId) {
        if self.pid_of(pid.0) != Some(pid) {
            return;
        }
        let shows = self.clocks.epoch + self.clocks.shows(pid.0, self.env.trace.now);
        let clock = self.clocks.clocks.get_mut(&pid.0);
        let (ticks, _) = clock.map_or((0, 0), |clock| clock.ticker.take(shows));
        if ticks > 0 {
            let config = self.config.clone();
            let stalls = self.act(pid, |node, cx| node.tick(ticks, &config, cx));
            self.outcome.stalls += u64::from(stalls == Some(true));
            self.search_leader(pid);
            self.dial_peers(pid);
            self.raise_levels(pid);
            self.join_missing(pid.0);
        }
        self.await_tick(pid);
        self.cut_power_before_snapshot(pid.0);
    }

    /// A member does nothing for up to ten election timeouts. Then it goes on with its old belief of who leads, and
    /// with all that has arrived meanwhile.
    pub(super) fn pause(&mut self, id: u64, random: &mut Random) {
        let Some((_, start)) = self.pid_of(id).filter(|pid| !self.clocks.is_paused(*pid)) else {
            return;
        };
        self.resume(id); // what has waited for an earlier process

        let longest = random.choice(&[500, 2_000, 10_000]).unwrap_or(500);
        let length = random.within(100..longest);
        // Leases need clocks that go on while others work: `Config::lease_reads` says so.
        let stands = random.coin() && !self.has_leases();
        let clock = stands.then(|| self.clocks.shows(id, self.env.trace.now));

        let and_clock = if stands { ", and so does its clock" } else { "" };
        self.env.trace.log(id, || format!("stands still for {length} ms{and_clock}"));
        self.outcome.pauses += 1;
        self.clocks.pauses.insert(id, Pause { start, clock, waits: Vec::new() });
        self.after(length, SimEvent::Resume(id));
    }

    /// Ends a pause. The waiting events follow within `RESUME_WINDOW`. Those of one sender keep their order. There is
    /// no order between senders, whose threads wake at the same time.
    pub(super) fn resume(&mut self, id: u64) {
        let Some(pause) = self.clocks.pauses.remove(&id) else { return };
        let waits = pause.waits.len();
        self.env.trace.log(id, || format!("goes on; {waits} events have waited"));

        // If it lost power meanwhile, its next process has a clock that runs, and does not answer handshakes with the
        // last one.
        let has_ended = self.pid_of(id) != Some((id, pause.start));
        if !has_ended
            && let Some(shown) = pause.clock
            && let Some(clock) = self.clocks.clocks.get_mut(&id)
        {
            clock.set(shown, self.env.trace.now);
        }

        let delays = self.clocks.random.branch(self.env.trace.now);
        for what in pause.waits {
            if has_ended && matches!(what, SimEvent::HandshakeArrives(_)) {
                continue;
            }
            let delay = delays.branch(what.sender()).below(RESUME_WINDOW);
            self.after(delay, what);
        }
    }

    /// From now on all clocks have the same speed. Without pre-vote, a member with a fast clock and a short log could
    /// otherwise go on to interrupt the only one that can be elected.
    pub(super) fn end_drift(&mut self) {
        let now = self.env.trace.now;
        for clock in self.clocks.clocks.values_mut() {
            clock.set(clock.shows(now), now);
            clock.tick = TICK;
        }
    }

    /// All pauses end.
    pub(super) fn resume_all(&mut self) {
        let paused: Vec<u64> = self.clocks.pauses.keys().copied().collect();
        for id in paused {
            self.resume(id);
        }
    }

    /// A member's clock jumps forwards, by up to a day: as when its virtual machine is restored. With lease reads that
    /// would be more than clocks may differ.
    pub(super) fn jump(&mut self, id: u64, random: &mut Random) {
        let drawn = random.next();
        let longest = [500, 10_000, 86_400_000][random.below(3) as usize];
        let by = Duration::from_millis(drawn % longest);
        if self.has_leases() {
            return;
        }

        let now = self.env.trace.now;
        if let Some(clock) = self.clocks.clocks.get_mut(&id) {
            clock.set(clock.shows(now) + by, now);
            self.env.trace.log(id, || format!("its clock jumps by {by:?}"));
        }
    }

    fn has_leases(&self) -> bool {
        !self.config.promise().is_zero()
    }
}
