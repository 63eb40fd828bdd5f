//! [`QuestionLink`]: the state of questions that nodes share because they share their connections.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Instant;

use super::question_allowance::QuestionAllowance;
use super::shared_backoff::SharedBackoff;

/// What the questions of all groups on a host know of the link to one other host.
#[derive(Debug, Default)]
pub struct QuestionLink {
    pub(crate) allowance: QuestionAllowance,
    connections: AtomicU64,
    /// Whether a snapshot has begun since the last connection.
    has_snapshot: AtomicBool,
    pub(crate) backoff: SharedBackoff,
}

impl QuestionLink {
    /// Refills the allowance. Call it regularly while the other host answers heartbeats.
    pub fn note_heard(&self, now: Instant) {
        self.allowance.refill(now);
    }

    /// Notes a new connection to or from the other host, after which waiting questions and lost forwards are repeated
    /// once.
    pub fn note_connection(&self) {
        let is_for_snapshot = self.has_snapshot.swap(false, Relaxed);
        if !is_for_snapshot {
            self.connections.fetch_add(1, Relaxed);
        }
    }

    /// Discounts one connection, because each streamed snapshot has its own. A series of snapshots would otherwise
    /// repeat the questions of all groups without a backoff, just when the link is full. A real reconnection
    /// still counts, since it makes a connection for each lane.
    pub fn note_snapshot(&self) {
        self.has_snapshot.store(true, Relaxed);
    }

    pub(crate) fn connections(&self) -> u64 {
        self.connections.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connections_of_snapshots_are_not_reconnections() {
        let link = QuestionLink::default();
        for _ in 0..10 {
            link.note_snapshot();
            link.note_connection();
        }
        assert_eq!(link.connections(), 0);
        for _ in 0..10 {
            link.note_snapshot(); // the peer is down
        }
        link.note_connection();
        link.note_connection();
        assert_eq!(link.connections(), 1, "both lanes have reconnected");
    }
}
