//! Peers that get new URLs, are removed and are added again while connections to them are being made.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use oarlock_transport::{Lane, Refusal, TcpOptions, TcpTransport, Transport};
use parking_lot::Mutex;

use crate::common::acceptor::SlowAcceptor;
use crate::common::port::ReservedPort;
use crate::common::proxy::{Proxy, Way};
use crate::common::raw::{
    ALIVE, ENVELOPE, FROM_DIALLER, Greeting, Key, REFUSAL, Raw, TO_DIALLER, WELCOME, frame, purpose,
};
use crate::common::{
    BOUND, CLUSTER, Event, HOUR, NOWHERE, Recorder, envelope, tcp_member, url, wait_until,
    with_growing_timeout, without_timeouts,
};

/// A member with long timeouts, so that only the change itself can end a connection.
fn member(id: u64) -> (TcpTransport, Arc<Recorder>) {
    let options = TcpOptions::new()
        .backoff(Duration::from_millis(5), Duration::from_millis(20))
        .idle_timeout(Duration::from_mins(1));
    tcp_member(id, options)
}

/// New URLs also end a connection attempt to an old URL. Otherwise the lane would stay there for ever.
#[test]
fn a_peer_that_moves_while_it_is_being_dialled_is_followed() {
    let (one, _) = member(1);
    let (two, inbox) = member(2);
    let acceptor = SlowAcceptor::new();
    one.add_peer(2, &[acceptor.url()]).expect("a good url");
    let waiting = [acceptor.next().0, acceptor.next().0];
    one.update_peer(2, &[url(&two)]).expect("known");
    for stream in &waiting {
        SlowAcceptor::welcome(stream);
    }
    deliver(&one, &inbox, "both lanes at the new address");
}

/// Sends to member 2 until `inbox` has the `word` from both lanes.
#[track_caller]
fn deliver(from: &TcpTransport, inbox: &Recorder, word: &'static str) {
    wait_until(word, || {
        for lane in Lane::ALL {
            from.send(vec![envelope(2, lane, word)]);
        }
        Lane::ALL.iter().all(|lane| inbox.heads(*lane).iter().any(|head| head == word))
    });
}

/// New URLs cut no working connection (M8).
#[test]
fn add_peer_keeps_the_old_connection_until_a_new_url_completes_a_handshake() {
    let [(one, _), (old, at_old), (new, at_new), (other, _)] = [1, 2, 2, 3].map(member);
    one.add_peer(2, &[url(&old)]).expect("a good url");
    deliver(&one, &at_old, "before");
    *at_new.admit.lock() = Box::new(|_| Err(Refusal::Busy));
    one.add_peer(2, &[NOWHERE.into(), url(&other), url(&new)]).expect("good urls");
    wait_until("an attempt at each URL", || one.stats().peers[&2].connect_failures > 3);
    deliver(&one, &at_old, "M8: at the old URL");

    *at_new.admit.lock() = Box::new(|_| Ok(()));
    deliver(&one, &at_new, "at the new URL");
    one.add_peer(2, &[url(&old)]).expect("a good url");
    deliver(&one, &at_old, "after a second move");
}

#[test]
fn update_peer_closes_a_connection_that_add_peer_has_kept() {
    let [(one, _), (two, inbox)] = [1, 2].map(member);
    one.add_peer(2, &[url(&two)]).expect("a good url");
    deliver(&one, &inbox, "before");
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    one.update_peer(2, &[NOWHERE.into()]).expect("known");
    wait_until("the end of the connection", || one.active_since(2).is_none());
}

#[test]
fn add_peer_keeps_no_connection_to_a_url_that_only_the_peer_has_named() {
    let [(one, _), (two, inbox)] = [1, 2].map(member);
    one.add_unlisted_peer(2, &[url(&two)]).expect("a good url");
    deliver(&one, &inbox, "before");
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    wait_until("the end of the connection", || one.active_since(2).is_none());
}

/// Blocks every caller until the test opens the gate.
fn gate() -> (impl Fn() + Send + Sync + 'static, impl FnOnce(), Receiver<()>) {
    let (release, held) = channel::<()>();
    let (arrive, arrived) = channel();
    let (held, arrive) = (Mutex::new(held), Mutex::new(arrive));
    let wait = move || {
        let _ = arrive.lock().send(());
        let _ = held.lock().recv();
    };
    (wait, move || drop(release), arrived)
}

/// If a peer is removed while its handshake runs, the handler is asked again.
#[test]
fn a_peer_that_is_removed_while_it_shakes_hands_is_not_heard() {
    let (one, first) = member(1);
    let address: SocketAddr = one.local_addrs()[0];
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");

    let (wait, release, arrived) = gate();
    let removed = Arc::new(Mutex::new(false));
    let inner = Arc::clone(&removed);
    *first.admit.lock() = Box::new(move |_| {
        let gone = *inner.lock();
        wait();
        if gone { Err(Refusal::Removed) } else { Ok(()) }
    });

    let hello = Greeting {
        purpose: purpose::MESSAGE,
        cluster: CLUSTER,
        from: 2,
        to: 1,
        ..Greeting::of_member()
    };
    let mut two = Raw::greet(address, &hello);
    arrived.recv().expect("it is being judged");

    *removed.lock() = true;
    one.remove_peer(2);
    release();

    // Either the peer is refused, or it is admitted and its message received, which is the error.
    let mut answer = two.read_answer().expect("an answer");
    if answer.0 == WELCOME {
        let welcome: Greeting = prost::Message::decode(&answer.1[..]).expect("a greeting");
        two.send = Key::of(FROM_DIALLER, 0, welcome.nonce);
        two.receive = Key::of(TO_DIALLER, 0, welcome.nonce);
        let _ = two.stream.write_all(&frame(&mut two.send, ENVELOPE, b"zombie", &[]));
        answer = two.read().unwrap_or_default();
    }

    assert!(first.heads(Lane::Message).is_empty(), "a removed member was heard");
    assert_eq!(answer.0, REFUSAL, "it is told why");
}

/// Nothing that was queued for a removed peer arrives after it was added again.
#[test]
fn a_peer_that_is_added_again_gets_nothing_from_its_old_queue() {
    let (one, _) = member(1);
    let (two, inbox) = member(2);
    let proxy = Proxy::to(two.local_addrs()[0]);
    one.add_peer(2, &[proxy.url()]).expect("a good url");
    wait_until("both lanes", || one.stats().peers[&2].connects == 2);
    proxy.stall(Way::There);
    let number = |number: u32| {
        let payloads = vec![vec![0; 256 << 10].into()];
        let head = number.to_be_bytes().to_vec();
        oarlock_transport::Envelope { payloads, ..envelope(2, Lane::Append, head) }
    };
    one.send((0..100).map(number).collect());
    one.remove_peer(2);
    one.add_peer(2, &[url(&two)]).expect("a good url");

    // The old lane is cut. If it were still running, it would dial again and send the rest.
    proxy.heal();
    for next in 100..200 {
        one.send(vec![number(next)]);
        std::thread::sleep(Duration::from_millis(2));
    }

    wait_until("the last one", || {
        one.send(vec![envelope(2, Lane::Append, u32::MAX.to_be_bytes().to_vec())]);
        inbox.heads(Lane::Append).last().is_some_and(|head| head[..] == u32::MAX.to_be_bytes())
    });
    let heads = inbox.heads(Lane::Append);
    assert!(heads.is_sorted(), "out of order: {heads:?}");
}

#[test]
fn a_peer_that_is_added_again_gets_nothing_over_a_connection_that_was_being_dialled() {
    let (one, _) = tcp_member(1, without_timeouts(TcpOptions::new()));
    let acceptor = SlowAcceptor::new();
    one.add_peer(2, &[acceptor.url()]).expect("a good url");
    one.add_peer(3, &[NOWHERE.into()]).expect("a good url");
    let lanes = [acceptor.next().0, acceptor.next().0];
    one.send(Lane::ALL.map(|lane| envelope(2, lane, "old")).into());
    one.remove_peer(2);
    one.remove_peer(3); // this must not make the member forget the lanes to peer 2
    one.add_peer(2, &[NOWHERE.into()]).expect("a good url");
    for mut stream in lanes {
        SlowAcceptor::welcome(&stream);
        stream.set_read_timeout(Some(BOUND)).expect("a timeout");
        assert_eq!(stream.read(&mut [0]).expect("the member closes the connection"), 0);
    }
}

#[test]
fn the_connections_to_a_removed_peer_end() {
    let (one, _) = tcp_member(1, without_timeouts(TcpOptions::new()));
    let acceptor = SlowAcceptor::new();
    one.add_peer(2, &[acceptor.url()]).expect("a good url");
    let lanes = [acceptor.next().0, acceptor.next().0];
    for stream in &lanes {
        SlowAcceptor::welcome(stream);
    }
    wait_until("both lanes", || one.stats().peers[&2].connects == 2);
    one.remove_peer(2);
    for mut stream in lanes {
        stream.set_read_timeout(Some(BOUND)).expect("a timeout");
        stream.read_to_end(&mut Vec::new()).expect("the member closes the connection");
    }
}

/// Otherwise two calls of the handler would run at once for one peer and lane.
#[test]
fn a_new_connection_is_refused_while_the_handler_of_the_old_one_runs() {
    let options = without_timeouts(TcpOptions::new()).handshake_timeout(Duration::from_secs(1));
    let (two, inbox) = tcp_member(2, options);
    let (gate, (entered, has_entered)) = (Arc::new(Mutex::new(())), channel());
    let (_closed, handlers_gate) = (gate.lock(), gate.clone());
    *inbox.receive.lock() = Box::new(move |_| {
        let _ = entered.send(());
        drop(handlers_gate.lock());
        Ok(())
    });
    let (one, _) = member(1);

    one.add_peer(2, &[url(&two)]).expect("a good url");
    wait_until("the first call", || {
        one.send(vec![envelope(2, Lane::Message, "first")]);
        has_entered.try_recv().is_ok()
    });
    one.remove_peer(2);
    let (restarted, _) = member(1);
    restarted.add_peer(2, &[url(&two)]).expect("a good url");
    wait_until("the refusal", || {
        assert!(restarted.active_since(2).is_none(), "the message lane is connected twice");
        restarted.stats().peers[&2].refused_us.contains_key("busy")
    });
}

#[test]
fn the_handler_learns_of_a_peer_that_expects_another_member_here() {
    let ((one, first), (two, second)) = (member(1), member(2));
    one.add_peer(2, &[url(&two)]).expect("a good url");
    deliver(&one, &second, "the right member");
    assert_eq!(*second.misdirected.lock(), []);
    one.add_peer(3, &[url(&two)]).expect("a good url");
    first.wait_refused(3);
    assert_eq!(second.misdirected.lock().first(), Some(&(1, 3)));
}

#[test]
fn new_urls_are_dialled_without_the_pause_after_a_failure() {
    for change in [TcpTransport::add_peer, TcpTransport::update_peer] {
        let (one, first) = tcp_member(1, without_timeouts(TcpOptions::new()).backoff(HOUR, HOUR));
        let (closed, acceptor) = (ReservedPort::new(), SlowAcceptor::new());
        one.add_peer(2, &[format!("http://{}", closed.address)]).expect("a good url");
        wait_until("both attempts", || one.stats().peers[&2].connect_failures == 2);
        first.wait_unreachable(2);
        change(&one, 2, &[acceptor.url()]).expect("a good url");
        let _lanes = [acceptor.next(), acceptor.next()];
    }
}

/// The lane to a removed peer still sends its queue, so it still reads the peer's requests.
#[test]
fn a_removed_peer_is_not_heard_over_a_reverse_connection_that_it_requests() {
    let (one, first) = tcp_member(1, without_timeouts(TcpOptions::new()));
    let acceptor = SlowAcceptor::new();
    one.add_peer(2, &[acceptor.url()]).expect("a good url");
    let lanes = [acceptor.next(), acceptor.next()];
    let (stream, hello) =
        lanes.iter().find(|(_, hello)| hello.purpose == purpose::MESSAGE).expect("a message lane");
    one.send(vec![envelope(2, Lane::Message, "last words")]);
    one.remove_peer(2);
    let request = [0x0a, 1, 5]; // field 1, packed: the reverse message lane
    SlowAcceptor::welcome_and_send(stream, hello, ALIVE, &request);
    if let Some((mut reverse, hello)) = acceptor.next_within(Duration::from_secs(1)) {
        SlowAcceptor::welcome_and_send(&reverse, &hello, ENVELOPE, b"zombie");
        // Both calls fail if the member has reset the connection.
        let _ = reverse.shutdown(Shutdown::Write);
        let _ = reverse.read_to_end(&mut Vec::new());
    }
    assert!(first.heads(Lane::Message).is_empty(), "a removed member was heard");
}

/// A peer that refuses a connection reads no more from it.
#[test]
fn a_member_learns_of_its_removal_although_its_write_fails() {
    const LEN: usize = 16 << 20; // more than the sockets hold
    let welcome = Greeting {
        purpose: purpose::MESSAGE,
        cluster: CLUSTER,
        from: 2,
        to: 1,
        max_frame: 2 * LEN as u64,
        ..Greeting::of_member()
    };

    with_growing_timeout(Duration::from_millis(80), |timeout| {
        let (one, first) =
            tcp_member(1, without_timeouts(TcpOptions::new()).write_timeout(timeout));
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        one.add_peer(2, &[format!("http://{address}")]).expect("a good url");
        let mut lane = Raw::accept(&listener, &welcome);
        one.send(vec![envelope(2, Lane::Message, vec![0; LEN])]);
        lane.stream.read_exact(&mut [0]).expect("the write begins");
        let refusal = frame(&mut lane.send, REFUSAL, &Refusal::Removed.encode(), &[]);
        let _ = lane.stream.write_all(&refusal); // may fail if the timeout was too short
        let _next = Raw::accept(&listener, &welcome);
        let is_told = first.events().contains(&Event::Refused(2, Refusal::Removed));
        if is_told { Ok(()) } else { Err("the handler was not told".into()) }
    });
}
