//! [`QuestionLink`]: the state of questions that nodes share because they share their connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use oarlock_core::driver::RetryTimeout;
use parking_lot::Mutex;

use super::question_allowance::QuestionAllowance;

/// What the questions of all groups on a host know of the link to one other host.
#[derive(Debug, Default)]
pub struct QuestionLink {
    pub(crate) allowance: QuestionAllowance,
    connections: AtomicU64,
    /// The timeout of the group that has backed off last, and when. A group that seldom asks would otherwise begin at
    /// the base each time, and many such groups would keep the link full (O54).
    backoff: Mutex<Option<(RetryTimeout, Instant)>>,
}

impl QuestionLink {
    /// Refills the allowance. Call it regularly while the other host answers heartbeats.
    pub fn note_heard(&self, now: Instant) {
        self.allowance.refill(now);
    }

    /// Notes a new connection to or from the other host, after which waiting questions are repeated once.
    pub fn note_connection(&self) {
        self.connections.fetch_add(1, Relaxed);
    }

    pub(crate) fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }

    pub(crate) fn note_backoff(&self, timeout: RetryTimeout, now: Instant) {
        *self.backoff.lock() = Some((timeout, now));
    }

    /// The shortest timeout for any group. It returns to the base when no question has timed out for a while.
    pub(crate) fn min_timeout(&self, now: Instant) -> Option<RetryTimeout> {
        let (mut timeout, since) = (*self.backoff.lock())?;
        timeout.note_idle(now.saturating_duration_since(since));
        Some(timeout)
    }
}
