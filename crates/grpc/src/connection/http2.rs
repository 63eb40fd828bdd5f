//! An HTTP/2 connection, whose unary calls are carried out together with those of others.
//!
//! The connection is one task on the thread that serves connections. It collects the messages of calls that
//! the [`CallSink`] has chosen, and passes every other request to the services on other threads.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::http::{Method, Request, request::Parts};
use bytes::Bytes;
use h2::{
    RecvStream,
    server::{Builder, Connection, Handshake, SendResponse},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::{Sleep, sleep},
};
use tonic::Status;

use super::{
    Call, CallSink, MAX_HEADER_BYTES, Service,
    exchange::respond_with,
    gather::Gathering,
    load::{ConnectionLoad, OpenStream},
    request_body::{RequestBody, counting_unread},
    route,
};
use crate::{
    LimitWarning, deadline,
    framing::{GRPC_ENCODING, MESSAGE_HEADER, is_grpc},
    peer::Peer,
    request_budget::{OverBudget, RequestBudget, Upload},
};

/// The limit of simultaneous requests on a connection. etcd has none, and clients rely on that: requests beyond the
/// limit wait without a notice, for instance a health check behind writes. Each request takes some KiB until it is
/// answered.
const MAX_STREAMS: u32 = 10_000;
/// How long a connection may stay at that limit without a new request, before its client is told to use another one
/// (S7). Requests that wait for a leader end earlier by default, so an outage does not multiply them.
pub(super) const FULL_TIMEOUT: Duration = Duration::from_secs(10);
/// The largest window of HTTP/2 (RFC 9113, 6.9.1).
const MAX_WINDOW: usize = i32::MAX as usize;
/// How much a client may send on one request before the server has taken it, in bytes.
pub(super) const STREAM_WINDOW: u32 = 512 << 10;
/// The same for the connection. It is larger, so that streams which the server does not read stop no other request.
const CONNECTION_WINDOW: u32 = 16 * STREAM_WINDOW;
/// The size from which the connection waits until the client has read, in bytes.
const MAX_UNSENT_BYTES: usize = 400 << 10;
/// The largest message of a call that is carried out together with others, in bytes.
const MAX_MESSAGE_BYTES: usize = 64 << 10;
/// The limit of calls whose messages are collected at the same time, because each wake of the connection polls all of
/// them. Further calls go to the services.
const MAX_PARTIAL_CALLS: usize = 128;
/// The allowance for small DATA frames that were not taken yet, in bytes; beyond it `h2` ends the connection. `h2`
/// counts up to 256 for a frame (`DEFAULT_DATA_FRAME_OVERHEAD_THRESHOLD`). Go's client sends each renewal in a frame of
/// 15 bytes, and this lets seven such streams fill their windows.
const SMALL_FRAME_BUDGET_BYTES: usize = 64 << 20;

pub(super) static FULL: LimitWarning = LimitWarning::new();

/// An HTTP/2 connection. The future ends with it.
pub(super) struct Http2<T, S: CallSink> {
    state: State<Gathering<T>>,
    /// The socket that `state` reads and writes.
    socket: Gathering<T>,
    service: Service<S>,
    peer: Peer,
    connection_state: S::ConnectionState,
    load: ConnectionLoad,
    /// The bytes that were added to the connection's window for unread input.
    extra_window: usize,
    /// Runs from the last request that filled the connection.
    full_timer: Option<Pin<Box<Sleep>>>,
    /// Calls whose messages have not arrived completely.
    arriving: Vec<PartialCall<S::Head>>,
    /// Calls whose messages are complete; empty between two polls.
    arrived: Vec<Call<S::Head>>,
}

enum State<T> {
    Handshake(Pin<Box<Handshake<T, Bytes>>>),
    Open(Box<Connection<T, Bytes>>),
    /// The server began to stop before the connection was open.
    Closed,
}

struct PartialCall<H> {
    head: H,
    parts: Box<Parts>,
    body: RecvStream,
    /// `None` until a part of the message arrives without the rest.
    data: Option<Upload>,
    /// The length of the message with its header, once that has arrived.
    expected: usize,
    respond: SendResponse<Bytes>,
    open: OpenStream,
}

impl<T: AsyncRead + AsyncWrite + Unpin, S: CallSink> Http2<T, S> {
    /// A connection that the calling task has to poll.
    pub(super) async fn new(socket: Gathering<T>, service: Service<S>, peer: Peer) -> Self {
        let max_streams = service.max_streams.unwrap_or(MAX_STREAMS).min(MAX_STREAMS);
        let load = ConnectionLoad::of_this_task(max_streams).await;

        let mut builder = Builder::new();
        builder
            .max_concurrent_streams(max_streams)
            // The limit of requests that are cancelled before the server handles them. A client may cancel all of its
            // requests.
            .max_pending_accept_reset_streams(MAX_STREAMS as usize)
            // Frames that were on their way when the server ended a stream are no error.
            .max_concurrent_reset_streams(MAX_STREAMS as usize)
            // `h2` counts refused streams over the life of the connection, which may be years.
            .max_local_error_reset_streams(None)
            .initial_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .data_frame_budget(SMALL_FRAME_BUDGET_BYTES)
            .max_header_list_size(MAX_HEADER_BYTES)
            .max_send_buffer_size(MAX_UNSENT_BYTES);

        Self {
            state: State::Handshake(Box::pin(builder.handshake(socket.clone()))),
            socket,
            service,
            peer,
            connection_state: S::ConnectionState::default(),
            load,
            extra_window: 0,
            full_timer: None,
            arriving: Vec::new(),
            arrived: Vec::new(),
        }
    }

    /// Accepts no more requests. The connection ends when those in progress are answered.
    pub(super) fn graceful_shutdown(&mut self) {
        match &mut self.state {
            State::Open(connection) => connection.graceful_shutdown(),
            state => *state = State::Closed,
        }
    }

    /// Keeps streams that last from blocking new requests (S7).
    fn make_room(&mut self, cx: &mut Context<'_>) {
        let State::Open(connection) = &mut self.state else { return };
        let extra = self.load.extra_window();
        if extra != self.extra_window {
            self.extra_window = extra;
            let window = (CONNECTION_WINDOW as usize + extra).min(MAX_WINDOW);
            connection.set_target_window_size(window as u32);
        }

        let expired = self.full_timer.take_if(|timer| timer.as_mut().poll(cx).is_ready());
        if expired.is_some() && self.load.is_full() {
            // After GOAWAY the open streams go on, and clients make new requests on a new connection.
            connection.graceful_shutdown();
        }
    }

    /// Handles a new request.
    fn begin(
        &mut self,
        request: Request<RecvStream>,
        respond: SendResponse<Bytes>,
        cx: &mut Context<'_>,
    ) {
        let open = self.load.open_stream();
        if self.load.is_full() {
            FULL.log(format_args!(
                "the connection of {} has reached the limit of simultaneous requests, which is {MAX_STREAMS} or a \
                 lower --max-concurrent-streams: further ones wait, or need another connection",
                self.peer.address()
            ));
            self.full_timer = Some(Box::pin(sleep(FULL_TIMEOUT)));
            cx.waker().wake_by_ref(); // the next poll starts the timer
        }

        let (parts, body) = request.into_parts();
        match (&self.service.calls, select::<S>(&parts)) {
            (Some(_), Some(head)) => {
                let parts = Box::new(parts);
                let arriving =
                    PartialCall { head, parts, body, data: None, expected: 0, respond, open };
                self.collect(arriving, cx);
            }
            _ => self.pass_on(parts, None, body, respond, open),
        }
    }

    /// Takes what has arrived of a call's message.
    fn collect(&mut self, mut call: PartialCall<S::Head>, cx: &mut Context<'_>) {
        let body = match call.read(&self.service.requests, cx) {
            Ok(Read::All(body)) => body,
            Ok(Read::Part) if self.arriving.len() < MAX_PARTIAL_CALLS => {
                return self.arriving.push(call);
            }
            Ok(Read::Part | Read::ForService) => {
                return self.pass_on(*call.parts, call.data, call.body, call.respond, call.open);
            }
            Ok(Read::Cancelled) => return,
            Err(error) => {
                return drop(call.respond.send_response(Status::from(error).into_http(), true));
            }
        };

        let PartialCall { head, parts, respond, open, .. } = call;
        let deadline = deadline::of(&parts.headers);
        let peer = self.peer.clone();
        self.arrived.push(Call { head, deadline, body, peer, stream: respond, open });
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

        for call in earlier {
            self.collect(call, cx);
        }
        Poll::Pending
    }

    /// Lets the services answer a request. `first` has the bytes that were read from its body already.
    fn pass_on(
        &self,
        parts: Parts,
        first: Option<Upload>,
        rest: RecvStream,
        respond: SendResponse<Bytes>,
        open: OpenStream,
    ) {
        let unread = self.load.unread_input();
        let body = RequestBody::new(first, rest, &parts.headers, &self.service.requests, unread);
        let intake = body.intake();
        let mut request = Request::from_parts(parts, axum::body::Body::new(body));
        request.extensions_mut().insert(self.connection_state.clone());
        request.extensions_mut().insert(self.load.clone());
        let response = route(self.service.app.clone(), &self.peer, request);
        self.service.workers.spawn(counting_unread(intake, respond_with(response, respond, open)));
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin, S: CallSink> Future for Http2<T, S> {
    type Output = Result<(), h2::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        if let State::Handshake(handshake) = &mut this.state {
            match handshake.as_mut().poll(cx)? {
                Poll::Ready(connection) => this.state = State::Open(Box::new(connection)),
                Poll::Pending => return Poll::Pending,
            }
        }

        this.make_room(cx);
        let ended = this.accept(cx);
        if let Some(sink) = &this.service.calls
            && !this.arrived.is_empty()
        {
            sink.submit(std::mem::take(&mut this.arrived));
        }

        // h2 shuts the socket down at its end, which sends the rest. It skips that only after `UnexpectedEof`, as from
        // a TLS client that closes its sending side without `close_notify`. Such a client loses the gathered bytes.
        if ended.is_pending() {
            this.socket.send(cx);
        }
        ended
    }
}

/// The head of a call that may be carried out together with others.
fn select<S: CallSink>(parts: &Parts) -> Option<S::Head> {
    let head = S::select(parts)?;
    let is_plain = parts.headers.get(&GRPC_ENCODING).is_none_or(|name| name == "identity");
    (parts.method == Method::POST && is_grpc(&parts.headers) && is_plain).then_some(head)
}

/// How much of a call's message has arrived.
enum Read {
    /// The whole message.
    All(Bytes),
    Part,
    /// The message is large or malformed, or even its header is in pieces. The service has to handle it.
    ForService,
    Cancelled,
}

impl<H> PartialCall<H> {
    fn read(&mut self, budget: &RequestBudget, cx: &mut Context<'_>) -> Result<Read, OverBudget> {
        loop {
            if self.body.is_end_stream() {
                return match &mut self.data {
                    // The sink bounds the calls that it holds.
                    Some(data) if data.len() == self.expected => Ok(Read::All(data.take()?.0)),
                    _ => Ok(Read::ForService),
                };
            }

            let data = match self.body.poll_data(cx) {
                Poll::Pending => return Ok(Read::Part),
                Poll::Ready(Some(Ok(data))) if data.is_empty() => continue,
                Poll::Ready(Some(Ok(data))) => data,
                Poll::Ready(Some(Err(_))) => return Ok(Read::Cancelled),
                // Trailers follow, which no client sends.
                Poll::Ready(None) => return Ok(Read::ForService),
            };

            // An error means that the stream has ended.
            let _ = self.body.flow_control().release_capacity(data.len());
            if self.data.is_none() {
                self.expected = expected(&data).unwrap_or(0);
                if self.body.is_end_stream() && self.expected == data.len() {
                    return Ok(Read::All(data)); // the common case
                }
            }

            let upload = self.data.get_or_insert_with(|| budget.upload());
            upload.push(&data, self.expected)?;
            if self.expected > MAX_MESSAGE_BYTES || upload.len() > self.expected {
                return Ok(Read::ForService);
            }
        }
    }
}

/// The length of a message and its header, if it is not compressed.
#[inline]
fn expected(data: &[u8]) -> Option<usize> {
    match *data.first_chunk::<MESSAGE_HEADER>()? {
        [0, len @ ..] => Some(MESSAGE_HEADER + u32::from_be_bytes(len) as usize),
        _ => None,
    }
}
