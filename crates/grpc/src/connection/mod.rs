//! Serves HTTP on client connections, with limits for each connection. This module does not know what requests mean.

mod call;
mod exchange;
mod frame_filter;
mod http2;
mod request_body;
mod responder;
mod service;

use std::{
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
    pin::{Pin, pin},
    time::{Duration, Instant},
};

use axum::{body::Body, extract::Request, serve::Listener};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

pub use call::{Call, CallSink};
pub use responder::Responder;
pub use service::{Service, route};

use self::{
    frame_filter::FrameFilter,
    http2::Http2,
    service::{Chunks, route_http1},
};
use crate::{
    accept::{SILENCE_LIMIT, Socket, vanished},
    budget::ResponseBudget,
    peer::Peer,
};

/// The limit for the headers of a request, in bytes. Proxies allow about as much.
const MAX_HEADER_BYTES: u32 = 64 << 10;

/// How long a server that sheds its clients waits for the first request of an HTTP/2 connection.
const EAGER_REQUEST: Duration = Duration::from_secs(1);

/// Serves all connections until `stopping` is set, and then finishes the requests in progress.
pub(crate) async fn serve<L, S: CallSink>(
    mut clients: L,
    service: Service<S>,
    budget: ResponseBudget,
    stopping: watch::Receiver<bool>,
) where
    L: Listener<Io = Socket, Addr = SocketAddr>,
{
    let mut stop = pin!(stopped(stopping.clone()));
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            (socket, address) = clients.accept() => {
                let peer = Peer::new(address, socket.certificate_name(), budget.connection());
                connections.spawn(connection(socket, peer, service.clone(), stopping.clone()));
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

/// Resolves when the server stops, or begins to shed its clients. `was_shedding` says whether the connection was
/// accepted although it did.
async fn sent_away(
    stopping: watch::Receiver<bool>,
    mut shedding: watch::Receiver<bool>,
    was_shedding: bool,
) {
    let begins = async {
        let has_ended = !was_shedding || shedding.wait_for(|sheds| !sheds).await.is_ok();
        has_ended && shedding.wait_for(|sheds| *sheds).await.is_ok()
    };
    tokio::select! {
        () = stopped(stopping) => {}
        true = begins => {}
    }
}

/// A connection that can be told to end when its requests are answered.
trait GracefulConnection: Future<Output = Result<(), Self::Error>> {
    type Error: std::fmt::Display;

    fn end_gracefully(self: Pin<&mut Self>);

    /// Whether the server closed the connection with `error`, and neither the client nor the network.
    fn is_own(error: &Self::Error) -> bool;
}

async fn connection<S: CallSink>(
    socket: Socket,
    peer: Peer,
    service: Service<S>,
    stopping: watch::Receiver<bool>,
) {
    let descriptor = socket.as_raw_fd();
    let (mut io, address) = (FrameFilter::new(socket), peer.address());
    let speaks_http2 = tokio::select! {
        speaks = io.speaks_http2() => speaks,
        () = stopped(stopping.clone()) => return,
    };
    let was_shedding = *service.shedding.borrow();
    let stopping = sent_away(stopping, service.shedding.clone(), was_shedding);
    match speaks_http2 {
        Ok(true) => {
            // Clients that balance between servers use a connection only once the server has spoken. The others have
            // no choice, and get their answers.
            if was_shedding
                && !matches!(timeout(EAGER_REQUEST, io.sends_request()).await, Ok(Ok(true)))
            {
                return;
            }
            let http2 = Http2::new(io, service, peer.clone());
            until_closed(http2, descriptor, &peer, stopping).await;
        }
        Ok(false) => {
            // HTTP/1 handles requests within the connection's task, so that task runs on a worker.
            let mut worker = JoinSet::new();
            let (workers, app) = (service.workers, service.app);
            let task = async move {
                let answered = peer.clone();
                let service = service_fn(move |request: Request<Incoming>| {
                    route_http1(app.clone(), answered.clone(), request.map(Body::new))
                });
                // A connection keeps its buffer, which would grow to 400 KiB with the first large body.
                let connection = http1::Builder::new()
                    .max_buf_size(MAX_HEADER_BYTES as usize)
                    .serve_connection(TokioIo::new(io), service);
                until_closed(connection, descriptor, &peer, stopping).await;
            };
            worker.spawn_on(task, &workers);
            worker.join_next().await;
        }
        Err(error) => {
            log::debug!(
                target: "oarlock_server::connections",
                "the connection of {address} ended: {error}"
            );
        }
    }
}

/// Serves the connection that owns `socket` until it ends, its client vanishes, or others need its memory.
async fn until_closed<S: GracefulConnection>(
    connection: S,
    socket: RawFd,
    peer: &Peer,
    sent_away: impl Future<Output = ()>,
) {
    let mut connection = pin!(connection);
    let address = peer.address();
    let mut evicted = pin!(peer.budget().evicted());
    let mut vanished = pin!(vanished(socket, SILENCE_LIMIT));
    let mut stop = pin!(sent_away);
    let mut stops = false;
    loop {
        tokio::select! {
            biased;
            ended = connection.as_mut() => {
                match ended {
                    Err(error) if S::is_own(&error) => log_closed(address, &error),
                    Err(error) => log::debug!(
                        target: "oarlock_server::connections",
                        "the connection of {address} ended: {error}"
                    ),
                    Ok(()) => {}
                }
                return;
            }
            eviction = evicted.as_mut() => {
                let (mib, seconds) = (eviction.reserved_kib >> 10, eviction.stalled_for.as_secs());
                log::warn!(
                    target: "oarlock_server::connections",
                    "closed the connection of {address}: its client has read nothing of answers of {mib} MiB for \
                     {seconds} s, and other clients wait for the memory"
                );
                return;
            }
            () = vanished.as_mut() => {
                log::debug!(
                    target: "oarlock_server::connections",
                    "closed the connection of {address}, whose machine does not answer"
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
        target: "oarlock_server::connections",
        level,
        "closed the connection of {address}, which broke a rule or limit of HTTP/2: {reason}"
    );
}

impl<T, S> GracefulConnection for http1::Connection<TokioIo<T>, S>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: hyper::service::HttpService<Incoming, ResBody = Chunks>,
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

impl<T: AsyncRead + AsyncWrite + Unpin, S: CallSink> GracefulConnection for Http2<T, S> {
    type Error = h2::Error;

    fn end_gracefully(mut self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }

    fn is_own(error: &h2::Error) -> bool {
        error.is_library()
    }
}

#[cfg(test)]
pub(crate) mod tests;
