//! The event loop: the node thread runs it, and callers run single iterations while that thread is parked (O43).

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Instant;

use oarlock_core::{NodeEnd, NodeError};
use parking_lot::{Mutex, MutexGuard};

use super::Node;
use crate::driver::inbox::input::{Control, Data};
use crate::driver::inbox::{Bursts, Caller, EventLoop};
use crate::driver::panicked;
use crate::driver::requests::waiters::WaiterTable;
use crate::driver::state::NodeState;

/// The node with the state of its loop. The thread that holds the lock runs the iteration.
pub(super) struct LoopState {
    /// `None` once the node thread has taken the node to stop it.
    pub(super) node: Option<Node>,
    arrivals: Arrivals,
    /// Set by the iteration after which the node ends. No other follows.
    pub(super) end: Option<NodeEnd>,
}

/// What was taken from the inbox. Both queues are empty between two iterations, and are kept for their capacity.
#[derive(Default)]
pub(super) struct Arrivals {
    control: VecDeque<Control>,
    data: VecDeque<Data>,
    bursts: Bursts,
}

impl Arrivals {
    pub(super) fn trim(&mut self) {
        self.control.shrink_to_fit();
        self.data.shrink_to_fit();
    }
}

impl Node {
    /// Runs until the node ends. A panic, here or in raft-rs, ends the node and not the process.
    pub(crate) fn run(self) {
        let shared = Arc::clone(&self.shared);
        let waiters = Arc::clone(&self.waiters);
        let state = Arc::new(Mutex::new(LoopState::new(self)));
        let least = if shared.config.shared_passes { Caller::User } else { Caller::Own };
        shared.inbox.enable_caller_runs(Arc::downgrade(&state) as Weak<dyn EventLoop>, least);

        let mut state = state.lock();
        let mut wake = state.guarded(|node, _| node.poll());
        while let Some(until) = wake {
            let inbox = &shared.inbox;
            if state.node.as_ref().is_some_and(|node| node.threads.writer.is_inline()) {
                inbox.sleep(until); // no caller-runs, because an iteration may wait for the disk
            } else {
                MutexGuard::unlocked(&mut state, || inbox.park(until));
            }
            inbox.linger(&state.arrivals.bursts);
            wake = state.guarded(Self::iterate);
        }

        let Some(node) = state.node.take() else { return };
        let Some(end) = state.end.clone() else { return };
        drop(state);
        guard_stop(&shared, &*waiters, || node.finish(end));
    }

    /// One iteration: handles everything in the inbox, and the work that is due.
    pub(super) fn iterate(&mut self, arrivals: &mut Arrivals) -> Result<(), NodeError> {
        let Arrivals { control, data, bursts } = arrivals;
        self.now = self.shared.inbox.take(bursts, control, data);
        self.core.set_time(self.now.saturating_duration_since(self.started));

        if self.shared.inbox.is_holding() {
            // Held commands have arrived before a stop or a transfer, which would keep them from being appended.
            let held = data.iter().take_while(|data| matches!(data, Data::Propose { .. })).count();
            self.on_data(data.drain(..held));
        }
        for control in control.drain(..) {
            self.on_control(control)?;
        }
        self.compact_if_disk_full();
        self.on_data(data.drain(..));

        self.on_time(self.now);
        self.poll()
    }
}

impl LoopState {
    pub(super) fn new(node: Node) -> Self {
        Self { node: Some(node), arrivals: Arrivals::default(), end: None }
    }

    /// Calls `work` unless the node is ending. Returns when the next iteration is due; `None` if the node ends.
    pub(super) fn guarded(
        &mut self,
        work: impl FnOnce(&mut Node, &mut Arrivals) -> Result<(), NodeError>,
    ) -> Option<Instant> {
        let node = self.node.as_mut().filter(|_| self.end.is_none())?;
        let worked = catch_unwind(AssertUnwindSafe(|| {
            work(node, &mut self.arrivals)?;
            node.set_wake_conditions();
            Ok::<_, NodeError>(node.next_wake())
        }));

        self.end = match worked {
            Ok(Ok(wake)) if !node.ending.is_due() => return Some(wake),
            Ok(Ok(_)) => node.ending.take(),
            Ok(Err(error)) => Some(NodeEnd::Failed(Arc::new(error))),
            Err(panic) => {
                // raft-rs panics when its storage fails; then the storage error is the reason to report.
                let storage = node.core.take_storage_error().map(|error| Arc::new(error.into()));
                Some(NodeEnd::Failed(storage.unwrap_or_else(|| panicked("oarlock-node", &*panic))))
            }
        };

        // Answers the callers of an iteration that was cut short. Their wakers may panic too.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(std::mem::take(&mut self.arrivals))));
        None
    }
}

/// Runs a step of the stop. If the transport or the observer panics, waiting callers are still answered (O14, O29).
pub(super) fn guard_stop(shared: &NodeState, waiters: &dyn WaiterTable, step: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(step)) {
        waiters.close();
        let end = NodeEnd::Failed(panicked("oarlock-node", &*panic));
        shared.publish(|published| published.end = published.end.take().or(Some(end)));
    }
}

impl EventLoop for Mutex<LoopState> {
    fn run_iteration(&self) -> Option<Instant> {
        let wake = self.try_lock()?.guarded(Node::iterate);
        Some(wake.unwrap_or_else(Instant::now)) // only the node thread stops the node
    }
}
