//! Calls that are carried out together (S2), and the HTTP/2 around them. The client decides which frames it sends, and
//! when.
//!
//! Client and server share one thread, so what the client sends without waiting arrives together.

use h2::{
    Reason, SendStream,
    client::{Builder, ResponseFuture, SendRequest},
};
use oarlock_grpc::MESSAGE_HEADER;
use oarlock_kv::pb::{
    RangeResponse, TxnResponse, command::Op as Command, range_request::SortOrder, request_op,
    response_op::Response,
};
use prost::Message;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{sleep, timeout},
};

use super::{leases::without_quota, *};
use crate::services::{Method, range_body::MAX_BUFFERED_BYTES};
use crate::wait::{BOUND, wait_until};

pub(super) const ROOMY: RequestLimits =
    RequestLimits { max_request_bytes: 1 << 20, quota_bytes: None, ..LIMITS };

pub(super) struct Connection(pub(super) SendRequest<Bytes>);

impl Connection {
    pub(super) async fn open(served: &Served) -> Self {
        Self::with_window(served, 1 << 20).await
    }

    /// A connection that accepts `window` bytes of each answer, and never more.
    async fn with_window(served: &Served, window: u32) -> Self {
        let socket = tokio::net::TcpStream::connect(served.address).await.expect("listens");
        socket.set_nodelay(true).expect("a socket");
        let mut builder = Builder::new();
        builder.initial_window_size(window).initial_connection_window_size(1 << 30);
        let (requests, connection) = builder.handshake(socket).await.expect("HTTP/2");
        tokio::spawn(connection);
        let this = Self(requests);
        this.settle().await;
        this
    }

    /// Waits until the server has seen what was sent before.
    pub(super) async fn settle(&self) {
        let read = RangeRequest { serializable: true, ..get("none") };
        assert_eq!(code(self.call(Method::Range, &read)).await, Code::Ok);
    }

    pub(super) fn begin(&self, path: &str, kind: &str) -> (ResponseFuture, SendStream<Bytes>) {
        let request = axum::http::Request::post(format!("http://server{path}"));
        let request = request.header("content-type", kind).body(()).expect("a request");
        self.0.clone().send_request(request, false).expect("the connection lives")
    }

    pub(super) fn call(&self, method: Method, message: &impl Message) -> ResponseFuture {
        self.send(method.path(), &[], framed(message))
    }

    pub(super) fn send(&self, path: &str, headers: &[(&str, &str)], data: Bytes) -> ResponseFuture {
        let request = axum::http::Request::post(format!("http://server{path}"));
        let headers = headers.iter().chain(&[("content-type", "application/grpc")]);
        let request = headers.fold(request, |request, (name, value)| request.header(*name, *value));
        let sent = self.0.clone().send_request(request.body(()).expect("a request"), false);
        let (answer, mut body) = sent.expect("the connection lives");
        body.send_data(data, true).expect("the connection lives");
        answer
    }
}

pub(super) fn framed(message: &impl Message) -> Bytes {
    let len = (message.encoded_len() as u32).to_be_bytes();
    [&[0][..], &len, &message.encode_to_vec()].concat().into()
}

/// The code of an answer, and the length of its body.
async fn read(answer: ResponseFuture) -> (Code, usize) {
    let whole = async {
        let (head, mut body) = answer.await?.into_parts();
        let mut len = 0;
        while let Some(data) = body.data().await {
            len += data?.len();
        }
        let headers = body.trailers().await?.unwrap_or(head.headers);
        Ok::<_, h2::Error>((Code::from_bytes(headers["grpc-status"].as_bytes()), len))
    };
    timeout(BOUND, whole).await.expect("a whole answer in time").expect("the connection lives")
}

pub(super) async fn code(answer: ResponseFuture) -> Code {
    read(answer).await.0
}

async fn all_succeed(answers: impl IntoIterator<Item = ResponseFuture>) {
    for answer in answers {
        assert_eq!(code(answer).await, Code::Ok);
    }
}

fn rounds(served: &Served) -> u64 {
    served.fake.0.reads.load(Ordering::Relaxed)
}

fn batched(served: &Served) -> usize {
    served.fake.0.batches.lock().iter().sum()
}

#[tokio::test]
async fn writes_that_arrive_together_are_proposed_together_and_fail_alone() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let unchecked = connection.call(Method::Put, &put("", "v"));
    let refused = connection.call(Method::Put, &PutRequest { ignore_value: true, ..put("x", "") });
    all_succeed([(); 30].map(|()| connection.call(Method::Put, &put("k", "v")))).await;
    assert_eq!([code(unchecked).await, code(refused).await], [Code::InvalidArgument; 2]);
    let batches = served.fake.0.batches.lock().clone();
    assert!(batched(&served) == 31 && batches.len() <= 3, "not together: {batches:?}");
}

#[tokio::test]
async fn reads_share_the_round_after_their_arrival_and_hold_up_no_write() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let round = served.fake.0.reading.lock().await;
    let first = connection.call(Method::Range, &get("k"));
    connection.settle().await;
    let later = [(); 30].map(|()| connection.call(Method::Range, &get("k")));
    all_succeed([connection.call(Method::Put, &put("k", "v"))]).await;
    drop(round);
    all_succeed(later.into_iter().chain([first])).await;
    assert_eq!(rounds(&served), 2, "O24: one round for the first read, and one for the later ones");
}

fn read_only(reads: Vec<RangeRequest>) -> TxnRequest {
    let op = |read| RequestOp { request: Some(request_op::Request::RequestRange(read)) };
    TxnRequest { success: reads.into_iter().map(op).collect(), ..Default::default() }
}

#[tokio::test]
async fn read_only_transactions_of_any_size_share_the_round_of_ranges() {
    let served = without_quota().await;
    let page = RangeRequest { limit: 150, ..write_long_list(&served, 1) };
    let connection = Connection::open(&served).await;
    let round = served.fake.0.reading.lock().await;
    let first = connection.call(Method::Range, &get("k"));
    connection.settle().await;
    let txns = [vec![], vec![get("k00001"), get("new")], vec![page, get("new")]].map(read_only);
    let answers = txns.each_ref().map(|txn| connection.call(Method::Txn, txn));
    let stale = read_only(vec![RangeRequest { serializable: true, ..get("k") }]);
    all_succeed([connection.call(Method::Txn, &stale)]).await;
    served.fake.kv().apply(&Command::Put(put("new", "v")), Answer::Unwanted).expect("a put");
    drop(round);
    all_succeed([first]).await;

    for ((txn, answer), is_large) in txns.iter().zip(answers).zip([false, false, true]) {
        let answer = answer.await.expect("the connection lives");
        assert_eq!(answer.headers().contains_key("date"), is_large, "only a worker adds a date");
        let (body, _) = read_on(answer).await;
        let answer = TxnResponse::decode(&body[MESSAGE_HEADER..]).expect("whole");
        let expected = served.fake.kv().read_txn(txn).expect("the latest");
        assert!(answer.responses == expected.responses, "O24: read before the round ended");
        assert_eq!(answer.header.expect("always").member_id, MEMBER_ID);
    }
    assert_eq!(rounds(&served), 2);
}

#[tokio::test]
async fn reads_of_a_current_state_need_no_round_and_lose_no_other_call() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    served.fake.0.is_current.store(true, Ordering::Relaxed);
    let _round = served.fake.0.reading.lock().await;
    let reads = [(); 30].map(|()| connection.call(Method::Range, &get("k")));
    let write = connection.call(Method::Put, &put("k", "v"));
    let unchecked = connection.call(Method::Range, &get(""));
    let future = connection.call(Method::Range, &RangeRequest { revision: 99, ..get("k") });
    all_succeed(reads.into_iter().chain([write])).await;
    let codes = [code(unchecked).await, code(future).await];
    assert_eq!((codes, rounds(&served)), ([Code::InvalidArgument, Code::OutOfRange], 0));
}

#[tokio::test]
async fn reads_that_wait_are_bounded_in_bytes() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let round = served.fake.0.reading.lock().await;
    let long = get(&"k".repeat(60 << 10));

    let mut answers = Vec::new();
    for _ in 0..400 {
        answers.push(connection.call(Method::Range, &long));
        sleep(Duration::from_millis(1)).await;
        connection.settle().await;
    }

    drop(round);
    let mut waiting_kib = 0;
    for answer in answers {
        // Only the answers of workers have a date.
        if !answer.await.expect("the connection lives").headers().contains_key("date") {
            waiting_kib += 60;
        }
    }
    assert!((1..=16 << 10).contains(&waiting_kib), "{waiting_kib} KiB wait in all rounds");
}

#[tokio::test]
async fn a_read_begins_its_round_while_earlier_ones_are_open() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let round = served.fake.0.reading.lock().await;
    let mut answers = Vec::new();
    for count in 1..=5 {
        answers.push(connection.call(Method::Range, &get("k")));
        wait_until("O56: it waits for an earlier round", async || rounds(&served) >= count).await;
    }
    drop(round);
    all_succeed(answers).await;
}

#[tokio::test]
async fn a_read_behind_a_round_that_hangs_ends_in_time() {
    let served = Served::start(RequestLimits { request_timeout: Duration::ZERO, ..ROOMY }).await;
    let connection = Connection::open(&served).await;
    let _round = served.fake.0.reading.lock().await;
    let first = connection.call(Method::Range, &get("k"));
    connection.settle().await;
    let second = connection.call(Method::Range, &get("k"));
    assert_eq!([code(first).await, code(second).await], [Code::Unavailable; 2]);
}

#[tokio::test]
async fn large_answers_are_left_to_the_services() {
    let served = Served::start(ROOMY).await;
    served.kv().put(put("k", vec![0; 100 << 10])).await.expect("served");
    served.kv().range(get("k")).await.expect("served");
    assert_eq!(rounds(&served), 1, "a second round for one read");
    // Only the answers of workers have a date.
    let connection = Connection::open(&served).await;
    for is_large in [true, false] {
        let answer = connection.call(Method::Put, &PutRequest { prev_kv: true, ..put("k", "v") });
        let has_date = answer.await.expect("the connection lives").headers().contains_key("date");
        assert_eq!(has_date, is_large, "a large answer was built while other calls waited");
    }
}

#[tokio::test]
async fn unread_ranges_hold_the_memory_of_their_connection() {
    let served = Served::start(ROOMY).await;
    check_unread_answers(&served, Method::Range, &get("k")).await;
}

#[tokio::test]
async fn unread_transactions_hold_the_memory_of_their_connection() {
    let served = Served::start(ROOMY).await;
    check_unread_answers(&served, Method::Txn, &read_only(vec![get("k")])).await;
}

/// `request` reads the key `k`.
async fn check_unread_answers(served: &Served, method: Method, request: &impl Message) {
    const ANSWER_KIB: u32 = 512;
    // The key and its overhead take the last KiB.
    served.kv().put(put("k", vec![0; (ANSWER_KIB as usize - 1) << 10])).await.expect("served");
    let connection = Connection::with_window(served, 1 << 10).await;
    let mut unread = Vec::new();
    for _ in 0..oarlock_grpc::BudgetLimits::default().connection_kib / ANSWER_KIB {
        let head = timeout(BOUND, connection.call(method, request)).await;
        unread.push(head.expect("there is memory").expect("the connection lives"));
    }
    let mut waiting = connection.call(method, request);
    let early = timeout(Duration::from_millis(200), &mut waiting).await;
    assert!(early.is_err(), "B1: an answer beyond the connection's memory");
    drop(unread);
    timeout(BOUND, waiting).await.expect("the memory is free").expect("the connection lives");
}

/// Fills values with `byte`, so many that a list of them is not made ahead. Returns the request for that list.
fn write_long_list(served: &Served, byte: u8) -> RangeRequest {
    const VALUE: usize = 4 << 10;
    for number in 0..2 * MAX_BUFFERED_BYTES / VALUE {
        let put = Command::Put(put(&format!("k{number:05}"), vec![byte; VALUE]));
        served.fake.kv().apply(&put, Answer::Unwanted).expect("a put");
    }
    RangeRequest { range_end: "l".into(), ..get("k") }
}

/// The body and the code of an answer whose client reads on.
pub(super) async fn read_on(answer: axum::http::Response<h2::RecvStream>) -> (Vec<u8>, Code) {
    let (mut body, mut read) = (answer.into_body(), Vec::new());
    while let Some(data) = timeout(BOUND, body.data()).await.expect("in time") {
        let data = data.expect("the connection lives");
        body.flow_control().release_capacity(data.len()).expect("received");
        read.extend(data);
    }
    let trailers = body.trailers().await.expect("the connection lives").expect("trailers");
    (read, Code::from_bytes(trailers["grpc-status"].as_bytes()))
}

#[tokio::test]
async fn a_long_list_is_read_from_the_store_as_its_client_reads() {
    let served = without_quota().await;
    let list = write_long_list(&served, 1);
    let connection = Connection::with_window(&served, 64 << 10).await;
    let begin = async |request: &RangeRequest| {
        let head = timeout(BOUND, connection.call(Method::Range, request)).await;
        head.expect("there is memory").expect("the connection lives")
    };
    let page = RangeRequest { limit: 500, ..list.clone() };
    let sorted = RangeRequest { sort_order: SortOrder::Descend.into(), ..list.clone() };
    let expected = |request| served.fake.kv().range(request).expect("the latest").kvs;
    let kvs = |body: &[u8]| RangeResponse::decode(&body[MESSAGE_HEADER..]).expect("whole").kvs;

    let (slow, of_slow) = (begin(&list).await, expected(&list));
    write_long_list(&served, 2);
    let (read, code) = read_on(slow).await;
    assert!(code == Code::Ok && kvs(&read) == of_slow, "K7: not the revision of the request");

    let whole = [(begin(&page).await, expected(&page)), (begin(&sorted).await, expected(&sorted))];
    let broken = begin(&list).await;
    served.fake.kv().replace(Store::default());
    let (read, code) = read_on(broken).await;
    assert!(read.len() < MAX_BUFFERED_BYTES, "K7: {} bytes were made ahead", read.len());
    assert_eq!(code, Code::Unavailable, "a part of a list passes for all of it");
    for (answer, expected) in whole {
        let (read, code) = read_on(answer).await;
        assert!(code == Code::Ok && kvs(&read) == expected, "K7: a short or sorted list broke off");
    }
}

#[tokio::test]
async fn an_unread_transaction_shares_long_values_with_the_store_and_outlasts_it() {
    for (len, is_shared) in [((8 << 10) - 1, false), (8 << 10, true)] {
        let served = without_quota().await;
        for number in 0..200 {
            let put = Command::Put(put(&format!("k{number:03}"), vec![number; len]));
            served.fake.kv().apply(&put, Answer::Unwanted).expect("a put");
        }
        let list = RangeRequest { range_end: "l".into(), ..get("k") };
        let mut kvs = served.fake.kv().range(&list).expect("the latest").kvs;
        let last = kvs.pop().expect("a key");

        let connection = Connection::with_window(&served, 64 << 10).await;
        let answer = connection.call(Method::Txn, &read_only(vec![list]));
        let answer = timeout(BOUND, answer).await.expect("in time").expect("the connection lives");
        served.fake.kv().replace(Store::default());
        assert_eq!(!last.value.is_unique(), is_shared, "a value of {len} bytes");

        let (read, code) = read_on(answer).await;
        let mut txn = TxnResponse::decode(&read[MESSAGE_HEADER..]).expect("whole");
        let Some(Response::ResponseRange(range)) = txn.responses.remove(0).response else {
            panic!("no range");
        };
        kvs.push(last);
        assert!(code == Code::Ok && range.kvs == kvs, "{code:?} with values of {len} bytes");
    }
}

#[tokio::test]
async fn few_messages_are_collected_at_a_time_and_all_are_answered() {
    let served = Served::start(ROOMY).await;
    let connection = Connection::open(&served).await;
    let message = framed(&put("k", "v"));
    let mut calls = [(); 300].map(|()| connection.begin(Method::Put.path(), "application/grpc"));
    for (part, is_last) in [(message.slice(..7), false), (message.slice(7..), true)] {
        for (_, body) in &mut calls {
            body.send_data(part.clone(), is_last).expect("the connection lives");
        }
        connection.settle().await;
    }
    all_succeed(calls.map(|(answer, _)| answer)).await;
    assert_eq!(batched(&served), 128, "messages that the connection has collected");
}

/// `h2`'s client lets the server run between its writes, so the frames are made here (RFC 9113, 4.1 and 6; RFC 7541,
/// 6).
#[tokio::test]
async fn thousands_of_small_calls_at_once_do_not_end_the_connection() {
    const CALLS: u32 = 4000;
    let [data, headers, settings, go_away, window_update] = [0, 1, 4, 7, 8];
    let [end_stream, end_headers] = [1, 4];

    let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    let mut frame = |kind: u8, flags: u8, stream: u32, payload: &[u8]| {
        let len = (payload.len() as u32).to_be_bytes();
        sent.extend([&len[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat());
    };
    frame(settings, 0, 0, &[]);
    frame(window_update, 0, 0, &(1_u32 << 30).to_be_bytes());

    // POST, http, the path and the content type. Later requests name the last two by their place in the table.
    const FIRST_FIELDS: &[u8] = b"\x83\x86\x44\x16/etcdserverpb.KV/Range\x5f\x10application/grpc";
    const LATER_FIELDS: &[u8] = b"\x83\x86\xbf\xbe";
    let mut fields = FIRST_FIELDS;
    for stream in (1..2 * CALLS).step_by(2) {
        frame(headers, end_headers, stream, fields);
        frame(data, 0, stream, &framed(&get("k")));
        frame(data, end_stream, stream, &[]); // `h2` does not count the last frame of a request
        fields = LATER_FIELDS;
    }

    let served = Served::start(ROOMY).await;
    let answered = async {
        let mut socket = tokio::net::TcpStream::connect(served.address).await?;
        socket.write_all(&sent).await?;

        let mut answers = 0;
        while answers < CALLS {
            let mut header = [0; 9];
            socket.read_exact(&mut header).await?;
            let [high, middle, low, kind, ..] = header;
            let len = u32::from_be_bytes([0, high, middle, low]);
            socket.read_exact(&mut vec![0; len as usize]).await?;
            assert_ne!(kind, go_away, "the connection lives");
            answers += u32::from(kind == data);
        }
        std::io::Result::Ok(())
    };

    timeout(BOUND, answered).await.expect("all answers in time").expect("the connection lives");
}

#[tokio::test]
async fn a_request_that_is_cancelled_before_its_body_is_not_carried_out() {
    let served = without_quota().await;
    let connection = Connection::open(&served).await;
    let mut calls = [(); 40].map(|()| connection.begin("/v3/lease/grant", "application/json"));
    connection.settle().await;
    for (_, body) in &mut calls {
        body.send_reset(Reason::CANCEL);
    }
    connection.settle().await;
    connection.settle().await;
    assert_eq!(served.fake.proposals(), 0, "an empty body was taken for a request");
}

#[tokio::test]
async fn an_answer_that_fills_the_window_gets_its_trailers() {
    let served = Served::start(ROOMY).await;
    served.kv().put(put("k", vec![0; 100 << 10])).await.expect("served");
    let (_, len) = read(Connection::open(&served).await.call(Method::Range, &get("k"))).await;
    let exact = Connection::with_window(&served, len as u32).await;
    assert_eq!(read(exact.call(Method::Range, &get("k"))).await, (Code::Ok, len));
}

#[tokio::test]
async fn a_request_that_is_answered_before_its_body_is_not_reset() {
    let served = Served::start(ROOMY).await;
    let mut connection = Connection::open(&served).await;
    let request = axum::http::Request::post("http://server/health").header("content-length", 2);
    let request = request.body(()).expect("a request");
    let (answer, mut body) = connection.0.send_request(request, false).expect("it lives");
    assert_eq!(answer.await.expect("answered").status(), 405);
    connection.settle().await;
    body.send_data("{}".into(), true).expect("the stream is open");
}
