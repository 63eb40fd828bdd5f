//! The connections of one copy: to one member after the other, as they are killed and come back.

use super::Shared;
use super::copy::{Next, WATCHES};
use crate::client::MAX_ANSWER_BYTES;
use crate::pb;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// After this long without a response, the client sends a progress request.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The time for a member to accept a connection or to answer a read. Then another member is tried.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

type Requests = UnboundedSender<pb::WatchRequest>;

/// Why a connection is over.
enum Disconnect {
    /// The member is gone, or the client leaves it.
    Lost,
    /// A response contradicts earlier ones.
    Wrong(String),
}

impl From<Status> for Disconnect {
    fn from(_: Status) -> Self {
        Self::Lost
    }
}

/// Watches through one member after the other, until it is told to stop or finds something wrong.
pub(super) async fn follow(urls: &[String], shared: &Shared, mut rng: fastrand::Rng) {
    while !shared.stop.load(Ordering::Relaxed) {
        let url = urls[rng.usize(..urls.len())].clone();
        let Ok(endpoint) = Endpoint::from_shared(url) else { return };
        if let Ok(channel) = endpoint.connect_timeout(MEMBER_TIMEOUT).connect().await {
            let leaves_after = rng.usize(500..5_000);
            if let Err(Disconnect::Wrong(text)) = watch(channel, shared, leaves_after).await {
                return shared.state.lock().wrong = Some(text);
            }
            shared.state.lock().connections += 1;
        }
        // Sometimes long enough for a compaction to remove changes that the copy still needs.
        let away = if rng.u8(..3) == 0 { rng.u64(..1_000) } else { 10 };
        tokio::time::sleep(Duration::from_millis(away)).await;
    }
}

/// Begins all watches on a new stream, and reads so many responses.
async fn watch(channel: Channel, shared: &Shared, responses: usize) -> Result<(), Disconnect> {
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    let (requests, receiver) = unbounded_channel();
    for number in 0..WATCHES {
        create(&requests, shared, number, 0);
    }

    let mut request = Request::new(UnboundedReceiverStream::new(receiver));
    // On the smaller side of a partition the stream ends, and another member is tried.
    request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
    grpc.ready().await.map_err(|_| Disconnect::Lost)?;
    let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
    let codec = ProstCodec::<pb::WatchRequest, pb::WatchResponse>::default();
    let mut stream = grpc.streaming(request, path, codec).await?.into_inner();

    let (mut left, mut again) = (responses + WATCHES, 0);
    while left > 0 && !shared.stop.load(Ordering::Relaxed) {
        let Ok(response) = tokio::time::timeout(PROGRESS_INTERVAL, stream.message()).await else {
            ask(&requests, pb::WatchAsk::Progress(pb::WatchProgressRequest {}));
            continue;
        };
        left -= 1;
        let next = shared.state.lock().copy.take(response?.ok_or(Disconnect::Lost)?);

        if left.is_multiple_of(100) {
            ask(&requests, pb::WatchAsk::Progress(pb::WatchProgressRequest {}));
        }
        if let Next::List(number) = next.map_err(Disconnect::Wrong)? {
            list(&channel, shared, number).await?;
            again += 1;
            create(&requests, shared, number, again);
        }
    }
    Ok(())
}

fn create(requests: &Requests, shared: &Shared, number: usize, again: usize) {
    ask(requests, pb::WatchAsk::Create(shared.state.lock().copy.begin(number, again)));
}

fn ask(requests: &Requests, ask: pb::WatchAsk) {
    let _ = requests.send(pb::WatchRequest { ask: Some(ask) }); // the stream says so if it is gone
}

/// Reads the keys of a watch anew.
async fn list(channel: &Channel, shared: &Shared, number: usize) -> Result<(), Disconnect> {
    let [key, range_end] = shared.state.lock().copy.range(number);
    let mut grpc = Grpc::new(channel.clone()).max_decoding_message_size(MAX_ANSWER_BYTES);
    grpc.ready().await.map_err(|_| Disconnect::Lost)?;
    let request = Request::new(pb::RangeRequest { key, range_end, ..Default::default() });
    let codec = ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
    let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
    let answer = tokio::time::timeout(MEMBER_TIMEOUT, grpc.unary(request, path, codec)).await;
    let answer = answer.map_err(|_| Disconnect::Lost)??.into_inner();
    let revision = answer.header.unwrap_or_default().revision;
    shared.state.lock().copy.list(number, answer.kvs, revision);
    Ok(())
}
