//! The counts of calls that get no answer.

use super::{
    batches::{Connection, ROOMY, code, framed},
    *,
};
use crate::wait::BOUND;
use crate::{gateway::tests::client::request, services::Method};

#[tokio::test]
async fn a_call_that_times_out_is_handled_on_every_path() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let _no_round_ends = served.fake.0.reading.lock().await;

    // The batch loop ends the first, a worker the second, and the routes the third.
    for (path, body) in [
        (Method::Range.path(), framed(&get("k"))),
        (Method::Txn.path(), framed(&TxnRequest::default())),
        ("/etcdserverpb.Watch/Watch", Bytes::new()),
    ] {
        let answer = connection.send(path, &[("grpc-timeout", "20m")], body);
        assert_eq!(code(answer).await, Code::DeadlineExceeded, "{path}");
        let method = served.counts.method(path).expect("a method");
        let begun = Instant::now();

        while method.handled(Code::DeadlineExceeded).load(Ordering::Relaxed) != 1 {
            assert!(begun.elapsed() < BOUND, "{path} is not counted: {method:?}");
            tokio::task::yield_now().await;
        }
        let succeeded = method.handled(Code::Ok).load(Ordering::Relaxed); // the read that opens a connection
        assert_eq!(method.started.load(Ordering::Relaxed), 1 + succeeded, "{path}");
    }
}

#[tokio::test]
async fn unknown_paths_and_requests_of_browsers_are_not_counted() {
    let served = Served::start(ROOMY).await;
    let (connection, before) = (Connection::open(&served).await, format!("{:?}", served.counts));
    for path in ["/etcdserverpb.KV/Other", "/other.KV/Put"] {
        assert_eq!(code(connection.send(path, &[], framed(&get("k")))).await, Code::Unimplemented);
    }
    for path in [Method::Put.path(), "/v3/kv/other"] {
        assert_eq!(request(&served, "POST", path, "", "{}").await.status, 404);
    }
    assert_eq!(format!("{:?}", served.counts), before);
}
