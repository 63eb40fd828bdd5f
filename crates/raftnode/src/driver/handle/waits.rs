//! Waits for states of the node.

use std::time::Duration;

use oarlock_core::WaitError;

use super::NodeHandle;
use crate::driver::inbox::input::Data;
use crate::driver::requests::conditions::{Condition, ConditionWaiter};
use crate::waiter::{Pending, pending};

/// # Waiting
impl<R: Send + 'static> NodeHandle<R> {
    /// Resolves with the leader's id when this node knows one.
    pub fn until_leader(&self, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Leader, timeout)
    }

    /// Resolves with the applied index when it has reached `index`.
    pub fn until_applied(&self, index: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Applied(index), timeout)
    }

    /// Resolves with `id` when this node knows that member as a voter. Works on every member, also on the new one.
    ///
    /// After [`WaitError::TimedOut`], look at [`Status::links`](crate::status::Status::links) on either side. It says
    /// whether the member is connected, or why it is refused, for example because its
    /// [`max_levels`](crate::Config::max_levels) is too low.
    pub fn until_voter(&self, id: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::Voter(id), timeout)
    }

    /// Resolves when the log of member `id` holds everything that was committed before this call, and enough for a
    /// promotion. The result is the last index of that log. Call this on the leader, which then accepts the promotion
    /// for as long as it leads and the member answers, however the log grows.
    pub fn until_caught_up(&self, id: u64, timeout: Duration) -> Pending<u64, WaitError> {
        self.until(Condition::CaughtUp { id, index: self.vitals().commit }, timeout)
    }

    pub(super) fn until(&self, condition: Condition, timeout: Duration) -> Pending<u64, WaitError> {
        let (resolver, pending) = pending();
        let deadline = self.shared().after(timeout);
        let waiter = ConditionWaiter { resolver, deadline };
        self.ask_node(Data::Wait { condition, waiter }, pending.by(deadline))
    }

    pub(super) fn ask_node<T>(
        &self,
        request: Data,
        answer: Pending<T, WaitError>,
    ) -> Pending<T, WaitError> {
        match self.shared().inbox.data(request) {
            Ok(()) => answer,
            Err(reason) => {
                Pending::ready(Err(reason.into_error(WaitError::Busy, WaitError::Stopped)))
            }
        }
    }
}
