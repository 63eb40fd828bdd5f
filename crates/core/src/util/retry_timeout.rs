//! The time after which a request without an answer is sent again (O54).
//!
//! A late answer usually means that the request is still queued on a slow link, where a copy only makes the queue
//! longer. So all requests to one peer share one timeout, which backs off like TCP's (RFC 6298, sections 3 and 5).

use std::time::Duration;

/// The longest timeout, as a multiple of the base.
const MAX_BACKOFF: u32 = 16;

/// A retransmission timeout with exponential backoff.
#[derive(Clone, Copy, Debug)]
pub struct RetryTimeout {
    base: Duration,
    current: Duration,
}

impl RetryTimeout {
    /// A timeout that begins at `base`, and never falls below it.
    #[must_use]
    pub const fn new(base: Duration) -> Self {
        Self { base, current: base }
    }

    /// The timeout without a backoff.
    #[must_use]
    pub const fn base(&self) -> Duration {
        self.base
    }

    /// How long a request waits for its answer at present.
    #[must_use]
    pub const fn get(&self) -> Duration {
        self.current
    }

    /// The present timeout plus `extra`, up to 16 times the base.
    pub(crate) fn extended_by(&self, extra: Duration) -> Duration {
        self.current.saturating_add(extra).min(self.longest())
    }

    /// Doubles the timeout, up to 16 times the base. Call it once for all requests that time out together.
    pub fn back_off(&mut self) {
        self.set(self.current.saturating_mul(2));
    }

    /// Sets the timeout to twice the round trip of a request that was sent only once. The answer to a repeated request
    /// measures nothing, because it may belong to any copy (Karn's rule).
    pub fn sample(&mut self, round_trip: Duration) {
        self.set(round_trip.saturating_mul(2));
    }

    /// Ends the backoff, as for a new peer.
    pub const fn reset(&mut self) {
        self.current = self.base;
    }

    /// No answer has been awaited for `idle`. That ends the backoff after 16 times the base, and not at once, because
    /// requests whose callers have given up may still be queued.
    pub fn note_idle(&mut self, idle: Duration) {
        if idle >= self.longest() {
            self.reset();
        }
    }

    fn set(&mut self, timeout: Duration) {
        self.current = timeout.clamp(self.base, self.longest());
    }

    const fn longest(&self) -> Duration {
        self.base.saturating_mul(MAX_BACKOFF)
    }
}
