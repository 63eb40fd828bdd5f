//! A client that reaches a limit keeps no other call waiting, and the log names the limit (S7).

use std::{future::poll_fn, task::Poll, time::Duration};

use axum::{body::Bytes, http::Request};
use h2::{
    RecvStream, SendStream,
    client::{ResponseFuture, SendRequest},
};
use oarlock_server::pb::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest, request_op::Request as Op,
    watch_request::RequestUnion,
};
use oarlock_tests::{Flags, Member, Outcome, scenario};
use prost::Message;
use tokio::{io::AsyncWriteExt, net::TcpStream, time::timeout};
use tonic::Code;

const BOUND: Duration = Duration::from_mins(1);
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";

/// One HTTP/2 connection, which the offender shares with the healthy calls.
struct Connection(SendRequest<Bytes>);

impl Connection {
    async fn begin(&self, path: &str) -> Outcome<(ResponseFuture, SendStream<Bytes>)> {
        let kind = if path.starts_with("/v3/") { "application/json" } else { "application/grpc" };
        let request = Request::post(format!("http://server{path}")).header("content-type", kind);
        Ok(self.0.clone().ready().await?.send_request(request.body(())?, false)?)
    }

    /// Sends `data`, and closes the sending side.
    async fn send(&self, path: &str, data: Vec<u8>) -> Outcome<axum::http::Response<RecvStream>> {
        let (answer, mut body) = self.begin(path).await?;
        body.send_data(data.into(), true)?;
        Ok(answer.await?)
    }

    async fn call(&self, path: &str, message: &impl Message) -> Outcome<Code> {
        let (head, body) = self.send(path, framed(message)).await?.into_parts();
        match head.headers.get("grpc-status") {
            Some(code) => Ok(Code::from_bytes(code.as_bytes())),
            None => final_code(body).await,
        }
    }

    async fn put(&self, key: &str, bytes: usize) -> Outcome {
        assert_eq!(self.call(PUT, &put(key, bytes)).await?, Code::Ok);
        Ok(())
    }

    /// A half-closed watch stream, after its first response.
    async fn watch(&self, requests: Vec<RequestUnion>) -> Outcome<RecvStream> {
        let messages: Vec<_> =
            requests.into_iter().map(|it| framed(&WatchRequest::from(it))).collect();
        let mut body = self.send(WATCH, messages.concat()).await?.into_body();
        body.data().await.expect("a response")?;
        Ok(body)
    }

    /// Checks that the log names `limit`, and that a healthy call is answered.
    async fn check(&self, member: &mut Member, limit: &str) -> Outcome {
        member.process()?.wait_for_log(limit, BOUND)?;
        self.put("healthy", 1).await
    }
}

async fn final_code(mut body: RecvStream) -> Outcome<Code> {
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data?.len())?;
    }
    Ok(Code::from_bytes(body.trailers().await?.expect("trailers")["grpc-status"].as_bytes()))
}

/// Whether the stream goes on after the data that has arrived.
async fn is_open(body: &mut RecvStream) -> bool {
    loop {
        match poll_fn(|cx| Poll::Ready(body.poll_data(cx))).await {
            Poll::Ready(Some(Ok(_))) => {}
            other => return other.is_pending(),
        }
    }
}

fn framed(message: &impl Message) -> Vec<u8> {
    [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
}

fn put(key: &str, bytes: usize) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: vec![0; bytes].into(), ..Default::default() }
}

fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let success = ops.into_iter().map(|op| RequestOp { request: Some(op) }).collect();
    TxnRequest { success, ..Default::default() }
}

fn create(key: impl Into<Bytes>, start_revision: i64) -> RequestUnion {
    let key = key.into();
    RequestUnion::CreateRequest(WatchCreateRequest { key, start_revision, ..Default::default() })
}

/// Runs `test` with a member that has `flag`, and has compacted its first revisions.
fn with_member(name: &str, flag: &str, test: impl AsyncFn(&mut Member, Connection) -> Outcome) {
    scenario(name, |scratch| {
        let mut flags = Flags::new(scratch.path(), "m1")?;
        flags.extra = vec![flag.into()];
        let mut member = Member::new(scratch, flags)?;
        member.start()?;
        let client = member.client()?;
        client.put("old", "")?;
        client.compact(client.put("old", "")?)?;
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        runtime.block_on(async {
            let socket = TcpStream::connect(("127.0.0.1", member.flags.client_port)).await?;
            socket.set_nodelay(true)?;
            let mut builder = h2::client::Builder::new();
            let (requests, connection) =
                builder.initial_connection_window_size(1 << 30).handshake(socket).await?;
            tokio::spawn(connection);
            timeout(2 * BOUND, test(&mut member, Connection(requests))).await?
        })
    });
}

#[test]
fn finished_watch_streams_end_once_their_connection_is_half_full() {
    with_member("finished watches", "--max-concurrent-streams=24", async |_, connection| {
        let closed =
            || vec![create("k", 0), RequestUnion::CancelRequest(WatchCancelRequest::default())];
        let mut live = connection.watch(vec![create("k", 0)]).await?;
        let (unused, _may_send) = connection.begin(WATCH).await?;
        let refused = br#"{"create_request":{"key":"aw==","start_revision":-1}}"#;
        let json = connection.send("/v3/watch", refused.into()).await?;
        let mut finished = Vec::new();
        // Canceled by the client, refused, and canceled by a compaction.
        for requests in [closed(), vec![create("k", -1)], vec![create("old", 1)]] {
            finished.push(connection.watch(requests).await?);
        }
        connection.put("other", 1).await?;
        for stream in &mut finished {
            assert!(is_open(stream).await, "a stream ends although the connection has room");
        }

        let mut abandoned = Vec::new();
        for _ in 0..60 {
            abandoned.push(connection.watch(closed()).await?);
        }
        for stream in finished {
            assert_eq!(final_code(stream).await?, Code::Ok);
        }
        assert_eq!(connection.call(KEEP_ALIVE, &LeaseKeepAliveRequest { id: 1 }).await?, Code::Ok);
        connection.put("k", 1).await?;
        live.data().await.expect("an event")?;
        for mut stream in [live, unused.await?.into_body(), json.into_body()] {
            assert!(is_open(&mut stream).await);
        }
        Ok(())
    });
}

#[test]
fn an_unread_watch_blocks_no_read_of_its_connection_and_stays() {
    with_member("unread watch", "--unsafe-no-fsync", async |member, connection| {
        for number in 0..33 {
            connection.put(&format!("k{number}"), 1 << 20).await?;
        }
        connection.put("other", 100_000).await?;
        let (key, range_end) = ("k".into(), "l".into());
        let watch = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
        let mut unread = connection.watch(vec![RequestUnion::CreateRequest(watch)]).await?;
        let delete = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        assert_eq!(connection.call("/etcdserverpb.KV/DeleteRange", &delete).await?, Code::Ok);
        unread.data().await.expect("the first bytes of the events")?;

        let read = RangeRequest { key: "other".into(), ..Default::default() };
        assert_eq!(connection.call("/etcdserverpb.KV/Range", &read).await?, Code::Ok);
        assert!(is_open(&mut unread).await);
        connection.check(member, "32 MiB of memory for the answers of their connection").await
    });
}

#[test]
fn the_log_names_the_limit_of_each_refusal_and_other_calls_go_on() {
    with_member("refusals", "--max-txn-ops=4000", async |member, connection| {
        let (invalid, exhausted) = (Code::InvalidArgument, Code::ResourceExhausted);
        for (path, bytes, code, limit) in [
            (PUT, 1600 << 10, invalid, "beyond --max-request-bytes"),
            (PUT, 3 << 20, exhausted, "limit for a gRPC message"),
            ("/etcdserverpb.Lease/LeaseGrant", 5000, exhausted, "limit for a gRPC message"),
            (KEEP_ALIVE, 5000, exhausted, "limit for a gRPC message"),
        ] {
            assert_eq!(connection.call(path, &put("k", bytes)).await?, code, "{path}");
            connection.check(member, limit).await?;
        }

        let puts = |count| txn((0..count).map(|key| Op::RequestPut(put(&format!("k{key}"), 0))));
        assert_eq!(connection.call(TXN, &puts(4000)).await?, Code::Ok);
        connection.put("large", 1 << 20).await?;
        let all = Compare { key: "k".into(), range_end: "l".into(), ..Default::default() };
        let read = Op::RequestRange(RangeRequest { key: "large".into(), ..Default::default() });
        let nested = (0..52).fold(puts(1), |inner, _| txn([Op::RequestTxn(inner)]));
        for (request, code, limit) in [
            (puts(4001), invalid, "beyond --max-txn-ops"),
            (nested, invalid, "depth of transactions"),
            (TxnRequest { compare: vec![all; 4000], ..puts(1) }, invalid, "compares and deletes"),
            (txn(vec![read; 2100]), exhausted, "limit of 2 GiB"),
        ] {
            assert_eq!(connection.call(TXN, &request).await?, code, "{limit}");
            connection.check(member, limit).await?;
        }

        for (json, status, limit) in [
            (" ".repeat(5 << 20), 429, "bytes of JSON"),
            (r#"{"success":[{"request_txn":"#.repeat(50), 400, "depth of JSON"),
        ] {
            assert_eq!(connection.send("/v3/kv/txn", json.into()).await?.status(), status);
            connection.check(member, limit).await?;
        }

        let long = "a".repeat(65 << 10);
        let request = Request::get("http://server/version").header("long", &long).body(())?;
        let (answer, _) = connection.0.clone().ready().await?.send_request(request, true)?;
        assert_eq!(answer.await?.status(), 431);
        connection.check(member, "limit of 64 KiB of headers").await?;
        let mut http1 = TcpStream::connect(("127.0.0.1", member.flags.client_port)).await?;
        let head = format!("GET /version HTTP/1.1\r\nLong: {long}");
        http1.write_all(&head.as_bytes()[..64 << 10]).await?;
        connection.check(member, "limit for headers").await?;

        let _watches = connection.watch(vec![create(vec![1; 1 << 20], 0); 65]).await?;
        connection.check(member, "limit for the watches of a connection").await
    });
}
