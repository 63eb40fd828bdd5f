//! Limits that also matter with correct peers.

use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_transport::{
    Envelope, Identity, Lane, QueueUsage, SnapshotEnvelope, TcpOptions, TcpTransport, Transport,
};
use parking_lot::Mutex;

use crate::common::acceptor::SlowAcceptor;
use crate::common::content::begin_random;
use crate::common::port::ReservedPort;
use crate::common::raw::{Greeting, Key, PREFACE, Raw, WELCOME, frame, purpose};
use crate::common::{
    CLUSTER, Event, HOUR, NOWHERE, Recorder, STRANGER, assert_threads_end, envelope, outcome,
    stopped, tcp_member, url, wait_until, without_timeouts,
};

fn started(transport: TcpTransport) -> (TcpTransport, Arc<Recorder>) {
    let handler = Recorder::new();
    transport.start(handler.clone()).expect("started");
    (transport, handler)
}

/// The receiver's limit applies, not the sender's. Otherwise the receiver would end the connection, and the same
/// message would be sent again.
#[test]
fn the_receivers_limits_hold_for_the_sender() {
    const MAX_FRAME: usize = 64 << 10;
    let (one, first) = tcp_member(1, TcpOptions::new());
    let (two, second) = tcp_member(2, TcpOptions::new().max_frame(MAX_FRAME).max_payloads(3));
    one.add_peer(2, &[url(&two)]).expect("a good peer");
    let sized = |len: usize| envelope(2, Lane::Append, vec![1; len]);
    let parts = |count| Envelope { payloads: vec![Bytes::new(); count], ..sized(1) };
    one.send(vec![sized(MAX_FRAME), sized(MAX_FRAME + 1), parts(3), parts(4), sized(2)]);
    second.wait_received(3);
    first.wait_unreachable(2);
    let lens: Vec<usize> = second.heads(Lane::Append).iter().map(Bytes::len).collect();
    assert_eq!(lens, [MAX_FRAME, 1, 2]);
    wait_until("both lanes are connected", || one.stats().peers[&2].connects == 2);
    wait_until("the sender counts, after its write", || one.stats().peers[&2].sent_frames >= 3);
    let stats = one.stats().peers[&2].clone();
    assert_eq!((stats.dropped, stats.sent_frames), (2, 3), "{stats:?}");
    assert!(two.stats().faults.is_empty());
}

/// The two lanes take two permits, and a frame of four times `max_frame` takes three more (C10).
#[test]
fn a_larger_frame_needs_a_member_and_the_permits_for_its_size() {
    const MAX_FRAME: usize = 64 << 10;
    let options = TcpOptions::new().max_frame(MAX_FRAME).max_member_frame(4 * MAX_FRAME);
    for (id, permits, arrives) in [(1, 5, true), (1, 4, false), (STRANGER, 5, false)] {
        let (sender, _) = tcp_member(id, options.clone());
        let (receiver, inbox) = tcp_member(2, options.clone().max_admitted(permits));
        sender.add_peer(2, &[url(&receiver)]).expect("a good peer");
        wait_until("both lanes are connected", || receiver.stats().admitted == 2);
        let large = || envelope(2, Lane::Append, vec![1; 4 * MAX_FRAME]);
        sender.send(vec![large(), large()]);
        let have_arrived = || inbox.heads(Lane::Append).len() == 2;
        wait_until("the frames or their refusal", || {
            have_arrived() || receiver.stats().faults.contains_key("oversize")
        });
        assert_eq!(have_arrived(), arrives, "C10: from {id}, with {permits} permits");
    }
}

/// Names are resolved at each attempt, and both address families are dialled. The second half needs a machine with
/// IPv6.
#[test]
fn names_and_ipv6_addresses_are_listened_on_and_dialled() {
    for (host, ip) in [("localhost", "127.0.0.1"), ("[::1]", "::1")] {
        if TcpListener::bind((ip, 0)).is_err() {
            continue;
        }
        let port = ReservedPort::on(ip);
        let urls = [format!("http://{host}:{}", port.address.port())];
        let bound = TcpTransport::bind_urls(Identity::new(2, CLUSTER), &urls, TcpOptions::new());
        let (_two, inbox) = started(bound.expect("the port is reserved"));
        let (one, _) = tcp_member(1, TcpOptions::new());
        one.add_peer(2, &urls).expect("a good url");
        one.send(vec![envelope(2, Lane::Message, host)]);
        inbox.wait_received(1);
        assert_eq!(inbox.heads(Lane::Message), [host]);
    }
}

/// A process that sends a welcome and closes each connection, such as a proxy without a backend, or a member with the
/// wrong limits.
#[test]
fn connections_that_end_at_once_are_not_made_in_a_storm() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address: SocketAddr = listener.local_addr().expect("bound");
    let count = Arc::new(AtomicU32::new(0));
    let counting = Arc::clone(&count);
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            counting.fetch_add(1, Ordering::Relaxed);
            let mut raw = Raw { stream, send: Key::GREETING, receive: Key::GREETING };
            let _ = raw.read_answer();
            let greeting = Greeting {
                purpose: purpose::MESSAGE,
                cluster: CLUSTER,
                from: 2,
                to: 1,
                ..Greeting::of_member()
            };
            let head = prost::Message::encode_to_vec(&greeting);
            let welcome = frame(&mut Key::GREETING.clone(), WELCOME, &head, &[]);
            let _ = raw.stream.write_all(&[&PREFACE[..], &welcome].concat());
        }
    });

    let pauses = (Duration::from_millis(20), Duration::from_millis(500));
    let (one, handler) = tcp_member(1, TcpOptions::new().backoff(pauses.0, pauses.1));
    let start = Instant::now();
    one.add_peer(2, &[format!("http://{address}")]).expect("a good url");
    handler.wait_unreachable(2);

    // One of the two lanes has then paused seven times, each for at least half of the doubling value.
    wait_until("16 connections", || count.load(Ordering::Relaxed) >= 16);
    let least = Duration::from_millis(20 + 40 + 80 + 160 + 320 + 500 + 500) / 2;
    assert!(start.elapsed() >= least, "16 connections in {:?}", start.elapsed());
    one.stop();
}

/// A handler that never returns is a bug of its owner. `stop` names the thread, and returns.
#[test]
fn stop_does_not_wait_for_a_handler_that_does_not_return() {
    let (one, _) = tcp_member(1, TcpOptions::new());
    let (two, inbox) = tcp_member(2, TcpOptions::new());
    let gate = Arc::new(Mutex::new(()));
    let held = gate.lock();
    let (inner, entered) = (Arc::clone(&gate), Arc::new(AtomicU32::new(0)));
    let entering = Arc::clone(&entered);
    *inbox.receive.lock() = Box::new(move |_| {
        entering.fetch_add(1, Ordering::SeqCst);
        drop(inner.lock());
        Ok(())
    });
    one.add_peer(2, &[url(&two)]).expect("a good peer");
    one.send(vec![envelope(2, Lane::Message, "stuck")]);
    wait_until("the handler's turn", || entered.load(Ordering::SeqCst) == 1);
    let _two = stopped(two);
    drop(held);
}

#[test]
fn a_queue_is_limited_by_bytes_too() {
    let options = without_timeouts(TcpOptions::new()).max_frame(64 << 10).queue(1000, 210_000);
    let (one, _) = tcp_member(1, options);
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [format!("http://{}", silent.local_addr().expect("bound"))];
    one.add_peer(2, &urls).expect("a good url");
    one.send((0..10).map(|_| envelope(2, Lane::Append, vec![7; 50_000])).collect());
    assert_eq!(one.stats().peers[&2].dropped, 6);
}

/// An owner asks `try_add` which envelopes to hold back.
#[test]
fn the_usage_of_a_queue_predicts_which_envelopes_fit() {
    let append = envelope(2, Lane::Append, vec![7; 50_000]);
    let mut single = QueueUsage::new(1, usize::MAX);
    assert!(single.try_add(&append) && single.bytes > 50_000, "{single:?}");
    let three = 3 * single.bytes;
    for (max_envelopes, max_bytes, fit) in [(2, three, 2), (9, three, 3), (9, three - 1, 2)] {
        let options = TcpOptions::new().max_frame(64 << 10).queue(max_envelopes, max_bytes);
        // Not started, so nothing leaves the queue.
        let one =
            TcpTransport::new(Identity::new(1, CLUSTER), Vec::new(), options).expect("usable");
        one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
        let mut predicted = one.queue_usage(2, Lane::Append).expect("a known peer");
        for sent in 0..4 {
            assert_eq!(predicted.try_add(&append), sent < fit, "after {sent}: {predicted:?}");
            one.send(vec![append.clone()]);
            assert_eq!(one.queue_usage(2, Lane::Append), Some(predicted));
        }
    }
}

#[test]
fn envelopes_that_a_pause_or_a_stop_drops_are_counted() {
    let silent = SlowAcceptor::new();
    let (one, _) = tcp_member(1, without_timeouts(TcpOptions::new()));
    one.add_peer(2, &[silent.url()]).expect("a good url");
    let send_two = || one.send(vec![envelope(2, Lane::Message, "lost"); 2]);
    let dropped = || one.stats().peers[&2].dropped;
    one.pause();
    send_two();
    assert_eq!(dropped(), 2, "while paused");
    one.resume();
    send_two();
    assert_eq!(dropped(), 2, "these wait for the connection");
    one.stop();
    wait_until("the count of the queued envelopes", || dropped() == 4);
    send_two();
    assert_eq!(dropped(), 6, "after the stop");
}

#[test]
fn the_largest_hello_and_the_largest_head_of_a_snapshot_arrive() {
    let (one, first) = tcp_member(1, without_timeouts(TcpOptions::new()));
    let (two, second) = tcp_member(2, without_timeouts(TcpOptions::new()));
    let (hello, head) = (Bytes::from(vec![1; 4 << 10]), Bytes::from(vec![2; 1 << 20]));
    *first.hello.lock() = Some(hello.clone());
    one.add_peer(2, &[url(&two)]).expect("a good url");
    let (done, outcome) = outcome();
    one.send_snapshot(SnapshotEnvelope::new(2, head.clone(), 0), Box::new(std::io::empty()), done);
    outcome.get().expect("accepted");
    let events = second.events();
    let has_hello = |event: &Event| matches!(event, Event::Admitted(peer) if peer.hello == hello);
    assert!(events.iter().any(has_hello), "the hello is not intact");
    let snapshot = Event::Snapshot { from: 1, head, content: Vec::new() };
    assert!(events.contains(&snapshot), "the head is not intact");
}

/// Without its hello, a peer could not tell that this member has lost its data (M1).
#[test]
fn a_hello_beyond_the_limit_fails_the_handshake_on_either_side() {
    for is_dialler in [true, false] {
        let (one, first) = tcp_member(1, without_timeouts(TcpOptions::new()));
        let (two, second) = tcp_member(2, without_timeouts(TcpOptions::new()));
        let (long, other) = if is_dialler { (&first, &second) } else { (&second, &first) };
        *long.hello.lock() = Some(vec![1; (4 << 10) + 1].into());
        one.add_peer(2, &[url(&two)]).expect("a good url");

        let (done, outcome) = outcome();
        one.send_snapshot(SnapshotEnvelope::new(2, "meta", 0), Box::new(std::io::empty()), done);
        let reason = outcome.get().expect_err("the hello cannot be sent (M1)").to_string();
        assert!(reason.contains("4097 bytes") && reason.contains("`Handler::hello`"), "{reason}");
        let events = other.events();
        assert!(!events.iter().any(|event| matches!(event, Event::Admitted(_))), "{events:?}");

        *long.hello.lock() = None;
        wait_until("the handshake", || one.active_since(2).is_some());
    }
}

/// A busy machine may miss the half second of a stop, so one success proves the rule.
#[test]
fn a_stop_sends_what_was_waiting_for_the_connection() {
    wait_until("the delivery of the last words", || {
        let (one, _) = tcp_member(1, without_timeouts(TcpOptions::new()));
        let (two, second) = tcp_member(2, without_timeouts(TcpOptions::new()));
        let handshakes = second.admit.lock();
        one.add_peer(2, &[url(&two)]).expect("a good url");
        one.send(vec![envelope(2, Lane::Message, "last words")]);
        std::thread::scope(|scope| {
            scope.spawn(|| one.stop());
            wait_until("the stop, which drops new envelopes", || {
                one.send(vec![envelope(2, Lane::Append, "too late")]);
                one.stats().peers[&2].dropped > 0
            });
            std::thread::sleep(Duration::from_millis(100)); // the stop must not give up meanwhile
            drop(handshakes);
        });
        second.heads(Lane::Message) == ["last words"]
    });
}

#[test]
fn a_stop_ends_the_pause_between_two_attempts() {
    let (one, first) = tcp_member(1, TcpOptions::new().backoff(HOUR, HOUR));
    let closed = ReservedPort::new();
    one.add_peer(2, &[format!("http://{}", closed.address)]).expect("a good url");
    wait_until("both attempts", || one.stats().peers[&2].connect_failures >= 2);
    assert_threads_end(stopped(one), &first);
}

#[test]
fn the_longest_duration_stands_for_no_timeout() {
    const NEVER: Duration = Duration::MAX;
    let options = TcpOptions::new()
        .handshake_timeout(NEVER)
        .idle_timeout(NEVER)
        .write_timeout(NEVER)
        .snapshot_timeout(NEVER)
        .backoff(NEVER, NEVER);
    let (one, _) = tcp_member(1, options.clone());
    let (two, receiver) = tcp_member(2, options);
    *receiver.members.lock() = Some(Bytes::new());
    two.add_peer(1, &[url(&one)]).expect("a peer");
    one.add_peer(2, &[url(&two)]).expect("a peer");

    one.send(vec![envelope(2, Lane::Append, "head")]);
    receiver.wait_received(1);
    begin_random(&one, 100).get().expect("the snapshot arrives");
    assert!(one.round_trip(2, NEVER).is_some());
}
