//! Streams of watches.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_etcd_proto::etcdserverpb::{
    WatchCreateRequest, WatchRequest, WatchResponse, watch_client::WatchClient, watch_request,
};
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;

use crate::client::{ALL, Client};

/// A stream of watches that exist when this is returned. Its client has not closed its side.
pub(crate) struct Watcher {
    pub(crate) responses: Streaming<WatchResponse>,
    _requests: mpsc::Sender<WatchRequest>,
}

impl Watcher {
    /// Watches all keys together.
    pub(crate) async fn of_all(client: &Client) -> Result<Self> {
        let [key, range_end] = [ALL.start, ALL.end].map(Bytes::from_static);
        Self::new(client, vec![WatchCreateRequest { key, range_end, ..Default::default() }]).await
    }

    /// Watches each of `prefixes`, which end in a digit or a slash. Events carry the previous value too, as Kubernetes
    /// asks.
    pub(crate) async fn of_prefixes(client: &Client, prefixes: Vec<Bytes>) -> Result<Self> {
        let create = |key: Bytes| {
            let mut end = key.to_vec();
            end[key.len() - 1] += 1;
            WatchCreateRequest { key, range_end: end.into(), prev_kv: true, ..Default::default() }
        };
        Self::new(client, prefixes.into_iter().map(create).collect()).await
    }

    async fn new(client: &Client, watches: Vec<WatchCreateRequest>) -> Result<Self> {
        let (requests, queue) = mpsc::channel(watches.len());
        let mut missing = watches.len();
        for create in watches {
            let union = watch_request::RequestUnion::CreateRequest(create);
            requests.try_send(WatchRequest { request_union: Some(union) })?;
        }
        let mut client = WatchClient::new(client.channel()).max_decoding_message_size(1 << 30);
        let mut responses = client.watch(ReceiverStream::new(queue)).await?.into_inner();
        while missing > 0 {
            let response = responses.message().await?.ok_or("the watches ended")?;
            missing -= usize::from(response.created);
        }
        Ok(Self { responses, _requests: requests })
    }

    /// Counts the events that arrive, until the stream ends.
    pub(crate) fn count(mut self, events: &Arc<AtomicU64>) {
        let events = Arc::clone(events);
        tokio::spawn(async move {
            while let Ok(Some(response)) = self.responses.message().await {
                events.fetch_add(response.events.len() as u64, Ordering::Relaxed);
            }
        });
    }
}
