//! Measures how fast the queue of the append lane to one host drains (H28). That sizes the send budget, and tells an
//! inline snapshot that is delayed from one that is lost.

use std::time::{Duration, Instant};

use super::send_budget::MAX_BYTES;

/// The length of a measurement, and so about the time that a full budget takes to drain from a slow queue.
const PERIOD: Duration = Duration::from_secs(1);
/// The budget of a queue that has stalled.
const MIN_BYTES: usize = 64 << 10;

/// The bytes of all messages that have entered a lane, and of those that have left the transport's queue.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    pub(super) pushed: u64,
    pub(super) drained: u64,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// The totals at the last tick.
    pub(super) totals: Totals,
    /// The start of the current period, and the totals then.
    period: Option<(Instant, Totals)>,
    /// Whether leaders have taken turns in this period.
    had_turns: bool,
    /// The reduced budget; `None` while the link keeps up.
    limit: Option<usize>,
    /// The number of inline snapshots that the host has answered.
    pub(super) answers: u64,
    /// The last time at which the queue was slow, or an inline snapshot was answered.
    pub(super) busy_at: Option<Instant>,
}

impl Backlog {
    /// Returns the budget that suits the link's rate. It shrinks only if a message has waited for a whole period, and
    /// grows as soon as more has drained.
    pub(super) fn tick(&mut self, now: Instant, totals: Totals, has_turns: bool) -> usize {
        self.totals = totals;
        self.had_turns |= has_turns;

        let (start, before) = *self.period.get_or_insert((now, totals));
        let drained = (totals.drained - before.drained).min(MAX_BYTES as u64) as usize;
        self.limit = self.limit.map(|limit| limit.max(drained));

        if now >= start + PERIOD {
            // If bytes from before this period are still queued, the budget shrinks to what the link carries. The full
            // budget returns only when no leader has needed a turn, since a small budget alone keeps the queue short.
            if totals.drained < before.pushed {
                self.limit = Some(drained.max(MIN_BYTES));
            } else if !self.had_turns {
                self.limit = None;
            }
            self.period = Some((now, totals));
            self.had_turns = false;
        }

        if self.limit.is_some() {
            self.busy_at = Some(now);
        }
        self.limit.unwrap_or(MAX_BYTES)
    }
}
