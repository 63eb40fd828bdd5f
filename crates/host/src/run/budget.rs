//! The host's memory for caches and backlogs (H5).
//!
//! A group may hold as much memory as is still free: the dynamic threshold of Choudhury and Hahne (*Dynamic queue
//! length thresholds for shared-memory packet switches*, 1998). So the largest consumer is refused first. One greedy
//! group gets half of a budget, and `n` of them get `1 / (n + 1)` each. A cache shrinks when others grow, but the
//! backlog of a hung state machine does not. So each group may hold a small backlog even if nothing is free.
//!
//! The threshold costs one atomic sum. Ranking the groups would need a lock in each iteration of their loops.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use oarlock_raftnode::hosted::Memory;

/// A group may always hold a backlog of `MIN_BACKLOG` bytes, or of the budget divided by `MIN_BACKLOG_DIVISOR` if that
/// is less. This is less than the one batch by which each group may exceed its share anyway.
const MIN_BACKLOG: u64 = 64 << 10;
const MIN_BACKLOG_DIVISOR: u64 = 64;

#[derive(Debug)]
pub(crate) struct Budgets {
    limit: Memory,
    cache: AtomicU64,
    backlog: AtomicU64,
}

impl Budgets {
    pub(crate) const fn new(limit: Memory) -> Self {
        Self { limit, cache: AtomicU64::new(0), backlog: AtomicU64::new(0) }
    }

    /// Records that a group's memory has changed from `before` to `now`. Returns how much the group may hold.
    pub(super) fn update(&self, before: Memory, now: Memory) -> Memory {
        let cache = charge(&self.cache, self.limit.cache, now.cache.wrapping_sub(before.cache));
        let backlog =
            charge(&self.backlog, self.limit.backlog, now.backlog.wrapping_sub(before.backlog));
        let floor = MIN_BACKLOG.min(self.limit.backlog / MIN_BACKLOG_DIVISOR);
        Memory::new(cache, backlog.max(floor))
    }

    /// The memory that all groups hold.
    pub(crate) fn held(&self) -> Memory {
        Memory::new(self.cache.load(Relaxed), self.backlog.load(Relaxed))
    }
}

/// Adds `change` to `total`, and returns how much of `limit` is then free. A decrease wraps around.
fn charge(total: &AtomicU64, limit: u64, change: u64) -> u64 {
    let held = if change == 0 { total.load(Relaxed) } else { total.fetch_add(change, Relaxed) };
    limit.saturating_sub(held.wrapping_add(change))
}
