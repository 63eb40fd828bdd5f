//! Counts the operations on keys, for the metrics.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use oarlock_kv::{
    Reply,
    command::Action,
    pb::{TxnResponse, command::Op, response_op::Response},
};

/// The default of etcd's `--experimental-warning-apply-duration`.
const SLOW_APPLY: Duration = Duration::from_millis(100);

/// Operations that were carried out since the start. Those within a transaction count too.
#[derive(Debug, Default)]
pub(crate) struct OperationCounts {
    pub(crate) ranges: AtomicU64,
    pub(crate) puts: AtomicU64,
    pub(crate) deletes: AtomicU64,
    pub(crate) txns: AtomicU64,
    pub(crate) slow_applies: AtomicU64,
}

impl OperationCounts {
    /// Counts what `apply` does for `action`. A single put is not timed: its work is bounded, and the clock would be a
    /// noticeable part of it.
    pub(super) fn applying<E>(
        &self,
        action: &Action,
        apply: impl FnOnce() -> Result<Reply, E>,
    ) -> Result<Reply, E> {
        let begun = (!matches!(action, Action::Op(Op::Put(_)))).then(Instant::now);
        let outcome = apply();
        if begun.is_some_and(|begun| begun.elapsed() > SLOW_APPLY) {
            increment(&self.slow_applies);
        }

        match &outcome {
            Ok(Reply::Put(_)) => increment(&self.puts),
            Ok(Reply::DeleteRange(_)) => increment(&self.deletes),
            Ok(Reply::Txn(response)) => self.add_txn(response),
            _ => {}
        }
        outcome
    }

    pub(crate) fn add_ranges(&self, ranges: usize) {
        if ranges > 0 {
            self.ranges.fetch_add(ranges as u64, Ordering::Relaxed);
        }
    }

    /// Counts a transaction, and the operations of the branches that it took.
    pub(crate) fn add_txn(&self, txn: &TxnResponse) {
        increment(&self.txns);
        for response in txn.responses.iter().filter_map(|op| op.response.as_ref()) {
            match response {
                Response::ResponseRange(_) => increment(&self.ranges),
                Response::ResponsePut(_) => increment(&self.puts),
                Response::ResponseDeleteRange(_) => increment(&self.deletes),
                Response::ResponseTxn(nested) => self.add_txn(nested),
            }
        }
    }
}

fn increment(count: &AtomicU64) {
    count.fetch_add(1, Ordering::Relaxed);
}
