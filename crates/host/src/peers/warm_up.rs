//! Wakes dormant members a few at a time: after the host's start, and when a link has changed (H26).
//!
//! An election costs each of the group's hosts some dozens of turns. If all groups held elections at once, a group with
//! a caller would queue behind them. So further members are woken only as earlier ones find their leader.

use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Instant;

use oarlock_raftnode::hosted::LivenessInput;
use oarlock_raftnode::membership::quorum;

use super::endpoint::Endpoint;
use super::router::{MAX_VISITS, Router};

/// Filling the window takes at least this many ticks, so that the first turns of its members are spread out.
const TICKS_PER_WINDOW: usize = 16;
/// The maximum number of times that a round restarts. Without a limit, a flapping link would starve the last groups.
const MAX_RESTARTS: u8 = 4;

/// Whether a member has a leader, as of its last pass.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Leadership {
    /// The member has had no pass yet, or the hosts of too many voters are silent.
    Dormant,
    Electing,
    Led,
}

#[derive(Default)]
pub(super) struct AtomicLeadership(AtomicU8);

impl AtomicLeadership {
    pub(super) fn update(&self, input: &LivenessInput<'_>, silent: &[u64]) {
        // The outgoing half of a joint configuration is left out, which can only keep a member awake.
        let voters = input.configuration.voters();
        let absent = silent.iter().filter(|id| voters.contains(id)).count();
        let present = voters.len().saturating_sub(absent);
        let lacks_majority = absent > 0 && !quorum::is_majority(present, voters.len());
        self.set(match input.leader {
            0 if lacks_majority && !input.has_unapplied_change => Leadership::Dormant,
            0 => Leadership::Electing,
            _ => Leadership::Led,
        });
    }

    pub(super) fn is_dormant(&self) -> bool {
        self.is(Leadership::Dormant)
    }

    fn is(&self, leadership: Leadership) -> bool {
        self.0.load(Relaxed) == leadership as u8
    }

    fn set(&self, leadership: Leadership) {
        self.0.store(leadership as u8, Relaxed);
    }
}

impl Endpoint {
    /// Wakes a dormant member ahead of the warm-up, because a caller or a peer needs it.
    pub(crate) fn wake_if_dormant(&self) {
        if self.leadership.is_dormant() {
            self.wake();
        }
    }
}

/// A scan of all groups, called a round.
#[derive(Default)]
pub(super) struct WarmUp {
    /// The next group; `None` between two rounds.
    next: Option<u64>,
    /// Whether another round is due, and how often the current round has restarted.
    is_due: bool,
    restarts: u8,
    /// The members that were woken and have no leader yet, each with the time at which it stops counting towards the
    /// window.
    electing: Vec<(Weak<Endpoint>, Instant)>,
}

impl Router {
    /// Lets [`wake_dormant`](Self::wake_dormant) visit all groups once more.
    pub(crate) fn warm_up(&self) {
        let warm_up = &mut *self.warm_up.lock();
        warm_up.is_due = true;
        if warm_up.next.is_none() {
            warm_up.restarts = 0;
        } else if warm_up.restarts < MAX_RESTARTS {
            warm_up.next = Some(0);
            warm_up.is_due = false;
            warm_up.restarts += 1;
        }
    }

    /// Wakes dormant members while fewer than `window` of them are electing. A member woken now stops counting at
    /// `until`.
    pub(crate) fn wake_dormant(&self, window: usize, now: Instant, until: Instant) {
        let mut warm_up = self.warm_up.lock();
        let WarmUp { next, is_due, electing, .. } = &mut *warm_up;
        electing.retain(|(endpoint, until)| {
            now < *until
                && endpoint
                    .upgrade()
                    .is_some_and(|endpoint| endpoint.leadership.is(Leadership::Electing))
        });

        let Some(first) = next.or_else(|| std::mem::take(is_due).then_some(0)) else { return };
        let most = window.saturating_sub(electing.len()).min(window.div_ceil(TICKS_PER_WINDOW));
        let endpoints = self.endpoints.read();
        let mut rest = endpoints.range(first..).map(|(_, endpoint)| endpoint);
        let dormant =
            rest.by_ref().take(MAX_VISITS).filter(|endpoint| endpoint.leadership.is_dormant());
        let mut woken: Vec<_> = dormant.take(most).cloned().collect();
        *next = rest.next().map(|endpoint| endpoint.group);

        for endpoint in &woken {
            endpoint.leadership.set(Leadership::Electing);
        }
        electing.extend(woken.iter().map(|endpoint| (Arc::downgrade(endpoint), until)));
        drop((endpoints, warm_up));

        (self.batch)(&mut || {
            for endpoint in woken.drain(..) {
                endpoint.wake();
            }
        });
    }
}
