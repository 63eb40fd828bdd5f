//! What clients of etcd 3.6 and 3.7 ask beyond 3.5, and deadlines within long answers.

use bytes::{Buf, BytesMut};
use h2::{RecvStream, client::ResponseFuture};
use oarlock_etcd_proto::etcdserverpb::{RangeResponse, RangeStreamResponse, StatusResponse};
use oarlock_grpc::MESSAGE_HEADER;
use oarlock_kv::pb::range_request::SortOrder;
use prost::Message;
use tokio::time::sleep;

use super::{
    batches::{Connection, ROOMY, code, framed},
    *,
};
use crate::{
    gateway::tests::client::post,
    services::{Method, routes::RANGE_STREAM},
};

/// A member with 300 keys, of which every thirtieth is longer than a message usually is.
async fn filled() -> Served {
    let served = Served::start(ROOMY).await;
    for number in 0..300 {
        let len = if number % 30 == 29 { 600_000 } else { 1000 };
        served.kv().put(put(&format!("k{number:03}"), vec![7; len])).await.expect("served");
    }
    served
}

fn all() -> RangeRequest {
    RangeRequest { range_end: "l".into(), ..get("k") }
}

async fn begun(answer: ResponseFuture) -> RecvStream {
    answer.await.expect("the connection lives").into_body()
}

/// The messages of an answer, and its code.
async fn messages<M: Message + Default>(mut body: RecvStream) -> (Vec<M>, Code) {
    let (mut bytes, mut messages) = (BytesMut::new(), Vec::new());
    while let Some(data) = body.data().await {
        let data = data.expect("the stream lives");
        body.flow_control().release_capacity(data.len()).expect("received");
        bytes.extend_from_slice(&data);
    }
    while !bytes.is_empty() {
        let len = bytes.split_to(MESSAGE_HEADER).split_off(1).get_u32() as usize;
        assert!(len <= bytes.len(), "the answer ends within a message");
        messages.push(M::decode(bytes.split_to(len)).expect("a message"));
    }
    let trailers = body.trailers().await.expect("the stream lives").expect("trailers");
    (messages, Code::from_bytes(trailers["grpc-status"].as_bytes()))
}

#[tokio::test]
async fn the_messages_of_a_range_stream_are_the_range_at_its_first_revision() {
    let served = filled().await;
    let connection = Connection::open(&served).await;
    for (request, least) in [
        (all(), 10),
        (RangeRequest { limit: 100, revision: 200, ..all() }, 3),
        (RangeRequest { keys_only: true, min_mod_revision: 9, serializable: true, ..all() }, 1),
        (RangeRequest { count_only: true, ..all() }, 1),
        (get("none"), 1),
    ] {
        let mut kv = served.kv().max_decoding_message_size(usize::MAX);
        let expected = kv.range(request.clone()).await.expect("served").into_inner();
        let body = begun(connection.send(RANGE_STREAM, &[], framed(&request))).await;
        kv.put(put("k298", "changed while the client reads")).await.expect("served");
        let (parts, code) = messages::<RangeStreamResponse>(body).await;
        assert!(code == Code::Ok && parts.len() >= least, "{} messages", parts.len());

        let mut merged = RangeResponse::default();
        for part in parts.into_iter().map(|part| part.range_response.expect("in each message")) {
            assert!(
                merged.header.is_none() && merged.count == 0,
                "only the last message has these"
            );
            assert!(part.encoded_len() < 700_000);
            merged.merge(&part.encode_to_vec()[..]).expect("a response");
        }
        assert!(merged == expected, "{request:?}");
    }
}

#[tokio::test]
async fn a_range_stream_is_refused_as_in_etcd() {
    let served = filled().await;
    let connection = Connection::open(&served).await;
    for (request, expected) in [
        (RangeRequest { sort_order: SortOrder::Descend.into(), ..all() }, Code::Unimplemented),
        (RangeRequest { revision: 1000, ..all() }, Code::OutOfRange),
        (get(""), Code::InvalidArgument),
    ] {
        assert_eq!(code(connection.send(RANGE_STREAM, &[], framed(&request))).await, expected);
    }
    served.fake.fail(Error::NoLeader);
    let linearizable = connection.send(RANGE_STREAM, &[], framed(&all()));
    assert_eq!(code(linearizable).await, Code::Unavailable, "it has not asked the leader");
}

#[tokio::test]
async fn unread_range_streams_wait_for_the_memory_of_their_connection() {
    let served = filled().await;
    let connection = Connection::open(&served).await;
    let (ask, mut unread) = (|| connection.send(RANGE_STREAM, &[], framed(&all())), Vec::new());
    for _ in 0..8 {
        unread.push(begun(ask()).await); // 4 MiB each, of 32
    }
    let mut ninth = ask();
    let is_waiting = tokio::time::timeout(Duration::from_millis(300), &mut ninth).await.is_err();
    assert!(is_waiting, "a stream has no reservation");
    drop(unread);
    assert_eq!(messages::<RangeStreamResponse>(begun(ninth).await).await.1, Code::Ok);
}

#[tokio::test]
async fn a_deadline_cuts_no_message_short() {
    const DEADLINE: Duration = Duration::from_millis(500);
    let served = filled().await;
    let connection = Connection::open(&served).await;
    for path in [Method::Range.path(), RANGE_STREAM] {
        // On a busy machine the deadline may pass before the answer begins, and the call is made again.
        let (mut wait, mut body) = (DEADLINE / 2, None);
        while body.as_ref().is_none_or(RecvStream::is_end_stream) {
            wait *= 2;
            let timeout = format!("{}m", wait.as_millis());
            let answer = connection.send(path, &[("grpc-timeout", &timeout)], framed(&all()));
            body = Some(begun(answer).await);
        }
        sleep(wait).await; // the window holds only a part of the answer
        let (_, code) = messages::<()>(body.expect("it has begun")).await;
        assert_eq!(code, Code::DeadlineExceeded, "{path}");
    }
}

#[tokio::test]
async fn the_status_has_the_fields_of_etcd_3_6() {
    let served = Served::start(LIMITS).await;
    let connection = Connection::open(&served).await;
    let answer = connection.send("/etcdserverpb.Maintenance/Status", &[], framed(&()));
    let (statuses, _) = messages::<StatusResponse>(begun(answer).await).await;
    let StatusResponse { storage_version, db_size_quota, downgrade_info, .. } = &statuses[0];
    assert_eq!((storage_version.as_str(), *db_size_quota), ("3.5.0", 2000));
    assert_eq!(*downgrade_info, Some(Default::default()));
    let json = post(&served, "maintenance/status", "{}").await.parsed().body;
    assert_eq!([&json["storageVersion"], &json["dbSizeQuota"]], ["3.5.0", "2000"]);
}
