//! The builders of transactions, against a store.

use oarlock_kv::pb::compare::CompareResult::{Equal, Greater, Less, NotEqual};
use oarlock_kv::pb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse, command::Op,
};
use oarlock_kv::{Answer, Reply, Store, check_txn};

fn run(store: &mut Store, txn: TxnRequest) -> TxnResponse {
    check_txn(&txn, 128).expect("well-formed");
    let reply = store.apply(&Op::Txn(txn), Answer::Wanted).expect("applied");
    let Reply::Txn(response) = reply.clone() else { panic!("{reply:?}") };
    assert_eq!(reply.succeeded(), response.succeeded);
    response
}

fn value(store: &Store, key: &'static str) -> Option<String> {
    let read = store.range(&RangeRequest { key: key.into(), ..RangeRequest::default() });
    read.expect("read").kvs.first().map(|kv| String::from_utf8_lossy(&kv.value).into())
}

/// A store in which `k` was created at revision 3, and set to `new` at revision 4.
fn store() -> Store {
    let mut store = Store::default();
    for (key, value) in [("other", ""), ("k", "old"), ("k", "new")] {
        run(&mut store, TxnRequest::when([]).and_then([RequestOp::put(key, value)]));
    }
    store
}

#[test]
fn a_ready_made_transaction_writes_or_else_reads_the_key() {
    for (txn, after) in [
        (TxnRequest::put_if_absent("k", "mine"), Some("new")),
        (TxnRequest::put_if_value("k", "old", "mine"), Some("new")),
        (TxnRequest::put_if_value("k", "new", "mine"), Some("mine")),
        (TxnRequest::put_if_unchanged("k", 0, "mine"), Some("new")),
        (TxnRequest::put_if_unchanged("k", 3, "mine"), Some("new")),
        (TxnRequest::put_if_unchanged("k", 4, "mine"), Some("mine")),
        (TxnRequest::delete_if_unchanged("k", 3), Some("new")),
        (TxnRequest::delete_if_unchanged("k", 4), None),
    ] {
        let mut store = store();
        let response = run(&mut store, txn.clone());
        assert_eq!(value(&store, "k").as_deref(), after, "{txn:?}");
        assert_eq!(response.succeeded, after != Some("new"), "{txn:?}");
        let read = response.first_read().map(|kv| kv.mod_revision);
        assert_eq!(read, (!response.succeeded).then_some(4), "{txn:?}");
    }
}

#[test]
fn a_deleted_key_is_absent_and_has_no_value() {
    for (txn, after) in [
        (TxnRequest::put_if_absent("k", "mine"), Some("mine")),
        (TxnRequest::put_if_unchanged("k", 0, "mine"), Some("mine")),
        (TxnRequest::put_if_unchanged("k", 4, "mine"), None),
        (TxnRequest::put_if_value("k", "", "mine"), None),
    ] {
        let mut store = store();
        run(&mut store, TxnRequest::delete_if_unchanged("k", 4));
        assert_eq!(run(&mut store, txn.clone()).first_read(), None, "{txn:?}");
        assert_eq!(value(&store, "k").as_deref(), after, "{txn:?}");
    }
}

#[test]
fn each_comparison_looks_at_its_own_field() {
    for (compare, holds) in [
        (Compare::version("k", Equal, 2), true),
        (Compare::create_revision("k", Equal, 3), true),
        (Compare::mod_revision("k", Greater, 3), true),
        (Compare::mod_revision("k", Less, 4), false),
        (Compare::lease("k", Equal, 0), true),
        (Compare::lease("k", Less, 1), true),
        (Compare::value("k", Less, "old"), true),
        (Compare::value("missing", NotEqual, "x"), false),
        (Compare::absent("oth"), true),
        (Compare::absent("oth").with_prefix(), false),
        (Compare::absent("l").with_prefix(), true),
        (Compare::mod_revision("", Less, 5).with_prefix(), true),
        (Compare::mod_revision("", Less, 4).with_prefix(), false),
    ] {
        let response = run(&mut store(), TxnRequest::when([compare.clone()]));

        assert_eq!(response.succeeded, holds, "{compare:?}");
    }
}

#[test]
fn branches_grow_in_order_and_take_whole_requests() {
    let put = PutRequest { key: "k".into(), value: "last".into(), ..PutRequest::default() };
    let txn = TxnRequest::when([Compare::absent("free"), Compare::absent("k")])
        .and_then([RequestOp::delete("other")])
        .or_else([put.into(), TxnRequest::put_if_absent("free", "taken").into()])
        .or_else([RequestOp::get("k")]);
    let mut store = store();
    assert_eq!(run(&mut store, txn).first_read().expect("read").value, "last");
    assert_eq!(value(&store, "free").as_deref(), Some("taken"));
    assert!(value(&store, "other").is_some());
}

#[test]
fn success_is_known_also_without_the_answer() {
    let mut store = store();
    let mut succeeds = |op| store.apply(&op, Answer::Unwanted).expect("applied").succeeded();
    assert!(!succeeds(Op::Txn(TxnRequest::put_if_absent("k", ""))));
    assert!(succeeds(Op::Txn(TxnRequest::put_if_absent("free", ""))));
    assert!(succeeds(Op::Put(PutRequest { key: "k".into(), ..PutRequest::default() })));
}
