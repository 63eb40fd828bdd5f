//! Estimates the size of an answer without building it.

use oarlock_kv::{
    Shared,
    pb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
    },
};

use super::pace::Pace;

/// The memory that a key takes in an answer while it is built, beside key and value, in bytes.
const KEY_OVERHEAD: usize = 96;
/// How many keys are looked at under one lock.
const PIECE: usize = 1000;
/// How many keys a read may look at while other calls wait.
const FEW: usize = 100;

/// The approximate size of the answer to `request` in bytes. It is never much too low.
pub(super) fn range(store: &Shared, request: &RangeRequest) -> usize {
    let mut estimate = Estimate::new(request);
    while !estimate.step(store) {}
    estimate.bytes
}

/// As [`range`], with pauses between the pieces.
pub(super) async fn paced_range(store: &Shared, request: &RangeRequest, pace: &mut Pace) -> usize {
    let mut estimate = Estimate::new(request);
    while !estimate.step(store) {
        pace.after_piece(store).await;
    }
    estimate.bytes
}

/// An estimate of a range in progress.
struct Estimate {
    /// The request for the keys that are not measured yet.
    rest: RangeRequest,
    bytes: usize,
}

impl Estimate {
    fn new(request: &RangeRequest) -> Self {
        // In any other order, the answer is built completely before the limit is applied.
        let is_by_key =
            (request.sort_order(), request.sort_target()) == (SortOrder::Ascend, SortTarget::Key);
        let limit = if request.sort_order == 0 || is_by_key { request.limit.max(0) } else { 0 };
        Self { rest: RangeRequest { limit, ..request.clone() }, bytes: 0 }
    }

    /// Measures the next piece. Returns whether the estimate is complete.
    fn step(&mut self, store: &Shared) -> bool {
        if self.rest.count_only {
            return true;
        }
        // A revision that is not there is refused, which takes no memory.
        let Ok(part) = store.with(|store| store.measure(&self.rest, PIECE)) else { return true };
        self.bytes += part.keys * KEY_OVERHEAD + part.bytes;
        let has_limit = self.rest.limit > 0;
        self.rest.limit -= if has_limit { part.keys as i64 } else { 0 };
        let is_full = has_limit && self.rest.limit == 0;
        let Some(next) = part.next.filter(|_| !is_full) else { return true };
        self.rest.key = next;
        false
    }
}

/// The approximate size of the answer to `request` in bytes. `None` if measuring it would visit more than [`FEW`] keys.
pub(super) fn of_few(store: &Shared, request: &RangeRequest) -> Option<usize> {
    if request.count_only && request.range_end.is_empty() {
        return Some(0);
    }
    if request.sort_order != 0 && request.limit > 0 {
        return None; // a sorted answer is built completely before the limit is applied
    }
    // A revision that is not there is refused, which takes no memory.
    let Ok(part) = store.with(|store| store.measure(request, FEW)) else { return Some(0) };
    part.next.is_none().then_some(part.keys * KEY_OVERHEAD + part.bytes)
}

/// Whether the transaction's answer can only have few keys: those that it names, and no ranges.
pub(super) fn is_short(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).all(|op| match &op.request {
        Some(Request::RequestRange(request)) => request.range_end.is_empty(),
        Some(Request::RequestDeleteRange(request)) => {
            request.range_end.is_empty() || !request.prev_kv
        }
        Some(Request::RequestTxn(_)) => false,
        Some(Request::RequestPut(_)) | None => true,
    })
}

/// The approximate size of the answer to `request` in bytes.
pub(super) fn delete_range(store: &Shared, request: &DeleteRangeRequest) -> usize {
    let DeleteRangeRequest { key, range_end, prev_kv } = request;
    let shown =
        || RangeRequest { key: key.clone(), range_end: range_end.clone(), ..Default::default() };
    if *prev_kv { range(store, &shown()) } else { 0 }
}

/// The approximate size of the answer to `request` in bytes.
pub(super) fn put(store: &Shared, request: &PutRequest) -> usize {
    let previous = || RangeRequest { key: request.key.clone(), ..Default::default() };
    if request.prev_kv { range(store, &previous()) } else { 0 }
}

/// The approximate size of the answer to `request` in bytes, for either branch.
pub(super) fn txn(store: &Shared, request: &TxnRequest) -> usize {
    let branch = |ops: &[_]| ops.iter().map(|op| operation(store, op)).sum::<usize>();
    branch(&request.success).max(branch(&request.failure))
}

fn operation(store: &Shared, op: &RequestOp) -> usize {
    match &op.request {
        Some(Request::RequestRange(request)) => range(store, request),
        Some(Request::RequestPut(request)) => put(store, request),
        Some(Request::RequestDeleteRange(request)) => delete_range(store, request),
        Some(Request::RequestTxn(request)) => txn(store, request),
        None => 0,
    }
}

#[cfg(test)]
mod tests {
    use oarlock_kv::{Answer, Store, pb::command::Op};

    use super::*;

    /// 2500 keys in three pieces, each of 10 bytes with a value of 5.
    #[test]
    fn every_piece_counts_up_to_the_limit() {
        let mut store = Store::default();
        for number in 0..2500 {
            let key = format!("key {number:06}").into();
            let put = PutRequest { key, value: "value".into(), ..Default::default() };
            store.apply(&Op::Put(put), Answer::Unwanted).expect("a put");
        }
        let store = Shared::new(store, 0);
        let all = || RangeRequest { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let one = KEY_OVERHEAD + 15;
        for (request, expected) in [
            (all(), 2500 * one),
            (RangeRequest { limit: 10, sort_order: SortOrder::Ascend.into(), ..all() }, 10 * one),
            (RangeRequest { limit: 1200, ..all() }, 1200 * one),
            (
                RangeRequest { limit: 10, sort_order: SortOrder::Descend.into(), ..all() },
                2500 * one,
            ),
            (RangeRequest { keys_only: true, ..all() }, 2500 * (one - 5)),
            (RangeRequest { count_only: true, ..all() }, 0),
            (RangeRequest { min_mod_revision: 2492, ..all() }, 10 * one),
            (RangeRequest { max_create_revision: 11, limit: 3, ..all() }, 3 * one),
            (RangeRequest { range_end: Default::default(), ..all() }, 0),
        ] {
            assert_eq!(range(&store, &request), expected, "{request:?}");
        }
    }
}
