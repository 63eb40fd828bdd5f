//! Normalizes the order of keys with equal sort values, which etcd leaves open.

use oarlock_kv::pb::{
    KeyValue, RangeRequest, RangeResponse, TxnRequest, TxnResponse, range_request::SortTarget,
    request_op::Request, response_op::Response,
};

/// Sorts keys with equal sort values by key. If the limit cuts through such a group, any of its keys may be missing, so
/// only their sort value is kept.
pub(crate) fn settle(request: &RangeRequest, response: &mut RangeResponse) {
    let target = request.sort_target();
    if target == SortTarget::Key {
        return; // no two are equal
    }
    let by = |kv: &KeyValue| match target {
        SortTarget::Key => KeyValue { key: kv.key.clone(), ..Default::default() },
        SortTarget::Version => KeyValue { version: kv.version, ..Default::default() },
        SortTarget::Create => {
            KeyValue { create_revision: kv.create_revision, ..Default::default() }
        }
        SortTarget::Mod => KeyValue { mod_revision: kv.mod_revision, ..Default::default() },
        SortTarget::Value => KeyValue { value: kv.value.clone(), ..Default::default() },
    };
    for equals in response.kvs.chunk_by_mut(|a, b| by(a) == by(b)) {
        equals.sort_by(|a, b| a.key.cmp(&b.key));
    }
    if let Some(last) = response.kvs.last().map(by).filter(|_| response.more) {
        for kv in response.kvs.iter_mut().filter(|kv| by(kv) == last) {
            *kv = last.clone();
        }
    }
}

/// Does [`settle`] for each read in a transaction.
pub(crate) fn settle_txn(request: &TxnRequest, response: &mut TxnResponse) {
    let ops = if response.succeeded { &request.success } else { &request.failure };
    for (op, answer) in ops.iter().zip(&mut response.responses) {
        match (&op.request, &mut answer.response) {
            (Some(Request::RequestRange(range)), Some(Response::ResponseRange(answer))) => {
                settle(range, answer);
            }
            (Some(Request::RequestTxn(txn)), Some(Response::ResponseTxn(answer))) => {
                settle_txn(txn, answer);
            }
            _ => {}
        }
    }
}
