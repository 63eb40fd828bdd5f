//! The stream of renewals: its limits, its errors, and its share of a thread.

use std::{future::poll_fn, pin::pin, task::Poll};

use axum::body::{Body, HttpBody};
use oarlock_etcd_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use oarlock_grpc::MESSAGE_HEADER;
use prost::Message;
use tonic::codegen::tokio_stream;

use super::{
    batches::{Connection, framed, read_on},
    leases::without_quota,
    protocol::gzipped,
    *,
};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// A renewal with a field that the server does not know.
#[derive(Clone, PartialEq, Message)]
struct Padded {
    #[prost(int64, tag = "1")]
    id: i64,
    #[prost(bytes, tag = "15")]
    padding: Vec<u8>,
}

/// A renewal of the lease 2 that has `bytes`, which are at least 133.
fn padded(bytes: usize) -> Padded {
    let renewal = Padded { id: 2, padding: vec![0; bytes - 5] };
    assert_eq!(renewal.encoded_len(), bytes);
    renewal
}

fn renewal(id: i64) -> Bytes {
    framed(&LeaseKeepAliveRequest { id })
}

/// The ids in the answers that `bytes` consists of.
fn answered_ids(mut bytes: &[u8]) -> Vec<i64> {
    let mut ids = Vec::new();
    while let Some(([0, len @ ..], rest)) = bytes.split_first_chunk::<MESSAGE_HEADER>() {
        let (message, rest) = rest.split_at(u32::from_be_bytes(*len) as usize);
        ids.push(LeaseKeepAliveResponse::decode(message).expect("an answer").id);
        bytes = rest;
    }
    assert!(bytes.is_empty(), "{bytes:?} follow the answers");
    ids
}

#[tokio::test]
async fn a_bad_renewal_ends_its_stream_after_the_answers_to_earlier_ones() {
    let served = without_quota().await;
    let connection = Connection::open(&served).await;
    let raw = Bytes::from_static;
    for (what, encoding, last, expected) in [
        ("the longest", "identity", framed(&padded(4096)), Code::Ok),
        ("too long", "identity", framed(&padded(4097)), Code::ResourceExhausted),
        ("announced as too long", "identity", raw(&[0, 1, 0, 0, 0]), Code::ResourceExhausted),
        ("the longest, packed", "gzip", gzipped(&padded(4096)), Code::Ok),
        ("too long when unpacked", "gzip", gzipped(&padded(4097)), Code::ResourceExhausted),
        ("packed without a header", "identity", gzipped(&padded(200)), Code::Internal),
        ("no gzip", "gzip", raw(&[1, 0, 0, 0, 2, 8, 2]), Code::Internal),
        ("an unknown flag", "identity", raw(&[2, 0, 0, 0, 2, 8, 2]), Code::Internal),
        ("no protobuf", "identity", raw(&[0, 0, 0, 0, 1, 8]), Code::Internal),
        ("a cut header", "identity", raw(&[0, 0]), Code::Internal),
        ("a cut message", "identity", raw(&[0, 0, 0, 0, 2, 8]), Code::Internal),
    ] {
        for earlier in [0, 3] {
            let body = [&renewal(1).repeat(earlier)[..], &last].concat();
            let answer = connection.send(KEEP_ALIVE, &[("grpc-encoding", encoding)], body.into());
            let (answers, code) = read_on(answer.await.expect("the connection lives")).await;

            let mut ids = vec![1; earlier];
            ids.extend((expected == Code::Ok).then_some(2));
            assert_eq!((answered_ids(&answers), code), (ids, expected), "{what}");
        }
    }

    let answer = connection.send(KEEP_ALIVE, &[("grpc-encoding", "snappy")], renewal(1));
    assert_eq!(batches::code(answer).await, Code::Unimplemented);
}

#[tokio::test]
async fn renewals_are_answered_in_order_and_a_thousand_share_a_round() {
    let served = without_quota().await;
    served.age_leases(Duration::ZERO).await;
    let connection = Connection::open(&served).await;
    let rounds = || served.fake.0.rounds.load(Ordering::Relaxed);

    for (count, expected_rounds) in [(0, 0), (1, 1), (1000, 1), (1001, 2)] {
        let before = rounds();
        let ids: Vec<i64> = (1..=count).collect();
        let body: Bytes = ids.iter().flat_map(|id| renewal(*id)).collect(); // fits one frame
        let answer = connection.send(KEEP_ALIVE, &[], body).await.expect("the connection lives");

        let (answers, code) = read_on(answer).await;
        assert_eq!((answered_ids(&answers), code), (ids, Code::Ok));
        assert_eq!(rounds() - before, expected_rounds, "{count} renewals");
    }
}

/// Neither the requests nor the confirmation of this leader ever make the stream wait.
#[tokio::test]
async fn a_stream_that_always_has_renewals_lets_other_tasks_run() {
    let fake = Fake::new();
    let (_stop, stopping) = tokio::sync::watch::channel(false);
    let stream_shutdown = StreamShutdown::new(fake.clone(), ELECTION_TIMEOUT, stopping);
    let backups = Backups::new("unused".into());
    let api = Api::new(fake.clone(), LIMITS, stream_shutdown, backups, fake.user_access());

    let requests = tokio_stream::once(Ok::<_, !>(Bytes::from(renewal(1).repeat(100_000))));
    let request = axum::http::Request::new(Body::from_stream(requests));
    let mut answers = pin!(api.lease_keep_alive(request).await.into_body());

    let mut answered = 0;
    let one_turn = poll_fn(|cx| {
        while let Poll::Ready(Some(frame)) = answers.as_mut().poll_frame(cx) {
            answered +=
                answered_ids(&frame.expect("a frame").into_data().expect("no end yet")).len();
        }
        Poll::Ready(())
    });
    one_turn.await;
    assert!(answered <= 1000, "{answered} renewals in one turn of the task");
}
