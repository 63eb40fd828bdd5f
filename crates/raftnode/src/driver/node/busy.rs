//! A hosted node whose peers are known to be alive postpones its ticks while entries keep coming (H25).
//!
//! A tick costs as much as a write, and its heartbeats as much again. With many groups, slower writes would mean more
//! ticks for each write, which would make an overload worse.

use std::time::{Duration, Instant};

use oarlock_core::Role;

use super::Node;
use crate::driver::runtime::Work;

/// The most heartbeat intervals between two ticks. Half an election timeout is a limit too.
const MAX_INTERVALS: u32 = 5;
/// The limit between two ticks, in election timeouts, for a leader whose round trips keep exceeding the usual limit.
const MAX_OVERLOADED_TIMEOUTS: u32 = 10;
/// A leader waits for progress this many times as long as its followers have lately taken to answer.
const TIMEOUT_FACTOR: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Flow {
    /// The last index and the commit index at the end of the last pass.
    position: (u64, u64),
    /// Until when the next progress is expected.
    expected: Option<Instant>,
    /// When the followers' positions were published last.
    published: Option<Instant>,
    /// Whether there is a change for the next tick to publish, so that the tick must not be postponed.
    pub(super) awaits_tick: bool,
}

impl Node {
    /// Ticks once. If the tick only came because it could not be postponed further, the node keeps waiting for
    /// progress.
    pub(super) fn tick(&mut self) {
        match self.flow.expected.filter(|until| self.now < *until) {
            Some(until) => {
                self.core.handle_busy_tick();
                self.ticker.keep_postponing(until, self.allowed_intervals());
            }
            None => self.core.handle_tick(),
        }
    }

    fn max_intervals(&self) -> u32 {
        MAX_INTERVALS.min(self.shared.config.election_ticks / 2)
    }

    /// The most intervals between two ticks now. With a fixed limit, overloaded hosts would find a tick due in every
    /// pass, and the answers to its heartbeats would cause the next pass.
    fn allowed_intervals(&self) -> u32 {
        let config = &self.shared.config;
        let usual = self.max_intervals();
        let timeout = self.disks.sustained_round_trip(self.now, TIMEOUT_FACTOR) * TIMEOUT_FACTOR;
        if timeout <= config.heartbeat_interval * usual {
            return usual;
        }

        let needed = timeout.div_duration_f32(config.heartbeat_interval).ceil() as u32;
        needed.min(config.election_ticks.saturating_mul(MAX_OVERLOADED_TIMEOUTS))
    }

    /// Postpones the next tick if the log has made progress. Called at the end of each pass of a node that is awake.
    pub(super) fn postpone_ticks(&mut self) {
        let now = self.now;
        let vitals = self.core.vitals();
        let position = (self.core.log_bounds().1, vitals.commit);
        let has_progress = self.flow.position != position;
        self.flow.position = position;
        if !has_progress && !self.ticker.is_postponed() {
            return;
        }

        let is_steady = self.sleep.is_watched()
            && self.max_intervals() > 1
            && !self.flow.awaits_tick
            && self.shared.config.promise().is_zero() // leases are renewed and counted by ticks
            && self.needs_no_ticks()
            && self.core.is_steady();
        if !is_steady {
            self.flow.expected = None;
            let was_postponed = self.ticker.resume(now);
            if was_postponed {
                self.out.heartbeats.reset();
            }
            return;
        }

        if has_progress {
            let has_uncommitted = position.0 > position.1;
            self.expect_progress(vitals.role, has_uncommitted);
        }

        // A peer that comes back with a shorter log is compared with these positions (M1).
        let interval = self.shared.config.heartbeat_interval;
        if vitals.role == Role::Leader && self.flow.published.is_none_or(|at| now >= at + interval)
        {
            self.flow.published = Some(now);
            self.publish_counters();
        }
    }

    /// Postpones the next tick until further progress is due.
    fn expect_progress(&mut self, role: Role, has_uncommitted: bool) {
        let interval = self.shared.config.heartbeat_interval;
        let intervals = self.allowed_intervals();
        if intervals > self.max_intervals() && self.backlog.is_writing() {
            // Write a deferred commit index now. If it waited for so late a tick, it would count as a stalled write.
            self.shared.runtime.wake(Work::Write);
        }

        let timeout = match role {
            Role::Leader => self.disks.round_trip(self.now) * TIMEOUT_FACTOR,
            // A follower with uncommitted entries expects the new commit index from its leader.
            _ if has_uncommitted => interval * intervals,
            _ => Duration::ZERO,
        };
        let until = self.now + timeout.clamp(interval, interval * intervals);

        self.flow.expected = Some(until);
        self.ticker.postpone(until, intervals);
        self.out.heartbeats.reset(); // the next one is not late (O11)
    }
}
