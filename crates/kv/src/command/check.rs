//! Checks that need no state. They run before a request is proposed, so that an invalid request never reaches the log.
//!
//! They are those of etcd's `server/etcdserver/api/v3rpc/key.go`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Refusal;
use crate::pb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, range_request,
    request_op::Request,
};

/// Checks that a range request is well-formed, which needs no store.
pub fn check_range(request: &RangeRequest) -> Result<(), Refusal> {
    if request.key.is_empty() {
        return Err(Refusal::EmptyKey);
    }
    let order = range_request::SortOrder::try_from(request.sort_order);
    let target = range_request::SortTarget::try_from(request.sort_target);
    if order.is_err() || target.is_err() { Err(Refusal::InvalidSortOption) } else { Ok(()) }
}

/// Checks that a put is well-formed, which needs no store.
pub fn check_put(request: &PutRequest) -> Result<(), Refusal> {
    if request.key.is_empty() {
        Err(Refusal::EmptyKey)
    } else if request.ignore_value && !request.value.is_empty() {
        Err(Refusal::ValueProvided)
    } else if request.ignore_lease && request.lease != 0 {
        Err(Refusal::LeaseProvided)
    } else {
        Ok(())
    }
}

/// Checks that a delete names a key, which needs no store.
pub fn check_delete_range(request: &DeleteRangeRequest) -> Result<(), Refusal> {
    if request.key.is_empty() { Err(Refusal::EmptyKey) } else { Ok(()) }
}

/// Checks a transaction and its operations. No list may have more than `max_ops` elements; for a nested transaction,
/// the limit is reduced by its parent's longest list. No path through the transaction may write a key twice.
pub fn check_txn(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    check_shape(request, max_ops)?;
    writes(&request.success)?;
    writes(&request.failure)?;
    Ok(())
}

fn check_shape(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    let ops = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(left) = max_ops.checked_sub(ops) else { return Err(Refusal::TooManyOps) };
    if request.compare.iter().any(|compare| compare.key.is_empty()) {
        return Err(Refusal::EmptyKey);
    }

    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(range)) => check_range(range)?,
            Some(Request::RequestPut(put)) => check_put(put)?,
            Some(Request::RequestDeleteRange(delete)) => check_delete_range(delete)?,
            Some(Request::RequestTxn(txn)) => check_shape(txn, left)?,
            None => return Err(Refusal::KeyNotFound), // what etcd says
        }
    }
    Ok(())
}

/// The keys that one list of operations may write, on any path through its nested transactions.
#[derive(Default)]
struct Writes {
    puts: BTreeSet<Bytes>,
    deletes: Ranges,
}

impl Writes {
    /// Adds a put. Refuses it if the key is already put or deleted.
    fn put(&mut self, key: Bytes) -> Result<(), Refusal> {
        if self.deletes.contains(&key) {
            return Err(Refusal::DuplicateKey);
        }
        let is_new = self.puts.insert(key);
        if is_new { Ok(()) } else { Err(Refusal::DuplicateKey) }
    }
}

/// A set of keys, as ranges (start and end) that neither overlap nor touch. Nested transactions can hold tens of
/// thousands of ranges, so the check must not take quadratic time.
#[derive(Default)]
struct Ranges(BTreeMap<Bytes, Bytes>);

impl Ranges {
    /// Adds the keys of a request's `key` and `range_end`.
    ///
    /// An end of one zero byte normally means "every key from `key` on". etcd's check compares that end as a key, and
    /// finds an empty range. So a transaction may put a key and delete all keys from some key on.
    fn add(&mut self, key: &Bytes, range_end: &Bytes) {
        let end = match range_end.as_ref() {
            [] => [key, &[0][..]].concat().into(), // the next key there can be
            _ => range_end.clone(),
        };
        if *key < end {
            self.insert(key.clone(), end);
        }
    }

    fn insert(&mut self, mut from: Bytes, mut end: Bytes) {
        // A range that begins at or before the new end, and does not end before the new start, becomes part of the new
        // one.
        while let Some((other_from, other_end)) = self.0.range::<Bytes, _>(..=&end).next_back() {
            if *other_end < from {
                break;
            }
            let other_from = other_from.clone();
            end = end.max(other_end.clone());
            self.0.remove(&other_from);
            from = from.min(other_from);
        }
        self.0.insert(from, end);
    }

    fn contains(&self, key: &Bytes) -> bool {
        self.0.range::<Bytes, _>(..=key).next_back().is_some_and(|(_, end)| key < end)
    }

    fn extend(&mut self, other: Self) {
        for (from, end) in other.0 {
            self.insert(from, end);
        }
    }
}

/// Gathers what `ops` write; two writes of one key are an error unless they are in the two branches of one nested
/// transaction, of which only one is taken.
fn writes(ops: &[RequestOp]) -> Result<Writes, Refusal> {
    let mut all = Writes::default();
    let requests = ops.iter().filter_map(|op| op.request.as_ref());

    for request in requests.clone() {
        if let Request::RequestDeleteRange(delete) = request {
            all.deletes.add(&delete.key, &delete.range_end);
        }
    }

    for request in requests.clone() {
        let Request::RequestTxn(txn) = request else { continue };
        let then = writes(&txn.success)?;
        let otherwise = writes(&txn.failure)?;
        // The branches may write the same keys: only one of them is taken.
        let both: BTreeSet<Bytes> = then.puts.into_iter().chain(otherwise.puts).collect();
        for key in both {
            all.put(key)?;
        }
        all.deletes.extend(then.deletes);
        all.deletes.extend(otherwise.deletes);
    }

    for request in requests {
        if let Request::RequestPut(put) = request {
            all.put(put.key.clone())?;
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    type Range = (Bytes, Bytes);

    /// `checkIntervals` of etcd's `server/etcdserver/api/v3rpc/key.go` in its simplest form: compares every put with
    /// every range.
    fn model(ops: &[RequestOp]) -> Option<(BTreeSet<Bytes>, Vec<Range>)> {
        let requests = || ops.iter().filter_map(|op| op.request.as_ref());
        let is_in =
            |ranges: &[Range], key: &Bytes| ranges.iter().any(|r| r.0 <= *key && *key < r.1);
        let mut puts = BTreeSet::new();
        let mut deletes = Vec::new();

        for request in requests() {
            if let Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, .. }) = request
            {
                let end = if range_end.is_empty() {
                    [key, &[0][..]].concat().into()
                } else {
                    range_end.clone()
                };
                deletes.push((key.clone(), end));
            }
        }

        for request in requests() {
            let Request::RequestTxn(txn) = request else { continue };
            let (then, otherwise) = (model(&txn.success)?, model(&txn.failure)?);
            let both: BTreeSet<_> = then.0.union(&otherwise.0).cloned().collect();
            if both.iter().any(|key| puts.contains(key) || is_in(&deletes, key)) {
                return None;
            }
            puts.extend(both);
            deletes.extend([then.1, otherwise.1].concat());
        }

        for request in requests() {
            let Request::RequestPut(put) = request else { continue };
            if is_in(&deletes, &put.key) || !puts.insert(put.key.clone()) {
                return None;
            }
        }

        Some((puts, deletes))
    }

    fn ops(rng: &mut Rng, depth: usize) -> Vec<RequestOp> {
        let key = |rng: &mut Rng| Bytes::from(vec![rng.u8(0..20)]);
        let op = |rng: &mut Rng| match rng.u8(..if depth > 0 { 6 } else { 4 }) {
            0..2 => Request::RequestPut(PutRequest { key: key(rng), ..Default::default() }),
            2..4 => {
                let range_end = if rng.bool() { Bytes::new() } else { key(rng) };
                Request::RequestDeleteRange(DeleteRangeRequest {
                    key: key(rng),
                    range_end,
                    ..Default::default()
                })
            }
            _ => Request::RequestTxn(TxnRequest {
                success: ops(rng, depth - 1),
                failure: ops(rng, depth - 1),
                ..Default::default()
            }),
        };
        (0..rng.usize(..5)).map(|_| RequestOp { request: Some(op(rng)) }).collect()
    }

    #[test]
    fn keys_written_twice_are_those_that_a_comparison_of_all_pairs_finds() {
        let mut found = [0; 2];
        for seed in 0..4000 {
            let success = ops(&mut Rng::with_seed(seed), 2);
            let expected =
                if model(&success).is_some() { Ok(()) } else { Err(Refusal::DuplicateKey) };
            found[usize::from(expected.is_ok())] += 1;
            let txn = TxnRequest { success, ..Default::default() };
            assert_eq!(check_txn(&txn, 128), expected, "seed {seed}: {txn:?}");
        }
        assert!(found.iter().all(|count| *count > 500), "{found:?}");
    }
}
