//! The node thread watches the writer thread and the apply loop for stalls (O12).

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use oarlock_core::Stalled;
use oarlock_core::driver::stall::has_stalled;

use super::Node;
use super::slowness::{SLOWER_FACTOR, Trailing, WriteLatency};
use crate::log;

/// After a leader has handed over because of its slow disk, it is not preferred as a leader for this many election
/// timeouts.
const SLOW_TIMEOUTS: u32 = 60;

/// The latencies of this node's disk and, on a leader, of the other voters' acknowledgements.
#[derive(Debug, Default)]
pub(super) struct DiskWatch {
    /// Whether a stall was reported, and has not ended.
    pub(super) is_stalled: bool,
    own: WriteLatency,
    fastest_voter: WriteLatency,
    /// The last two round trips that did not overlap, and when the later one ended.
    round_trips: Option<([Duration; 2], Instant)>,
    trailing: Trailing,
    /// The best successor, as of the last acknowledgement during which this node's disk was suspected of being slow.
    faster: Option<u64>,
    /// Whether the last write has shown that the disk is slow, and the core does not know yet.
    is_slow: bool,
    /// Until when the core treats this node's disk as slow.
    pub(super) slow_until: Option<Instant>,
}

impl DiskWatch {
    /// How long a leader waits for the first answer to its entries.
    pub(super) fn round_trip(&self, now: Instant) -> Duration {
        self.fastest_voter.latest(now)
    }

    /// The shorter of the last two round trips, which a single delay does not raise. Zero if no entry was acknowledged
    /// for `factor` times as long.
    pub(super) fn sustained_round_trip(&self, now: Instant, factor: u32) -> Duration {
        let Some(([one, other], ended)) = self.round_trips else { return Duration::ZERO };
        let took = one.min(other);
        if now <= ended + took * factor { took } else { Duration::ZERO }
    }

    fn note_round_trip(&mut self, now: Instant, took: Duration) {
        let previous = match self.round_trips {
            Some((_, ended)) if now < ended + took => return,
            Some(([previous, _], _)) => previous,
            None => Duration::ZERO,
        };
        self.round_trips = Some(([took, previous], now));
    }
}

impl Node {
    /// Updates the latencies. Call it when entries are written, and when they may have been acknowledged.
    pub(super) fn measure_disks(&mut self, now: Instant) {
        let core = &self.core;
        let disks = &mut self.disks;
        let Some(matched) = core.best_matched() else {
            disks.own = WriteLatency::default();
            disks.fastest_voter = WriteLatency::default();
            disks.round_trips = None;
            disks.trailing = Trailing::default();
            return;
        };

        if let Some(took) = disks.fastest_voter.follow(now, matched, core.log_bounds().1) {
            disks.note_round_trip(now, took);
            if disks.trailing.is_suspect() {
                disks.faster = core.successor();
            }
        }

        if let Some(took) = disks.own.follow(now, core.durable_index(), core.log_bounds().1) {
            let fastest = disks.round_trip(now);
            let timeout = self.shared.config.election_timeout();
            disks.is_slow |= disks.trailing.observe(now, took, fastest, timeout);
        }
    }

    /// Transfers leadership if this leader's disk is persistently slower than another voter's (O51).
    fn hand_over_if_disk_slow(&mut self, now: Instant, timeout: Duration) {
        if self.disks.is_slow {
            self.disks.is_slow = false;
            self.disks.slow_until = Some(now + timeout * SLOW_TIMEOUTS);
            self.core.handle_slow_disk(self.disks.faster);
            if self.core.is_transferring() {
                log::log!(
                    self.shared.warn_unless_hosted(),
                    "member {} hands its leadership over, because its writes keep taking much longer than those of \
                     another voter: check its disk",
                    self.shared.own_label()
                );
            }
        } else if self.disks.slow_until.is_some_and(|until| now >= until) {
            self.disks.slow_until = None;
            self.core.handle_slow_disk(None);
        }
    }

    /// Whether the other voters are about as slow as this leader's write, which has taken `wait`. A transfer of
    /// leadership would then not help (O49).
    fn is_slow_everywhere(&self, now: Instant, wait: Duration, timeout: Duration) -> bool {
        // On a host, a write of only a commit index waits for the syncs of other groups, and no acknowledgement shows
        // how long those take on other hosts. So only entries count here; the runtime compares the hosts' disks itself.
        let wait =
            if self.sleep.is_watched() { wait.min(self.disks.own.waiting(now)) } else { wait };
        let usual = self.disks.fastest_voter.latest(now) * SLOWER_FACTOR;
        wait <= usual.max(timeout) && self.core.successor().is_some()
    }

    /// Detects stalls. A leader steps down if a write, or a read of entries to apply, takes longer than an election
    /// timeout (O12). If its state machine stalls, it transfers leadership to a voter that has applied more (O45).
    pub(super) fn check_stalls(&mut self, now: Instant) {
        let timeout = self.shared.config.election_timeout();
        if timeout.is_zero() {
            return; // time does not pass by itself
        }

        self.check_disk_stall(now, timeout);
        self.check_apply_stall(now, timeout);
    }

    fn check_disk_stall(&mut self, now: Instant, timeout: Duration) {
        let waits = [self.backlog.oldest_write(), self.backlog.reading];
        let [write, read] = waits.map(|since| Some(now.saturating_duration_since(since?)));
        let stalled = has_stalled([write, read], timeout);
        let was_stalled = std::mem::replace(&mut self.disks.is_stalled, stalled);
        if stalled && !was_stalled {
            self.shared.report_stall(Stalled::Disk, timeout);
        }

        self.measure_disks(now);
        self.hand_over_if_disk_slow(now, timeout);

        let write = write.filter(|wait| stalled && !self.is_slow_everywhere(now, *wait, timeout));
        let gives_way = has_stalled([write, read], timeout);
        if gives_way != self.core.is_disk_stalled() {
            self.core.handle_disk_stall(gives_way);
        }
    }

    fn check_apply_stall(&mut self, now: Instant, timeout: Duration) {
        let steps = self.shared.apply_steps.load(Ordering::Relaxed);
        let restores = self.backlog.is_restoring || self.shared.is_to_be_restored();
        let is_busy = self.backlog.unapplied() > 0 || restores;
        let is_new_stall = self.apply_watch.detect_stall(now, is_busy, steps, timeout);
        if is_new_stall {
            if restores {
                self.shared.report_long_restore(timeout);
            } else {
                self.shared.report_stall(Stalled::Apply, timeout);
            }
        }

        self.core.handle_apply_stall(self.apply_watch.is_stalled());
    }
}
