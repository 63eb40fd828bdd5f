//! Counts work in progress: jobs, turns and snapshots.

use std::sync::Arc;

/// Hands out [`Permit`]s, and counts those that have not been dropped. It never blocks.
#[derive(Default)]
pub(crate) struct Permits(Arc<()>);

/// Counts as one piece of work until it is dropped.
#[must_use]
pub(crate) struct Permit {
    _count: Arc<()>,
}

impl Permits {
    pub(crate) fn acquire(&self) -> Permit {
        Permit { _count: Arc::clone(&self.0) }
    }

    /// Returns a permit, unless `limit` permits are in use.
    pub(crate) fn try_acquire(&self, limit: usize) -> Option<Permit> {
        // Count afterwards, so that two concurrent callers cannot exceed the limit.
        let permit = self.acquire();
        (self.in_use() <= limit).then_some(permit)
    }

    pub(crate) fn in_use(&self) -> usize {
        Arc::strong_count(&self.0) - 1
    }
}
