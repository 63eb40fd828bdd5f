//! Members that check one another's certificates.

use std::assert_matches;
use std::fs;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_ports::require_addresses;
use oarlock_transport::tls::{Authority, Request, Tls, TlsError, TlsOptions};
use oarlock_transport::{
    Envelope, Identity, Lane, QueryError, Refusal, SnapshotEnvelope, TcpError, TcpOptions,
    TcpTransport, Transport, query, query_members,
};

use crate::common::acceptor::SlowAcceptor;
use crate::common::content::{MIB, begin_random, random_bytes};
use crate::common::port::ReservedPort;
use crate::common::proxy::{Proxy, Way};
use crate::common::raw::Raw;
use crate::common::{
    BOUND, CLUSTER, Event, HOUR, Recorder, assert_threads_end, envelope, outcome, stopped,
    wait_until, without_timeouts,
};

/// A CA, and the certificates that it has issued.
struct TestCa {
    dir: tempfile::TempDir,
    authority: Authority,
}

impl TestCa {
    fn new() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let authority = Authority::new("the members' CA").expect("made");
        authority.write_ca(dir.path().join("ca.pem")).expect("written");
        Self { dir, authority }
    }

    /// Certificates for these hosts.
    fn issue(&self, name: &str, request: &Request) -> TlsOptions {
        let path = |kind: &str| self.dir.path().join(format!("{name}.{kind}"));
        let issued = self.authority.issue(request).expect("issued");
        issued.write(path("pem"), path("key")).expect("written");
        TlsOptions::new(path("pem"), path("key")).trusted_ca(self.dir.path().join("ca.pem"))
    }

    fn options(&self, host: &str) -> TcpOptions {
        options().tls(load(self.issue(host, &Request::new([host]).common_name(host))))
    }
}

fn load(options: TlsOptions) -> Tls {
    Tls::load(options).expect("good files")
}

fn options() -> TcpOptions {
    TcpOptions::new().backoff(Duration::from_millis(10), Duration::from_millis(50))
}

/// A member on an address of its own: 127.0.0.ID.
fn member(id: u64, options: TcpOptions) -> (TcpTransport, Arc<Recorder>) {
    let identity = Identity::new(id, CLUSTER).urls([format!("https://{}:1", host(id))]);
    let transport = TcpTransport::bind(identity, (host(id), 0), options);
    let (transport, handler) = (transport.expect("a free port"), Recorder::new());
    transport.start(handler.clone()).expect("started");
    (transport, handler)
}

fn host(id: u64) -> &'static str {
    ["127.0.0.1", "127.0.0.2", "127.0.0.3"][id as usize - 1]
}

fn url(transport: &TcpTransport) -> String {
    format!("https://{}", transport.local_addrs()[0])
}

fn introduce(one: (u64, &TcpTransport), two: (u64, &TcpTransport)) {
    one.1.add_peer(two.0, &[url(two.1)]).expect("a good url");
    two.1.add_peer(one.0, &[url(one.1)]).expect("a good url");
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
fn members_with_certificates_exchange_messages_and_snapshots() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, first) = member(1, ca.options(host(1)));
    let (two, second) = member(2, ca.options(host(2)));
    introduce((1, &one), (2, &two));
    deliver_on_both_lanes(&one, 2, &second, "there");
    deliver_on_both_lanes(&two, 1, &first, "back");

    // Larger than what is encrypted at once, in parts of all sizes.
    let part = |n: usize| Bytes::from(vec![n as u8; n * n]);
    let payloads: Vec<Bytes> = (0..150).map(part).collect();
    let large = Envelope { payloads: payloads.clone(), ..envelope(2, Lane::Append, "large") };
    one.send(vec![large]);
    let events = second.wait("the large one", |events| {
        events.iter().any(
            |event| matches!(event, crate::common::Event::Received { head, .. } if head == "large"),
        )
    });
    let arrived = events.iter().find_map(|event| match event {
        crate::common::Event::Received { head, payloads, .. } if head == "large" => Some(payloads),
        _ => None,
    });
    assert!(arrived == Some(&payloads), "it has changed on its way");

    let (done, result) = outcome();
    let len = 20 << 20;
    let snapshot = SnapshotEnvelope { to: 2, head: Bytes::from_static(b"meta"), len };
    one.send_snapshot(snapshot, Box::new(std::io::repeat(7).take(len)), done);
    result.get().expect("accepted");
    for member in [&one, &two] {
        let faults = member.stats().faults;
        assert!(faults.is_empty(), "{faults:?}");
    }
}

#[test]
fn an_encrypted_snapshot_continues_after_each_break() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)));
    let (two, second) = member(2, ca.options(host(1))); // dialled at the proxy's host
    let proxy = Proxy::to(two.local_addrs()[0]);
    proxy.cut_each_after(Way::There, 3 * MIB / 2);
    one.add_peer(2, &[proxy.url().replace("http", "https")]).expect("a good url");
    begin_random(&one, 4 * MIB).get().expect("the snapshot is resumed");
    second.assert_only_snapshot(&random_bytes(4 * MIB));
    assert!(one.stats().peers[&2].snapshots_resumed >= 2);
}

/// A certificate of the same CA does not make its owner another member.
#[test]
fn another_members_certificate_is_refused_by_name() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)));
    let (two, second) = member(2, ca.options(host(3)));
    introduce((1, &one), (2, &two));
    let refusal = second.wait_refused(1);
    let Refusal::WrongCertificate { reason } = refusal else { panic!("{refusal:?}") };
    assert!(reason.contains(host(3)) && reason.contains(host(2)), "{reason}");
    wait_until("one is counted", || one.stats().refused.contains_key("wrong_certificate"));
    // Member 1 does not speak with it either.
    wait_until("the other is counted", || {
        one.stats().faults.contains_key("certificate_wrong_host")
    });
}

/// A peer that was not added yet must have a certificate for the URLs that it names, which the owner then adds.
#[test]
fn a_member_that_is_not_known_yet_proves_the_urls_that_it_names() {
    let ca = TestCa::new();
    let (one, first) = member(1, ca.options(host(1)));
    let two = |claims: &str| {
        let identity = Identity::new(2, CLUSTER).urls([format!("https://{claims}:1")]);
        let two = TcpTransport::new(identity, Vec::new(), ca.options(host(2)));
        let (two, second) = (two.expect("usable"), Recorder::new());
        two.start(second.clone()).expect("started");
        two.add_peer(1, &[url(&one)]).expect("a good url");
        (two, second)
    };
    let (_lies, second) = two(host(1));
    assert_matches!(second.wait_refused(1), Refusal::WrongCertificate { .. });
    let (two, _) = two(host(2));
    deliver_on_both_lanes(&two, 1, &first, "admitted");
}

/// A process with a certificate of its own has claimed to be member 2 before the owner knew it.
#[test]
fn a_member_that_is_added_takes_its_place_from_whoever_claimed_it() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, first) = member(1, ca.options(host(1)));
    let identity = Identity::new(2, CLUSTER).urls([format!("https://{}:1", host(3))]);
    let claims = TcpTransport::new(identity, Vec::new(), ca.options(host(3))).expect("usable");
    claims.start(Recorder::new()).expect("started");
    claims.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&claims, 1, &first, "admitted");
    // The URLs that the impostor names do not keep the real member out.
    one.add_unlisted_peer(2, &[format!("https://{}:1", host(3))]).expect("a good url");
    let (two, _) = member(2, ca.options(host(2)));
    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&two, 1, &first, "also admitted");
    drop(two);
    deliver_on_both_lanes(&claims, 1, &first, "admitted again");

    one.add_peer(2, &[format!("https://{}:1", host(2))]).expect("a good url");
    wait_until("it is cut off", || claims.active_since(1).is_none());
    one.add_unlisted_peer(2, &[format!("https://{}:1", host(3))]).expect("a good url");
    let (two, _) = member(2, ca.options(host(2)));
    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&two, 1, &first, "the real one");
}

#[test]
fn without_a_good_certificate_there_is_no_connection() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)));
    let stranger = TestCa::new();
    let now = std::time::SystemTime::now();
    let hour = Duration::from_hours(1);
    let expired = Request::new([host(2)]).valid(now - 2 * hour, now - hour);

    for (label, tls) in [
        ("certificate_unknown_ca", stranger.issue("two", &Request::new([host(2)]))),
        ("certificate_expired", ca.issue("expired", &expired)),
        ("certificate_wrong_purpose", ca.issue("server", &Request::new([host(2)]).only_accepts())),
    ] {
        // Member 2 trusts any certificate, so that member 1 is the side that refuses.
        let (two, _) = member(2, options().tls(load(tls.trust_anybody())));
        two.add_peer(1, &[url(&one)]).expect("a good url");
        wait_until(label, || one.stats().faults.contains_key(label));
        wait_until("it hears why", || two.stats().faults.contains_key("tls_refused"));
        assert!(two.active_since(1).is_none());
    }
    assert!(one.stats().peers.is_empty());
}

#[test]
fn only_a_dialler_for_which_no_ca_vouches_is_anonymous() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let unchecked = |id| {
        let issued = ca.issue(host(id), &Request::new([host(id)]));
        options().tls(load(issued.trust_anybody()))
    };

    for (scheme, options, is_anonymous) in [
        ("http", [options(), options()], true),
        ("https", [unchecked(1), unchecked(2)], true),
        ("https", [ca.options(host(1)), ca.options(host(2))], false),
    ] {
        let [first, second] = options;
        let ((one, dialler), (two, acceptor)) = (member(1, first), member(2, second));
        one.add_peer(2, &[format!("{scheme}://{}", two.local_addrs()[0])]).expect("a good url");
        deliver_on_both_lanes(&one, 2, &acceptor, "there");

        let has_anonymous = |side: &Recorder| {
            side.events().iter().any(|it| matches!(it, Event::Admitted(peer) if peer.is_anonymous))
        };
        assert_eq!(has_anonymous(&acceptor), is_anonymous, "M27: {scheme}");
        assert_eq!(two.accepts_anonymous(), is_anonymous, "{scheme}");
        assert!(!has_anonymous(&dialler), "M27: a welcome comes from a URL of the owner's choice");
    }
}

/// Members move to TLS one by one: for a while, some know each other by `http`, others by `https`.
#[test]
fn one_port_accepts_both_while_members_move() {
    let Some(()) = require_addresses([host(2), host(3)]) else { return };
    let ca = TestCa::new();
    let port = ReservedPort::on(host(1));
    let free = port.address;
    let urls = [format!("http://{free}"), format!("https://{free}")];
    let one = TcpTransport::bind_urls(Identity::new(1, CLUSTER), &urls, ca.options(host(1)));
    let (one, first) = (one.expect("a free port"), Recorder::new());
    one.start(first.clone()).expect("started");
    let (plain, _) = member(2, options());
    plain.add_peer(1, &urls[..1]).expect("a good url");
    deliver_on_both_lanes(&plain, 1, &first, "plain");
    let (secure, _) = member(3, ca.options(host(3)));
    secure.add_peer(1, &urls[1..]).expect("a good url");
    deliver_on_both_lanes(&secure, 1, &first, "secure");
}

#[test]
fn the_wrong_scheme_is_named_on_both_sides() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (secure, _) = member(1, ca.options(host(1)));
    let (plain, inbox) = member(2, options());
    // Plain text to a port with TLS.
    plain.add_peer(1, &[url(&secure).replace("https", "http")]).expect("a good url");
    let refusal = inbox.wait_refused(1);
    assert!(refusal.to_string().contains("https URL"), "{refusal}");
    wait_until("plain text is counted", || secure.stats().faults.contains_key("plain_text"));
    // TLS to a port without it.
    secure.add_peer(2, &[url(&plain)]).expect("a good url");
    wait_until("TLS is counted", || plain.stats().faults.contains_key("tls"));
    wait_until("so it is here", || secure.stats().faults.contains_key("not_tls"));
    // TLS without certificates.
    plain.add_peer(3, &["https://127.0.0.3:1".into()]).expect("a good url");
    wait_until("there are none", || plain.stats().faults.contains_key("no_certificates_here"));
}

#[test]
fn certificates_have_to_fit_the_listeners() {
    let ca = TestCa::new();
    let identity = || Identity::new(1, CLUSTER);
    let port = ReservedPort::new();
    let refused =
        TcpTransport::bind_urls(identity(), &[format!("https://{}", port.address)], options());
    assert_matches!(refused, Err(TcpError::Certificates { .. }));
    ca.issue("one", &Request::new([host(1)]));
    let path = |kind: &str| ca.dir.path().join(format!("one.{kind}"));
    let trusts_nobody = options().tls(load(TlsOptions::new(path("pem"), path("key"))));
    let refused = TcpTransport::bind(identity(), "127.0.0.1:0", trusts_nobody);
    assert_matches!(refused, Err(TcpError::Certificates { .. }));
}

/// A process that wants to join has a certificate, and no member id.
#[test]
fn queries_are_encrypted_too() {
    let ca = TestCa::new();
    let (one, first) = member(1, ca.options(host(1)));
    *first.members.lock() = Some(Bytes::from_static(b"these"));
    let (urls, time) = ([url(&one)], BOUND);
    let ask = |options: &TcpOptions| query(options, &urls, "members", Bytes::new(), time);
    assert_eq!(ask(&ca.options(host(2))).expect("answered"), "these");
    let error = query_members(&urls, time).expect_err("no certificates");
    assert!(matches!(error, QueryError::Insecure { .. }), "{error}");
    let error = ask(&TestCa::new().options(host(2))).expect_err("another CA");
    assert!(error.to_string().contains("CA"), "{error}");
}

/// A member whose own URL cannot be dialled opens the connections on which it receives.
#[test]
fn reverse_connections_are_encrypted_too() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, first) = member(1, ca.options(host(1)));
    let (two, second) = member(2, ca.options(host(2)));
    one.add_peer(2, &["https://127.0.0.2:1".into()]).expect("a good url");
    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&two, 1, &first, "there");
    deliver_on_both_lanes(&one, 2, &second, "back");
}

#[test]
fn changed_certificates_count_from_the_next_connection_on() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)));
    // Its certificate is for another host at first.
    let (two, second) = member(2, options().tls(load(ca.issue("two", &Request::new([host(3)])))));
    two.add_peer(1, &[url(&one)]).expect("a good url");
    one.add_peer(2, &[url(&two)]).expect("a good url");
    second.wait_refused(1);
    ca.issue("two", &Request::new([host(2)]));
    deliver_on_both_lanes(&one, 2, &second, "now it is right");
}

/// Member 1 only dials, and member 2 only accepts. The certificate of one of them is for another host at first.
fn connects_after_renewal(renewed: u64) {
    let ca = TestCa::new();
    let pause = Duration::from_millis(500); // the files are read once a second
    let start = |id: u64| {
        let certified = if id == renewed { host(3) } else { host(1) };
        let tls = load(ca.issue(&id.to_string(), &Request::new([certified])));
        let identity = Identity::new(id, CLUSTER).urls([format!("https://{}:1", host(1))]);
        let options = options().backoff(pause, pause).tls(tls);
        let transport = TcpTransport::bind(identity, (host(1), 0), options).expect("a free port");
        transport.start(Recorder::new()).expect("started");
        transport
    };
    let (one, two) = (start(1), start(2));
    one.add_peer(2, &[url(&two)]).expect("a good url");
    wait_until("a failed attempt", || one.stats().peers[&2].connect_failures > 0);
    assert!(one.active_since(2).is_none());
    ca.issue(&renewed.to_string(), &Request::new([host(1)]));
    wait_until("a connection", || one.active_since(2).is_some());
}

#[test]
fn a_member_that_only_dials_reads_its_changed_certificate() {
    connects_after_renewal(1);
}

#[test]
fn a_member_that_only_accepts_reads_its_changed_certificate() {
    connects_after_renewal(2);
}

#[test]
fn the_handshake_timeout_ends_a_silent_connection_on_either_side() {
    let (ca, silent) = (TestCa::new(), SlowAcceptor::new());
    let (one, _) = member(1, ca.options(host(1)).handshake_timeout(Duration::from_millis(100)));
    let mut accepted = Raw::connect(one.local_addrs()[0]);
    one.add_peer(2, &[silent.url().replace("http", "https")]).expect("a good url");
    // On a busy machine the first attempts may expire before they wait for an answer.
    wait_until("several failed attempts", || one.stats().peers[&2].connect_failures >= 6);
    accepted.stream.read_to_end(&mut Vec::new()).expect("the member closes the connection");
}

/// Silent connections and unfinished handshakes keep neither a member out nor a stop waiting.
#[test]
fn unfinished_handshakes_hold_up_nobody() {
    let Some(()) = require_addresses([host(2)]) else { return };
    let ca = TestCa::new();
    let (one, first) = member(1, without_timeouts(ca.options(host(1))).max_half_open(8));
    let address = one.local_addrs()[0];
    let idle: Vec<Raw> = (0..50)
        .map(|n| {
            let mut raw = Raw::connect(address);
            if n % 2 == 0 {
                // The beginning of a record with a hello. The other side may have closed the connection.
                let _ = std::io::Write::write_all(&mut raw.stream, b"\x16\x03\x01\x02\x00\x01");
            }
            raw
        })
        .collect();
    let (two, _) = member(2, ca.options(host(2)));

    two.add_peer(1, &[url(&one)]).expect("a good url");
    deliver_on_both_lanes(&two, 1, &first, "through");
    assert_threads_end(stopped(one), &first);
    drop(idle);
}

/// A message of the handshake in parts of one byte, which never ends: rustls takes 64 KiB of it, and then no more.
#[test]
fn a_handshake_that_is_too_long_ends_at_once() {
    let ca = TestCa::new();
    let timeout = Duration::from_mins(1);
    let (one, _) = member(1, ca.options(host(1)).handshake_timeout(timeout));
    let mut raw = Raw::connect(one.local_addrs()[0]);
    // A hello (1) of 60000 bytes.
    let message = [1, 0, 0xea, 0x60].into_iter().chain(std::iter::repeat(0));
    let records = message.take(12_000).flat_map(|byte| [0x16, 3, 1, 0, 1, byte]);
    let _ = std::io::Write::write_all(&mut raw.stream, &records.collect::<Vec<u8>>());
    wait_until("it is closed", || one.stats().half_open == 0);
}

#[test]
fn a_hello_that_trickles_in_ends_by_the_deadline() {
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)).handshake_timeout(Duration::from_secs(2)));
    let config = load(ca.issue("slow", &Request::new([host(2)]))).dialler().expect("a CA");
    let name = host(1).try_into().expect("an address");
    let mut tls = rustls::ClientConnection::new(config, name).expect("a client");
    let mut raw = Raw::connect(one.local_addrs()[0]);
    tls.complete_io(&mut raw.stream).expect("a handshake");
    raw.write(&[0x17, 3, 3, 0x40, 0]); // begins a record of 16 KiB
    wait_until("the slow connection is closed", || {
        std::thread::sleep(Duration::from_millis(50));
        std::io::Write::write_all(&mut raw.stream, &[0]).is_err()
    });
}

/// A founder gives up its first query if the other one does not accept connections yet.
#[test]
fn a_dialler_that_gives_up_during_the_handshake_is_no_fault() {
    let ca = TestCa::new();
    let (one, _) = member(1, ca.options(host(1)));
    let config = load(ca.issue("hasty", &Request::new([host(2)]))).dialler().expect("a CA");
    let name = host(1).try_into().expect("an address");
    let mut raw = Raw::connect(one.local_addrs()[0]);
    let mut tls = rustls::ClientConnection::new(config, name).expect("a client");
    tls.write_tls(&mut raw.stream).expect("a hello");
    raw.stream.shutdown(std::net::Shutdown::Write).expect("open");
    raw.stream.read_to_end(&mut Vec::new()).expect("it is closed after the count");
    assert!(one.stats().faults.is_empty(), "{:?}", one.stats().faults);
}

/// C9. The tests of `oarlock-tls` try the other faults of a member's own certificates.
#[test]
fn a_member_whose_own_chain_fails_the_limits_does_not_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let [ca, cert, key] = ["ca.pem", "cert.pem", "key.pem"].map(|name| dir.path().join(name));
    let [ca_key, own_key] = [(); 2].map(|()| rcgen::KeyPair::generate().expect("made"));
    let mut expired = rcgen::CertificateParams::default();
    expired.distinguished_name.push(rcgen::DnType::CommonName, "old");
    expired.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let own = rcgen::CertificateParams::new(["localhost".to_owned()]).expect("a host");
    let own = own.signed_by(&own_key, &rcgen::Issuer::from_params(&expired, &ca_key));
    fs::write(&ca, expired.self_signed(&ca_key).expect("signed").pem()).expect("written");
    fs::write(&cert, own.expect("signed").pem()).expect("written");
    fs::write(&key, own_key.serialize_pem()).expect("written");

    let files = || TlsOptions::new(&cert, &key).trusted_ca(&ca);
    let start = |files| {
        TcpTransport::bind(Identity::new(1, 1), "127.0.0.1:0", options().tls(load(files))).map(drop)
    };
    let error = start(files()).expect_err("it starts, and is cut off");
    let text = error.to_string();
    assert!(text.contains("expired on 2001-") && text.contains("ignore_ca_limits"), "{text}");
    assert_matches!(error, TcpError::OwnCertificate(TlsError::Refused { path, .. }) if path == cert);
    start(files().ignore_ca_limits(true)).expect("as before");
}

#[test]
fn a_member_that_is_added_during_the_handshake_of_an_impostor_keeps_its_place() {
    let (ca, real) = (TestCa::new(), SlowAcceptor::new());
    let (one, first) = member(1, without_timeouts(ca.options(host(1))));
    let one = Arc::new(one);

    // The impostor's certificate has passed its first check when the handler is asked.
    let (owner, urls) = (Arc::downgrade(&one), [real.url().replace("http", "https")]);
    *first.admit.lock() = Box::new(move |_| {
        if let Some(one) = owner.upgrade() {
            one.add_peer(2, &urls).expect("a good url");
        }
        Ok(())
    });
    let identity = Identity::new(2, CLUSTER).urls([format!("https://{}:1", host(3))]);
    let options = without_timeouts(ca.options(host(3))).backoff(HOUR, HOUR);
    let impostor = TcpTransport::new(identity, Vec::new(), options).expect("usable");
    let told = Recorder::new();

    impostor.start(told.clone()).expect("started");
    impostor.add_peer(1, &[url(&one)]).expect("a good url");
    wait_until("the refusal of both lanes", || {
        let stats = &impostor.stats().peers[&1];
        assert_eq!(stats.connects, 0, "the impostor was admitted");
        stats.connect_failures == 2
    });
    assert_matches!(told.wait_refused(1), Refusal::WrongCertificate { .. });
}
