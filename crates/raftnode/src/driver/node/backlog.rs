//! The work that the node has given to its writer, its reader and its apply loop, and the limits of that work.

use std::collections::VecDeque;
use std::time::Instant;

use oarlock_core::Config;

/// A follower's log may grow by this many times [`Config::max_apply_backlog`] beyond the applied index, which is a
/// gigabyte by default. A state machine that is further behind is permanently too slow, and a snapshot helps it more.
/// The follower then accepts no entries until half of that is applied.
const UNAPPLIED_LOG: u64 = 16;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// The writes in flight: number, when it was submitted, bytes.
    writes: VecDeque<(u64, Instant, u64)>,
    /// The bytes of these writes.
    unsynced: u64,
    /// The bytes of the entries that the apply loop has been given, and has not applied.
    unapplied: u64,
    /// A host's limit for each of these two sums.
    budget: Option<u64>,
    is_far_behind: bool,
    /// When the read of entries to apply was submitted, if one is in flight.
    pub(super) reading: Option<Instant>,
    /// Whether the apply loop has a snapshot that is not restored yet.
    pub(super) is_restoring: bool,
}

impl Backlog {
    pub(super) fn add_write(&mut self, number: u64, now: Instant, bytes: u64) {
        self.unsynced += bytes;
        self.writes.push_back((number, now, bytes));
    }

    /// Removes the writes up to `number`, which are durable now.
    pub(super) fn end_writes(&mut self, number: u64) {
        while let Some(&(first, _, bytes)) = self.writes.front()
            && first <= number
        {
            self.writes.pop_front();
            self.unsynced -= bytes;
        }
    }

    /// When the oldest write in flight was submitted.
    pub(super) fn oldest_write(&self) -> Option<Instant> {
        self.writes.front().map(|(_, at, _)| *at)
    }

    pub(super) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    pub(super) const fn add_unapplied(&mut self, bytes: u64) {
        self.unapplied += bytes;
    }

    pub(super) const fn note_applied(&mut self, bytes: u64) {
        self.unapplied = self.unapplied.saturating_sub(bytes);
    }

    pub(super) const fn unapplied(&self) -> u64 {
        self.unapplied
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.unsynced + self.unapplied
    }

    pub(super) const fn set_budget(&mut self, bytes: u64) {
        self.budget = Some(bytes);
    }

    pub(super) fn is_sync_behind(&self, settings: &Config) -> bool {
        self.unsynced > settings.max_unsynced_bytes.min(self.budget.unwrap_or(u64::MAX))
    }

    /// Whether the apply backlog exceeds its limit. The apply loop gets whole batches, so the last one may overshoot.
    pub(super) fn is_apply_full(&self, settings: &Config) -> bool {
        self.unapplied > settings.max_apply_backlog.min(self.budget.unwrap_or(u64::MAX))
    }

    /// Whether to drop all messages of peers. Even a message without entries leads to a persist stage, and these pile
    /// up while the disk hangs.
    pub(super) fn is_flooded(&self, settings: &Config) -> bool {
        self.unsynced / 2 > settings.max_unsynced_bytes
    }

    /// Records how many bytes a follower's log has after the applied index.
    pub(super) fn note_unapplied_log(&mut self, log_bytes: u64, settings: &Config) {
        let most = settings.max_apply_backlog.saturating_mul(UNAPPLIED_LOG);
        let limit = if self.is_far_behind { most / 2 } else { most };
        self.is_far_behind = log_bytes > limit;
    }

    /// Whether a follower's log has too many bytes after the applied index. Below that limit, the follower writes
    /// entries that it cannot apply yet, because the leader would keep resending them if they were dropped (B2).
    pub(super) const fn is_far_behind(&self) -> bool {
        self.is_far_behind
    }

    pub(super) fn trim(&mut self) {
        self.writes.shrink_to_fit();
    }
}
