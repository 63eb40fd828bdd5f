//! Members of which only one can dial the other, because of NAT, a firewall, or a changed port.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_transport::{
    Identity, Lane, Refusal, SnapshotEnvelope, SnapshotSendError, TcpOptions, TcpTransport,
    Transport,
};
use prost::Message;
use socket2::{Domain, SockRef, Socket, Type};

use crate::common::acceptor::SlowAcceptor;
use crate::common::content::random_bytes;
use crate::common::port::ReservedPort;
use crate::common::proxy::{Proxy, Way};
use crate::common::raw::{
    ALIVE, ENVELOPE, Greeting, Key, PING, PREFACE, REFUSAL, Raw, RefusalRecord, WELCOME, code,
    frame, purpose,
};
use crate::common::{
    BOUND, CLUSTER, Event, HOUR, NOWHERE, Recorder, envelope, member_at, outcome, returns,
    tcp_member, url, wait_until, without_timeouts,
};

fn member(id: u64) -> (TcpTransport, Arc<Recorder>) {
    let options = TcpOptions::new()
        .handshake_timeout(Duration::from_secs(1))
        .backoff(Duration::from_millis(5), Duration::from_millis(20))
        .idle_timeout(Duration::from_millis(1500));
    tcp_member(id, options)
}

/// Member 1, which cannot dial member 2, and member 2, which can dial member 1.
fn one_way() -> [(TcpTransport, Arc<Recorder>); 2] {
    let (one, two) = (member(1), member(2));
    one.0.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    two.0.add_peer(1, &[url(&one.0)]).expect("a good url");
    [one, two]
}

/// Sends on both lanes until a message has arrived on each.
#[track_caller]
fn deliver_on_both_lanes(from: &TcpTransport, to: u64, inbox: &Recorder, word: &'static str) {
    wait_until(word, || {
        for lane in Lane::ALL {
            from.send(vec![envelope(to, lane, word)]);
        }
        Lane::ALL.iter().all(|lane| inbox.heads(*lane).contains(&Bytes::from(word)))
    });
}

#[test]
fn a_member_that_cannot_be_dialled_receives_over_connections_that_it_opens() {
    let [(one, first), (two, second)] = one_way();
    deliver_on_both_lanes(&one, 2, &second, "there");
    deliver_on_both_lanes(&two, 1, &first, "back");
    assert!(one.active_since(2).is_some_and(|since| since.elapsed() < BOUND));
    assert!(two.active_since(1).is_some());
}

/// A firewall that blocks everything at first and is then opened. The peer is not told, and has to notice it.
#[test]
fn a_peer_goes_on_dialling_while_it_is_served_over_reverse_connections() {
    let (one, first) = member(1);
    let (two, second) = member(2);
    let proxy = Proxy::to(two.local_addrs()[0]);
    proxy.swallow(&[Way::There, Way::Back]);
    one.add_peer(2, &[proxy.url()]).expect("a good url");
    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&one, 2, &second, "reverse");
    let unreachable =
        |events: Vec<Event>| events.iter().filter(|event| **event == Event::Unreachable(2)).count();
    let (before, failed) = (unreachable(first.events()), one.stats().peers[&2].connect_failures);
    wait_until("more attempts", || one.stats().peers[&2].connect_failures >= failed + 2);
    assert_eq!(unreachable(first.events()), before, "it was reached all the time");
    assert_eq!(one.stats().peers[&2].connects, 2);
    proxy.heal();
    wait_until("ordinary lanes", || one.stats().peers[&2].connects == 4);
    deliver_on_both_lanes(&one, 2, &second, "ordinary");
}

/// A member that dials is running, so it is dialled at once, and needs no reverse connection.
#[test]
fn a_member_that_comes_back_is_dialled_as_soon_as_it_dials() {
    let options = || TcpOptions::new().backoff(Duration::from_mins(1), Duration::from_mins(1));
    let start = |id: u64, listener: TcpListener| {
        let transport = TcpTransport::new(Identity::new(id, CLUSTER), vec![listener], options());
        let transport = transport.expect("usable");
        transport.start(Recorder::new()).expect("started");
        transport
    };

    let listener = || TcpListener::bind("127.0.0.1:0").expect("a free port");
    let (one, port) = (start(1, listener()), ReservedPort::new());
    let address = port.address;
    one.add_peer(2, &[format!("http://{address}")]).expect("a good url");
    wait_until("both attempts", || one.stats().peers[&2].connect_failures == 2);
    let two = start(2, TcpListener::bind(address).expect("reserved"));
    two.add_peer(1, &[url(&one)]).expect("a good url");
    wait_until("ordinary lanes", || two.stats().accepted == 2);
    wait_until("both in use", || one.stats().peers[&2].connects == 2);
    wait_until("its own lanes", || two.stats().peers[&1].connects == 2);
    wait_until("they are counted", || one.stats().accepted >= 2);
    assert_eq!(one.stats().accepted, 2, "no reverse connections");
}

/// A member that starts is busy until it knows its peers.
#[test]
fn a_member_that_was_busy_is_dialled_as_soon_as_it_dials() {
    let options = || TcpOptions::new().backoff(HOUR, HOUR);
    let ((one, _), (two, second)) = (tcp_member(1, options()), tcp_member(2, options()));
    *second.admit.lock() = Box::new(|_| Err(Refusal::Busy));
    one.add_peer(2, &[url(&two)]).expect("a good url");
    wait_until("both attempts", || one.stats().peers[&2].connect_failures == 2);

    *second.admit.lock() = Box::new(|_| Ok(()));
    two.add_peer(1, &[url(&one)]).expect("a good url");

    deliver_on_both_lanes(&one, 2, &second, "no longer busy");
}

/// An old copy learns from its leader's hello that it has lost entries. It must not have the time to vote first (M1).
#[test]
fn a_rejected_member_is_dialled_back_once() {
    let hour = Duration::from_hours(1);
    let options = || TcpOptions::new().backoff(hour, hour);
    let ((one, first), port) = (tcp_member(1, options()), ReservedPort::new());
    one.add_peer(2, &[format!("http://{}", port.address)]).expect("a good url");
    wait_until("both attempts", || one.stats().peers[&2].connect_failures == 2);
    let (two, second) = member_at(2, port.address, options());
    for handler in [&first, &second] {
        *handler.admit.lock() = Box::new(|_| Err(Refusal::rejected("an old copy")));
    }
    two.add_peer(1, &[url(&one)]).expect("a good url");
    wait_until("the call back", || two.stats().accepted > 0);
    wait_until("the call back to that", || one.stats().accepted >= 3);
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!((one.stats().accepted, two.stats().accepted), (3, 1), "they dial without a pause");
}

/// Queue, order and limits of a lane are the same on both kinds of connections, and when it changes between them.
#[test]
fn once_it_can_be_dialled_the_peer_returns_to_ordinary_connections() {
    const BEFORE_THE_MOVE: u32 = 500;
    const WELL_AFTER_THE_MOVE: u32 = 600;
    let [(one, _), (two, second)] = one_way();
    deliver_on_both_lanes(&one, 2, &second, "reverse");
    assert_eq!(two.stats().accepted, 0, "nobody can dial it");

    // The receiver is slower than the sender, so some messages are still unread when the next connection brings more.
    *second.receive.lock() = Box::new(|_| {
        std::thread::sleep(Duration::from_millis(1));
        Ok(())
    });
    let number = |number: u32| envelope(2, Lane::Append, number.to_be_bytes().to_vec());
    one.send((0..BEFORE_THE_MOVE).map(number).collect());
    wait_until("the first", || second.heads(Lane::Append).contains(&Bytes::from_static(&[0; 4])));
    one.update_peer(2, &[url(&two)]).expect("known");
    let mut next = BEFORE_THE_MOVE;

    wait_until("the last over an ordinary connection", || {
        one.send(vec![number(next)]);
        next += 1;
        let over = two.stats().accepted >= 2 && one.stats().peers[&2].connects >= 4;
        over && second
            .heads(Lane::Append)
            .last()
            .is_some_and(|head| head[..] >= WELL_AFTER_THE_MOVE.to_be_bytes()[..])
    });
    let heads = second.heads(Lane::Append);
    let numbers: Vec<_> = heads.iter().filter(|head| head.len() == 4).collect();
    assert!(numbers.is_sorted_by(|a, b| a < b), "out of order: {numbers:?}");
}

#[test]
fn snapshots_reach_a_member_that_cannot_be_dialled() {
    let [(one, _), (_two, second)] = one_way();
    deliver_on_both_lanes(&one, 2, &second, "connected");
    for refused in [false, true] {
        *second.after_snapshot.lock() =
            Box::new(move || if refused { Err(Refusal::rejected("full")) } else { Ok(()) });
        let head = Bytes::from_static(b"index 7");
        let (done, outcome) = outcome();
        let content = Box::new(std::io::repeat(7).take(3 << 20));
        one.send_snapshot(
            SnapshotEnvelope { to: 2, head: head.clone(), len: 3 << 20 },
            content,
            done,
        );

        match outcome.get() {
            Ok(()) if !refused => {
                let content = vec![7; 3 << 20];
                assert!(second.events().contains(&Event::Snapshot { from: 1, head, content }));
            }
            Err(SnapshotSendError::Refused(reason)) if refused => {
                assert_eq!(reason, Refusal::rejected("full"));
            }
            other => panic!("refused: {refused}, but {other:?}"),
        }
    }
}

/// After a restart, after a loss of connections without notice, and when neither side could dial for a while.
#[test]
fn reverse_connections_come_again() {
    let (one, _first) = member(1);
    let (two, second) = member(2);
    let proxy = Proxy::to(one.local_addrs()[0]);
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    two.add_peer(1, &[NOWHERE.into()]).expect("a good url");
    std::thread::sleep(Duration::from_millis(100));
    two.update_peer(1, &[proxy.url()]).expect("known");
    deliver_on_both_lanes(&one, 2, &second, "found");
    proxy.swallow(&[Way::There, Way::Back]);
    wait_until("the loss", || one.active_since(2).is_none() && two.active_since(1).is_none());
    proxy.heal();
    deliver_on_both_lanes(&one, 2, &second, "healed");
    two.stop();
    let (two, second) = member(2);
    two.add_peer(1, &[proxy.url()]).expect("a good url");
    deliver_on_both_lanes(&one, 2, &second, "restarted");
}

#[test]
fn a_removed_member_hears_the_last_word_over_a_reverse_connection_and_is_heard_no_more() {
    const QUEUED: usize = 500;
    let [(one, first), (two, second)] = one_way();
    deliver_on_both_lanes(&one, 2, &second, "connected");
    one.send((0..QUEUED).map(|_| envelope(2, Lane::Append, "last words")).collect());
    one.remove_peer(2);
    wait_until("the last word", || {
        second.heads(Lane::Append).iter().filter(|head| head[..] == *b"last words").count()
            == QUEUED
    });

    // In the other direction: after a member has removed its peer, it receives nothing over the connections that it had
    // opened.
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    deliver_on_both_lanes(&one, 2, &second, "again");
    deliver_on_both_lanes(&two, 1, &first, "to the first");
    two.remove_peer(1);
    wait_until("the end of it", || one.active_since(2).is_none());
    let heard = second.events().len();

    for _ in 0..20 {
        one.send(vec![envelope(2, Lane::Message, "anyone?")]);
        std::thread::sleep(Duration::from_millis(10));
    }
    let received = |event: &&Event| matches!(event, Event::Received { .. });
    assert_eq!(second.events()[heard..].iter().filter(received).count(), 0);
}

fn hello(purpose: u32) -> Greeting {
    Greeting {
        purpose,
        cluster: CLUSTER,
        from: 2,
        to: 1,
        max_frame: 1 << 20,
        max_payloads: 8,
        ..Greeting::of_member()
    }
}

/// The connections that the member requests in its signs of life, within a few of them.
fn asked(address: SocketAddr) -> Vec<u8> {
    let mut raw = Raw::admitted(address, &hello(purpose::MESSAGE));
    let (begin, mut asked) = (Instant::now(), Vec::new());
    for _ in 0..20 {
        raw.send(PING, b"", &[]);
        std::thread::sleep(Duration::from_millis(20));
    }
    raw.stream.shutdown(std::net::Shutdown::Write).expect("open"); // the member answers all pings, and then closes
    let (mut signs, mut requests) = (0, 0);
    while let Ok((kind, head)) = raw.read() {
        assert_eq!(kind, ALIVE);
        signs += 1;
        requests += u128::from(!head.is_empty());
        asked.extend(head);
    }
    assert!(signs > 0, "no sign of life at all");
    let most = begin.elapsed().as_millis() / 100;
    assert!(requests <= most, "asked {requests} times, {most} are allowed");
    asked
}

#[test]
fn a_member_that_cannot_be_dialled_is_asked_for_reverse_connections() {
    let (one, _) = member(1);
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    wait_until("attempts on both lanes", || one.stats().peers[&2].connect_failures >= 10);
    let address = one.local_addrs()[0];
    // Field 1, packed: purposes 5 and 6.
    assert_eq!(asked(address)[..4], [0x0a, 2, 5, 6]);
}

#[test]
fn reverse_connections_that_nobody_wants_are_refused() {
    let (one, _) = member(1);
    let (two, _) = member(2);
    let address = one.local_addrs()[0];
    for purpose in purpose::REVERSE {
        assert_eq!(Raw::greet(address, &hello(purpose)).refusal().code, code::BUSY, "no peer");
    }
    one.add_peer(2, &[url(&two)]).expect("a good url");
    wait_until("both lanes", || one.stats().peers[&2].connects == 2);
    for purpose in purpose::REVERSE {
        assert_eq!(Raw::greet(address, &hello(purpose)).refusal().code, code::BUSY, "connected");
    }
}

/// Any process can dial this member, and claim that it was removed. Its owner must not stop because of that.
#[test]
fn a_refusal_on_a_reverse_connection_is_counted_and_not_believed() {
    let (one, first) = member(1);
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    wait_until("attempts on both lanes", || one.stats().peers[&2].connect_failures >= 10);
    let mut raw = Raw::admitted(one.local_addrs()[0], &hello(purpose::REVERSE_MESSAGE));
    let removed = RefusalRecord { code: code::REMOVED, ..RefusalRecord::default() };
    raw.send(REFUSAL, &removed.encode_to_vec(), &[]);
    wait_until("the refusal", || one.stats().peers[&2].refused_us.contains_key("removed"));
    first.wait_unreachable(2);
    let told = |event: &Event| matches!(event, Event::Refused(..));
    assert!(!first.events().iter().any(told), "the owner was told: {:?}", first.events());
}

#[test]
fn a_member_that_can_no_longer_be_dialled_is_asked_for_reverse_connections() {
    let ((one, _), (two, second)) = (member(1), member(2));
    let proxy = Proxy::to(two.local_addrs()[0]);
    one.add_peer(2, &[proxy.url()]).expect("a good url");
    deliver_on_both_lanes(&one, 2, &second, "dialled");
    one.update_peer(2, &[NOWHERE.into()]).expect("known");
    drop(proxy);
    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&one, 2, &second, "reverse");
}

#[test]
fn the_write_timeout_ends_a_reverse_connection_that_is_not_read() {
    let options = without_timeouts(TcpOptions::new())
        .backoff(Duration::from_millis(5), Duration::from_millis(20))
        .write_timeout(Duration::from_millis(50));
    let (one, _) = tcp_member(1, options);
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    let mut unread = None;
    wait_until("a reverse connection", || {
        let raw = Raw::greet(one.local_addrs()[0], &hello(purpose::REVERSE_MESSAGE));
        unread.insert(raw).read_answer().expect("an answer").0 == WELCOME
    });
    wait_until("its use", || one.active_since(2).is_some());
    wait_until("the end of its handshake", || one.stats().half_open == 0);
    let head = Bytes::from(vec![7; 512 << 10]);
    wait_until("its end", || {
        one.send(vec![envelope(2, Lane::Message, head.clone())]);
        one.active_since(2).is_none()
    });
}

/// Member 1, which sends to member 2 over a reverse message lane with small socket buffers. No timeout and no pause
/// ends during a test.
struct ReverseSender {
    one: Arc<TcpTransport>,
    handler: Arc<Recorder>,
    /// The closed port at which member 2 was dialled.
    port: ReservedPort,
    /// Stays closed, for peers that must be unreachable.
    closed: ReservedPort,
}

impl ReverseSender {
    /// Also returns member 2's end of the lane.
    fn new() -> (Self, Raw) {
        const BUFFER: usize = 4 << 10;
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        SockRef::from(&listener).set_send_buffer_size(BUFFER).expect("set"); // accepted sockets inherit it
        let options = without_timeouts(TcpOptions::new()).backoff(HOUR, HOUR);
        let one = TcpTransport::new(Identity::new(1, CLUSTER), vec![listener], options);
        let (one, handler) = (Arc::new(one.expect("usable")), Recorder::new());
        one.start(handler.clone()).expect("started");
        let port = ReservedPort::new();
        one.add_peer(2, &[format!("http://{}", port.address)]).expect("a good url");
        wait_until("both attempts", || one.stats().peers[&2].connect_failures == 2);
        let mut lane = None;
        wait_until("a reverse connection", || {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
            socket.set_recv_buffer_size(BUFFER).expect("set");
            socket.connect(&one.local_addrs()[0].into()).expect("it listens");
            let raw = Raw::over(TcpStream::from(socket));
            lane = raw.shake_hands(&hello(purpose::REVERSE_MESSAGE));
            lane.is_some()
        });
        wait_until("its use", || one.active_since(2).is_some());
        (
            Self { one, handler, port, closed: ReservedPort::new() },
            lane.expect("just waited for it"),
        )
    }

    /// How often member 2 was reported unreachable. Pending reports arrive before that of a new peer with a higher id.
    fn reports(&self, new_peer: u64) -> usize {
        let urls = [format!("http://{}", self.closed.address)];
        self.one.add_peer(new_peer, &urls).expect("a good url");
        self.handler.wait_unreachable(new_peer);
        self.handler.events().iter().filter(|event| **event == Event::Unreachable(2)).count()
    }
}

/// The caller of `send` writes a small envelope itself. Only on a reverse connection can a test shrink the buffer.
#[test]
fn an_envelope_that_the_socket_takes_in_part_blocks_no_caller_and_arrives_whole() {
    let (sender, mut lane) = ReverseSender::new();
    // The rest of an envelope is sent both when nothing follows, and before an envelope that follows.
    for lens in [&[30_000][..], &[30_001], &[30_002], &[30_003, 10]] {
        let one = Arc::clone(&sender.one);
        returns("the send", move || {
            for len in lens {
                one.send(vec![envelope(2, Lane::Message, random_bytes(*len))]);
            }
        });
        for len in lens {
            assert!(lane.next() == (ENVELOPE, random_bytes(*len)), "{len} bytes have changed");
        }
    }
}

#[test]
fn after_a_reverse_connection_breaks_the_peer_is_reported_and_dialled_at_once() {
    let (sender, lane) = ReverseSender::new();
    let before = sender.reports(3);
    // The attempt stays in its handshake, so only the break can cause a report.
    let acceptor = SlowAcceptor::on(TcpListener::bind(sender.port.address).expect("reserved"));
    drop(lane);
    let _attempt = acceptor.next();
    assert!(sender.reports(4) > before, "the break was not reported");
}

#[test]
fn a_dialled_connection_replaces_a_reverse_one_without_an_interruption() {
    let (sender, mut lane) = ReverseSender::new();
    let (one, acceptor) = (&sender.one, SlowAcceptor::new());
    one.update_peer(2, &[acceptor.url()]).expect("known");
    let dialled = [acceptor.next().0, acceptor.next().0];
    let (reports, since) = (sender.reports(3), one.active_since(2));
    for stream in &dialled {
        SlowAcceptor::welcome(stream);
    }
    assert_eq!(lane.stream.read(&mut [0]).expect("the member closes the reverse connection"), 0);
    wait_until("both ordinary lanes", || one.stats().peers[&2].connects == 3);
    assert_eq!((sender.reports(4), one.active_since(2)), (reports, since));
}

#[test]
fn each_requested_connection_is_dialled_and_its_refusal_is_only_counted() {
    let (one, first) = tcp_member(1, without_timeouts(TcpOptions::new()).backoff(HOUR, HOUR));
    let acceptor = SlowAcceptor::new();
    one.add_peer(2, &[acceptor.url()]).expect("a good url");
    let lanes = [acceptor.next(), acceptor.next()];
    let (stream, hello) =
        lanes.iter().find(|(_, hello)| hello.purpose == purpose::MESSAGE).expect("a message lane");
    let requests = [0x0a, 3, 5, 6, 7]; // field 1, packed: all reverse purposes
    SlowAcceptor::welcome_and_send(stream, hello, ALIVE, &requests);
    let mut dialled = purpose::REVERSE.map(|_| acceptor.next());
    dialled.sort_by_key(|(_, hello)| hello.purpose);
    assert_eq!(dialled.each_ref().map(|(_, hello)| hello.purpose), purpose::REVERSE);

    let removed = RefusalRecord { code: code::REMOVED, ..RefusalRecord::default() };
    let refusal = frame(&mut Key::GREETING.clone(), REFUSAL, &removed.encode_to_vec(), &[]);
    for (stream, _) in &mut dialled {
        stream.write_all(&[&PREFACE[..], &refusal].concat()).expect("it reads");
    }
    wait_until("the refusals", || one.stats().peers[&2].refused_us.get("removed") == Some(&3));
    let told = |event: &Event| matches!(event, Event::Refused(..));
    assert!(!first.events().iter().any(told), "the owner was told: {:?}", first.events());
}
