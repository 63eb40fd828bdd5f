//! Proposals that are made together.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use bytes::Bytes;
use oarlock_core::{Busy, ProposeError};

use super::{NodeHandle, PROPOSAL_BYTES};
use crate::driver::inbox::Caller;
use crate::driver::inbox::input::Data;
use crate::driver::requests::proposal::Proposal;
use crate::driver::requests::results::{Numbered, Results, deliver};
use crate::driver::requests::waiters::Waiter;

/// # Many proposals at once
impl<R: Send + 'static> NodeHandle<R> {
    /// Proposes the data of many callers at once, for front ends that serve many connections in one thread. This takes
    /// one lock and one wake-up for all proposals. The results of a state machine that
    /// [applies in batches](crate::StateMachine::applies_in_batches) are delivered together.
    ///
    /// Each proposal is independent, like one from [`propose`](Self::propose), with the same deadline and the same
    /// errors: some may fail while others succeed. Each has exactly one result, which is delivered to `results` with
    /// the number that you passed with the data. If the node is blocked by its disk, results come late: use a clock of
    /// your own to give up, as with a future.
    ///
    /// Proposals that are in flight together take effect in any order, even those of one call. If the order matters,
    /// put them into one command, or wait for the result of one before you propose the next.
    ///
    /// ```
    /// # use std::{collections::BTreeMap, sync::{Arc, mpsc}};
    /// # use oarlock_raftnode::{Applied, NodeHandle, ProposeError, requests::Results};
    /// type Batch = Vec<(u64, Result<Applied<u64>, ProposeError>)>;
    ///
    /// /// Sends results to the thread that writes to the connections.
    /// struct ToConnections(mpsc::Sender<Batch>);
    ///
    /// impl Results<u64> for ToConnections {
    ///     fn take(&self, results: Batch) {
    ///         let _ = self.0.send(results); // an error means that nobody waits any more
    ///     }
    /// }
    ///
    /// fn serve(node: &NodeHandle<u64>, requests: Vec<(u64, Vec<u8>)>) {
    ///     let (sender, answers) = mpsc::channel();
    ///     let results: Arc<dyn Results<u64>> = Arc::new(ToConnections(sender));
    ///     let mut left = requests.len();
    ///     let proposals = requests.into_iter().map(|(number, data)| (number, data.into()));
    ///     node.propose_many(proposals, &results);
    ///     while left > 0
    ///         && let Ok(batch) = answers.recv()
    ///     {
    ///         left -= batch.len(); // write each to its connection
    ///     }
    /// }
    /// ```
    pub fn propose_many(
        &self,
        proposals: impl IntoIterator<Item = (u64, Bytes)>,
        results: &Arc<dyn Results<R>>,
    ) {
        self.propose_many_by(proposals, results, self.deadline());
    }

    /// As [`propose_many`](Self::propose_many), with this deadline in place of the request timeout.
    pub fn propose_many_by(
        &self,
        proposals: impl IntoIterator<Item = (u64, Bytes)>,
        results: &Arc<dyn Results<R>>,
        deadline: Instant,
    ) {
        let shared = self.shared();
        let max = shared.max_request_bytes.load(Ordering::Relaxed);
        let is_stalled = shared.inline_write.is_stalled(); // the node thread itself hangs in a write (O12)

        let mut refused = Vec::new();
        let mut requests = Vec::new();
        let mut waiters = Vec::new();
        for (number, data) in proposals {
            let numbered = Numbered { number, results: Some(Arc::clone(results)) };
            if data.len() > max {
                refused.push((numbered, Err(ProposeError::TooLarge { bytes: data.len(), max })));
            } else if is_stalled {
                refused.push((numbered, Err(ProposeError::Busy(Busy::DiskStalled))));
            } else {
                let proposal = Proposal::application(shared.next_id(), data);
                let bytes = proposal.len() + PROPOSAL_BYTES;
                waiters.push((proposal.id(), bytes, Waiter::Numbered(numbered)));
                requests.push(Data::Propose { proposal, deadline });
            }
        }

        // Registered first: an answer may come before `Inbox::requests` returns.
        let max_pending = shared.max_pending_bytes();
        let not_registered = self.waiters().register_many(deadline, max_pending, waiters);
        if !not_registered.is_empty() {
            let ids: Vec<_> = not_registered.iter().map(|(id, ..)| *id).collect(); // in ascending order
            requests.retain(|request| match request {
                Data::Propose { proposal, .. } => ids.binary_search(&proposal.id()).is_err(),
                _ => true,
            });
        }

        // Only a lone proposal may run the loop on this thread. Under load, the node thread builds larger batches.
        let (not_taken, reason) = if requests.len() == 1 && self.proposals_pending() == 1 {
            shared.inbox.with_caller_runs(Caller::User, |inbox| inbox.requests(requests))
        } else {
            shared.inbox.requests(requests)
        };

        let error = reason.into_error(ProposeError::Busy, ProposeError::Stopped);
        for (_, waiter, error) in not_registered {
            if let Waiter::Numbered(numbered) = waiter {
                refused.push((numbered, Err(error)));
            }
        }
        for request in not_taken {
            if let Data::Propose { proposal, .. } = request
                && let Some(Waiter::Numbered(numbered)) = self.waiters().take(proposal.id())
            {
                refused.push((numbered, Err(error.clone())));
            }
        }
        deliver(refused);
    }
}
