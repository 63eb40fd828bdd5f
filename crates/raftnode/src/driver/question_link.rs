//! [`QuestionLink`]: the state of questions that nodes share because they share their connections.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use super::question_allowance::QuestionAllowance;
use super::shared_backoff::SharedBackoff;

/// What the questions of all groups on a host know of the link to one other host.
#[derive(Debug, Default)]
pub struct QuestionLink {
    pub(crate) allowance: QuestionAllowance,
    connections: AtomicU64,
    pub(crate) backoff: SharedBackoff,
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
}
