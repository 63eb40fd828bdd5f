//! etcd's documented behaviour, as tables, at the level of preview 1.

use bytes::Bytes;
use oarlock_kv::{
    Answer, Level, Refusal, Reply, Store, check_put, check_range, check_txn,
    command::{decode, encode},
    pb::{
        Compare, DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
        TxnRequest, TxnResponse,
        command::Op,
        compare::{CompareResult, CompareTarget, TargetUnion},
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
    },
};

/// etcd's default limit of operations in a transaction.
const MAX_TXN_OPS: usize = 128;

/// A store that is given its commands as log entries.
struct Keys(Store);

impl Keys {
    fn new() -> Self {
        Self(Store::new(Level::NoHistory))
    }

    fn apply(&mut self, op: Op) -> Result<Reply, Refusal> {
        let entry = encode(op).expect("not too deep");
        self.0.apply(&decode(entry, Level::NoHistory, 1).expect("a command")?, Answer::Wanted)
    }

    fn put(&mut self, key: &str, value: &str) -> i64 {
        match self.apply(Op::Put(put(key, value))) {
            Ok(Reply::Put(response)) => response.header.expect("always").revision,
            other => panic!("{other:?}"),
        }
    }

    fn txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Refusal> {
        check_txn(&request, MAX_TXN_OPS)?;
        match self.apply(Op::Txn(request))? {
            Reply::Txn(response) => Ok(response),
            other => panic!("{other:?}"),
        }
    }

    fn range(&self, request: &RangeRequest) -> Result<RangeResponse, Refusal> {
        self.0.range(request)
    }

    fn get(&self, key: &str) -> Option<(i64, i64, i64, String)> {
        let response = self.range(&get(key)).expect("latest");
        let kv = response.kvs.first()?;
        let value = String::from_utf8(kv.value.to_vec()).expect("text");
        Some((kv.create_revision, kv.mod_revision, kv.version, value))
    }

    fn revision(&self) -> i64 {
        self.0.revision()
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: bytes(key), value: bytes(value), ..Default::default() }
}

fn get(key: &str) -> RangeRequest {
    RangeRequest { key: bytes(key), ..Default::default() }
}

fn between(key: &str, end: &str) -> RangeRequest {
    RangeRequest { range_end: bytes(end), ..get(key) }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn op_put(key: &str, value: &str) -> RequestOp {
    op(Request::RequestPut(put(key, value)))
}

fn op_delete(key: &str, end: &str) -> RequestOp {
    op(Request::RequestDeleteRange(DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(end),
        prev_kv: false,
    }))
}

fn op_txn(txn: TxnRequest) -> RequestOp {
    op(Request::RequestTxn(txn))
}

fn compare(key: &str, result: CompareResult, union: TargetUnion) -> Compare {
    let target = match union {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    Compare {
        key: bytes(key),
        result: result.into(),
        target: target.into(),
        target_union: Some(union),
        ..Default::default()
    }
}

fn keys(response: &RangeResponse) -> Vec<&str> {
    response.kvs.iter().map(|kv| std::str::from_utf8(&kv.key).expect("text")).collect()
}

/// The keys a, b, c, d, written in the order b, d, a, c and then a again: b has revision 2, d 3, a 4 and 6, c 5.
fn four_keys() -> Keys {
    let mut store = Keys::new();
    for (key, value) in [("b", "2"), ("d", "1"), ("a", "x"), ("c", "3"), ("a", "4")] {
        store.put(key, value);
    }
    store
}

#[test]
fn revisions_begin_at_one_and_each_write_makes_one() {
    let mut store = Keys::new();
    assert_eq!((store.revision(), store.get("k")), (1, None));
    assert_eq!(store.put("k", "v1"), 2);
    assert_eq!(store.put("k", "v2"), 3);
    assert_eq!(store.get("k"), Some((2, 3, 2, "v2".into())));
    let Ok(Reply::DeleteRange(deleted)) = store.apply(Op::DeleteRange(DeleteRangeRequest {
        key: bytes("k"),
        prev_kv: true,
        ..Default::default()
    })) else {
        panic!("a delete is answered as one")
    };
    assert_eq!((deleted.deleted, deleted.header.expect("always").revision), (1, 4));
    assert_eq!(deleted.prev_kvs[0].version, 2);
    assert_eq!(store.put("k", "v3"), 5);
    assert_eq!(store.get("k"), Some((5, 5, 1, "v3".into())), "a key that was deleted begins anew");
}

/// K6. Nothing else may free the history, as while a member replays its log.
#[test]
fn transactions_free_compacted_history_as_fast_as_they_make_it() {
    let mut keys = Keys::new();
    let success: Vec<_> = (0..MAX_TXN_OPS).map(|key| op_put(&key.to_string(), "value")).collect();
    let mut history = Vec::new();
    for _ in 0..20 {
        keys.txn(TxnRequest { success: success.clone(), ..Default::default() }).expect("valid");
        history.push(keys.0.size().history_bytes);
    }
    assert!(history[19] <= history[2], "the history grows: {history:?}");
}

#[test]
fn deleting_nothing_makes_no_revision() {
    let mut store = four_keys();
    let before = store.revision();
    let reply = store
        .apply(Op::DeleteRange(DeleteRangeRequest { key: bytes("zzz"), ..Default::default() }));
    let Ok(Reply::DeleteRange(deleted)) = reply else { panic!("a delete is answered as one") };
    assert_eq!((deleted.deleted, deleted.header.expect("always").revision), (0, before));
    assert_eq!(store.revision(), before);
}

#[test]
fn ranges_are_what_etcd_says() {
    let store = four_keys();
    let cases: [(&str, &str, &[&str]); 8] = [
        ("a", "", &["a"]),
        ("a", "c", &["a", "b"]),
        ("b", "\0", &["b", "c", "d"]),
        ("\0", "\0", &["a", "b", "c", "d"]),
        ("c", "a", &[]),
        ("c", "c", &[]),
        ("e", "\0", &[]),
        ("aa", "bb", &["b"]),
    ];

    for (key, end, expected) in cases {
        let response = store.range(&between(key, end)).expect("latest");
        assert_eq!(
            (keys(&response).as_slice(), response.count),
            (expected, expected.len() as i64),
            "[{key:?}, {end:?})"
        );
        assert!(!response.more);
    }
}

#[test]
fn limit_counts_on_and_says_that_there_is_more() {
    let store = four_keys();
    for (limit, expected, more) in
        [(0, 4, false), (1, 1, true), (3, 3, true), (4, 4, false), (9, 4, false), (-1, 4, false)]
    {
        let response = store.range(&RangeRequest { limit, ..between("a", "\0") }).expect("latest");
        assert_eq!(
            (response.kvs.len(), response.more, response.count),
            (expected, more, 4),
            "limit {limit}"
        );
    }
}

#[test]
fn answers_are_sorted_before_they_are_cut() {
    let store = four_keys();
    let cases: [(SortTarget, SortOrder, i64, &[&str]); 7] = [
        (SortTarget::Key, SortOrder::Descend, 0, &["d", "c", "b", "a"]),
        (SortTarget::Key, SortOrder::Descend, 1, &["d"]),
        (SortTarget::Version, SortOrder::Descend, 1, &["a"]),
        (SortTarget::Create, SortOrder::Ascend, 2, &["b", "d"]),
        (SortTarget::Mod, SortOrder::Ascend, 0, &["b", "d", "c", "a"]),
        (SortTarget::Mod, SortOrder::None, 0, &["b", "d", "c", "a"]),
        (SortTarget::Value, SortOrder::Ascend, 3, &["d", "b", "c"]),
    ];

    for (target, order, limit, expected) in cases {
        let request = RangeRequest {
            sort_target: target.into(),
            sort_order: order.into(),
            limit,
            ..between("a", "\0")
        };
        assert_eq!(
            keys(&store.range(&request).expect("latest")),
            expected,
            "{target:?} {order:?} {limit}"
        );
    }
}

#[test]
fn revision_filters_prune_the_keys_and_not_the_count() {
    let store = four_keys();
    let all = || between("a", "\0");
    let cases: [(RangeRequest, &[&str]); 5] = [
        (RangeRequest { min_mod_revision: 5, ..all() }, &["a", "c"]),
        (RangeRequest { max_mod_revision: 3, ..all() }, &["b", "d"]),
        (RangeRequest { min_create_revision: 4, ..all() }, &["a", "c"]),
        (RangeRequest { max_create_revision: 4, ..all() }, &["a", "b", "d"]),
        (RangeRequest { min_mod_revision: 3, limit: 2, ..all() }, &["a", "c"]),
    ];
    for (request, expected) in cases {
        let response = store.range(&request).expect("latest");
        assert_eq!((keys(&response).as_slice(), response.count), (expected, 4), "{request:?}");
    }
}

#[test]
fn keys_only_and_count_only_leave_out_what_they_say() {
    let store = four_keys();
    let response =
        store.range(&RangeRequest { keys_only: true, ..between("a", "\0") }).expect("latest");
    for kv in &response.kvs {
        assert!(kv.value.is_empty(), "{kv:?}");
        assert!(kv.mod_revision > 0, "{kv:?}");
    }
    assert_eq!(response.kvs.len(), 4);
    let response = store
        .range(&RangeRequest { count_only: true, limit: 1, ..between("a", "\0") })
        .expect("latest");
    assert_eq!((response.count, response.kvs.len(), response.more), (4, 0, false));
}

#[test]
fn past_is_compacted_and_future_is_future() {
    let store = four_keys();
    let at = |revision| {
        store.range(&RangeRequest { revision, ..get("a") }).map(|response| response.count)
    };
    assert_eq!(at(5), Err(Refusal::Compacted));
    assert_eq!(at(6), Ok(1));
    assert_eq!(at(7), Err(Refusal::FutureRevision));
    assert_eq!(at(-3), Ok(1), "as in etcd, nothing above 0 means the latest");
}

#[test]
fn put_options_do_what_etcd_says() {
    let mut store = four_keys();
    let missing = PutRequest { ignore_value: true, ..put("new", "") };
    assert_eq!(store.apply(Op::Put(missing)), Err(Refusal::KeyNotFound));
    assert_eq!(
        store.apply(Op::Put(PutRequest { ignore_lease: true, ..put("new", "v") })),
        Err(Refusal::KeyNotFound)
    );
    assert_eq!(
        store.apply(Op::Put(PutRequest { lease: 7, ..put("a", "v") })),
        Err(Refusal::LeaseNotFound)
    );
    assert_eq!(store.revision(), 6, "what is refused makes no revision");

    let Ok(Reply::Put(response)) =
        store.apply(Op::Put(PutRequest { prev_kv: true, ignore_value: true, ..put("a", "") }))
    else {
        panic!("a put is answered as one")
    };
    assert_eq!(response.prev_kv.map(|kv| (kv.value, kv.version)), Some((bytes("4"), 2)));
    assert_eq!(store.get("a"), Some((4, 7, 3, "4".into())));
}

#[test]
fn requests_without_sense_never_reach_the_log() {
    assert_eq!(check_put(&put("", "v")), Err(Refusal::EmptyKey));
    assert_eq!(
        check_put(&PutRequest { ignore_value: true, ..put("k", "v") }),
        Err(Refusal::ValueProvided)
    );
    assert_eq!(
        check_put(&PutRequest { ignore_lease: true, lease: 1, ..put("k", "v") }),
        Err(Refusal::LeaseProvided)
    );

    assert_eq!(check_range(&get("")), Err(Refusal::EmptyKey));
    assert_eq!(
        check_range(&RangeRequest { sort_order: 9, ..get("k") }),
        Err(Refusal::InvalidSortOption)
    );

    let many = |count: usize| TxnRequest {
        success: (0..count).map(|number| op_put(&number.to_string(), "")).collect(),
        ..Default::default()
    };
    assert_eq!(check_txn(&many(MAX_TXN_OPS), MAX_TXN_OPS), Ok(()));
    assert_eq!(check_txn(&many(MAX_TXN_OPS + 1), MAX_TXN_OPS), Err(Refusal::TooManyOps));
    let nested = TxnRequest { success: vec![op_txn(many(MAX_TXN_OPS))], ..Default::default() };
    assert_eq!(
        check_txn(&nested, MAX_TXN_OPS),
        Err(Refusal::TooManyOps),
        "children share what the parent leaves"
    );

    let empty = TxnRequest { failure: vec![RequestOp::default()], ..Default::default() };
    assert_eq!(check_txn(&empty, MAX_TXN_OPS), Err(Refusal::KeyNotFound));
}

#[test]
fn no_key_is_written_twice_on_any_path() {
    let txn = |success: Vec<RequestOp>, failure: Vec<RequestOp>| TxnRequest {
        success,
        failure,
        ..Default::default()
    };
    let twice = Err(Refusal::DuplicateKey);
    let cases = [
        (txn(vec![op_put("a", "1"), op_put("a", "2")], vec![]), twice),
        (txn(vec![op_put("a", "1")], vec![op_put("a", "2")]), Ok(())),
        (txn(vec![op_put("a", "1"), op_delete("a", "")], vec![]), twice),
        (txn(vec![op_delete("a", "c"), op_put("b", "1")], vec![]), twice),
        (txn(vec![op_delete("a", "c"), op_put("c", "1")], vec![]), Ok(())),
        (txn(vec![op_delete("a", "\0"), op_put("zz", "1")], vec![]), Ok(())), // etcd takes the range for an empty one
        (txn(vec![op_delete("a", ""), op_delete("a", "")], vec![]), Ok(())),
        (txn(vec![op_put("a", "1"), op_txn(txn(vec![op_put("a", "2")], vec![]))], vec![]), twice),
        (txn(vec![op_txn(txn(vec![op_put("a", "1")], vec![op_put("a", "2")]))], vec![]), Ok(())),
        (
            txn(
                vec![
                    op_txn(txn(vec![op_put("a", "1")], vec![])),
                    op_txn(txn(vec![], vec![op_put("a", "2")])),
                ],
                vec![],
            ),
            twice,
        ),
        (txn(vec![op_delete("a", ""), op_txn(txn(vec![], vec![op_put("a", "2")]))], vec![]), twice),
        (txn(vec![op_txn(txn(vec![op_delete("a", "")], vec![])), op_put("a", "1")], vec![]), twice),
    ];

    for (request, expected) in cases {
        assert_eq!(check_txn(&request, MAX_TXN_OPS), expected, "{request:?}");
    }
}

#[test]
fn comparisons_hold_as_etcd_says() {
    use CompareResult::{Equal, Greater, Less, NotEqual};
    let store = four_keys(); // a: create 4, mod 6, version 2, value "4"
    let cases = [
        (compare("a", Equal, TargetUnion::Version(2)), true),
        (compare("a", Greater, TargetUnion::CreateRevision(3)), true),
        (compare("a", Less, TargetUnion::ModRevision(6)), false),
        (compare("a", NotEqual, TargetUnion::Value(bytes("4"))), false),
        (compare("a", Equal, TargetUnion::Lease(0)), true),
        (compare("none", Equal, TargetUnion::Version(0)), true),
        (compare("none", Equal, TargetUnion::CreateRevision(0)), true),
        (compare("none", NotEqual, TargetUnion::Value(bytes("x"))), false),
        (
            Compare { target_union: None, ..compare("none", Equal, TargetUnion::ModRevision(0)) },
            true,
        ),
        (
            Compare { range_end: bytes("\0"), ..compare("a", Greater, TargetUnion::Version(0)) },
            true,
        ),
        (Compare { range_end: bytes("\0"), ..compare("a", Equal, TargetUnion::Version(1)) }, false),
    ];

    for (condition, expected) in cases {
        let request = TxnRequest { compare: vec![condition], ..Default::default() };
        let response = store.0.read_txn(&request).expect("no operations");
        assert_eq!(response.succeeded, expected, "{request:?}");
    }
}

#[test]
fn a_transaction_is_one_revision_and_sees_its_own_writes() {
    let mut store = four_keys();
    let request = TxnRequest {
        compare: vec![compare("a", CompareResult::Equal, TargetUnion::Version(2))],
        success: vec![
            op(Request::RequestRange(get("e"))),
            op_put("e", "5"),
            op(Request::RequestRange(get("e"))),
            op(Request::RequestRange(RangeRequest { revision: 6, ..get("e") })),
            op_delete("b", ""),
            op_txn(TxnRequest {
                // Compares with the state before the whole transaction, which has no e.
                compare: vec![compare("e", CompareResult::Equal, TargetUnion::Version(0))],
                success: vec![op_put("f", "6")],
                failure: vec![op_put("g", "7")],
            }),
        ],
        failure: vec![op_put("never", "")],
    };

    let response = store.txn(request).expect("valid");
    assert!(response.succeeded);
    assert_eq!((response.header.expect("always").revision, store.revision()), (7, 7));

    // Answers other than reads have no count, so a marker stands in its place.
    const PUT: i64 = -1;
    const DELETE: i64 = -2;
    const TXN: i64 = -3;
    let counts: Vec<_> = response
        .responses
        .iter()
        .map(|response| match response.response.as_ref().expect("each is answered") {
            Response::ResponseRange(range) => {
                (range.count, range.header.map(|header| header.revision))
            }
            Response::ResponsePut(put) => (PUT, put.header.map(|header| header.revision)),
            Response::ResponseDeleteRange(delete) => {
                (DELETE, delete.header.map(|header| header.revision))
            }
            Response::ResponseTxn(txn) => (TXN, txn.header.map(|header| header.revision)),
        })
        .collect();
    assert_eq!(
        counts,
        [
            (0, Some(6)),
            (PUT, Some(7)),
            (1, Some(7)),
            (0, Some(7)),
            (DELETE, Some(7)),
            (TXN, Some(7))
        ]
    );

    assert_eq!(store.get("f"), Some((7, 7, 1, "6".into())));
    assert_eq!((store.get("b"), store.get("g"), store.get("never")), (None, None, None));
}

#[test]
fn a_transaction_that_cannot_be_done_has_no_effect() {
    let mut store = four_keys();
    for bad in [
        op(Request::RequestRange(RangeRequest { revision: 99, ..get("a") })),
        op(Request::RequestPut(PutRequest { ignore_value: true, ..put("none", "") })),
        op_txn(TxnRequest {
            success: vec![op(Request::RequestPut(PutRequest { lease: 1, ..put("x", "") }))],
            ..Default::default()
        }),
    ] {
        let request = TxnRequest { success: vec![op_put("new", "v"), bad], ..Default::default() };
        assert!(store.txn(request).is_err());
        assert_eq!((store.revision(), store.get("new")), (6, None));
    }
}
