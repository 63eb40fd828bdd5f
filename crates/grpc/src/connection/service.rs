//! Passes a request to the routes, and keeps the memory of its response reserved until that is sent.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    extract::Request,
    http::Uri,
    response::Response,
};
use bytes::Buf;
use hyper::body::{Frame, SizeHint};
use tokio::{runtime::Handle, sync::watch};
use tonic::codegen::Service as _;

use super::turn::poll_in_turn;
use crate::{
    budget::{ReservedChunk, ResponseMemory},
    framing::is_grpc,
    peer::Peer,
    request_budget::RequestBudget,
};

/// The size of the pieces in which HTTP/2 sends an answer, in bytes. Each sent piece shows that the client reads.
const CHUNK_BYTES: usize = 64 << 10;

/// What one thread serves on a port.
#[derive(Debug)]
pub struct Service<S> {
    /// The routes of all requests.
    pub app: Router,
    /// Takes the calls that are carried out together; `None` on a port that has none.
    pub calls: Option<Arc<S>>,
    /// Lowers the limit of simultaneous requests on a connection, which is 10,000.
    pub max_streams: Option<u32>,
    /// The memory for the bodies of requests, which the routes share.
    pub requests: RequestBudget,
    /// While it is set, clients that can choose another server are sent away.
    pub shedding: watch::Receiver<bool>,
    /// The thread that serves the connections.
    pub thread: Handle,
    /// The runtime for long work, which must not block that thread.
    pub workers: Handle,
}

impl<S> Clone for Service<S> {
    fn clone(&self) -> Self {
        let Self { app, calls, max_streams, requests, shedding, thread, workers } = self;
        Self {
            app: app.clone(),
            calls: calls.clone(),
            max_streams: *max_streams,
            requests: requests.clone(),
            shedding: shedding.clone(),
            thread: thread.clone(),
            workers: workers.clone(),
        }
    }
}

/// Answers one request, whose extensions get its [`Peer`]. The handler puts a [`ResponseMemory`] for its answer into
/// those of the response.
pub fn route(
    mut app: Router,
    peer: &Peer,
    mut request: Request,
) -> impl Future<Output = Result<Response, !>> + use<> {
    if !is_grpc(request.headers()) {
        merge_slashes(request.uri_mut());
    }
    request.extensions_mut().insert(peer.clone());
    async move { app.call(request).await.map(hold_until_sent) }
}

/// As [`route`], for HTTP/1. Its clients see each frame as a chunk, so frames are not cut into pieces.
pub(super) async fn route_http1(
    mut app: Router,
    peer: Peer,
    mut request: Request,
) -> Result<Response<Chunks>, !> {
    merge_slashes(request.uri_mut());
    request.extensions_mut().insert(peer.clone());
    let response = hold_in_pieces(app.call(request).await?, usize::MAX);
    Ok(response.map(|inner| Chunks { inner, peer }))
}

/// Merges repeated slashes in the path, which come from an endpoint that ends with one. Go's router redirects there.
fn merge_slashes(uri: &mut Uri) {
    if !uri.path().contains("//") {
        return;
    }

    let mut merged = String::new();
    for character in uri.path().chars() {
        if character != '/' || !merged.ends_with('/') {
            merged.push(character);
        }
    }
    if let Some(query) = uri.query() {
        merged = format!("{merged}?{query}");
    }

    let mut parts = uri.clone().into_parts();
    parts.path_and_query = merged.parse().ok();
    if let Ok(merged) = Uri::from_parts(parts) {
        *uri = merged;
    }
}

/// Moves the [`ResponseMemory`] in the extensions of `response`, if there is one, into its body.
pub(super) fn hold_until_sent(response: Response) -> Response {
    hold_in_pieces(response, CHUNK_BYTES)
}

fn hold_in_pieces(mut response: Response, piece_bytes: usize) -> Response {
    match response.extensions_mut().remove::<ResponseMemory>() {
        Some(memory) => response.map(|inner| {
            Body::new(ReservedBody { inner, rest: Bytes::new(), piece_bytes, memory })
        }),
        None => response,
    }
}

/// The body of an answer. It holds the reserved memory until the last byte was given to the system.
struct ReservedBody {
    inner: Body,
    /// The part that was taken from `inner` and not sent yet.
    rest: Bytes,
    piece_bytes: usize,
    memory: ResponseMemory,
}

impl HttpBody for ReservedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = &mut *self;
        if this.rest.is_empty() {
            let frame = match ready!(Pin::new(&mut this.inner).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                other => return Poll::Ready(other),
            };
            match frame.into_data() {
                Ok(data) => this.rest = data,
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }

        // The last piece takes `rest` itself: an empty remainder would keep the whole buffer.
        let mut piece = if this.rest.len() <= this.piece_bytes {
            std::mem::take(&mut this.rest)
        } else {
            this.rest.split_to(this.piece_bytes)
        };
        if let Some(reservation) = this.memory.get() {
            piece = Bytes::from_owner(ReservedChunk::new(piece, reservation));
        }
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let exact = self.inner.size_hint().exact();
        exact.map_or_else(SizeHint::default, |len| {
            SizeHint::with_exact(len + self.rest.len() as u64)
        })
    }
}

/// The body of an HTTP/1 answer. `BodyExt::map_frame` would lose its length.
pub(super) struct Chunks {
    inner: Body,
    peer: Peer,
}

impl HttpBody for Chunks {
    type Data = Chunk;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, axum::Error>>> {
        let next = poll_in_turn(cx, |cx| Pin::new(&mut self.inner).poll_frame(cx));
        next.map_ok(|frame| frame.map_data(|bytes| Chunk { bytes, peer: self.peer.clone() }))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

/// A chunk of any size. Each part of it that the system takes shows that the client reads.
pub(super) struct Chunk {
    bytes: Bytes,
    peer: Peer,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
        self.peer.budget().note_read();
    }
}
