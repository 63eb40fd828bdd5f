//! Requests that a cluster at the state machine's level 0 refuses, although etcd accepts them.

use oarlock_kv::{
    Refusal, check_txn as check,
    pb::{TxnRequest, request_op::Request},
};

/// Refuses a transaction that deletes a range without an upper bound, and also puts a key in it. Preview 1 refuses it,
/// while etcd's check treats such a range as empty.
pub(super) fn check_txn(request: &TxnRequest, max_ops: usize) -> Result<(), Refusal> {
    let mut longest = 0;
    let mut deletes_all = false;
    let mut spelled_out = request.clone();
    for_each(&mut spelled_out, &mut |op| match op {
        Request::RequestPut(put) => longest = longest.max(put.key.len()),
        Request::RequestDeleteRange(delete) => deletes_all |= delete.range_end == [0][..],
        _ => {}
    });
    if !deletes_all {
        return Ok(());
    }

    let after_every_put = vec![u8::MAX; longest + 1];
    for_each(&mut spelled_out, &mut |op| match op {
        Request::RequestDeleteRange(delete) if delete.range_end == [0][..] => {
            delete.range_end = after_every_put.clone().into();
        }
        _ => {}
    });
    check(&spelled_out, max_ops)
}

/// Calls `look` for each operation of `txn`, in nested transactions too.
fn for_each(txn: &mut TxnRequest, look: &mut dyn FnMut(&mut Request)) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestTxn(nested)) => for_each(nested, look),
            Some(request) => look(request),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_kv::pb::{DeleteRangeRequest, PutRequest, RequestOp};

    use super::*;

    #[test]
    fn what_is_deleted_up_to_the_end_is_not_put_as_well() {
        let op = |request| RequestOp { request: Some(request) };
        let delete = |key: &'static str| {
            let (key, range_end) = (key.into(), vec![0].into());
            op(Request::RequestDeleteRange(DeleteRangeRequest { key, range_end, prev_kv: false }))
        };
        let put = |key: &'static str| {
            op(Request::RequestPut(PutRequest { key: key.into(), ..Default::default() }))
        };
        let txn = |success| TxnRequest { success, ..Default::default() };
        let nested = |success| op(Request::RequestTxn(txn(success)));

        for (ops, expected) in [
            (vec![delete("b"), put("zz")], Err(Refusal::DuplicateKey)),
            (vec![put("b"), delete("b")], Err(Refusal::DuplicateKey)),
            (vec![delete("b"), nested(vec![put("c")])], Err(Refusal::DuplicateKey)),
            (vec![nested(vec![delete("b")]), put("\u{10ffff}")], Err(Refusal::DuplicateKey)),
            (vec![delete("b"), put("a")], Ok(())),
            (vec![delete("b"), delete("c")], Ok(())),
        ] {
            let request = txn(ops);
            assert_eq!(check(&request, 9), Ok(()), "etcd accepts it: {request:?}");
            assert_eq!(check_txn(&request, 9), expected, "{request:?}");
        }
    }
}
