//! Detects followers that answer heartbeats but accept no entries.
//!
//! Heartbeats are small and do not wait for a disk. If only large packets to a follower are lost (a wrong MTU), or its
//! disk hangs, the leader stays in office, and without a majority nothing is committed. No other check would report the
//! reason.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::{ProgressState, StateRole};

use super::Core;
use crate::Config;
use crate::effects::Event;

/// The number of election timeouts without an accepted entry after which a follower counts as stuck. One large entry on
/// a slow connection may take several.
const STUCK_AFTER_TIMEOUTS: u32 = 5;

/// A follower that installs a snapshot gets this many times as long.
const INSTALL_FACTOR: u32 = 12;

#[derive(Debug)]
pub(super) struct StuckFollowers {
    /// The length of a tick.
    tick: Duration,
    timeout_ticks: u32,
    followers: BTreeMap<u64, FollowerProgress>,
}

#[derive(Debug, Default)]
struct FollowerProgress {
    /// The highest index known to be durable on the follower.
    matched: u64,
    /// The number of ticks for which it has answered heartbeats, lacked entries and accepted none.
    ticks: u32,
    /// The number of these ticks after which it counts as stuck.
    limit: u32,
}

impl StuckFollowers {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            tick: config.heartbeat_interval,
            timeout_ticks: config.election_ticks.saturating_mul(STUCK_AFTER_TIMEOUTS),
            followers: BTreeMap::new(),
        }
    }

    /// Whether the follower, which now has the log up to `matched`, had less at the last tick.
    pub(super) fn has_advanced(&self, id: u64, matched: u64) -> bool {
        self.followers.get(&id).is_none_or(|before| before.matched < matched)
    }

    /// Whether the ticks are being counted for which the follower has accepted no entries.
    pub(super) fn is_watched(&self, id: u64, matched: u64) -> bool {
        self.followers.get(&id).is_some_and(|before| before.ticks > 0 && before.matched == matched)
    }

    /// Whether any follower was stuck at the last tick.
    pub(super) fn has_any(&self) -> bool {
        self.followers.keys().any(|id| self.since(*id).is_some())
    }

    /// For how long the follower has accepted no entries, if that is too long.
    pub(super) fn since(&self, id: u64) -> Option<Duration> {
        let FollowerProgress { ticks, limit, .. } = *self.followers.get(&id)?;
        (ticks >= limit).then(|| self.tick * ticks)
    }
}

impl Core {
    pub(super) fn tick_stuck(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            self.stuck.followers.clear();
            return;
        }

        let mut before = std::mem::take(&mut self.stuck.followers);
        for (id, progress) in raft.prs().iter().filter(|(id, _)| **id != raft.id) {
            let was_stuck = before.get(id).is_some_and(|watch| watch.ticks >= watch.limit);
            let FollowerProgress { matched, ticks, .. } = before.remove(id).unwrap_or_default();

            // Writing and sending a snapshot may take any time, and failures are reported on their own.
            let lacks = progress.matched < raft.raft_log.last_index()
                && progress.state != ProgressState::Snapshot
                && progress.pending_request_snapshot == 0
                && !self.awaits_snapshot(*id)
                && !self.inflight.awaits_allowance(*id);
            let has_no_progress = lacks && progress.matched == matched;
            let ticks =
                if has_no_progress && self.is_active(*id) { ticks.saturating_add(1) } else { 0 };

            let matched = progress.matched;
            let factor = if self.installs_snapshot(*id, matched) { INSTALL_FACTOR } else { 1 };
            let limit = self.stuck.timeout_ticks.saturating_mul(factor);
            self.stuck.followers.insert(*id, FollowerProgress { matched, ticks, limit });

            let since = self.stuck.since(*id);
            if was_stuck != since.is_some() {
                self.events.push_back(Event::FollowerStuck { id: *id, since });
            }
        }
    }
}
