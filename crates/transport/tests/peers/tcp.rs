//! The guarantees of TCP transports, over real loopback sockets.

use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::common::port::ReservedPort;
use crate::common::proxy::Proxy;
use crate::common::{
    BOUND, CLUSTER, Event, NOWHERE, Recorder, assert_threads_end, envelope, member_at, raw,
    returns, stopped, url, wait_until, with_growing_timeout, without_timeouts,
};
use std::assert_matches;

use bytes::Bytes;
use oarlock_transport::{
    Envelope, FrameFault, Identity, Lane, PeerError, QueryError, Refusal, Shed, TcpError,
    TcpOptions, TcpTransport, Transport, query, query_members,
};

fn options() -> TcpOptions {
    TcpOptions::new().backoff(Duration::from_millis(10), Duration::from_millis(50))
}

fn member(id: u64, options: TcpOptions) -> (TcpTransport, Arc<Recorder>) {
    member_at(id, ([127, 0, 0, 1], 0).into(), options)
}

fn introduce(one: &TcpTransport, id: u64, two: &TcpTransport) {
    one.add_peer(id, &[url(two)]).expect("a good peer");
}

fn connected(one: &TcpTransport, id: u64) {
    wait_until("connecting", || one.active_since(id).is_some());
}

#[test]
fn a_round_trip_takes_as_long_as_the_network_and_needs_an_answer() {
    const DELAY: Duration = Duration::from_millis(30);
    let port = ReservedPort::new();
    let ((one, _), (two, handler)) = (member(1, options()), member_at(2, port.address, options()));
    *handler.members.lock() = Some(Bytes::new());
    assert_eq!(one.round_trip(2, BOUND), None, "it is no peer");
    let proxy = Proxy::to(port.address);
    proxy.delay(DELAY);
    one.add_peer(2, &[proxy.url()]).expect("a good peer");
    let begun = Instant::now();
    let took = one.round_trip(2, BOUND).expect("an answer");
    assert!((DELAY..=begun.elapsed()).contains(&took), "{took:?}");
    two.stop();
    assert_eq!(one.round_trip(2, 10 * DELAY), None);
}

#[test]
fn bind_urls_listens_or_names_the_unusable_url() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = taken.local_addr().expect("bound").port();
    for (url, word) in [
        (format!("http://127.0.0.1:{port}"), "in use"),
        ("unix://127.0.0.1:2380".to_owned(), "unknown scheme"),
        ("127.0.0.1:2380".to_owned(), "no scheme"),
    ] {
        let identity = Identity::new(1, CLUSTER);
        match TcpTransport::bind_urls(identity, std::slice::from_ref(&url), options()) {
            Err(TcpError::Listen { address, source }) => {
                assert_eq!(address, url);
                assert!(source.to_string().contains(word), "{source}");
            }
            other => panic!("{url}: {:?}", other.map(|_| "listens")),
        }
    }

    // Another process may take a free port in between, but not twenty times.
    let listens = (0..20).find_map(|_| {
        let free = TcpListener::bind("127.0.0.1:0").ok()?.local_addr().ok()?;
        let urls = [format!("http://{free}")];
        let transport =
            TcpTransport::bind_urls(Identity::new(1, CLUSTER), &urls, options()).ok()?;
        Some((free, transport.local_addrs().to_vec()))
    });
    let (free, found) = listens.expect("a free port");
    assert_eq!(found, [free]);
}

#[test]
fn envelopes_arrive_whole_and_in_order_on_each_lane() {
    const SENT: u64 = 1000;
    let (one, _) = member(1, options());
    let (two, inbox) = member(2, options());
    introduce(&one, 2, &two);
    let payload = |i: u32| {
        vec![Bytes::from(vec![i as u8; i as usize % 700]), Bytes::new(), Bytes::from_static(b"x")]
    };

    for i in 0..SENT as u32 {
        let head = i.to_be_bytes().to_vec();
        let lane = Lane::ALL[i as usize % 2];
        one.send(vec![Envelope { payloads: payload(i), ..envelope(2, lane, head) }]);
    }

    let events = inbox.wait_received(SENT as usize);
    let mut next = [0, 1];
    for event in events {
        let Event::Received { from: 1, lane, head, payloads } = event else { continue };
        let i = u32::from_be_bytes(head[..].try_into().expect("four bytes"));
        assert_eq!(i, next[lane as usize], "{lane:?}");
        assert_eq!(payloads, payload(i));
        next[lane as usize] += 2;
    }

    wait_until("the sender counts", || one.stats().peers[&2].sent_frames == SENT);
    let (sent, received) = (one.stats().peers[&2].clone(), two.stats().peers[&1].clone());
    assert_eq!((sent.sent_bytes, sent.dropped), (received.received_bytes, 0));
    assert_eq!(received.received_frames, SENT);
}

#[test]
fn both_directions_have_connections_of_their_own() {
    let (one, first) = member(1, options());
    let (two, second) = member(2, options());
    introduce(&one, 2, &two);
    one.send(vec![envelope(2, Lane::Message, "ping")]);
    second.wait_received(1);
    let admitted = second
        .wait("admission", |events| events.iter().any(|event| matches!(event, Event::Admitted(_))));
    let Some(Event::Admitted(info)) = admitted.first() else { panic!("{admitted:?}") };
    assert_eq!((info.id, info.cluster, info.incarnation), (1, CLUSTER, 9));
    assert_eq!(
        (info.urls.as_slice(), &info.hello[..]),
        (&["http://me:1".to_owned()][..], &b"hello 2"[..])
    );
    assert_eq!(two.active_since(1), None, "member 2 has not dialled yet");

    introduce(&two, 1, &one);
    two.send(vec![envelope(1, Lane::Message, "pong")]);
    first.wait_received(1);
    connected(&two, 1);
    let since = one.active_since(2).expect("active");
    one.send(vec![envelope(2, Lane::Message, "again")]);
    second.wait_received(2);
    assert_eq!(one.active_since(2), Some(since), "still the same connection");
}

/// A receiver that is busy with appends does not delay heartbeats.
#[test]
fn a_big_append_does_not_delay_a_heartbeat() {
    let (one, _) = member(1, options());
    let (two, inbox) = member(2, options());
    let gate = Arc::new(parking_lot::Mutex::new(()));
    let held = gate.lock();
    let inner = Arc::clone(&gate);

    // `receive` of an append blocks while the test holds the gate, so the buffers of the lane fill up behind it.
    *inbox.receive.lock() = Box::new(|_| Ok(()));
    let blocking = Arc::new(Blocking { recorder: Arc::clone(&inbox), gate: inner });
    let three = TcpTransport::bind(Identity::new(3, CLUSTER), "127.0.0.1:0", options())
        .expect("a free port");
    three.start(blocking).expect("started");
    introduce(&one, 2, &two);
    introduce(&one, 3, &three);
    let bulk = Bytes::from(vec![7; 8 << 20]);

    for _ in 0..4 {
        one.send(vec![Envelope {
            payloads: vec![bulk.clone()],
            ..envelope(3, Lane::Append, "bulk")
        }]);
    }

    one.send(vec![envelope(3, Lane::Message, "heartbeat")]);
    inbox.wait_received(1);
    assert_eq!(inbox.heads(Lane::Message), ["heartbeat"]);
    assert!(inbox.heads(Lane::Append).is_empty());
    drop(held);
    inbox.wait_received(5);
}

struct Blocking {
    recorder: Arc<Recorder>,
    gate: Arc<parking_lot::Mutex<()>>,
}

impl oarlock_transport::Handler for Blocking {
    fn hello(&self, peer: u64) -> Bytes {
        self.recorder.hello(peer)
    }
    fn admit(&self, peer: &oarlock_transport::PeerInfo) -> Result<(), Refusal> {
        self.recorder.admit(peer)
    }
    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        if lane == Lane::Append {
            drop(self.gate.lock());
        }
        self.recorder.receive(from, lane, head, payloads)
    }
    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn std::io::Read,
    ) -> Result<(), Refusal> {
        self.recorder.receive_snapshot(from, head, len, content)
    }
    fn unreachable(&self, peer: u64) {
        self.recorder.unreachable(peer);
    }
    fn refused(&self, peer: u64, refusal: &Refusal) {
        self.recorder.refused(peer, refusal);
    }
    fn members(&self) -> Option<Bytes> {
        self.recorder.members()
    }
}

#[test]
fn a_restarted_peer_is_found_again() {
    let (one, first) = member(1, options());
    let port = ReservedPort::new();
    let (two, second) = member_at(2, port.address, options());
    introduce(&one, 2, &two);
    one.send(vec![envelope(2, Lane::Message, "before")]);
    second.wait_received(1);
    two.stop();
    drop(two);
    first.wait_unreachable(2);
    wait_until("noticing", || one.active_since(2).is_none());
    let (_two, second) = member_at(2, port.address, options());
    connected(&one, 2);
    one.send(vec![envelope(2, Lane::Message, "after")]);
    second.wait_received(1);
    assert_eq!(second.heads(Lane::Message).last(), Some(&Bytes::from_static(b"after")));
    wait_until("both lanes", || one.stats().peers[&2].connects >= 3);
}

#[test]
fn a_peer_that_moves_is_followed() {
    let (one, _) = member(1, options());
    let (two, _) = member(2, options());
    introduce(&one, 2, &two);
    connected(&one, 2);
    let (moved, inbox) = member(2, options());
    one.update_peer(2, &[url(&moved)]).expect("known");
    wait_until("the new address", || {
        one.send(vec![envelope(2, Lane::Message, "here?")]);
        !inbox.heads(Lane::Message).is_empty()
    });
    assert_eq!(one.update_peer(9, &[url(&moved)]), Err(PeerError::Unknown { id: 9 }));
}

#[test]
fn the_second_url_is_tried_when_the_first_fails() {
    let (one, _) = member(1, options());
    let (two, inbox) = member(2, options());
    let reserved = ReservedPort::new();
    let dead = reserved.address;
    one.add_peer(2, &[format!("http://{dead}"), url(&two)]).expect("good urls");
    connected(&one, 2);
    one.send(vec![envelope(2, Lane::Message, "found")]);
    inbox.wait_received(1);
}

#[test]
fn what_cannot_be_queued_is_dropped_counted_and_reported() {
    let (one, first) = member(
        1,
        options()
            .queue(4, 0)
            .max_frame(64 << 10)
            .max_payloads(8)
            .handshake_timeout(Duration::from_mins(1)),
    );
    one.send(vec![
        envelope(9, Lane::Message, "nobody"),
        envelope(0, Lane::Message, ""),
        envelope(1, Lane::Message, ""),
    ]);
    assert_eq!(one.stats().dropped_unknown, 1);
    // A listener that never answers. The handshake does not end within this test, so queues fill up, and nothing else
    // reports the peers as unreachable.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [format!("http://{}", silent.local_addr().expect("bound"))];
    one.add_peer(2, &urls).expect("a good url");
    one.send(vec![Envelope {
        head: vec![0; (64 << 10) + 1].into(),
        ..envelope(2, Lane::Append, "")
    }]);
    first.wait_unreachable(2);
    one.send(vec![Envelope { payloads: vec![Bytes::new(); 9], ..envelope(2, Lane::Append, "") }]);
    assert_eq!(one.stats().peers[&2].dropped, 2, "too large to be sent at all");

    one.add_peer(3, &urls).expect("a good url");
    for _ in 0..4 {
        one.send(vec![Envelope { shed: Shed::First, ..envelope(3, Lane::Message, "heartbeat") }]);
    }
    assert_eq!(one.stats().peers[&3].dropped, 0);
    one.send(vec![Envelope { shed: Shed::Last, ..envelope(3, Lane::Message, "vote") }]);
    assert_eq!(one.stats().peers[&3].dropped, 1);
    first.wait_unreachable(3);
}

/// A peer may have a lower limit. The sender knows it in time, and smaller messages still arrive.
#[test]
fn what_a_peer_does_not_read_is_not_sent_to_it_and_counted() {
    let ((one, first), (two, inbox)) =
        (member(1, options()), member(2, options().max_frame(64 << 10)));
    introduce(&one, 2, &two);
    connected(&one, 2);
    let told = |event: &Event| matches!(event, Event::Admitted(peer) if peer.max_frame == 64 << 10);
    first.wait("the peer's limit", |events| events.iter().any(told));
    let large = Envelope { head: vec![0; 100 << 10].into(), ..envelope(2, Lane::Append, "") };
    one.send(vec![large, envelope(2, Lane::Append, "small")]);
    inbox.wait_received(1);
    wait_until("counting", || {
        let stats = &one.stats().peers[&2];
        (stats.too_large, stats.dropped, stats.sent_frames) == (1, 1, 1)
    });
    first.wait_unreachable(2);
}

#[test]
fn wrong_cluster_wrong_member_removed_and_rejected_are_told_to_both_sides() {
    let (one, first) = member(1, options());
    let foreign = TcpTransport::bind(Identity::new(2, CLUSTER + 1), "127.0.0.1:0", options())
        .expect("a free port");
    foreign.start(Recorder::new()).expect("started");
    introduce(&one, 2, &foreign);
    assert_eq!(first.wait_refused(2), Refusal::WrongCluster { ours: CLUSTER + 1, theirs: CLUSTER });
    assert!(foreign.stats().refused["wrong_cluster"] >= 1);

    let (three, third) = member(3, options());
    introduce(&one, 4, &three);
    assert_eq!(first.wait_refused(4), Refusal::WrongMember { expected: 4, actual: 3 });
    assert!(three.stats().refused["wrong_member"] >= 1);

    *third.admit.lock() =
        Box::new(|peer| if peer.id == 1 { Err(Refusal::Removed) } else { Ok(()) });
    introduce(&one, 3, &three);
    assert_eq!(first.wait_refused(3), Refusal::Removed);
    one.send(vec![envelope(3, Lane::Message, "never")]);
    first.wait_unreachable(3);
    assert!(one.stats().peers[&3].refused_us["removed"] >= 1);

    // In the other direction: the dialler checks the welcome.
    *first.admit.lock() = Box::new(|peer| match peer.id {
        5 => Err(Refusal::rejected("rolled back")),
        _ => Ok(()),
    });
    let (five, fifth) = member(5, options());
    introduce(&one, 5, &five);
    wait_until("our refusal", || one.stats().refused.contains_key("rejected"));
    assert_eq!(one.active_since(5), None);
    introduce(&five, 1, &one);
    assert_eq!(fifth.wait_refused(1), Refusal::Rejected { reason: "rolled back".into() });
    assert!(third.heads(Lane::Message).is_empty());
}

#[test]
fn three_faulty_messages_end_a_connection() {
    let (one, first) = member(1, options());
    let (two, second) = member(2, options());
    *second.receive.lock() = Box::new(|head| match &head[..] {
        b"bad" => Err(FrameFault::Impossible { reason: "term 2^63".into() }),
        _ => Ok(()),
    });
    introduce(&one, 2, &two);
    connected(&one, 2);
    one.send(vec![envelope(2, Lane::Message, "bad"), envelope(2, Lane::Message, "bad")]);
    one.send(vec![envelope(2, Lane::Message, "good")]);
    second.wait_received(1);
    one.send(vec![envelope(2, Lane::Message, "bad")]);

    assert_eq!(
        first.wait_refused(2),
        Refusal::Protocol { reason: "impossible message: term 2^63".into() }
    );
    assert_eq!((two.stats().peers[&1].faults, two.stats().faults["impossible"]), (3, 3));
    connected(&one, 2);
}

#[test]
fn a_removed_peer_gets_what_was_queued_and_is_heard_no_more() {
    const QUEUED: usize = 500;
    let (one, first) = member(1, options());
    let (two, second) = member(2, options());
    introduce(&one, 2, &two);
    introduce(&two, 1, &one);
    wait_until("both lanes", || one.stats().peers[&2].connects == 2);
    connected(&two, 1);
    let farewells: Vec<_> = (0..QUEUED).map(|_| envelope(2, Lane::Append, vec![1; 5000])).collect();

    one.send(farewells);
    one.send(vec![envelope(2, Lane::Message, "you are removed")]);
    *first.admit.lock() = Box::new(|_| Err(Refusal::Removed));
    one.remove_peer(2);
    one.remove_peer(2);
    second.wait_received(QUEUED + 1);
    assert_eq!(second.wait_refused(1), Refusal::Removed);

    two.send(vec![envelope(1, Lane::Message, "zombie")]);
    second.wait_unreachable(1);
    assert!(first.heads(Lane::Message).is_empty());
    assert!(!one.stats().peers.contains_key(&2));
    one.send(vec![envelope(2, Lane::Message, "nobody")]);
    assert_eq!(one.stats().dropped_unknown, 1);
}

/// The handshake is held up, so the message is certain to be in the queue at the removal.
#[test]
fn a_removed_peer_gets_what_was_waiting_for_the_connection() {
    let (one, _first) = member(1, options());
    let (two, second) = member(2, options());
    let handshakes = second.admit.lock();
    introduce(&one, 2, &two);
    one.send(vec![envelope(2, Lane::Message, "you are removed")]);
    one.remove_peer(2);
    drop(handshakes);
    second.wait_received(1);
    assert_eq!(second.heads(Lane::Message), ["you are removed"]);
}

#[test]
fn pause_drops_both_ways_and_resume_ends_it() {
    let (one, first) = member(1, options());
    let (two, second) = member(2, options());
    introduce(&one, 2, &two);
    introduce(&two, 1, &one);
    one.pause();
    one.send(vec![envelope(2, Lane::Message, "lost")]);
    two.send(vec![envelope(1, Lane::Message, "lost")]);
    wait_until("the drop on arrival", || one.stats().peers[&2].dropped_received == 1);
    one.resume();
    one.send(vec![envelope(2, Lane::Message, "kept")]);
    two.send(vec![envelope(1, Lane::Message, "kept")]);
    first.wait_received(1);
    second.wait_received(1);
    assert_eq!(first.heads(Lane::Message), ["kept"]);
    assert_eq!(second.heads(Lane::Message), ["kept"]);
}

/// An idle connection stays open. One whose other side is silent is closed.
#[test]
fn signs_of_life_keep_a_connection_and_their_absence_ends_it() {
    let idle = Duration::from_millis(150);
    with_growing_timeout(idle, |idle| {
        let (one, first) = member(1, options().idle_timeout(idle));
        let (two, _) = member(2, options().idle_timeout(idle));
        introduce(&one, 2, &two);
        connected(&one, 2);
        let since = one.active_since(2);
        std::thread::sleep(5 * idle); // there is no event to wait for, because nothing must happen
        if one.active_since(2) != since || first.events().contains(&Event::Unreachable(2)) {
            return Err("not connected without a break".into());
        }
        Ok(())
    });

    // A peer that makes a handshake and then neither reads nor sends.
    let (one, first) = member(1, options().idle_timeout(idle).handshake_timeout(BOUND));
    let port = ReservedPort::new();
    let silent = TcpListener::bind(port.address).expect("a port");
    let welcome = std::thread::spawn(move || {
        let mut streams = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = silent.accept().expect("a lane");
            let greeting = raw::Greeting {
                purpose: raw::purpose::MESSAGE,
                cluster: CLUSTER,
                from: 3,
                max_frame: 1 << 20,
                ..raw::Greeting::of_member()
            };
            let head = prost::Message::encode_to_vec(&greeting);
            let frame = raw::frame(&mut raw::Key::GREETING.clone(), raw::WELCOME, &head, &[]);
            std::io::Write::write_all(&mut stream, &[&raw::PREFACE[..], &frame].concat())
                .expect("it reads");
            streams.push(stream);
        }
        streams
    });
    one.add_peer(3, &[format!("http://{}", port.address)]).expect("a good url");
    let _streams = welcome.join().expect("two lanes came");
    wait_until("both lanes", || one.stats().peers[&3].connects == 2);
    first.wait_unreachable(3);
    wait_until("giving up", || one.active_since(3).is_none());
}

#[test]
fn stop_is_idempotent_and_bounded_whatever_is_queued() {
    const QUEUED: usize = 200;
    let port = ReservedPort::new();
    let (one, first) = member_at(1, port.address, without_timeouts(options()));

    // A peer that accepts and never reads, one that does not exist, and one that works.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    one.add_peer(2, &[format!("http://{}", silent.local_addr().expect("bound"))])
        .expect("a good url");
    one.add_peer(3, &[NOWHERE.into()]).expect("a good url");
    let (four, inbox) = member(4, without_timeouts(options()));

    introduce(&one, 4, &four);
    wait_until("both lanes", || one.stats().peers[&4].connects == 2);
    for to in [2, 3, 4] {
        one.send((0..QUEUED).map(|_| envelope(to, Lane::Append, vec![0; 10_000])).collect());
    }
    let one = stopped(stopped(one));
    inbox.wait_received(QUEUED);
    assert_eq!(one.add_peer(5, &[NOWHERE.into()]), Err(PeerError::Stopped));
    assert_matches!(one.start(Recorder::new()), Err(TcpError::Stopped));

    one.send(vec![envelope(4, Lane::Message, "too late")]);
    assert_threads_end(one, &first);
    TcpListener::bind(port.address).expect("the port is free again");
}

#[test]
fn stopping_from_within_the_handler_neither_hangs_nor_waits_for_itself() {
    let (one, _) = member(1, options());
    let (two, second) = member(2, options());
    let two = Arc::new(two);
    let inner = Arc::downgrade(&two);
    *second.receive.lock() = Box::new(move |_| {
        if let Some(transport) = inner.upgrade() {
            transport.stop();
        }
        Ok(())
    });
    introduce(&one, 2, &two);
    one.send(vec![envelope(2, Lane::Message, "stop")]);
    second.wait_received(1);
}

#[test]
fn a_transport_that_was_not_started_still_stops() {
    let one = TcpTransport::bind(Identity::new(1, CLUSTER), "127.0.0.1:0", options())
        .expect("a free port");
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    one.send(vec![envelope(2, Lane::Message, "queued")]);
    one.stop();
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound");
    let result = TcpTransport::bind(Identity::new(1, CLUSTER), address, options());
    assert_matches!(result, Err(TcpError::Listen { .. }));
    let result = TcpTransport::bind(Identity::new(0, CLUSTER), "127.0.0.1:0", options());
    assert_matches!(result, Err(TcpError::Identity { .. }));
}

#[test]
fn a_member_with_many_urls_tells_its_peers_the_first_sixteen() {
    let urls = Vec::from_iter((1..=100).map(|port| format!("http://me:{port}")));
    let one = TcpTransport::bind(Identity::new(1, CLUSTER).urls(&urls), "127.0.0.1:0", options());
    let one = one.expect("a free port");
    one.start(Recorder::new()).expect("started");

    let (two, handler) = member(2, options());
    let expected = urls[..16].to_vec();
    *handler.admit.lock() =
        Box::new(
            move |peer| {
                if peer.urls == expected { Ok(()) } else { Err(Refusal::rejected("other urls")) }
            },
        );
    introduce(&one, 2, &two);
    connected(&one, 2);
}

#[test]
fn peers_need_ids_and_urls() {
    let (one, _) = member(1, options());
    let good = [NOWHERE.to_owned()];
    assert_eq!(one.add_peer(0, &good), Err(PeerError::ZeroId));
    assert_eq!(one.add_peer(1, &good), Err(PeerError::OwnId { id: 1 }));
    assert_eq!(one.add_peer(2, &[]), Err(PeerError::NoUrl { id: 2 }));
    assert_matches!(one.add_peer(2, &["http://127.0.0.1".into()]), Err(PeerError::BadUrl { .. }));
    assert!(one.stats().peers.is_empty());
    one.add_peer(2, &good).expect("a good peer");
    one.add_peer(2, &good).expect("again");
}

#[test]
fn queries_are_answered_without_an_id() {
    let (one, first) = member(1, options());
    let urls = [url(&one)];
    assert_matches!(
        query_members(&urls, BOUND),
        Err(QueryError::Refused { refusal: Refusal::NoAnswer, .. })
    );
    *first.members.lock() = Some(vec![7; 300_000].into());
    assert_eq!(query_members(&urls, BOUND).expect("an answer"), vec![7; 300_000]);
    let reserved = ReservedPort::new();
    let dead = reserved.address;
    let both = [format!("http://{dead}"), url(&one)];
    assert!(query_members(&both, BOUND).is_ok(), "the second one answers");
    assert_matches!(query_members(&both[..1], BOUND), Err(QueryError::Unreachable { .. }));
    assert_matches!(
        query(&TcpOptions::new(), &urls, "unknown kind", Bytes::new(), BOUND),
        Err(QueryError::Refused { .. })
    );
    let long = Bytes::from(vec![0; 40_000]);
    assert_matches!(
        query(&TcpOptions::new(), &urls, "members", long, BOUND),
        Err(QueryError::TooLong { .. })
    );
    assert_matches!(query_members(&[], BOUND), Err(QueryError::Url(_)));
    assert_eq!(one.stats().queries, 2);

    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [format!("http://{}", silent.local_addr().expect("bound"))];
    let result = returns("the query", move || query_members(&urls, Duration::from_millis(200)));
    assert!(matches!(result, Err(QueryError::Broken { .. })), "{result:?}");
}

#[test]
fn a_peer_that_speaks_http_is_recognised() {
    let etcd = TcpListener::bind("127.0.0.1:0").expect("a port");
    let urls = [format!("http://{}", etcd.local_addr().expect("bound"))];
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = etcd.accept() {
            let _ = std::io::Write::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n");
        }
    });
    let result = query_members(&urls, BOUND);
    assert!(matches!(result, Err(QueryError::ForeignProtocol { .. })), "{result:?}");
    let (one, _) = member(1, options());
    one.add_peer(2, &urls).expect("a good url");
    wait_until("counting", || one.stats().faults.contains_key("http"));
}

/// tokio's `into_std` gives such a listener.
#[test]
fn a_non_blocking_listener_accepts_without_spinning() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let copy = listener.try_clone().expect("a socket");
    let two =
        TcpTransport::new(Identity::new(2, CLUSTER), vec![listener], options()).expect("no error");
    // The copy shares the mode, so it now waits for a connection.
    let accepting = std::thread::spawn(move || copy.accept().map(drop));
    std::thread::sleep(Duration::from_millis(50));
    let _client = std::net::TcpStream::connect(two.local_addrs()[0]).expect("it listens");
    accepting.join().expect("no panic").expect("it has waited");

    two.start(Recorder::new()).expect("started");
    let (one, _) = member(1, options());
    introduce(&one, 2, &two);
    connected(&one, 2);
}

#[test]
fn dropping_a_transport_ends_its_threads() {
    let (one, handler) = member(1, options());
    assert_threads_end(one, &handler);
}

/// `main` and `unwrap` print `Debug`.
#[test]
fn the_debug_of_an_error_names_its_cause_once() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = taken.local_addr().expect("bound");
    let cause = TcpListener::bind(address).expect_err("in use").to_string();
    let error = TcpTransport::bind(Identity::new(1, CLUSTER), address, TcpOptions::new())
        .expect_err("in use");
    assert_eq!(format!("{error:?}").matches(&cause).count(), 1, "{error:?}");
}
