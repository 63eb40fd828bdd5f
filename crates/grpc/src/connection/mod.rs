//! Serves HTTP on client connections, with limits for each connection. This module does not know what requests mean.

mod call;
mod exchange;
mod frame_filter;
mod gather;
mod half_close;
mod http2;
mod load;
mod request_body;
mod responder;
mod service;
mod turn;

use std::{
    error::Error,
    io,
    net::SocketAddr,
    os::fd::{AsRawFd, RawFd},
    pin::{Pin, pin},
    sync::Arc,
    time::Duration,
};

use axum::{Router, body::Body, extract::Request, serve::Listener};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::watch,
    task::JoinSet,
    time::timeout,
};

pub use call::{Call, CallSink};
pub use load::ConnectionLoad;
pub use responder::Responder;
pub use service::{Service, route};

use self::{
    frame_filter::{FrameFilter, MAX_HEADER_BYTES},
    gather::{BUFFERS, Gathering},
    half_close::{EndOfInput, HalfClosable},
    http2::Http2,
    service::{Chunks, route_http1},
};
use crate::{
    LimitWarning,
    accept::{SILENCE_LIMIT, Socket, revoked, vanished},
    budget::{Eviction, ResponseBudget},
    peer::Peer,
};

/// How long a server that sheds its clients waits for the first request of an HTTP/2 connection.
const EAGER_REQUEST: Duration = Duration::from_secs(1);

static BROKEN_RULE: LimitWarning = LimitWarning::new();
static REVOKED: LimitWarning = LimitWarning::new();
static VANISHED: LimitWarning = LimitWarning::new();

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
                let share = budget.connection().watching(socket.outflow());
                let peer = Peer::new(address, socket.certificate_name(), share);
                connections.spawn(until_revoked(socket, peer, service.clone(), stopping.clone()));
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

    /// The rule that the client broke, if the server closed the connection with `error`.
    fn broken_rule(error: &Self::Error) -> Option<&'static str>;

    /// The socket's error that caused `error`.
    fn io_error(error: &Self::Error) -> Option<&io::Error>;
}

/// Serves a connection, and drops it with all its requests when the client's certificate is revoked (C12).
async fn until_revoked<S: CallSink>(
    mut socket: Socket,
    peer: Peer,
    service: Service<S>,
    stopping: watch::Receiver<bool>,
) {
    let address = peer.address();
    let is_revoked = revoked(socket.revocable.take());
    tokio::select! {
        biased;
        () = is_revoked => {
            REVOKED.log(format_args!("closed the connection of {address}, whose certificate is revoked"));
        }
        () = connection(socket, peer, service, stopping) => {}
    }
}

async fn connection<S: CallSink>(
    socket: Socket,
    peer: Peer,
    service: Service<S>,
    stopping: watch::Receiver<bool>,
) {
    let descriptor = socket.as_raw_fd();
    let mut io = FrameFilter::new(socket);
    let address = peer.address();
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
            if was_shedding {
                let sends_request = timeout(EAGER_REQUEST, io.sends_request()).await;
                if !matches!(sends_request, Ok(Ok(true))) {
                    return;
                }
            }
            let http2 = Http2::new(Gathering::new(io, &BUFFERS), service, peer.clone()).await;
            until_closed(http2, descriptor, &peer, stopping).await;
        }
        Ok(false) => {
            // HTTP/1 handles requests within the connection's task, so that task runs on a worker.
            let mut worker = JoinSet::new();
            let task = serve_http1(io, descriptor, peer, service.app, stopping);
            worker.spawn_on(task, &service.workers);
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

async fn serve_http1(
    io: FrameFilter<Socket>,
    descriptor: RawFd,
    peer: Peer,
    app: Router,
    sent_away: impl Future<Output = ()>,
) {
    let end = Arc::new(EndOfInput::default());
    let io = HalfClosable { inner: io, end: Arc::clone(&end) };
    let service = service_fn(|request: Request<Incoming>| {
        end.note_request(request.method());
        route_http1(app.clone(), peer.clone(), request.map(Body::new))
    });

    let connection = http1::Builder::new()
        // A connection keeps its buffer, which would grow to 400 KiB with the first large body.
        .max_buf_size(MAX_HEADER_BYTES as usize)
        // Hand-written clients compare the names with Go's spelling, letter by letter.
        .title_case_headers(true)
        .serve_connection(TokioIo::new(io), service);
    let is_last_request = async {
        tokio::select! {
            () = sent_away => {}
            () = end.held_back() => {}
        }
    };
    until_closed(connection, descriptor, &peer, is_last_request).await;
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
                if let Err(error) = ended {
                    log_end::<S>(address, &error);
                }
                return;
            }
            eviction = evicted.as_mut() => return log_eviction(address, eviction),
            () = vanished.as_mut() => return log_vanished(address),
            () = stop.as_mut(), if !stops => {
                stops = true;
                connection.as_mut().end_gracefully();
            }
        }
    }
}

fn log_end<S: GracefulConnection>(address: SocketAddr, error: &S::Error) {
    if let Some(rule) = S::broken_rule(error) {
        BROKEN_RULE
            .log(format_args!("closed the connection of {address}, which broke {rule}: {error}"));
    } else if S::io_error(error).is_some_and(|error| error.kind() == io::ErrorKind::TimedOut) {
        log_vanished(address); // TCP's keepalive has noticed it
    } else {
        log::debug!(
            target: "oarlock_server::connections",
            "the connection of {address} ended: {error}"
        );
    }
}

fn log_eviction(address: SocketAddr, eviction: Eviction) {
    let kib = eviction.reserved_kib;
    let seconds = eviction.stalled_for.as_secs();
    log::warn!(
        target: "oarlock_server::connections",
        "closed the connection of {address}: its client has read nothing of answers of {kib} KiB for \
         {seconds} s, and other answers wait for the memory"
    );
}

fn log_vanished(address: SocketAddr) {
    VANISHED.log(format_args!(
        "closed the connection of {address}, whose machine has not answered for at least {SILENCE_LIMIT:?}"
    ));
}

impl<T, S> GracefulConnection for http1::Connection<TokioIo<T>, S>
where
    T: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    S: hyper::service::HttpService<Incoming, ResBody = Chunks>,
    S::Error: Into<Box<dyn Error + Send + Sync>>,
{
    type Error = hyper::Error;

    fn end_gracefully(self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }

    fn broken_rule(error: &hyper::Error) -> Option<&'static str> {
        error.is_parse_too_large().then_some("the limit for headers")
    }

    fn io_error(error: &hyper::Error) -> Option<&io::Error> {
        error.source()?.downcast_ref()
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin, S: CallSink> GracefulConnection for Http2<T, S> {
    type Error = h2::Error;

    fn end_gracefully(mut self: Pin<&mut Self>) {
        self.graceful_shutdown();
    }

    fn broken_rule(error: &h2::Error) -> Option<&'static str> {
        error.is_library().then_some("a rule or limit of HTTP/2")
    }

    fn io_error(error: &h2::Error) -> Option<&io::Error> {
        error.get_io()
    }
}

#[cfg(test)]
pub(crate) mod tests;
