//! A watch stream on the connection of a blocking client.

use super::{Client, PathAndQuery};
use crate::{Failure, Outcome, pb};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tonic::client::Grpc;
use tonic::codegen::tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Request, Streaming};
use tonic_prost::ProstCodec;

/// An open stream. Dropping it ends its watches.
pub(crate) struct WatchStream<'a> {
    client: &'a Client,
    requests: UnboundedSender<pb::WatchRequest>,
    responses: Streaming<pb::WatchResponse>,
}

impl Client {
    /// Opens a stream with the token of the last login.
    pub(crate) fn watch_stream(&self) -> Outcome<WatchStream<'_>> {
        let (requests, receiver) = unbounded_channel();
        let mut request = Request::new(UnboundedReceiverStream::new(receiver));
        if let Some(token) = &*self.token.lock() {
            request.metadata_mut().insert("token", token.parse()?);
        }
        let mut grpc = Grpc::new(self.channel.clone());
        self.await_in_time(grpc.ready())??;
        let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
        let opened = self.await_in_time(grpc.streaming(request, path, ProstCodec::default()))??;
        Ok(WatchStream { client: self, requests, responses: opened.into_inner() })
    }

    fn await_in_time<T>(&self, future: impl Future<Output = T>) -> Outcome<T> {
        Ok(self.runtime.block_on(async { tokio::time::timeout(self.deadline, future).await })?)
    }
}

impl WatchStream<'_> {
    /// Sends a request, and waits for the next response.
    pub(crate) fn ask(&mut self, ask: pb::WatchAsk) -> Outcome<pb::WatchResponse> {
        self.requests.send(pb::WatchRequest { ask: Some(ask) })?;
        self.receive()
    }

    pub(crate) fn receive(&mut self) -> Outcome<pb::WatchResponse> {
        let response = self.client.await_in_time(self.responses.message())??;
        response.ok_or_else(|| Failure::new("the watch stream has ended"))
    }
}
