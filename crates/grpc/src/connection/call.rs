//! Unary calls that are carried out together, without a task for each.

use axum::{http::request::Parts, response::Response};
use bytes::Bytes;
use h2::server::SendResponse;
use tokio::time::Instant;

use super::{exchange::respond_with, load::OpenStream, service::hold_until_sent};
use crate::{deadline, peer::Peer};

/// Chooses the unary calls that bypass the routes, and takes them in batches.
///
/// A chosen call still goes to the routes if its message is large, compressed or malformed, so they must serve its
/// method too. Both functions run on the thread of the connections, and must not block.
pub trait CallSink: Send + Sync + 'static {
    /// What the sink keeps of a call's path and headers.
    type Head: Send + Unpin;

    /// A value for each HTTP/2 connection. The requests that go to the routes have a clone in their extensions.
    type ConnectionState: Clone + Default + Send + Sync + Unpin;

    /// The head of a gRPC request that the sink wants; `None` leaves the request to the routes.
    fn select(request: &Parts) -> Option<Self::Head>;

    /// Takes the calls that have arrived on one connection since the last batch. There is at least one.
    fn submit(&self, calls: Vec<Call<Self::Head>>);
}

/// A unary call whose message has arrived. A [`Responder`](super::Responder) or [`Call::respond`] answers it.
#[derive(Debug)]
pub struct Call<H> {
    /// The result of [`CallSink::select`].
    pub head: H,
    /// The end of the call's `grpc-timeout`.
    pub deadline: Option<Instant>,
    /// The message, not compressed, with gRPC's header.
    pub body: Bytes,
    /// The sender.
    pub peer: Peer,
    pub(super) stream: SendResponse<Bytes>,
    pub(super) open: OpenStream,
}

impl<H> Call<H> {
    /// Sends `response` when it is ready. Drops it at the deadline, or if the client cancels the call.
    pub fn respond<F: Future<Output = Response>>(
        self,
        response: F,
    ) -> impl Future<Output = ()> + use<H, F> {
        let response = deadline::within(self.deadline, response);
        respond_with(async { Ok(hold_until_sent(response.await)) }, self.stream, self.open)
    }
}
