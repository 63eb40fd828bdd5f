//! Malformed and malicious input: typed refusals, counters, no panic, bounded memory.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_transport::{Lane, TcpOptions, TcpTransport, Transport};

use crate::common::raw::{
    ENVELOPE, Greeting, HELLO, Key, PING, PREFACE, REFUSAL, Raw, RefusalRecord, SNAPSHOT_ACCEPTED,
    SNAPSHOT_CHUNK, SNAPSHOT_END, SNAPSHOT_START, TO_DIALLER, WELCOME, code, field, frame, purpose,
};
use crate::common::{CLUSTER, Event, HOUR, Recorder, tcp_member, wait_until};

// The documented limits.
const MAX_HELLO: usize = 4 << 10;
const MAX_URLS: usize = 16;
const MAX_HANDSHAKE_FRAME: usize = 64 << 10;
const MAX_COUNTED_PEERS: usize = 1024;
/// The lowest limit for frames that the options allow.
const MAX_FRAME: usize = 64 << 10;

fn listening_member(options: TcpOptions) -> (TcpTransport, Arc<Recorder>, SocketAddr) {
    let (transport, handler) = tcp_member(1, options);
    let address = transport.local_addrs()[0];
    (transport, handler, address)
}

/// The hello of member 2 to member 1.
fn hello(purpose: u32) -> Greeting {
    Greeting { purpose, cluster: CLUSTER, from: 2, to: 1, nonce: 77, ..Greeting::of_member() }
}

fn refusal(code: u32, a: u64, b: u64) -> RefusalRecord {
    RefusalRecord { code, a, b, reason: String::new() }
}

fn counted(transport: &TcpTransport, label: &'static str, count: u64) {
    wait_until(label, || transport.stats().faults.get(label) == Some(&count));
}

/// A machine that dies in the middle of a large frame is noticed as soon as one that dies between two frames.
#[test]
fn silence_within_a_frame_ends_the_connection() {
    let (one, _, address) =
        listening_member(TcpOptions::new().idle_timeout(Duration::from_millis(300)));
    // The frame is built before the timeout runs. It never arrives whole, so its checksum may have any key.
    let whole = frame(&mut Key(0, 0), ENVELOPE, &vec![0; 8 << 20], &[]);
    let mut raw = Raw::admitted(address, &hello(purpose::APPEND));
    raw.write(&whole[..1 << 20]);
    counted(&one, "timeout", 1);
}

#[test]
fn hellos_are_judged_and_refused_by_type() {
    let (one, handler, address) = listening_member(TcpOptions::new());

    for (greeting, expected) in [
        (
            Greeting { cluster: CLUSTER + 1, ..hello(purpose::MESSAGE) },
            refusal(code::WRONG_CLUSTER, CLUSTER, CLUSTER + 1),
        ),
        (Greeting { to: 9, ..hello(purpose::MESSAGE) }, refusal(code::WRONG_MEMBER, 9, 1)),
    ] {
        assert_eq!(Raw::greet(address, &greeting).refusal(), expected);
    }

    for (greeting, code) in [
        (Greeting { from: 0, ..hello(purpose::MESSAGE) }, code::REJECTED),
        (Greeting { from: 1, ..hello(purpose::MESSAGE) }, code::REJECTED),
        (Greeting { group: 3, ..hello(purpose::MESSAGE) }, code::REJECTED),
        (hello(0), code::PROTOCOL),
        (hello(purpose::UNASSIGNED), code::PROTOCOL),
        (Greeting { hello: vec![0; MAX_HELLO + 1], ..hello(purpose::MESSAGE) }, code::PROTOCOL),
        (
            Greeting { urls: vec!["http://a:1".into(); MAX_URLS + 1], ..hello(purpose::MESSAGE) },
            code::PROTOCOL,
        ),
        (
            Greeting {
                purpose: purpose::QUERY,
                query: "unknown kind".into(),
                ..Greeting::default()
            },
            code::NO_ANSWER,
        ),
    ] {
        assert_eq!(Raw::greet(address, &greeting).refusal().code, code, "{greeting:?}");
    }

    let largest = Greeting {
        hello: vec![0; MAX_HELLO],
        urls: vec!["http://a:1".into(); MAX_URLS],
        ..hello(purpose::MESSAGE)
    };
    let mut raw = Raw::greet(address, &largest);
    assert_eq!(raw.read_answer().expect("welcome").0, WELCOME);

    let events = handler.events();
    assert_eq!(
        events.iter().filter(|event| matches!(event, Event::Admitted(_))).count(),
        1,
        "{events:?}"
    );
    let refused = one.stats().refused;
    assert_eq!((refused["wrong_cluster"], refused["wrong_member"], refused["rejected"]), (1, 1, 3));
    assert_eq!((refused["protocol"], refused["no_answer"]), (4, 1));
}

#[test]
fn other_versions_are_refused_with_both_versions() {
    let (one, _, address) = listening_member(TcpOptions::new());
    let mut raw = Raw::connect(address);
    raw.write(b"OARLOCK\x07 whatever version 7 says next");
    assert_eq!(raw.refusal(), refusal(code::INCOMPATIBLE, 1, 7));
    assert_eq!(one.stats().refused["incompatible"], 1);
}

#[test]
fn strangers_are_counted_and_http_gets_a_sentence() {
    let (one, _, address) = listening_member(TcpOptions::new());
    let mut raw = Raw::connect(address);
    raw.write(b"GET /members HTTP/1.1\r\nhost: x\r\n\r\n");
    let mut answer = String::new();
    raw.stream.read_to_string(&mut answer).expect("an answer");
    assert!(answer.starts_with("HTTP/1.1 400 ") && answer.ends_with("not HTTP\n"), "{answer}");
    assert!(answer.contains("\r\nContent-Length: ") && answer.contains("_etcd-client"), "{answer}");

    counted(&one, "http", 1);
    let mut raw = Raw::connect(address);
    let tls_hello = b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03";
    raw.write(tls_hello);
    raw.assert_ended();
    counted(&one, "tls", 1);
    let mut raw = Raw::connect(address);

    raw.write(b"EHLO example.org\r\n");
    raw.assert_ended();
    counted(&one, "garbage", 1);
    Raw::connect(address).assert_ended(); // a port scan does not count as a fault
    let mut raw = Raw::connect(address);
    raw.write(b"OAR");
    raw.stream.shutdown(std::net::Shutdown::Write).expect("open");
    assert_eq!(raw.refusal().code, code::PROTOCOL);
    counted(&one, "truncated", 1);
}

/// Single bytes at intervals do not hold a connection for longer than a handshake may take.
#[test]
fn slow_handshakes_time_out() {
    let (one, _, address) =
        listening_member(TcpOptions::new().handshake_timeout(Duration::from_millis(300)));
    let mut raw = Raw::connect(address);
    let dripped = PREFACE.iter().chain(&[0; 1000]).take_while(|byte| {
        std::thread::sleep(Duration::from_millis(20));
        raw.stream.write_all(&[**byte]).is_ok()
    });
    assert!(dripped.count() < 500, "still listening after ten seconds");
    counted(&one, "timeout", 1);
    wait_until("the place is free again", || one.stats().half_open == 0);
}

/// One address gets half of the places. Its next connection is refused, or replaces one that was idle for a while.
#[test]
fn half_open_connections_are_few_and_keep_nobody_out() {
    let options = TcpOptions::new().max_half_open(6).handshake_timeout(HOUR);
    let (one, _, address) = listening_member(options);

    let mut idle: Vec<Raw> = (0..100).map(|_| Raw::connect(address)).collect();
    wait_until("all are accepted", || one.stats().accepted == 100);
    wait_until("one is refused", || one.stats().refused.contains_key("busy"));
    assert!(one.stats().half_open <= 3, "{:?}", one.stats());

    // Which ones have got a place depends on how long the others took to arrive.
    let busy = (REFUSAL, Some(refusal(code::BUSY, 0, 0)));
    wait_until("a refused dialler is told", || {
        let answered = idle.iter_mut().filter(|raw| raw.has_input());
        let mut answers = answered.filter_map(|raw| raw.read_answer().ok());
        answers.any(|(kind, head)| (kind, prost::Message::decode(&head[..]).ok()) == busy)
    });

    std::thread::sleep(Duration::from_millis(150));
    Raw::admitted(address, &hello(purpose::MESSAGE));

    drop(idle);
    wait_until("all places are free again", || one.stats().half_open == 0);
}

/// Each case is one faulty frame on an admitted connection.
#[test]
fn broken_frames_are_refused_by_type() {
    let (one, handler, address) =
        listening_member(TcpOptions::new().max_frame(MAX_FRAME).max_payloads(4));
    let mut count = 0;
    let mut broken = |label: &'static str, faults: u64, write: &dyn Fn(&mut Raw)| {
        let mut raw = Raw::admitted(address, &hello(purpose::MESSAGE));
        raw.send(ENVELOPE, b"good", &[b"payload"]);
        write(&mut raw);
        let refusal = raw.refusal();
        assert_eq!(refusal.code, code::PROTOCOL, "{label}: {refusal:?}");
        counted(&one, label, faults);
        count += 1;
    };

    broken("oversize", 1, &|raw| {
        // Nothing follows this header. A receiver that trusted it would wait, or allocate 4 GiB.
        let mut header = frame(&mut raw.send, ENVELOPE, b"", &[]);
        header[field::BODY_LEN].copy_from_slice(&u32::MAX.to_be_bytes());
        raw.write(&header);
    });
    broken("oversize", 2, &|raw| raw.send(ENVELOPE, &[0; MAX_FRAME + 1], &[]));
    broken("oversize", 3, &|raw| raw.send(ENVELOPE, b"", &[&b""[..]; 5]));

    broken("checksum", 1, &|raw| {
        let mut bytes = frame(&mut raw.send, ENVELOPE, b"head", &[b"payload"]);
        let within_payload = 30;
        bytes[within_payload] ^= 1;
        raw.write(&bytes);
    });
    broken("checksum", 2, &|raw| {
        // A repeated frame, or one from another connection.
        let bytes = frame(&mut raw.send, ENVELOPE, b"head", &[]);
        raw.write(&[&bytes[..], &bytes].concat());
    });

    let unknown_kind = 99;
    broken("malformed", 1, &|raw| raw.send(unknown_kind, b"", &[]));
    broken("malformed", 2, &|raw| raw.send(HELLO, b"", &[]));
    broken("malformed", 3, &|raw| raw.send(SNAPSHOT_CHUNK, b"", &[b"x"]));
    for (faults, reserved) in (4..).zip(field::RESERVED) {
        broken("malformed", faults, &|raw| {
            // An envelope for another group, with a good checksum.
            let mut bytes = frame(&mut raw.send.clone(), ENVELOPE, b"head", &[]);
            bytes[reserved] = 1;
            let crc = raw.send.crc(&bytes[4..]);
            raw.write(&[&crc, &bytes[4..]].concat());
        });
    }

    broken("truncated", 1, &|raw| {
        let bytes = frame(&mut raw.send, ENVELOPE, b"head", &[b"payload"]);
        let within_head = 25;
        raw.write(&bytes[..within_head]);
        raw.stream.shutdown(std::net::Shutdown::Write).expect("open");
    });

    // A frame at the limit is valid. A ping is not passed to the handler.
    let mut raw = Raw::admitted(address, &hello(purpose::MESSAGE));
    raw.send(PING, b"", &[]);
    raw.send(ENVELOPE, &[1; MAX_FRAME], &[]);

    // The valid frames: one of each connection, the first of the repeated pair, and the last.
    handler.wait_received(count + 2);
    assert!(handler.heads(Lane::Message).iter().all(|head| [4, MAX_FRAME].contains(&head.len())));
}

/// Random bytes, after a valid handshake and instead of one. The transport keeps working.
#[test]
fn noise_does_no_harm() {
    let seed = fastrand::u64(..);
    let mut rng = fastrand::Rng::with_seed(seed);
    let (one, handler, address) = listening_member(TcpOptions::new());

    for round in 0..60 {
        let noise: Vec<u8> = (0..rng.usize(1..3000)).map(|_| rng.u8(..)).collect();
        let mut raw = match round % 3 {
            0 => Raw::connect(address),
            1 => Raw::admitted(address, &hello([purpose::MESSAGE, purpose::APPEND][round % 2])),
            _ => {
                let mut raw = Raw::connect(address);
                raw.write(&PREFACE);
                raw
            }
        };
        let _ = raw.stream.write_all(&noise);
        let _ = raw.stream.shutdown(std::net::Shutdown::Write);
        let _ = raw.stream.read_to_end(&mut Vec::new());
    }

    let mut raw = Raw::admitted(address, &hello(purpose::MESSAGE));
    raw.send(ENVELOPE, b"still here", &[]);
    handler.wait("the envelope after the noise", |events| {
        events.iter().any(|event| matches!(event, Event::Received { .. }))
    });
    assert_eq!(handler.heads(Lane::Message), ["still here"], "seed {seed}");
    wait_until("the connections are gone", || one.stats().half_open == 0);
}

#[test]
fn a_newer_connection_displaces_the_older_one() {
    let (_one, handler, address) = listening_member(TcpOptions::new());
    let mut old = Raw::admitted(address, &hello(purpose::MESSAGE));
    old.send(ENVELOPE, b"old", &[]);
    handler.wait_received(1);
    let mut other_lane = Raw::admitted(address, &hello(purpose::APPEND));
    let mut new = Raw::admitted(address, &Greeting { nonce: 78, ..hello(purpose::MESSAGE) });
    old.assert_ended();
    new.send(ENVELOPE, b"new", &[]);
    handler.wait_received(2);
    assert_eq!(handler.heads(Lane::Message), ["old", "new"]);
    other_lane.send(ENVELOPE, b"append", &[]);
    handler.wait_received(3);
}

#[test]
fn a_peer_that_falls_silent_is_let_go() {
    let default = Duration::from_secs(5);
    let (_one, _, address) =
        listening_member(TcpOptions::new().idle_timeout(default + Duration::from_secs(1)));
    let began = std::time::Instant::now();
    let mut raw = Raw::admitted(address, &hello(purpose::MESSAGE));
    raw.stream.set_read_timeout(Some(6 * default)).expect("a socket");
    if let Err(error) = raw.stream.read_to_end(&mut Vec::new()) {
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset, "the connection stays open");
    }
    assert!(began.elapsed() > default + Duration::from_millis(500), "the option is ignored");
}

#[test]
fn malformed_snapshots_are_not_accepted() {
    // Without a grace time, a snapshot ends with its connection.
    let (one, handler, address) =
        listening_member(TcpOptions::new().snapshot_grace(Duration::ZERO));
    let lying = |write: &dyn Fn(&mut Raw)| {
        let mut raw = Raw::admitted(address, &hello(purpose::SNAPSHOT));
        write(&mut raw);
        assert_eq!(raw.refusal().code, code::PROTOCOL);
    };
    let transfer_id = 7u64.to_be_bytes();
    let start = |raw: &mut Raw, len: u64| {
        raw.send(SNAPSHOT_START, b"meta", &[&[len.to_be_bytes(), transfer_id].concat()]);
    };
    let digest = [&5u64.to_be_bytes()[..], &crc32fast::hash(b"five.").to_be_bytes()].concat();

    lying(&|raw| raw.send(SNAPSHOT_CHUNK, b"", &[b"no start"]));
    lying(&|raw| raw.send(SNAPSHOT_START, b"meta", &[b"no length"]));
    lying(&|raw| raw.send(SNAPSHOT_START, b"no transfer id", &[&5u64.to_be_bytes()]));
    lying(&|raw| {
        start(raw, 10);
        raw.send(SNAPSHOT_CHUNK, b"", &[b"five."]);
        raw.send(SNAPSHOT_END, &digest, &[]);
    });
    lying(&|raw| {
        start(raw, 3);
        raw.send(SNAPSHOT_CHUNK, b"", &[b"five."]);
    });
    lying(&|raw| {
        start(raw, 5);
        raw.send(SNAPSHOT_CHUNK, b"", &[b""]);
    });

    // A damaged chunk gets no refusal, because the sender would take that for the answer.
    let mut raw = Raw::admitted(address, &hello(purpose::SNAPSHOT));
    start(&mut raw, 5);
    let mut chunk = frame(&mut raw.send, SNAPSHOT_CHUNK, b"", &[b"five."]);
    *chunk.last_mut().expect("bytes") ^= 1;
    raw.write(&chunk);
    counted(&one, "checksum", 1);
    wait_until("the fourth failure", || one.stats().peers[&2].snapshots_refused == 4);

    // If the sender has gone, there is no answer.
    let mut raw = Raw::admitted(address, &hello(purpose::SNAPSHOT));
    start(&mut raw, u64::MAX);
    raw.send(SNAPSHOT_CHUNK, b"", &[&[7; 1000]]);
    drop(raw);
    handler.wait("all are broken", |events| {
        events.iter().filter(|event| matches!(event, Event::BrokenSnapshot { .. })).count() == 5
    });
    assert!(!handler.events().iter().any(|event| matches!(event, Event::Snapshot { .. })));
    wait_until("counting", || one.stats().peers[&2].snapshots_refused == 5);

    let mut raw = Raw::admitted(address, &hello(purpose::SNAPSHOT));
    start(&mut raw, 5);
    raw.send(SNAPSHOT_CHUNK, b"", &[b"five."]);
    raw.send(SNAPSHOT_END, &digest, &[]);
    assert_eq!(raw.next_answer().0, SNAPSHOT_ACCEPTED);
    let whole =
        Event::Snapshot { from: 2, head: Bytes::from_static(b"meta"), content: b"five.".to_vec() };
    assert!(handler.events().contains(&whole));
}

#[test]
fn the_first_frame_must_be_a_hello() {
    let (one, _, address) = listening_member(TcpOptions::new());
    let mut raw = Raw::connect(address);
    raw.write(&PREFACE);
    raw.write(&frame(&mut Key::GREETING.clone(), ENVELOPE, b"hi", &[]));
    assert_eq!(raw.refusal().code, code::PROTOCOL);
    counted(&one, "malformed", 1);
    let mut raw = Raw::connect(address);
    raw.write(&PREFACE);
    raw.write(&frame(&mut Key::GREETING.clone(), HELLO, &[0; MAX_HANDSHAKE_FRAME + 1], &[]));
    assert_eq!(raw.refusal().code, code::PROTOCOL);
    counted(&one, "oversize", 1);
}

/// A process can claim any number of ids, but not use more than the limit of threads and memory.
#[test]
fn admitted_connections_are_bounded_however_many_ids_say_hello() {
    let (one, handler, address) = listening_member(TcpOptions::new().max_admitted(3));
    let from = |id| Greeting { from: id, ..hello(purpose::MESSAGE) };
    let held: Vec<Raw> = (2..5).map(|id| Raw::admitted(address, &from(id))).collect();
    assert_eq!(one.stats().admitted, 3);
    assert_eq!(Raw::greet(address, &from(9)).refusal(), refusal(code::BUSY, 0, 0));
    // A connection that replaces an earlier one of the same id needs no other place.
    let mut again = Raw::admitted(address, &Greeting { nonce: 78, ..from(3) });
    again.send(ENVELOPE, b"again", &[]);
    handler.wait_received(1);
    drop((held, again));
    wait_until("they are given back", || one.stats().admitted == 0);
    Raw::admitted(address, &from(9));
}

/// The number of remembered ids is limited, too.
#[test]
fn few_of_many_ids_that_say_hello_are_remembered() {
    let (one, _, address) = listening_member(TcpOptions::new());
    let from = |id| Greeting { from: id, ..hello(purpose::MESSAGE) };
    for id in 1000..2500 {
        drop(Raw::admitted(address, &from(id)));
    }
    let known = one.stats().peers.len();
    assert!(known <= MAX_COUNTED_PEERS, "{known} peers are counted");
}

/// An acceptor sends only signs of life and refusals on a lane. Any other frame is a fault, and no sign of life.
#[test]
fn an_unexpected_frame_from_the_acceptor_ends_the_lane() {
    let (one, handler, _) = listening_member(TcpOptions::new());
    let acceptor = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", acceptor.local_addr().expect("bound"));
    one.add_peer(2, &[url]).expect("a good url");
    let (stream, _) = acceptor.accept().expect("a lane");
    let mut raw = Raw { stream, send: Key::GREETING, receive: Key::GREETING };
    let (_, head) = raw.read_answer().expect("a hello");
    let theirs: Greeting = prost::Message::decode(&head[..]).expect("a greeting");
    let greeting = Greeting { from: 2, to: 1, max_frame: 1 << 20, ..hello(purpose::MESSAGE) };
    let mut key = Key::GREETING;
    let welcome = frame(&mut key, WELCOME, &prost::Message::encode_to_vec(&greeting), &[]);
    raw.write(&[&PREFACE[..], &welcome].concat());
    raw.send = Key::of(TO_DIALLER, theirs.nonce, greeting.nonce);
    raw.send(ENVELOPE, b"who asked you?", &[]);
    counted(&one, "malformed", 1);
    handler.wait_unreachable(2);
    assert!(handler.heads(Lane::Message).is_empty());
}
