//! The limit for the keys that a transaction visits while it is applied, which no other command can pass (K8).

use bytes::Bytes;

use crate::{
    Refusal, Shared,
    pb::{RequestOp, TxnRequest, request_op::Request},
    span::Span,
};

/// The keys that a transaction may visit beyond twice those of the store: about half a second.
const EXTRA_VISITS: usize = 10_000_000;

/// The puts of `txn`, and its deletions of ranges, in all branches.
fn count_writes(txn: &TxnRequest) -> (usize, usize) {
    let counts = txn.success.iter().chain(&txn.failure).map(|op| match &op.request {
        Some(Request::RequestPut(_)) => (1, 0),
        Some(Request::RequestDeleteRange(delete)) => (0, usize::from(!delete.range_end.is_empty())),
        Some(Request::RequestTxn(txn)) => count_writes(txn),
        _ => (0, 0),
    });
    counts.fold((0, 0), |sum, more| (sum.0 + more.0, sum.1 + more.1))
}

impl Shared {
    /// Checks, before a transaction that writes is proposed, that it will not block the store for much longer than a
    /// deletion of all keys does. Applying an entry never makes this check.
    ///
    /// # Errors
    /// [`Refusal::TooCostly`], if the ranges that it compares and deletes hold more than twice the store's keys plus
    /// about ten million. Overlapping ranges count each time.
    pub fn check_cost(&self, request: &TxnRequest) -> Result<(), Refusal> {
        // Each deletion of a range may visit the keys that the transaction itself has put.
        let (puts, deletions) = count_writes(request);
        let visits = self.visits(request) + puts * deletions;
        if visits <= EXTRA_VISITS {
            return Ok(());
        }

        let limit = EXTRA_VISITS + 2 * self.with(|store| store.table.order.capacity());
        if visits > limit { Err(Refusal::TooCostly) } else { Ok(()) }
    }

    /// The keys in the ranges that `txn` compares and deletes on its costliest path.
    fn visits(&self, txn: &TxnRequest) -> usize {
        let compared: usize =
            txn.compare.iter().map(|compare| self.width(&compare.key, &compare.range_end)).sum();
        let success = self.branch_visits(&txn.success);
        let failure = self.branch_visits(&txn.failure);
        compared + success.max(failure)
    }

    fn branch_visits(&self, ops: &[RequestOp]) -> usize {
        let visits = ops.iter().map(|op| match &op.request {
            Some(Request::RequestDeleteRange(delete)) => self.width(&delete.key, &delete.range_end),
            Some(Request::RequestTxn(txn)) => self.visits(txn),
            _ => 0,
        });
        visits.sum()
    }

    fn width(&self, key: &Bytes, range_end: &Bytes) -> usize {
        if range_end.is_empty() {
            return 1;
        }
        self.with(|store| store.table.width(&Span::new(key, range_end)))
    }
}
