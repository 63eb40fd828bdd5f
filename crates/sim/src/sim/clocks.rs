//! Time as each member sees it: its clock, its ticks, and pauses in which it does nothing at all.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_core::StateMachine;
use oarlock_core::driver::ticker::Ticker;
use oarlock_core::util::random::Random;

use super::faults::Fault;
use super::world::{Life, SimEvent, World};

/// Milliseconds between two ticks, by a member's own clock.
const TICK: u64 = 100;

/// Clocks run at most this much too slow or too fast, in percent of the time between two ticks.
const MAX_SKEW: u64 = 25;

/// By how many percent the fastest clock is faster than the slowest: what a cluster with lease reads has to allow for.
pub(super) const DRIFT: u32 = 67;

/// Milliseconds after a pause within which the member handles all events that have waited.
const RESUME_WINDOW: u64 = 10;

thread_local! {
    /// See [`clock`].
    static SHOWN: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// The time on a simulated member's clock, for state machines and services that measure time. The member is the one
/// whose event this thread handled last.
#[must_use]
pub fn clock() -> Duration {
    SHOWN.get()
}

/// Sets what [`clock`] returns.
pub(super) fn show(shown: Duration) {
    SHOWN.set(shown);
}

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
    /// Which life of the member stands still.
    life: u64,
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
        (self.shown, self.at) = (shown, now);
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

    pub(super) fn is_paused(&self, (id, life): Life) -> bool {
        self.pauses.get(&id).is_some_and(|pause| pause.life == life)
    }

    /// Keeps an event for a paused member until the pause ends. Returns any other event.
    pub(super) fn hold(&mut self, life: Option<Life>, what: SimEvent) -> Option<SimEvent> {
        let paused = life.filter(|life| self.is_paused(*life));
        match paused.and_then(|(id, _)| self.pauses.get_mut(&id)) {
            Some(pause) => pause.waits.push(what),
            None => return Some(what),
        }
        None
    }
}

impl<M: StateMachine> World<'_, M> {
    /// The clock of a member that starts.
    pub(super) fn start_clock(&mut self, life: Life) {
        let (now, id) = (self.trace.now, life.0);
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
        self.await_tick(life);
    }

    fn await_tick(&mut self, life: Life) {
        let Some(clock) = self.clocks.clocks.get(&life.0) else { return };
        let Some(due) = clock.ticker.next() else { return };
        let left = (due - self.clocks.epoch).saturating_sub(clock.shows(self.trace.now));
        let delay = (left.as_micros() as u64 * clock.tick).div_ceil(1_000 * TICK);
        self.after(delay.max(1), SimEvent::Tick(life));
    }

    /// A member looks at its clock, as the node thread does: after a pause at most two ticks are made up for.
    pub(super) fn tick(&mut self, life: Life) {
        if self.life_of(life.0) != Some(life) {
            return;
        }
        let shows = self.clocks.epoch + self.clocks.shows(life.0, self.trace.now);
        let clock = self.clocks.clocks.get_mut(&life.0);
        let (ticks, _) = clock.map_or((0, 0), |clock| clock.ticker.take(shows));
        if ticks > 0 {
            let election_timeout = self.config.election_timeout();
            let stalls = self.act(life, |member, context| {
                if let Some(life) = &mut member.life {
                    life.core.advance_ticks(ticks);
                    life.contacts.count(&life.core);
                    let last_words = life.core.last_words();
                    life.send(member.id, last_words, &member.durable, context);
                }
                let stalls = member.watch_disk(election_timeout, context);
                member.publish();
                member.pump(context);
                stalls
            });
            self.outcome.stalls += u64::from(stalls == Some(true));
            self.tick_features(life);
            self.search_leader(life);
            self.dial_peers(life);
            self.raise_levels(life);
            self.join_missing(life.0);
        }
        self.await_tick(life);
    }

    /// A member does nothing for up to ten election timeouts. Then it goes on with its old belief of who leads, and
    /// with all that has arrived meanwhile.
    pub(super) fn pause(&mut self, id: u64, random: &mut Random) {
        let Some((_, life)) = self.life_of(id).filter(|life| !self.clocks.is_paused(*life)) else {
            return;
        };
        self.resume(id); // what has waited for an earlier life
        let longest = random.choice(&[500, 2_000, 10_000]).unwrap_or(500);
        let length = random.within(100..longest);
        // Leases need clocks that go on while others work: `Config::lease_reads` says so.
        let stands = random.coin() && !self.has_leases();
        let clock = stands.then(|| self.clocks.shows(id, self.trace.now));
        let and_clock = if stands { ", and so does its clock" } else { "" };
        self.trace.log(id, || format!("stands still for {length} ms{and_clock}"));
        self.outcome.pauses += 1;
        self.clocks.pauses.insert(id, Pause { life, clock, waits: Vec::new() });
        self.after(length, SimEvent::Resumes(id));
    }

    /// Ends a pause. The waiting events follow within `RESUME_WINDOW`. Those of one sender keep their order. There is
    /// no order between senders, whose threads wake at the same time.
    pub(super) fn resume(&mut self, id: u64) {
        let Some(pause) = self.clocks.pauses.remove(&id) else { return };
        let waits = pause.waits.len();
        self.trace.log(id, || format!("goes on; {waits} events have waited"));
        // If it lost power meanwhile, its next life has a clock that runs, and does not answer handshakes with the last
        // one.
        let has_ended = self.life_of(id) != Some((id, pause.life));
        let still = pause.clock.filter(|_| !has_ended);
        if let (Some(shown), Some(clock)) = (still, self.clocks.clocks.get_mut(&id)) {
            clock.set(shown, self.trace.now);
        }
        let delays = self.clocks.random.branch(self.trace.now);
        let is_lost = |what: &SimEvent| has_ended && matches!(what, SimEvent::HandshakeArrives(_));
        for what in pause.waits.into_iter().filter(|what| !is_lost(what)) {
            let delay = delays.branch(what.sender()).below(RESUME_WINDOW);
            self.after(delay, what);
        }
    }

    /// From now on all clocks have the same speed. Without pre-vote, a member with a fast clock and a short log could
    /// otherwise go on to interrupt the only one that can be elected.
    pub(super) fn end_drift(&mut self) {
        let now = self.trace.now;
        for clock in self.clocks.clocks.values_mut() {
            clock.set(clock.shows(now), now);
            clock.tick = TICK;
        }
    }

    /// All pauses end.
    pub(super) fn resume_all(&mut self) {
        let paused: Vec<u64> = self.clocks.pauses.keys().copied().collect();
        paused.into_iter().for_each(|id| self.resume(id));
    }

    /// A member's clock jumps forwards, by up to a day: as when its virtual machine is restored. With lease reads that
    /// would be more than clocks may differ.
    pub(super) fn jump(&mut self, id: u64, random: &mut Random) {
        let by = Duration::from_millis(
            random.next() % [500, 10_000, 86_400_000][random.below(3) as usize],
        );
        if self.has_leases() {
            return;
        }
        let now = self.trace.now;
        if let Some(clock) = self.clocks.clocks.get_mut(&id) {
            clock.set(clock.shows(now) + by, now);
            self.trace.log(id, || format!("its clock jumps by {by:?}"));
        }
    }

    fn has_leases(&self) -> bool {
        !self.config.promise().is_zero()
    }
}
