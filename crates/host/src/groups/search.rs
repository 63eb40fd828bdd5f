//! Scans of all groups. They run in jobs, because they take too long for the timer thread.

use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::Pending;
use oarlock_raftnode::hosted::pending;

use super::table::Groups;
use crate::{Error, Machines};

/// A repeated search visits about this many groups per heartbeat interval.
const GROUPS_PER_TICK: usize = 4096;

impl<M: Machines> Groups<M> {
    /// Runs `visit` in a job.
    pub(super) fn search<T: Send + 'static>(
        self: &Arc<Self>,
        visit: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Pending<T, Error> {
        let (resolver, found) = pending();
        let groups = Arc::clone(self);
        self.engine.jobs.short.push(Box::new(move || resolver.resolve(Ok(visit(&groups)))));
        found
    }

    pub(super) fn pause_between_searches(&self) -> Duration {
        let ticks = 1 + self.table.read().len() / GROUPS_PER_TICK;
        self.engine.links.timing.tick.saturating_mul(ticks.try_into().unwrap_or(u32::MAX))
    }
}
