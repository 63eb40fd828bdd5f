//! Keeps the thread awake for a lone client's next call (S2).
//!
//! Waking a sleeping core can take as long as a whole read. So if one client alone calls again within a short time, as
//! one on the same machine does, the thread polls its sockets for that time before it sleeps.

use std::time::{Duration, Instant};

/// The longest spin.
const LONGEST: Duration = Duration::from_micros(100);
/// So many calls in a row have to follow their predecessor's answer within [`LONGEST`].
const QUICK_CALLS: u8 = 2;
/// A turn that takes this long has lost the core to other work. A sleeping thread would get it back sooner.
const LOST_CORE: Duration = Duration::from_micros(500);
/// After such a turn, the thread does not spin for this many times as long, and at most 0.5 s.
const PAUSE_FACTOR: u32 = 100;

/// Decides whether to spin. It has no clock; the caller passes the time.
#[derive(Debug, Default)]
pub(super) struct Spin {
    /// Since when the task has no write and no round in progress.
    idle_since: Option<Instant>,
    /// The client of the last call, if that came alone.
    client: Option<usize>,
    quick_calls: u8,
    /// When the present turn began.
    turn: Option<Instant>,
    paused_until: Option<Instant>,
}

impl Spin {
    /// Calls have arrived: a single one of `lone_client`, or several.
    pub(super) fn arrived(&mut self, lone_client: Option<usize>, now: Instant) {
        self.end_turn(now);
        let is_quick = self.idle_since.take().is_some_and(|since| now - since < LONGEST);
        let is_same = std::mem::replace(&mut self.client, lone_client) == lone_client;
        let counts = is_quick && is_same && lone_client.is_some();
        self.quick_calls = if counts { self.quick_calls.saturating_add(1) } else { 0 };
    }

    /// Whether to take a [`turn`] now that no call is in progress.
    pub(super) fn is_due(&mut self, now: Instant) -> bool {
        self.end_turn(now);
        let since = *self.idle_since.get_or_insert(now);
        let is_paused = self.paused_until.is_some_and(|until| now < until);
        let is_due = self.quick_calls >= QUICK_CALLS && now - since < LONGEST && !is_paused;
        self.turn = is_due.then_some(now);
        is_due
    }

    fn end_turn(&mut self, now: Instant) {
        if let Some(took) = self.turn.take().map(|turn| now - turn).filter(|it| *it >= LOST_CORE) {
            self.paused_until = Some(now + took.min(10 * LOST_CORE) * PAUSE_FACTOR);
        }
    }
}

/// One turn of the spin: lets the connections poll their sockets, and other threads run.
pub(super) async fn turn() {
    tokio::task::yield_now().await;
    std::thread::yield_now();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_thread_spins_only_for_a_lone_client_that_calls_again_at_once() {
        let (mut spin, mut now) = (Spin::default(), Instant::now());
        // Whether it spins after the answer to a call that arrived after `pause`.
        let mut spins_after = |pause: Duration, client| {
            now += pause;
            assert!(pause < LONGEST || !spin.is_due(now), "the spin has no end");
            spin.arrived(client, now);
            spin.is_due(now)
        };
        let quick = LONGEST / 2;
        for (pause, client) in [(LONGEST, Some(1)), (quick, None), (quick, Some(2))] {
            assert!(!spins_after(pause, client) && !spins_after(quick, Some(1)));
            spins_after(quick, Some(1));
            assert!(spins_after(quick, Some(1)));
        }
        assert!((0..10).all(|client| !spins_after(quick, Some(2 + client % 2))), "two clients");

        assert!((0..3).any(|_| spins_after(quick, Some(1))));
        spins_after(LOST_CORE, Some(1));
        assert!((0..100).all(|_| !spins_after(quick, Some(1))), "others need the core");
        assert!((0..1000).any(|_| spins_after(quick, Some(1))), "the pause has no end");
    }
}
