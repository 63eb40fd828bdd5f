//! Whole HTTP/2 connections over sockets in memory, in virtual time.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    task::Waker,
    time::Duration,
};

use axum::{
    Extension, Router,
    body::{Body, Bytes},
    extract::Path,
    http::Request,
    response::Response,
    routing::get,
};
use h2::{
    Ping, PingPong,
    client::{ResponseFuture, SendRequest},
};
use oarlock_tls::{Authority, Tls, TlsOptions};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex},
    runtime::Handle,
    sync::{mpsc, watch},
    task::JoinHandle,
    time::{sleep, timeout},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};
use tonic::codegen::tokio_stream::{StreamExt, wrappers::UnboundedReceiverStream};

use super::*;
use crate::{
    RequestBudget,
    budget::{BudgetLimits, ResponseBudget, ResponseMemory},
    connection::{Service, http2::Http2, tests::NoCalls, until_closed},
    peer::Peer,
};

/// Virtual time, which passes only while all tasks wait.
const BOUND: Duration = Duration::from_mins(10);
const MIB: usize = 1 << 20;
/// The largest window of HTTP/2, with which only the socket holds an answer back.
const WIDE_WINDOW: u32 = i32::MAX as u32;

trait Io: AsyncRead + AsyncWrite + Unpin + Send + 'static {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Io for T {}

/// What the server has written to a socket.
#[derive(Default)]
struct Written {
    calls: AtomicUsize,
    bytes: AtomicUsize,
    /// Makes the next write fail. Like a real socket, it names the cause only once.
    times_out: AtomicBool,
}

/// The server's end of a link.
struct Recorded(DuplexStream, Arc<Written>);

impl AsyncWrite for Recorded {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.1.times_out.swap(false, Ordering::Relaxed) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }

        let bytes = ready!(Pin::new(&mut self.0).poll_write_vectored(cx, bufs))?;
        self.1.calls.fetch_add(1, Ordering::Relaxed);
        self.1.bytes.fetch_add(bytes, Ordering::Relaxed);
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

impl AsyncRead for Recorded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

#[derive(Clone, Copy, Debug)]
enum Link {
    /// Takes any answer of these tests at once.
    Wide,
    /// Has a buffer of 8 KiB, and carries 30 KiB a second to the client.
    Narrow,
    NarrowWithTls,
}

/// The two ends of a link.
struct Sockets {
    server: Box<dyn Io>,
    client: Box<dyn Io>,
    written: Arc<Written>,
}

impl Link {
    async fn open(self) -> Sockets {
        let (server, client) = match self {
            Self::Wide => duplex(16 * MIB),
            Self::Narrow | Self::NarrowWithTls => narrow_pair(),
        };
        let written = Arc::default();
        let server = Recorded(server, Arc::clone(&written));
        if !matches!(self, Self::NarrowWithTls) {
            return Sockets { server: Box::new(server), client: Box::new(client), written };
        }

        let tls = certificate();
        let connector = TlsConnector::from(tls.dialler().expect("it trusts a CA"));
        let connect = connector.connect("localhost".try_into().expect("a name"), client);
        let accept = TlsAcceptor::from(tls.acceptor()).accept(server);
        let (server, client) = tokio::try_join!(accept, connect).expect("a handshake");
        Sockets { server: Box::new(server), client: Box::new(client), written }
    }
}

fn narrow_pair() -> (DuplexStream, DuplexStream) {
    let (server, near) = duplex(8 << 10);
    let (far, client) = duplex(8 << 10);
    let (mut from_server, mut to_server) = tokio::io::split(near);
    let (mut from_client, mut to_client) = tokio::io::split(far);

    tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_server).await });
    tokio::spawn(async move {
        let mut packet = [0; 3 << 10];
        while let len @ 1.. = from_server.read(&mut packet).await? {
            to_client.write_all(&packet[..len]).await?;
            sleep(Duration::from_millis(100)).await;
        }
        to_client.shutdown().await
    });
    (server, client)
}

fn certificate() -> Tls {
    let dir = tempfile::tempdir().expect("a directory");
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| dir.path().join(name));
    let authority = Authority::new("ca").expect("made");
    authority.write_ca(&ca).expect("written");
    let issued = authority.issue(&oarlock_tls::Request::new(["localhost"]));
    issued.expect("made").write(&cert, &key).expect("written");
    Tls::load(TlsOptions::new(cert, key).trusted_ca(ca)).expect("valid")
}

/// Bytes whose order shows.
fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251) as u8).collect()
}

/// Answers with `len` bytes, after a pause in which the connection falls idle.
async fn answer(Path(len): Path<usize>, Extension(peer): Extension<Peer>) -> Response {
    sleep(Duration::from_secs(1)).await;
    let memory = ResponseMemory::from(peer.budget().reserve(len).await);
    let mut response = Response::new(Body::from(pattern(len)));
    response.extensions_mut().insert(memory);
    response
}

/// A server with 1 MiB of memory for answers.
struct Server {
    app: Router,
    budget: ResponseBudget,
    pool: &'static BufferPool,
    stop: watch::Sender<bool>,
}

impl Server {
    fn with_buffers(buffers: usize) -> Self {
        Self {
            app: Router::new().route("/{len}", get(answer)),
            budget: ResponseBudget::new(BudgetLimits { common_kib: 1 << 10, ..Default::default() }),
            pool: Box::leak(Box::new(BufferPool::new(buffers))),
            stop: watch::Sender::new(false),
        }
    }

    fn free_buffers(&self) -> usize {
        self.pool.0.lock().len()
    }

    fn peer(&self) -> Peer {
        Peer::new(([127, 0, 0, 1], 1).into(), None, self.budget.connection())
    }

    /// A connection that the calling task has to poll.
    fn http2(
        &self,
        socket: Box<dyn Io>,
        peer: Peer,
    ) -> impl Future<Output = Http2<Box<dyn Io>, NoCalls>> + use<> {
        let service = Service {
            app: self.app.clone(),
            calls: None,
            max_streams: None,
            requests: RequestBudget::new(usize::MAX),
            shedding: watch::channel(false).1,
            thread: Handle::current(),
            workers: Handle::current(),
        };
        Http2::new(Gathering::new(socket, self.pool), service, peer)
    }

    /// Serves a new connection. The task ends with the server's side of it.
    async fn connect(&self, link: Link, window: u32) -> (Client, JoinHandle<()>) {
        let Sockets { server, client, written } = link.open().await;
        let peer = self.peer();
        let http2 = self.http2(server, peer.clone());
        let stopped = crate::connection::stopped(self.stop.subscribe());
        let served =
            tokio::spawn(async move { until_closed(http2.await, -1, &peer, stopped).await });
        (Client::new(client, written, window).await, served)
    }
}

struct Client {
    requests: SendRequest<Bytes>,
    pings: PingPong,
    written: Arc<Written>,
}

impl Client {
    async fn new(socket: Box<dyn Io>, written: Arc<Written>, window: u32) -> Self {
        let mut builder = h2::client::Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(WIDE_WINDOW);
        let (requests, mut connection) = builder.handshake(socket).await.expect("HTTP/2");
        let pings = connection.ping_pong().expect("the first call");
        tokio::spawn(connection);
        Self { requests, pings, written }
    }

    fn ask(&mut self, path: impl std::fmt::Display) -> ResponseFuture {
        let request = Request::get(format!("http://server/{path}")).body(()).expect("a request");
        self.requests.send_request(request, true).expect("the connection lives").0
    }

    fn writes(&self) -> usize {
        self.written.calls.load(Ordering::Relaxed)
    }
}

/// Reads an answer of `len` bytes. The client opens no window meanwhile, so nothing that it sends wakes the server.
async fn read(answer: ResponseFuture, len: usize) -> Result<(), String> {
    let mut received = Vec::new();
    let whole = async {
        let mut body = answer.await?.into_body();
        while let Some(data) = body.data().await {
            received.extend_from_slice(&data?);
        }
        Ok::<_, h2::Error>(())
    };

    match timeout(BOUND, whole).await {
        Ok(Ok(())) if received == pattern(len) => Ok(()),
        end => Err(format!("{} of {len} bytes, or wrong ones, and then {end:?}", received.len())),
    }
}

#[tokio::test(start_paused = true)]
async fn a_large_answer_takes_few_writes_and_without_a_buffer_one_for_each_frame() {
    for (buffers, expected) in [(1, 13..30), (0, 100..110)] {
        let server = Server::with_buffers(buffers);
        let (mut client, _served) = server.connect(Link::Wide, WIDE_WINDOW).await;

        let len = 100 * (16 << 10);
        read(client.ask(len), len).await.expect("a whole answer");
        let writes = client.writes();
        assert!(expected.contains(&writes), "{writes} writes with {buffers} buffers");
        assert_eq!(server.free_buffers(), buffers, "an idle connection keeps a buffer");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lone_short_answer_takes_no_buffer() {
    let server = Server::with_buffers(1);
    let (mut client, _served) = server.connect(Link::Wide, WIDE_WINDOW).await;
    let was_used = || server.pool.0.lock()[0].capacity() > 0;

    for len in [0, 1, 255] {
        read(client.ask(len), len).await.expect("a whole answer");
        assert!(!was_used(), "S9: an answer of {len} bytes was held");
    }

    read(client.ask(256), 256).await.expect("a whole answer");
    assert!(was_used(), "h2 writes a frame of 256 bytes in another way than before");
}

#[tokio::test(start_paused = true)]
async fn a_frame_in_every_poll_keeps_no_earlier_one_waiting() {
    const FRAME: usize = 300;
    let (frames, queued) = mpsc::unbounded_channel::<Vec<u8>>();
    let body = Body::from_stream(UnboundedReceiverStream::new(queued).map(Ok::<_, !>));
    let body = Arc::new(Mutex::new(Some(body)));
    let stream = get(async move || body.lock().take().expect("one request"));
    let server = Server { app: Router::new().route("/stream", stream), ..Server::with_buffers(1) };

    let Sockets { server: socket, client, written } = Link::Wide.open().await;
    let mut connection = pin!(server.http2(socket, server.peer()).await);
    let mut client = Client::new(client, Arc::clone(&written), WIDE_WINDOW).await;
    let _answer = tokio::select! {
        answer = client.ask("stream") => answer.expect("the head"),
        ended = &mut connection => panic!("the connection has ended: {ended:?}"),
    };

    for round in 0..100 {
        let before = written.bytes.load(Ordering::Relaxed);
        frames.send(pattern(FRAME)).expect("the stream is open");
        sleep(Duration::from_millis(1)).await; // the request's task queues the frame

        let polled = connection.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        assert!(polled.is_pending(), "{polled:?}");
        let sent = written.bytes.load(Ordering::Relaxed) - before;
        assert!(sent > FRAME, "S9: poll {round} has sent only {sent} bytes");
    }
}

/// Lengths around those of a frame, of the buffer of TLS, and of a connection's buffer.
const LENGTHS: [usize; 8] = [256, 9000, 16 << 10, 65_000, 66_000, BUFFER_BYTES, 200_000, 600_000];

#[tokio::test(start_paused = true)]
async fn no_byte_stays_behind_when_a_connection_falls_idle() {
    for link in [Link::Wide, Link::Narrow, Link::NarrowWithTls] {
        let server = Server::with_buffers(1);
        let (mut client, _served) = server.connect(link, WIDE_WINDOW).await;
        for len in LENGTHS {
            assert_eq!(read(client.ask(len), len).await, Ok(()), "S9: {link:?}");
            assert_eq!(server.free_buffers(), 1, "{link:?}, after {len} bytes");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn no_byte_stays_behind_when_a_connection_closes_gracefully() {
    for link in [Link::Wide, Link::Narrow, Link::NarrowWithTls] {
        for len in LENGTHS {
            let server = Server::with_buffers(1);
            let (mut client, served) = server.connect(link, WIDE_WINDOW).await;
            let answer = client.ask(len);

            // The stop comes before the answer, so `h2` closes the connection as soon as it has passed that on.
            sleep(Duration::from_millis(500)).await;
            server.stop.send_replace(true);
            assert_eq!(read(answer, len).await, Ok(()), "S9: {link:?}");
            timeout(BOUND, served).await.expect("the connection ends").expect("no panic");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_of_30_kib_a_second_keeps_its_connection_while_others_wait_for_memory() {
    for (link, buffers) in
        [Link::Narrow, Link::NarrowWithTls].map(|link| [(link, 0), (link, 1)]).concat()
    {
        let server = Server::with_buffers(buffers);
        let (mut slow, _served) = server.connect(link, WIDE_WINDOW).await;
        let (mut other, _served) = server.connect(Link::Wide, WIDE_WINDOW).await;
        let slow_answer = slow.ask(MIB);

        sleep(Duration::from_secs(1)).await;
        let mut waiting = other.ask(MIB);
        let early = timeout(Duration::from_secs(20), &mut waiting).await;

        assert_eq!(read(slow_answer, MIB).await, Ok(()), "S7: {link:?} with {buffers} buffers");
        assert!(early.is_err(), "the other answer did not wait for memory");
        read(waiting, MIB).await.expect("there is memory again");
    }
}

#[tokio::test(start_paused = true)]
async fn pings_do_not_hide_an_answer_that_is_not_read() {
    let server = Server::with_buffers(1);
    let (mut stalled, served) = server.connect(Link::Wide, 20_000).await;
    let (mut other, _served) = server.connect(Link::Wide, WIDE_WINDOW).await;
    let _unread = stalled.ask(MIB).await.expect("the head");

    let pings = async {
        while stalled.pings.ping(Ping::opaque()).await.is_ok() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    let (pinged, answered) = tokio::join!(timeout(BOUND, pings), read(other.ask(MIB), MIB));
    assert_eq!(answered, Ok(()), "S7: a stalled answer keeps its memory");
    assert!(pinged.is_ok() && served.is_finished(), "the stalled connection is open");
}

#[tokio::test(start_paused = true)]
async fn a_connection_waits_for_no_buffer_and_returns_its_own_when_it_is_dropped() {
    let server = Server::with_buffers(2);
    let mut slow = Vec::new();
    for _ in 0..3 {
        let (mut client, served) = server.connect(Link::Narrow, WIDE_WINDOW).await;
        let answer = client.ask(300_000).await.expect("the head");
        slow.push((served, client, answer));
    }
    assert_eq!(server.free_buffers(), 0);

    let (mut client, _served) = server.connect(Link::Wide, WIDE_WINDOW).await;
    read(client.ask(100_000), 100_000).await.expect("a whole answer");
    assert_eq!(server.free_buffers(), 0, "the answer has waited for a buffer");

    for (served, ..) in &mut slow {
        served.abort();
        served.await.expect_err("aborted");
    }
    let capacities: Vec<_> = server.pool.0.lock().iter().map(VecDeque::capacity).collect();
    assert_eq!(capacities, [BUFFER_BYTES; 2]);

    // The next user of a buffer gets none of the bytes that were left in it.
    read(client.ask(100_000), 100_000).await.expect("a whole answer");
}

#[tokio::test(start_paused = true)]
async fn the_error_of_a_gathered_write_ends_the_connection() {
    let server = Server::with_buffers(1);
    let Sockets { server: socket, client, written } = Link::Wide.open().await;
    let http2 = server.http2(socket, server.peer());
    let served = tokio::spawn(async { http2.await.await });
    let mut client = Client::new(client, Arc::clone(&written), WIDE_WINDOW).await;

    let _answer = client.ask(1000);
    sleep(Duration::from_millis(500)).await;
    written.times_out.store(true, Ordering::Relaxed);

    let ended = timeout(BOUND, served).await.expect("the connection ends").expect("no panic");
    let error = ended.expect_err("the socket has failed");
    assert_eq!(error.get_io().map(io::Error::kind), Some(io::ErrorKind::TimedOut), "{error}");
    assert_eq!(server.free_buffers(), 1);
}
