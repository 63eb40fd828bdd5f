//! The event loop of a node without threads: single iterations, and a stop that never waits.

use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_core::NodeEnd;
use oarlock_wire::Framer;

use super::Node;
use super::event_loop::{LoopState, guard_stop};
use crate::driver::requests::waiters::WaiterTable;
use crate::driver::runtime::{Memory, Work};
use crate::driver::state::NodeState;
use crate::log;

/// The pause between two checks whether the log and the state machine of a stopping node are dropped.
const STOP_POLL: Duration = Duration::from_millis(50);

pub(crate) struct HostedLoop {
    state: LoopState,
    shared: Arc<NodeState>,
    waiters: Arc<dyn WaiterTable>,
    /// Until when a stopping node waits for its log and its state machine.
    stop_deadline: Option<Instant>,
}

impl HostedLoop {
    pub(crate) fn new(node: Node) -> Self {
        let shared = Arc::clone(&node.shared);
        let waiters = Arc::clone(&node.waiters);
        Self { state: LoopState::new(node), shared, waiters, stop_deadline: None }
    }

    /// One iteration. Returns when the next is due; `None` once the node has ended.
    pub(crate) fn pass(&mut self, is_released: impl FnOnce() -> bool) -> Option<Instant> {
        let due = self.state.guarded(|node, arrivals| {
            node.core.limit_appends(|follower| node.shared.runtime.append_allowance(follower));
            node.iterate(arrivals)?;
            node.update_liveness()?;
            let (paused, reading) = node.core.pending_appends();
            node.shared.runtime.pending_appends(&paused, &reading);

            if node.sleep.is_asleep {
                node.trim();
                arrivals.trim();
            } else {
                node.postpone_ticks();
            }

            node.update_budget();
            let is_asleep = node.sleep.is_asleep && !node.ending.is_due();
            node.shared.set_asleep(is_asleep);
            Ok(())
        });

        due.or_else(|| self.continue_stop(is_released))
    }

    /// Takes the next step of the stop. Returns when to call it again; `None` once the node has ended.
    fn continue_stop(&mut self, is_released: impl FnOnce() -> bool) -> Option<Instant> {
        let node = self.state.node.as_mut()?;
        let end = self.state.end.clone()?;
        let shared = &self.shared;
        let now = shared.now();
        let deadline = *self.stop_deadline.get_or_insert_with(|| {
            guard_stop(shared, &*self.waiters, || node.release());
            // As with threads, the node ends before `shutdown` times out (O46).
            shared.after(shared.config.stop_timeout / 4 * 3)
        });

        if !is_released() {
            if now < deadline {
                return Some(deadline.min(now + STOP_POLL));
            }
            let me = shared.own_label();
            log::warn!("the log or the state machine of member {me} hangs, and is left behind");
        }

        let mut node = self.state.node.take()?;
        guard_stop(shared, &*self.waiters, move || node.announce(end));
        None
    }
}

impl Drop for HostedLoop {
    /// Without its owner, the node would never answer its callers (O29).
    fn drop(&mut self) {
        if let Some(mut node) = self.state.node.take() {
            guard_stop(&self.shared, &*self.waiters, move || {
                node.release();
                node.announce(NodeEnd::Stopped);
            });
        }
    }
}

impl Node {
    /// Ticks once. Forwards wait at least as long as those of other groups to the same host, and tell these when they
    /// time out (O54).
    pub(super) fn tick_with_shared_backoff(&mut self) {
        let leader = self.core.vitals().leader;
        let Some(timeout) = self.core.forward_timeout() else { return self.tick() };
        let Some(backoff) = self.shared.runtime.forward_backoff(leader) else { return self.tick() };

        if let Some(shared) = backoff.min_timeout(self.now)
            && shared.get() > timeout.get()
        {
            *timeout = shared;
        }

        let before = timeout.get();
        self.tick();
        if let Some(timeout) = self.core.forward_timeout()
            && timeout.get() > before
        {
            backoff.note(*timeout, self.now);
        }
    }

    /// Stops accepting requests, and lets the writer and the apply loop end.
    fn release(&mut self) {
        self.refuse_callers();
        self.disconnect();
        self.shared.runtime.pending_appends(&[], &[]);
        self.threads.writer.close(Duration::ZERO);
        self.shared.runtime.wake(Work::Write);
        self.shared.runtime.wake(Work::Apply);
    }

    /// Frees the cache of entries, and the buffers that are kept for their capacity.
    fn trim(&mut self) {
        self.core.trim();
        self.held.trim();
        self.callers.reads.trim();
        self.waiters.trim();
        self.shared.inbox.trim();
        self.threads.writer.trim();
        self.backlog.trim();
        self.proposals = Framer::default();
    }

    /// Reports the node's memory use to the runtime, and applies the limits that the runtime returns.
    fn update_budget(&mut self) {
        let backlog = self.backlog.bytes() + self.waiters.bytes() as u64;
        let allowed = self.shared.runtime.budget(Memory::new(self.core.cached_bytes(), backlog));
        self.core.limit_cache(allowed.cache.min(self.settings.tail_cache_bytes));
        self.shared.limit_pending_bytes(allowed.backlog);
        self.backlog.set_budget(allowed.backlog);
    }
}
