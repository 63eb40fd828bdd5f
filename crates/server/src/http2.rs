//! An HTTP/2 connection, whose unary calls are carried out together with those of others.
//!
//! The connection is one task on the thread that serves connections. It collects the messages of calls that
//! [`batch`](crate::batch) carries out, and passes every other request to the services on other threads.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use axum::http::{HeaderName, Method as Verb, Request, request::Parts};
use bytes::{Bytes, BytesMut};
use h2::{
    RecvStream,
    server::{Builder, Connection, Handshake, SendResponse},
};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::{
    api::{ClientVersion, ConnectionWatches, Method, is_grpc},
    batch::{Call, MESSAGE_HEADER},
    connections::Service,
    deadline,
    room::Client,
};

mod exchange;
use exchange::exchange;
pub(crate) use exchange::respond_with;

mod upload;
use upload::Upload;

/// The limit of simultaneous requests on a connection. etcd has none, and clients rely on that: requests beyond the
/// limit wait without a notice, for instance a health check behind writes. Each request takes some KiB until it is
/// answered.
const MAX_STREAMS: u32 = 10_000;
/// How much a client may send on one request before the server has taken it, in bytes.
const STREAM_WINDOW: u32 = 512 << 10;
/// The same for the connection. It is larger, so that streams which the server does not read stop no other request.
const CONNECTION_WINDOW: u32 = 16 * STREAM_WINDOW;
/// The limit for the headers of a request, in bytes. Proxies allow about as much.
const MAX_HEADERS: u32 = 64 << 10;
/// The size from which the connection waits until the client has read, in bytes.
const MAX_UNSENT: usize = 400 << 10;
/// The largest message of a call that is carried out together with others, in bytes.
const MAX_MESSAGE: usize = 64 << 10;
/// The limit of calls whose messages are collected at the same time, because each wake of the connection polls all of
/// them. Further calls go to the services.
const MAX_ARRIVING: usize = 128;
/// The allowance for small DATA frames that were not taken yet, in bytes; beyond it `h2` ends the connection. `h2`
/// counts up to 256 for a frame (`DEFAULT_DATA_FRAME_OVERHEAD_THRESHOLD`). Go's client sends each renewal in a frame of
/// 15 bytes, and this lets seven such streams fill their windows.
const SMALL_FRAMES: usize = 64 << 20;

// A name that is given as text would be parsed for each request.
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");

/// An HTTP/2 connection. The future ends with it.
pub(crate) struct Http2<T> {
    state: State<T>,
    service: Service,
    client: Client,
    watches: ConnectionWatches,
    /// Calls whose messages have not arrived completely.
    arriving: Vec<Arriving>,
    /// Calls whose messages are complete; empty between two polls.
    arrived: Vec<Call>,
}

enum State<T> {
    Handshake(Pin<Box<Handshake<T, Bytes>>>),
    Open(Box<Connection<T, Bytes>>),
    /// The server began to stop before the connection was open.
    Closed,
}

struct Arriving {
    method: Method,
    parts: Box<Parts>,
    body: RecvStream,
    data: BytesMut,
    respond: SendResponse<Bytes>,
}

impl<T: AsyncRead + AsyncWrite + Unpin> Http2<T> {
    pub(crate) fn new(io: T, service: Service, client: Client) -> Self {
        let mut builder = Builder::new();
        builder
            .max_concurrent_streams(MAX_STREAMS)
            // The limit of requests that are cancelled before the server handles them. A client may cancel all of its
            // requests.
            .max_pending_accept_reset_streams(MAX_STREAMS as usize)
            // Frames that were on their way when the server ended a stream are no error.
            .max_concurrent_reset_streams(MAX_STREAMS as usize)
            // `h2` counts refused streams over the life of the connection, which may be years.
            .max_local_error_reset_streams(None)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(SMALL_FRAMES)
            .max_header_list_size(MAX_HEADERS)
            .max_send_buffer_size(MAX_UNSENT);
        let state = State::Handshake(Box::pin(builder.handshake(io)));
        let (watches, arriving) = (ConnectionWatches::default(), Vec::new());
        Self { state, service, client, watches, arriving, arrived: Vec::new() }
    }

    /// Accepts no more requests. The connection ends when those in progress are answered.
    pub(crate) fn graceful_shutdown(&mut self) {
        match &mut self.state {
            State::Open(connection) => connection.graceful_shutdown(),
            state => *state = State::Closed,
        }
    }

    /// Handles a new request.
    fn begin(
        &mut self,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
        cx: &mut Context<'_>,
    ) {
        let (parts, body) = request.into_parts();
        match (&self.service.calls, method(&parts)) {
            (Some(_), Some(method)) => {
                let (parts, data) = (Box::new(parts), BytesMut::new());
                let arriving = Arriving { method, parts, body, data, respond };
                self.collect(arriving, cx);
            }
            _ => self.pass_on(parts, Upload::new(Bytes::new(), body), respond),
        }
    }

    /// Takes what has arrived of a call's message.
    fn collect(&mut self, mut call: Arriving, cx: &mut Context<'_>) {
        let body = match call.read(cx) {
            Read::All(body) => body,
            Read::Part if self.arriving.len() < MAX_ARRIVING => return self.arriving.push(call),
            Read::Part => {
                let upload = Upload::new(call.data.freeze(), call.body);
                return self.pass_on(*call.parts, upload, call.respond);
            }
            Read::ForService(data) => {
                return self.pass_on(*call.parts, Upload::new(data, call.body), call.respond);
            }
            Read::Cancelled => return,
        };
        let Arriving { method, parts, respond, .. } = call;
        let requires_leader = parts.headers.get(&HAS_LEADER).is_some_and(|value| value == "true");
        let client = self.client.clone();
        let (version, deadline) = (ClientVersion::of(&parts.headers), deadline::of(&parts.headers));
        self.arrived.push(Call {
            method,
            requires_leader,
            version,
            deadline,
            body,
            client,
            respond,
        });
    }

    /// Lets the connection read and write, and handles the requests. Ready when the connection has ended.
    fn accept(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), h2::Error>> {
        let earlier = std::mem::take(&mut self.arriving);
        loop {
            let State::Open(connection) = &mut self.state else { return Poll::Ready(Ok(())) };
            match connection.poll_accept(cx)? {
                Poll::Ready(Some((request, respond))) => self.begin(request, respond, cx),
                Poll::Ready(None) => return Poll::Ready(Ok(())),
                Poll::Pending => break,
            }
        }
        earlier.into_iter().for_each(|call| self.collect(call, cx));
        Poll::Pending
    }

    /// Lets the services answer a request.
    fn pass_on(&self, parts: Parts, body: Upload, respond: SendResponse<Bytes>) {
        let body = body.announced_by(&parts.headers);
        let mut request = Request::from_parts(parts, axum::body::Body::new(body));
        request.extensions_mut().insert(self.watches.clone());
        let (app, client) = (self.service.app.clone(), self.client.clone());
        self.service.workers.spawn(exchange(app, client, request, respond));
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Future for Http2<T> {
    type Output = Result<(), h2::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let State::Handshake(handshake) = &mut this.state {
            match handshake.as_mut().poll(cx)? {
                Poll::Ready(connection) => this.state = State::Open(Box::new(connection)),
                Poll::Pending => return Poll::Pending,
            }
        }
        let ended = this.accept(cx);
        if let Some(queue) = &this.service.calls {
            queue.call(std::mem::take(&mut this.arrived));
        }
        ended
    }
}

/// The method of a call that may be carried out together with others.
fn method(parts: &Parts) -> Option<Method> {
    let method = Method::at(parts.uri.path())?;
    let is_plain = parts.headers.get(&GRPC_ENCODING).is_none_or(|name| name == "identity");
    (parts.method == Verb::POST && is_grpc(&parts.headers) && is_plain).then_some(method)
}

/// How much of a call's message has arrived.
enum Read {
    /// The whole message.
    All(Bytes),
    Part,
    /// The bytes so far of a large or malformed message, which the service has to handle.
    ForService(Bytes),
    Cancelled,
}

impl Arriving {
    fn read(&mut self, cx: &mut Context<'_>) -> Read {
        loop {
            if self.body.is_end_stream() {
                let data = std::mem::take(&mut self.data).freeze();
                let is_whole = expected(&data) == Some(data.len());
                return if is_whole { Read::All(data) } else { Read::ForService(data) };
            }
            let data = match self.body.poll_data(cx) {
                Poll::Pending => return Read::Part,
                Poll::Ready(Some(Ok(data))) => data,
                Poll::Ready(Some(Err(_))) => return Read::Cancelled,
                // Trailers follow, which no client sends.
                Poll::Ready(None) => {
                    return Read::ForService(std::mem::take(&mut self.data).freeze());
                }
            };
            // An error means that the stream has ended.
            let _ = self.body.flow_control().release_capacity(data.len());
            if self.data.is_empty()
                && self.body.is_end_stream()
                && expected(&data) == Some(data.len())
            {
                return Read::All(data); // the common case
            }
            self.data.extend_from_slice(&data);
            let may_be_whole = |expected| expected <= MAX_MESSAGE && self.data.len() <= expected;
            if self.data.len() >= MESSAGE_HEADER && !expected(&self.data).is_some_and(may_be_whole)
            {
                return Read::ForService(std::mem::take(&mut self.data).freeze());
            }
        }
    }
}

/// The length of a message and its header, if it is not compressed.
fn expected(data: &[u8]) -> Option<usize> {
    match *data.first_chunk::<MESSAGE_HEADER>()? {
        [0, len @ ..] => Some(MESSAGE_HEADER + u32::from_be_bytes(len) as usize),
        _ => None,
    }
}
