//! Tests with different kinds of clients, over sockets.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    task::{Context, Poll},
};

use axum::{
    Extension, Router,
    body::{Bytes, HttpBody},
    http::request::Parts,
    response::Response,
    routing::get,
};
use h2::{
    RecvStream,
    client::{ResponseFuture, SendRequest},
};
use hyper::body::Frame;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    runtime::{Builder, Handle},
};

use super::*;
use crate::{
    accept::{ConnectionSlots, ListenSocket, PlainListener, Source},
    budget::{BudgetLimits, ResponseMemory},
};

const BOUND: Duration = Duration::from_secs(20);
/// The size of an answer to `/large`, in bytes.
const LARGE: usize = 1 << 20;
const PREFACE_AND_EMPTY_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The number of answers that are being built or sent.
static BUILT: AtomicUsize = AtomicUsize::new(0);

struct Counted(Vec<u8>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        BUILT.fetch_sub(1, Ordering::Relaxed);
    }
}

async fn large(Extension(peer): Extension<Peer>) -> Response {
    let reservation = ResponseMemory::from(peer.budget().reserve(LARGE).await);
    BUILT.fetch_add(1, Ordering::Relaxed);
    let mut response = Response::new(Body::from(Bytes::from_owner(Counted(vec![7; LARGE]))));
    response.extensions_mut().insert(reservation);
    response
}

/// An answer that is ready only after its client's end of input, and does not fit the socket's buffers.
async fn late() -> Vec<u8> {
    tokio::time::sleep(Duration::from_millis(50)).await;
    vec![b'a'; 16 * LARGE]
}

/// An answer that is always ready, and works for each frame. It ends early if it keeps another task waiting.
#[derive(Default)]
struct Busy {
    frames: usize,
    /// A task, and the number of frames at its start.
    other: Option<(tokio::task::JoinHandle<()>, usize)>,
}

impl Busy {
    const FRAMES: usize = 20;
}

impl HttpBody for Busy {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        self.other.take_if(|(task, _)| task.is_finished());
        let frames = self.frames;
        let (_, since) = self.other.get_or_insert_with(|| (tokio::spawn(async {}), frames));
        if frames == Self::FRAMES || frames > *since + 2 {
            return Poll::Ready(None);
        }

        std::thread::sleep(Duration::from_millis(2));
        self.frames += 1;
        Poll::Ready(Some(Ok(Frame::data("#".into()))))
    }
}

pub(crate) enum NoCalls {}

impl CallSink for NoCalls {
    type Head = ();
    type ConnectionState = ();

    fn select(_: &Parts) -> Option<()> {
        None
    }

    fn submit(&self, _: Vec<Call<()>>) {}
}

/// Starts a server, and returns its address.
async fn served(limits: BudgetLimits) -> SocketAddr {
    served_on(Handle::current(), limits)
}

fn served_on(workers: Handle, limits: BudgetLimits) -> SocketAddr {
    served_with(workers, limits, watch::channel(false).1, None)
}

fn served_with(
    workers: Handle,
    limits: BudgetLimits,
    shedding: watch::Receiver<bool>,
    max_streams: Option<u32>,
) -> SocketAddr {
    let app = Router::new()
        .route("/status", get(|| async { "well" }))
        .route("/wait", get(std::future::pending::<String>))
        .route("/echo", get(async |body: Bytes| body))
        .route("/unread", get(async |_unread: Body| std::future::pending::<()>().await))
        .route("/late", get(late))
        .route("/busy", get(async || Body::new(Busy::default())))
        .route("/large", get(large));

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("bound");
    let listener = Source::new(&ListenSocket::Tcp(listener)).expect("listens");
    let listener =
        PlainListener::new(listener, std::sync::Arc::new(ConnectionSlots::new(100).into()));

    let (stop, stopping) = watch::channel(false);
    tokio::spawn(async move {
        let service = Service::<NoCalls> {
            app,
            calls: None,
            max_streams,
            requests: crate::RequestBudget::new(usize::MAX),
            shedding,
            thread: Handle::current(),
            workers,
        };
        serve(listener, service, ResponseBudget::new(limits), stopping).await;
        drop(stop);
    });
    address
}

/// A connection whose answers are read only when the test reads them.
async fn connect(address: SocketAddr) -> SendRequest<Bytes> {
    let socket = TcpStream::connect(address).await.expect("listens");
    socket.set_nodelay(true).expect("a socket");
    let (client, connection) = h2::client::handshake(socket).await.expect("HTTP/2");
    tokio::spawn(connection);
    client
}

async fn ask(client: &SendRequest<Bytes>, path: &str) -> ResponseFuture {
    let request = Request::get(format!("http://server{path}")).body(()).expect("a request");
    let mut client = client.clone().ready().await.expect("the connection lives");
    client.send_request(request, true).expect("the connection lives").0
}

async fn read(body: &mut RecvStream) -> usize {
    let mut read = 0;
    while let Some(data) = body.data().await {
        let len = data.expect("the connection lives").len();
        read += len;
        body.flow_control().release_capacity(len).expect("received");
    }
    read
}

async fn bounded<T>(what: &str, done: impl Future<Output = T>) -> T {
    tokio::time::timeout(BOUND, done).await.unwrap_or_else(|_| panic!("in vain: {what}"))
}

#[tokio::test]
async fn an_answer_that_stays_ready_lets_other_tasks_run() {
    let address = served(BudgetLimits::default()).await;
    let answer = ask(&connect(address).await, "/busy").await.await.expect("answered");
    assert_eq!(read(&mut answer.into_body()).await, Busy::FRAMES, "S14: HTTP/2");

    let mut socket = TcpStream::connect(address).await.expect("listens");
    let request = b"GET /busy HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
    socket.write_all(request).await.expect("sent");
    let mut answer = String::new();
    socket.read_to_string(&mut answer).await.expect("answered");
    assert_eq!(answer.matches('#').count(), Busy::FRAMES, "S14: HTTP/1");
}

#[tokio::test]
async fn requests_that_wait_hold_up_nobody() {
    let client = connect(served(BudgetLimits::default()).await).await;
    let mut waiting = Vec::new();
    for _ in 0..2000 {
        waiting.push(bounded("a request", ask(&client, "/wait")).await);
    }
    let status = bounded("a request", ask(&client, "/status")).await;
    assert!(bounded("an answer", status).await.expect("answered").status().is_success());
}

#[tokio::test]
async fn a_client_may_cancel_all_that_it_asked() {
    let client = connect(served(BudgetLimits::default()).await).await;
    for round in 0..5 {
        let mut asked = Vec::new();
        for _ in 0..1000 {
            asked.push(ask(&client, if round % 2 == 0 { "/wait" } else { "/status" }).await);
        }
        drop(asked); // dropping the requests cancels them, most before the server has handled them
    }
    let status = bounded("a request", ask(&client, "/status")).await;
    assert!(bounded("an answer", status).await.expect("answered").status().is_success());
}

/// Go's client sends each renewal in a frame of its own. The workers of this server never run.
#[test]
fn small_frames_that_no_worker_has_taken_yet_keep_the_connection() {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const ACK: u8 = 1;
    const END_HEADERS: u8 = 4;
    let frame = |kind: u8, flags: u8, stream: u8, payload: &[u8]| {
        [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
    };

    let [own, workers] =
        [(); 2].map(|()| Builder::new_current_thread().enable_all().build().expect("a runtime"));
    let exchange = async {
        let address = served_on(workers.handle().clone(), BudgetLimits::default());
        let mut socket = TcpStream::connect(address).await?;
        let preface = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &frame(SETTINGS, 0, 0, &[])];
        // The second part acknowledges the server's windows, and is `POST /` (RFC 7541, appendix A).
        let request = [
            frame(SETTINGS, ACK, 0, &[]),
            frame(HEADERS, END_HEADERS, 1, &[0x83, 0x86, 0x84]),
            frame(DATA, 0, 1, &[0; 15]).repeat(25_000),
        ];

        for part in [preface.concat(), request.concat()] {
            socket.write_all(&[part, frame(PING, 0, 0, &[0; 8])].concat()).await?;
            let mut head = [0; 9];
            while head[3] != PING {
                socket.read_exact(&mut head).await?;
                socket.read_exact(&mut vec![0; head[2].into()]).await?;
            }
        }
        std::io::Result::Ok(())
    };

    own.block_on(bounded("a ping", exchange)).expect("the connection lives");
}

#[tokio::test]
async fn answers_that_nobody_reads_are_bounded_and_give_way() {
    let limits = BudgetLimits {
        own_kib: 1,
        connection_kib: 4 << 10,
        common_kib: 8 << 10,
        stall_timeout: Duration::from_millis(300),
    };
    let address = served(limits).await;
    let mut silent = Vec::new();
    for _ in 0..4 {
        let client = connect(address).await;
        for _ in 0..20 {
            silent.push((client.clone(), ask(&client, "/large").await));
        }
    }
    until("the room to fill", async || BUILT.load(Ordering::Relaxed) >= 8).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    // The room was full. A silent client may have been closed since.
    assert!(BUILT.load(Ordering::Relaxed) <= 8, "answers of 1 MiB in 8 MiB");

    // A client that reads gets all answers although the others fill the memory. The others are closed for that.
    let reader = connect(address).await;
    for _ in 0..20 {
        let answer = bounded("an answer", ask(&reader, "/large").await).await;
        let mut body = answer.expect("served").into_body();
        assert_eq!(bounded("the body", read(&mut body)).await, LARGE);
        assert!(BUILT.load(Ordering::Relaxed) <= 9);
    }
}

/// A stop finishes the calls in progress (S3).
#[tokio::test]
async fn a_server_that_sheds_keeps_only_the_clients_that_have_no_choice() {
    let (sheds, shedding) = watch::channel(false);
    let address = served_with(Handle::current(), BudgetLimits::default(), shedding, None);
    let is_answered = async |client: &SendRequest<Bytes>| {
        bounded("an answer", ask(client, "/status").await).await.is_ok()
    };
    let hears_server = async || {
        let mut socket = TcpStream::connect(address).await.expect("listens");
        socket.write_all(PREFACE_AND_EMPTY_SETTINGS).await.expect("sent");
        bounded("a byte, or the end", socket.read_u8()).await.is_ok()
    };
    let earlier = connect(address).await;
    assert!(is_answered(&earlier).await);

    sheds.send_replace(true);
    until("GOAWAY", async || earlier.clone().ready().await.is_err()).await;
    assert!(!hears_server().await, "a balancing client takes the connection for ready");
    assert!(is_answered(&connect(address).await).await);
    sheds.send_replace(false);
    assert!(hears_server().await);
}

/// Begins a request whose body the caller sends.
async fn begin(client: &SendRequest<Bytes>, path: &str) -> (ResponseFuture, h2::SendStream<Bytes>) {
    let request = Request::get(format!("http://server{path}")).body(()).expect("a request");
    let mut client = client.clone().ready().await.expect("the connection lives");
    client.send_request(request, false).expect("the connection lives")
}

/// Completes a request to `/echo`, and reads the answer.
async fn finish_echo((answer, mut body): (ResponseFuture, h2::SendStream<Bytes>)) {
    body.send_data("well".into(), true).expect("the connection lives");
    let mut body = bounded("an echo", answer).await.expect("answered").into_body();
    assert_eq!(read(&mut body).await, 4);
}

async fn until(what: &str, is_so: impl AsyncFn() -> bool) {
    let wait = async {
        while !is_so().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    bounded(what, wait).await;
}

#[tokio::test]
async fn streams_with_unread_input_do_not_close_the_window_of_their_connection() {
    let client = connect(served(BudgetLimits::default()).await).await;
    let input = Bytes::from(vec![0; 1 << 20]);
    // The second round begins with a window that has shrunk again.
    for _ in 0..2 {
        let mut unread = Vec::new();
        for _ in 0..20 {
            let (answer, mut body) = begin(&client, "/unread").await;
            body.send_data(input.clone(), false).expect("the connection lives");
            unread.push((answer, body));
            finish_echo(begin(&client, "/echo").await).await;
        }
    }
    assert!(request_body::FULL_WINDOW.count() > 0);
}

#[tokio::test]
async fn a_connection_that_stays_full_sends_new_requests_elsewhere_and_keeps_its_streams() {
    let shedding = watch::channel(false).1;
    let address = served_with(Handle::current(), BudgetLimits::default(), shedding, Some(2));
    let (full, relieved) = (connect(address).await, connect(address).await);
    let lasting = [begin(&full, "/echo").await, begin(&full, "/echo").await];
    let [short, _long] = [begin(&relieved, "/echo").await, begin(&relieved, "/echo").await];
    // An answer that exceeds the client's window keeps its stream open.
    let paused = connect(address).await;
    let (answer, mut body) = begin(&paused, "/echo").await;
    body.send_data(vec![0; 100_000].into(), true).expect("the connection lives");
    let mut unread = bounded("an echo", answer).await.expect("answered").into_body();
    let _first = (unread.data().await, begin(&paused, "/echo").await);
    until("three warnings", async || http2::FULL.count() >= 3).await;
    finish_echo(short).await;
    let waiting = ask(&full, "/status").await;

    tokio::time::pause();
    tokio::time::advance(http2::FULL_TIMEOUT).await;
    tokio::time::resume();
    assert!(bounded("GOAWAY", waiting).await.is_err_and(|error| error.is_go_away()));
    for stream in lasting {
        finish_echo(stream).await;
    }
    finish_echo(begin(&relieved, "/echo").await).await;
}

/// Sends `requests` over HTTP/1, closes the sending side, and reads until the server closes the connection.
async fn half_closed(address: SocketAddr, requests: &str) -> String {
    let mut stream = TcpStream::connect(address).await.expect("listens");
    stream.write_all(requests.as_bytes()).await.expect("connected");
    stream.shutdown().await.expect("connected");

    let mut answers = String::new();
    bounded("the end of the connection", stream.read_to_string(&mut answers)).await.expect("text");
    answers
}

#[tokio::test]
async fn a_get_is_answered_in_full_after_its_client_has_closed_the_sending_side() {
    let address = served(BudgetLimits::default()).await;
    for requests in [
        "GET /late HTTP/1.0\r\n\r\n",
        "GET /late HTTP/1.1\r\n\r\n",
        "GET /late HTTP/1.1\r\nConnection: close\r\n\r\n",
        "GET /status HTTP/1.1\r\n\r\nGET /late HTTP/1.1\r\n\r\n",
        "GET /late HTTP/1.1\r\n\r\nPOST /cut",
    ] {
        let answers = half_closed(address, requests).await;
        let body = answers.rsplit("\r\n\r\n").next().unwrap_or_default();
        assert_eq!(body.len(), 16 * LARGE, "{requests:?}");
    }
}

#[tokio::test]
async fn header_names_are_spelled_as_by_go() {
    let address = served(BudgetLimits::default()).await;
    let answer = half_closed(address, "GET /status HTTP/1.1\r\n\r\n").await;
    assert!(answer.contains("\r\nContent-Length: 4\r\n"), "{answer}");
}

#[tokio::test]
async fn repeated_slashes_are_merged_over_http2_too() {
    let client = connect(served(BudgetLimits::default()).await).await;
    let answer = bounded("an answer", ask(&client, "///status").await).await.expect("answered");
    assert_eq!(answer.status(), 200);
}

/// A socket after TCP's keepalive has failed.
struct TimedOut;

impl AsyncRead for TimedOut {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
        _: &mut tokio::io::ReadBuf<'_>,
    ) -> std::task::Poll<io::Result<()>> {
        Err(io::ErrorKind::TimedOut.into()).into()
    }
}

#[tokio::test]
async fn the_end_of_a_vanished_client_is_logged() {
    let socket = |sent: &'static [u8]| tokio::io::join(sent.chain(TimedOut), tokio::io::sink());
    let budget = ResponseBudget::new(BudgetLimits::default()).connection();
    let peer = Peer::new(([127, 0, 0, 1], 1).into(), None, budget);
    let error = h2::server::handshake(socket(b"")).await.map(drop).expect_err("timed out");
    log_end::<Http2<TcpStream, NoCalls>>(peer.address(), &error);
    assert_eq!(VANISHED.count(), 1);

    let service = service_fn(|request: Request<Incoming>| {
        route_http1(Router::new(), peer.clone(), request.map(Body::new))
    });
    let connection =
        http1::Builder::new().serve_connection(TokioIo::new(socket(b"GET /")), service);
    until_closed(connection, -1, &peer, std::future::pending()).await;
    assert_eq!(VANISHED.count(), 2);
}
