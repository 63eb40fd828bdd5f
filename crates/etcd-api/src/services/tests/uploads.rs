//! The memory of request bodies is bounded on every path (S6).

use h2::{SendStream, client::ResponseFuture};
use oarlock_etcd_proto::etcdserverpb::{
    AuthenticateRequest, LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest,
};
use oarlock_kv::pb::watch_request::RequestUnion;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};

use super::{
    batches::{Connection, ROOMY, code, framed},
    protocol::gzipped,
    *,
};
use crate::services::Method;
use crate::wait::{BOUND, wait_until};

const GRPC: &str = "application/grpc";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

async fn until_used(served: &Served, what: &str, is_so: impl Fn(usize) -> bool) {
    wait_until(&format!("S6: {what}"), async || is_so(served.requests.used())).await;
}

/// Sends `data`, and keeps the request open.
fn stall(
    connection: &Connection,
    (path, kind): (&str, &str),
    data: Bytes,
) -> (ResponseFuture, SendStream<Bytes>) {
    let (answer, mut body) = connection.begin(path, kind);
    body.send_data(data, false).expect("the connection lives");
    (answer, body)
}

fn cut(mut whole: Bytes) -> Bytes {
    whole.split_to(whole.len() - 1)
}

#[tokio::test]
async fn an_incomplete_body_is_counted_on_every_path_until_its_client_has_gone() {
    let served = Served::start(ROOMY).await;
    let _no_renewal_ends = served.fake.0.confirming.lock().await;

    let (small, large) = (framed(&put("k", vec![0; 50_000])), framed(&put("k", vec![0; 300_000])));
    let create = WatchCreateRequest { key: vec![1; 300_000].into(), ..Default::default() };
    let create = framed(&WatchRequest::from(RequestUnion::CreateRequest(create)));
    let json = Bytes::from(format!("{{\"key\":\"{}", "A".repeat(300_000)));
    let renewals = framed(&LeaseKeepAliveRequest { id: 1 << 62 }).repeat(30_000);

    for (target, data, least) in [
        ((Method::Put.path(), GRPC), cut(small), 50_000),
        ((Method::Put.path(), GRPC), cut(large.clone()), 300_000),
        ((Method::Put.path(), GRPC), large, 300_000), // only the end of the stream is missing
        ((WATCH, GRPC), cut(create), 300_000),
        ((KEEP_ALIVE, GRPC), renewals.into(), 300_000), // the server does not read these
        (("/v3/kv/put", "application/json"), json.clone(), 300_000),
        (("/v3/watch", "application/json"), json.clone(), 300_000),
    ] {
        let connection = Connection::open(&served).await;
        let request = stall(&connection, target, data);
        until_used(&served, target.0, |used| used >= least).await;
        drop(request);
        until_used(&served, target.0, |used| used == 0).await;
    }

    let mut socket = TcpStream::connect(served.address).await.expect("listens");
    let head = b"POST /v3/kv/put HTTP/1.1\r\nHost: h\r\nContent-Length: 400000\r\n\r\n";
    socket.write_all(&[&head[..], &json].concat()).await.expect("it is read");
    until_used(&served, "HTTP/1", |used| used >= 300_000).await;
    drop(socket);
    until_used(&served, "HTTP/1", |used| used == 0).await;

    assert_eq!(served.fake.proposals(), 0);
}

#[tokio::test]
async fn a_compressed_request_counts_unpacked_until_it_is_answered() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let no_round_ends = served.fake.0.reading.lock().await;
    let read = gzipped(&RangeRequest { key: vec![1; 1_000_000].into(), ..Default::default() });
    let answer = connection.send(Method::Range.path(), &[("grpc-encoding", "gzip")], read);
    until_used(&served, "gzip", |used| used >= 1_000_000).await;
    drop(no_round_ends);
    assert_eq!(code(answer).await, Code::Ok);
    assert_eq!(served.requests.used(), 0);
}

#[tokio::test]
async fn a_login_is_too_small_to_hold_a_part_of_the_budget() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    for (len, expected) in [(4000, Code::FailedPrecondition), (4100, Code::ResourceExhausted)] {
        let login = framed(&AuthenticateRequest { name: "n".into(), password: "p".repeat(len) });
        let answer = connection.send("/etcdserverpb.Auth/Authenticate", &[], login);
        assert_eq!(code(answer).await, expected, "{len} bytes");
    }
}

#[tokio::test]
async fn stalled_uploads_stay_within_the_budget_and_keep_nobody_out() {
    let (served, limit) = (Served::start(ROOMY).await, ROOMY.request_budget_bytes());
    served.grant(1, 600).await.expect("a new lease");
    let (connection, large) =
        (Connection::open(&served).await, framed(&put("k", vec![0; 1_000_000])));
    let mut stalled = Vec::new();
    for _ in 0..150 {
        let (answer, mut body) = stall(&connection, (Method::Put.path(), GRPC), cut(large.clone()));
        // A window for one more byte shows that the server has read the rest; a reset, that it has refused it.
        body.reserve_capacity(1);
        timeout(BOUND, std::future::poll_fn(|cx| body.poll_capacity(cx)))
            .await
            .expect("it is read");
        stalled.push((answer, body));
        assert!(served.requests.used() <= limit, "S6: the budget is exceeded");
    }
    assert!(served.requests.used() > limit / 2);

    // The same connection serves small requests and renewals at once, and a large one after the stall timeout.
    assert_eq!(code(connection.call(Method::Put, &put("k", vec![0; 60_000]))).await, Code::Ok);
    let renewal = connection.send(KEEP_ALIVE, &[], framed(&LeaseKeepAliveRequest { id: 1 }));
    assert_eq!(code(renewal).await, Code::Ok);
    wait_until("S6: stalled uploads keep a healthy one out", async || {
        served.kv().put(put("k", vec![0; 1_000_000])).await.is_ok()
    })
    .await;

    let (answer, mut first) = stalled.swap_remove(0);
    first.send_data(large.slice(large.len() - 1..), true).expect("the connection lives");
    assert_eq!(code(answer).await, Code::ResourceExhausted, "the oldest upload was kept");
}
