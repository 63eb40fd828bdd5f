//! Serves HTTP on client connections, with limits for each connection. This module does not know what requests mean.

use std::{
    convert::Infallible,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use axum::{
    Router,
    body::{Body, Bytes, HttpBody},
    extract::Request,
    response::Response,
    serve::Listener,
};
use hyper::{
    body::{Frame, Incoming, SizeHint},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    runtime::Handle,
    sync::watch,
    task::JoinSet,
};
use tonic::codegen::Service as _;

use crate::{
    batch::Queue,
    frame_filter::Corrected,
    http2::Http2,
    room::{Client, Piece, Room, Sending},
};

/// The size of the pieces in which an answer is sent, in bytes. Each piece that is sent shows that the client reads.
const PIECE: usize = 64 << 10;

/// What is served on a port.
#[derive(Clone)]
pub(crate) struct Service {
    /// The routes of all requests.
    pub(crate) app: Router,
    /// Takes the calls that are carried out together; `None` on a port that has none.
    pub(crate) calls: Option<Arc<Queue>>,
    /// The runtime for long work, which must not block the thread of the connections.
    pub(crate) workers: Handle,
}

/// Serves all connections until `stopping` is set, and then finishes the requests in progress.
pub(crate) async fn serve<L>(
    mut clients: L,
    service: Service,
    room: Room,
    stopping: watch::Receiver<bool>,
) where
    L: Listener<Addr = SocketAddr>,
{
    let mut stop = pin!(stopped(stopping.clone()));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            (io, address) = clients.accept() => {
                let (service, client) = (service.clone(), room.client());
                let stopping = stopping.clone();
                connections.spawn(connection(Corrected::new(io), address, service, client, stopping));
            }
            Some(_) = connections.join_next() => {}
            () = stop.as_mut() => break,
        }
    }
    drop(clients);
    while connections.join_next().await.is_some() {}
}

/// Resolves when the server has to stop, or when the sender of `stopping` was dropped.
async fn stopped(mut stopping: watch::Receiver<bool>) {
    drop(stopping.wait_for(|stop| *stop).await);
}

/// A connection that can be told to end when its requests are answered.
trait Serving: Future<Output = Result<(), Self::Error>> {
    type Error: std::fmt::Display;

    fn end_gracefully(self: Pin<&mut Self>);

    /// Whether the server closed the connection with `error`, and neither the client nor the network.
    fn is_own(error: &Self::Error) -> bool;
}

async fn connection<T>(
    mut io: Corrected<T>,
    address: SocketAddr,
    service: Service,
    client: Client,
    stopping: watch::Receiver<bool>,
) where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let speaks_http2 = tokio::select! {
        speaks = io.speaks_http2() => speaks,
        () = stopped(stopping.clone()) => return,
    };
    match speaks_http2 {
        Ok(true) => {
            let http2 = Http2::new(io, service, client.clone());
            until_closed(http2, address, &client, stopping).await;
        }
        Ok(false) => {
            // HTTP/1 handles requests within the connection's task, so that task runs on a worker.
            let mut worker = JoinSet::new();
            let (workers, app) = (service.workers, service.app);
            let task = async move {
                let answered = client.clone();
                let service = service_fn(move |request: Request<Incoming>| {
                    answer(app.clone(), &answered, request.map(Body::new))
                });
                let connection = http1::Builder::new().serve_connection(TokioIo::new(io), service);
                until_closed(connection, address, &client, stopping).await;
            };
            worker.spawn_on(task, &workers);
            worker.join_next().await;
        }
        Err(error) => log::debug!("the connection of {address} ended: {error}"),
    }
}

/// Serves a connection until it ends, or until others need the memory that it holds.
async fn until_closed<S: Serving>(
    connection: S,
    address: SocketAddr,
    client: &Client,
    stopping: watch::Receiver<bool>,
) {
    let mut connection = pin!(connection);
    let mut closed = pin!(client.closed());
    let mut stop = pin!(stopped(stopping));
    let mut stops = false;
    loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                match ended {
                    Err(error) if S::is_own(&error) => log_closed(address, &error),
                    Err(error) => log::debug!("the connection of {address} ended: {error}"),
                    Ok(()) => {}
                }
                return;
            }
            closed = closed.as_mut() => {
                let (mib, seconds) = (closed.held >> 10, closed.silent.as_secs());
                log::warn!(
                    "closed the connection of {address}: its client has read nothing of answers of {mib} MiB for \
                     {seconds} s, and other clients wait for the memory"
                );
                return;
            }
            () = stop.as_mut(), if !stops => {
                stops = true;
                connection.as_mut().end_gracefully();
            }
        }
    }
}

/// Logs why the server closed a connection: as a warning once in a second, and otherwise for debugging.
fn log_closed(address: SocketAddr, reason: &dyn std::fmt::Display) {
    static WARNED: Mutex<Option<Instant>> = Mutex::new(None);
    let mut warned = WARNED.lock();
    let is_due = warned.is_none_or(|at| at.elapsed() >= Duration::from_secs(1));
    if is_due {
        *warned = Some(Instant::now());
    }
    drop(warned);
    let level = if is_due { log::Level::Warn } else { log::Level::Debug };
    log::log!(
        level,
        "closed the connection of {address}, which broke a rule or limit of HTTP/2: {reason}"
    );
}

impl<T, S> Serving for http1::Connection<TokioIo<T>, S>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: hyper::service::HttpService<Incoming, ResBody = Body>,
    S::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    type Error = hyper::Error;

    fn end_gracefully(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }

    fn is_own(_: &hyper::Error) -> bool {
        false // the client gets a status that names the cause
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> Serving for Http2<T> {
    type Error = h2::Error;

    fn end_gracefully(mut self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }

    fn is_own(error: &h2::Error) -> bool {
        error.is_library()
    }
}

/// Answers one request. The request's extensions contain the connection's [`Client`]. The handler puts a [`Sending`]
/// with the memory for its answer into those of the response.
pub(crate) fn answer(
    mut app: Router,
    client: &Client,
    mut request: Request,
) -> impl Future<Output = Result<Response, Infallible>> + use<> {
    request.extensions_mut().insert(client.clone());
    async move { app.call(request).await.map(hold_until_sent) }
}

/// Moves the [`Sending`] in the extensions of `response`, if there is one, into its body.
pub(crate) fn hold_until_sent(mut response: Response) -> Response {
    match response.extensions_mut().remove::<Sending>() {
        Some(memory) => {
            response.map(|inner| Body::new(Answer { inner, rest: Bytes::new(), memory }))
        }
        None => response,
    }
}

/// The body of an answer. It holds the reserved memory until the last byte was given to the system.
struct Answer {
    inner: Body,
    /// The part that was taken from `inner` and not sent yet.
    rest: Bytes,
    memory: Sending,
}

impl HttpBody for Answer {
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
        let mut piece = match this.rest.len() {
            ..=PIECE => std::mem::take(&mut this.rest),
            _ => this.rest.split_to(PIECE),
        };
        if let Some(held) = this.memory.get() {
            piece = Bytes::from_owner(Piece::new(piece, held));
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

#[cfg(test)]
mod tests;
