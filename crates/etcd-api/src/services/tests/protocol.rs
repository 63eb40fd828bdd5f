//! gRPC and HTTP/2 as real clients speak them, frame by frame.

use std::io::Write;

use flate2::{Compression, write::GzEncoder};
use oarlock_etcd_proto::{etcdserverpb::LeaseKeepAliveRequest, v3lockpb::LockRequest};
use prost::Message;
use tokio::time::timeout;

use super::{
    batches::{Connection, ROOMY, code, framed},
    leases::without_quota,
    *,
};
use crate::wait::BOUND;
use crate::{
    gateway::tests::client::{post, request},
    services::Method,
    validation::Rules,
};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

pub(super) fn gzipped(message: &impl Message) -> Bytes {
    let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
    packed.write_all(&message.encode_to_vec()).expect("memory");
    let packed = packed.finish().expect("memory");
    [&[1][..], &(packed.len() as u32).to_be_bytes(), &packed].concat().into()
}

#[tokio::test]
async fn a_compressed_request_is_limited_by_its_unpacked_size() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    for (bytes, expected) in [(1000, Code::Ok), (2 << 20, Code::ResourceExhausted)] {
        let body = gzipped(&put("k", vec![0; bytes]));
        let answer = connection.send(Method::Put.path(), &[("grpc-encoding", "gzip")], body);
        assert_eq!(code(answer).await, expected, "{bytes} bytes");
    }
    assert_eq!(served.fake.proposals(), 1);
}

#[tokio::test]
async fn a_message_of_several_gzip_members_is_read_whole() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let members = [put("k", Vec::new()), put("", b"value".to_vec())]
        .map(|part| gzipped(&part).slice(5..))
        .concat();
    let body = [&[1][..], &(members.len() as u32).to_be_bytes(), &members].concat();

    let answer = connection.send(Method::Put.path(), &[("grpc-encoding", "gzip")], body.into());
    assert_eq!(code(answer).await, Code::Ok);
    let read = oarlock_kv::pb::RangeRequest { key: "k".into(), ..Default::default() };
    assert_eq!(served.kv().range(read).await.expect("served").into_inner().kvs[0].value, "value");
}

#[tokio::test]
async fn a_call_ends_at_its_timeout_on_every_path() {
    let served = without_quota().await;
    let connection = Connection::open(&served).await;
    for lease in [1, 2] {
        served.grant(lease, 60).await.expect("a new lease");
    }
    let lock = |lease| framed(&LockRequest { name: "l".into(), lease });
    assert_eq!(code(connection.send("/v3lockpb.Lock/Lock", &[], lock(1))).await, Code::Ok);

    let _no_round_ends = served.fake.0.reading.lock().await;
    for (path, body) in [
        (Method::Range.path(), framed(&get("k"))),
        (Method::Txn.path(), framed(&TxnRequest::default())),
        ("/v3lockpb.Lock/Lock", lock(2)),
        ("/etcdserverpb.Watch/Watch", Bytes::new()),
    ] {
        let answer = connection.send(path, &[("grpc-timeout", "20m")], body);
        assert_eq!(code(answer).await, Code::DeadlineExceeded, "{path}");
    }

    let answer =
        request(&served, "POST", "/v3/kv/range", "Grpc-Timeout: 20m\r\n", r#"{"key":"aw=="}"#);
    assert_eq!(answer.await.status, 504);
}

#[tokio::test]
async fn a_learner_refuses_with_the_code_at_which_the_client_moves_on() {
    let served = Served::start(ROOMY).await;
    let mut cluster = Cluster::new(CLUSTER_ID);
    let own = served.fake.0.cluster.lock().member(MEMBER_ID).cloned().expect("listed");
    let voter = Member { id: 2, peer_urls: vec!["http://h2:1".into()], ..Member::default() };
    cluster.apply(&Change::AddVoter(voter)).expect("the first");
    cluster.apply(&Change::AddLearner(Member { is_learner: true, ..own })).expect("a learner");
    *served.fake.0.cluster.lock() = Arc::new(cluster);
    let connection = Connection::open(&served).await;
    let (old, new) = (Code::Unavailable, Code::FailedPrecondition);

    for (version, read, write) in
        [("3.4", old, old), ("3.5", old, old), ("3.6", new, new), ("", old, new)]
    {
        for (path, expected) in [
            (Method::Range.path(), read),
            ("/etcdserverpb.Watch/Watch", read),
            (Method::Put.path(), write),
            ("/etcdserverpb.KV/Compact", write),
        ] {
            let body = if path.ends_with("Compact") { framed(&()) } else { framed(&get("k")) };
            let answer = connection.send(path, &[("client-api-version", version)], body);
            assert_eq!(code(answer).await, expected, "{path} of {version:?}");
        }
    }
}

#[tokio::test]
async fn only_a_post_of_grpc_is_carried_out() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    for (verb, kind) in [("GET", "application/grpc"), ("POST", "application/grpc-web+proto")] {
        let request = axum::http::Request::builder().method(verb).header("content-type", kind);
        let request = request.uri(format!("http://server{}", Method::Put.path())).body(());
        let sent = connection.0.clone().send_request(request.expect("a request"), false);
        let (answer, mut body) = sent.expect("the connection lives");
        body.send_data(framed(&put("k", "v")), true).expect("the connection lives");
        assert_eq!(answer.await.expect("an answer").status(), 404, "{verb} {kind}");
    }
    assert_eq!(served.fake.proposals(), 0);
}

#[tokio::test]
async fn base64_may_have_line_ends_and_an_empty_store_has_a_size_and_a_hash() {
    let served = without_quota().await;
    for (path, field) in [("status", "dbSize"), ("hash", "hash"), ("hashkv", "hash")] {
        let answer = post(&served, &format!("maintenance/{path}"), "{}").await.parsed();
        assert!(!answer.body[field].is_null(), "{path}: 0 is left out");
    }
    assert_eq!(post(&served, "kv/put", r#"{"key":"Zm\r\n9v\n"}"#).await.status, 200);
    assert_eq!(served.kv().range(get("foo")).await.expect("served").into_inner().count, 1);
}

/// Go's client sends each renewal in a frame of its own.
#[tokio::test]
async fn renewals_that_the_server_does_not_take_yet_stop_neither_the_connection_nor_other_calls() {
    let served = without_quota().await;
    let connection = Connection::open(&served).await;
    let _no_renewal_ends = served.fake.0.confirming.lock().await;
    let (_answer, mut renewals) = connection.begin(KEEP_ALIVE, "application/grpc");
    let renewal = framed(&LeaseKeepAliveRequest { id: 1 << 62 });
    let frames = (0..200).map(|_| Bytes::new()).chain(std::iter::repeat_n(renewal.clone(), 25_000));
    for frame in frames.chain([renewal.repeat(100_000).into()]) {
        renewals.send_data(frame, false).expect("the connection lives");
    }
    for _ in 0..2 {
        let answer = connection.call(Method::Put, &put("k", "v"));
        assert_eq!(code(answer).await, Code::Ok);
        let sent = std::future::poll_fn(|cx| renewals.poll_reset(cx));
        assert!(timeout(Duration::from_millis(300), sent).await.is_err(), "the connection lives");
    }
    timeout(BOUND, connection.settle()).await.expect("a window is left for other calls");
}

#[tokio::test]
async fn a_stream_with_a_full_window_leaves_one_for_other_calls() {
    let served = without_quota().await;
    let connection = Connection::open(&served).await;
    let (_answer, mut renewals) = connection.begin(KEEP_ALIVE, "application/grpc");
    connection.settle().await;
    // The client takes the stream's whole window out of that of the connection.
    renewals.reserve_capacity(1 << 30);
    assert!(renewals.capacity() > 0);
    connection.settle().await;
}

#[tokio::test]
async fn a_write_that_a_leader_refused_in_a_hand_over_is_proposed_again() {
    let served = Served::start(ROOMY).await;
    served.fake.fail(Error::LeaderChanged);
    served.kv().put(put("k", "v")).await.expect("the second proposal is taken");
    let read = served.kv().range(get("k")).await.expect("served").into_inner();
    assert_eq!(read.kvs[0].version, 1);
}

#[tokio::test]
async fn only_a_write_that_changed_keys_is_said_to_have_taken_effect() {
    let served = Served::start(RequestLimits { max_txn_ops: 128, ..ROOMY }).await;
    let ops = |request, times| vec![RequestOp { request: Some(request) }; times];
    let reads = TxnRequest { success: ops(Op::RequestRange(get("k")), 60), ..Default::default() };
    let (write, reads) =
        (ops(Op::RequestPut(put("k", vec![0; 900_000])), 1), ops(Op::RequestTxn(reads), 60));

    for (success, failure, begins) in [
        (
            [&write[..], &reads].concat(),
            Vec::new(),
            "oarlock: the write took effect at revision 2, but",
        ),
        (reads, write, "grpc: trying to send message larger than max"),
    ] {
        let txn = TxnRequest { success, failure, ..Default::default() };
        let error = served.kv().txn(txn).await.expect_err("3 GB");
        assert!(
            error.code() == Code::ResourceExhausted && error.message().starts_with(begins),
            "{error}"
        );
    }
}

#[tokio::test]
async fn the_operations_of_large_transactions_in_progress_are_bounded() {
    let (fake, (_stop, stopping)) = (Fake::new(), tokio::sync::watch::channel(false));
    let stream_shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let api =
        Api::new(fake, LIMITS, stream_shutdown, Backups::new("unused".into()), Default::default());
    let txn = |ops| TxnRequest { success: vec![RequestOp::default(); ops], ..Default::default() };
    let first =
        api.validator.reserve_operations(txn(300_000).operations()).expect("it is the only one");
    assert_eq!(
        api.validator.reserve_operations(txn(2000).operations()).err(),
        Some(Error::TooManyRequests)
    );
    assert!(api.validator.reserve_operations(txn(1000).operations()).is_ok(), "it is not large");
    assert!(crate::validation::TOO_MANY_OPERATIONS.count() > 0, "the limit is not logged");
    drop(first);
    assert!(api.validator.reserve_operations(txn(2000).operations()).is_ok());
}
