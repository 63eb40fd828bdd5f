//! Waits for states of the node that a task can await, and the node's events.

use std::time::Duration;

use oarlock_core::{Busy, NodeEnd, Status, Subscription, WaitError};

use super::NodeHandle;
use crate::driver::inbox::InboxError;
use crate::driver::inbox::input::{Control, Data};
use crate::driver::requests::conditions::{Condition, ConditionWaiter};
use crate::waiter::{Pending, pending};

impl<R: Send + 'static> NodeHandle<R> {
    /// Subscribes to this node's events: leadership, peers, members and snapshots. The first events describe the
    /// current state, so a subscriber on a leader begins with [`LeadershipGained`](crate::NodeEvent::LeadershipGained).
    #[must_use]
    pub fn subscribe(&self) -> Subscription {
        self.shared().subscribers.subscribe()
    }

    /// Resolves with the leader's id when this node knows one: [`wait_leader`](Self::wait_leader) as a future.
    pub fn until_leader(&self, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Leader, timeout)
    }

    /// Resolves with the applied index when it has reached `index`: [`wait_applied`](Self::wait_applied) as a future.
    pub fn until_applied(&self, index: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Applied(index), timeout)
    }

    /// Resolves with `id` when this node knows that member as a voter. Works on every member, also on the new one.
    ///
    /// After [`WaitError::TimedOut`], look at [`Status::links`](crate::Status::links) on either side. It says whether
    /// the member is connected, or why it is refused, for example because its [`max_levels`](crate::Config::max_levels)
    /// is too low.
    pub fn until_voter(&self, id: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Voter(id), timeout)
    }

    /// Resolves when the log of member `id` holds everything that was committed before this call, and enough for a
    /// promotion. The result is the last index of that log. Call this on the leader, which then accepts the promotion
    /// for as long as it leads and the member answers, however the log grows.
    pub fn until_caught_up(&self, id: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::CaughtUp { id, index: self.vitals().commit }, timeout)
    }

    /// Resolves when the node has ended and its log is closed: [`wait_end`](Self::wait_end) as a future. It has no
    /// deadline.
    pub fn until_end(&self) -> Pending<NodeEnd, WaitError> {
        self.shared().pending_end()
    }

    /// [`status`](Self::status) as a future. Fails if the node has ended.
    pub fn request_status(&self) -> Pending<Status, WaitError> {
        let (resolver, pending) = pending();
        self.ask_node(Data::Status(resolver), pending.by(self.deadline()))
    }

    /// [`shutdown_gracefully`](Self::shutdown_gracefully) as a future. With a `patience` of zero, a leader does not
    /// transfer leadership. After this has resolved, dropping the last handle only joins threads that are ending.
    pub fn request_shutdown(&self, patience: Duration) -> Pending<NodeEnd, WaitError> {
        let transfer_until = (!patience.is_zero()).then(|| self.shared().after(patience));
        self.shared().inbox.control(Control::Stop { transfer_until });
        self.until_end()
            .by(self.shared().after(self.shared().config.stop_timeout.saturating_add(patience)))
    }

    pub(super) fn until(&self, condition: Condition, timeout: Duration) -> Pending<u64, WaitError> {
        let ((resolver, pending), deadline) = (pending(), self.shared().after(timeout));
        self.ask_node(
            Data::Wait { condition, waiter: ConditionWaiter { resolver, deadline } },
            pending.by(deadline),
        )
    }

    pub(super) fn ask_node<T>(
        &self,
        request: Data,
        answer: Pending<T, WaitError>,
    ) -> Pending<T, WaitError> {
        match self.shared().inbox.data(request) {
            Ok(()) => answer,
            Err(InboxError::Full) => Pending::ready(Err(WaitError::Busy(Busy::Requests))),
            Err(InboxError::Closed) => Pending::ready(Err(WaitError::Stopped)),
        }
    }
}
