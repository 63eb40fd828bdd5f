//! The conformance suite passes on this crate's transports, and each of its checks fails on a broken one.

mod flawed;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use flawed::{Flaw, FlawedFixture};
use oarlock_transport::testing::{TransportFixture, transport, transport_checks};
use oarlock_transport::{Handler, Identity, TcpOptions, TcpTransport};

use crate::common::port::ReservedPort;

/// Keeps the ports of stopped members, which their peers still dial.
#[derive(Default)]
struct Loopback(Vec<ReservedPort>);

impl TransportFixture for Loopback {
    /// In an `Arc`, which has to pass every call on.
    type Transport = Arc<TcpTransport>;

    fn start(
        &mut self,
        identity: Identity,
        handler: Arc<dyn Handler>,
    ) -> (Arc<TcpTransport>, Vec<String>) {
        let options =
            TcpOptions::new().backoff(Duration::from_millis(10), Duration::from_millis(50));
        let port = ReservedPort::new();
        let transport = TcpTransport::bind(identity, port.address, options).expect("a free port");
        self.0.push(port);
        transport.start(handler).expect("started");
        let url = format!("http://{}", transport.local_addrs()[0]);
        (Arc::new(transport), vec![url])
    }
}

#[test]
fn tcp_conforms() {
    transport(&mut Loopback::default());
}

/// Also shows that the wrapper of the next test breaks no promise by itself.
#[test]
fn the_in_memory_network_conforms() {
    transport(&mut FlawedFixture::new(Flaw::None));
}

/// A flaw, the promise that it breaks, and a part of the message with which the check fails.
const FLAWS: &[(Flaw, &str, &str)] = &[
    (Flaw::AddsAnyPeer, "invalid peers are refused", "member id 0 cannot be a peer"),
    (Flaw::IsNeverActive, "an added peer is connected", "without any envelope"),
    (Flaw::NeverAsksHello, "both sides see identity and hello", "present hello"),
    (Flaw::NeverAsksAdmit, "both sides see identity and hello", "present hello"),
    (Flaw::IgnoresAdmit, "a refused member is told and not heard", "receiver's `admit`"),
    (Flaw::HidesRefusals, "a refused member is told and not heard", "`refused`"),
    (Flaw::IgnoresAdmit, "a refused acceptor is sent nothing", "sender's `admit` refused"),
    (Flaw::IgnoresAdmit, "snapshots need a handshake", "a snapshot was delivered"),
    (Flaw::IgnoresClusters, "another cluster is not heard", "another cluster"),
    (Flaw::CachesHello, "a restart needs a new handshake", "present hello"),
    (Flaw::AsksAdmitOnce, "a restart needs a new handshake", "present hello"),
    (Flaw::AsksAdmitOnce, "a removal needs a new handshake", "from a removed peer"),
    (Flaw::Reorders, "envelopes arrive intact, in order, once", "other envelopes"),
    (Flaw::Duplicates, "envelopes arrive intact, in order, once", "other envelopes"),
    (Flaw::DropsEmptyPayloads, "envelopes arrive intact, in order, once", "other envelopes"),
    (Flaw::WaitsForRoom, "send never waits", "`send` to return"),
    (Flaw::HidesUnreachable, "a stopped peer is reported", "`unreachable`"),
    (Flaw::ReportsInSend, "callers never run the handler", "a handler ran"),
    (Flaw::IgnoresPause, "pause drops both directions", "paused member"),
    (Flaw::IgnoresStop, "stop ends all calls", "stopped member"),
    (Flaw::ZeroesContent, "snapshots arrive whole", "unchanged"),
    (Flaw::NeedsTheLength, "the length may be unknown", "WrongLength"),
    (Flaw::HidesReadErrors, "bad content never looks complete", "ended with `Ok(0)`"),
    (Flaw::AlwaysReportsSuccess, "bad content never looks complete", "reported as delivered"),
    (Flaw::AlwaysReportsSuccess, "the outcome is the receiver's answer", "got Ok"),
    (Flaw::ForgetsFailures, "every snapshot has an outcome", "`done` was not called"),
    (Flaw::HasOneStream, "envelopes pass a snapshot", "beside a snapshot"),
];

#[test]
fn each_check_fails_on_a_broken_transport() {
    let checks = transport_checks::<FlawedFixture>();
    for check in &checks {
        assert!(
            FLAWS.iter().any(|(_, promise, _)| *promise == check.promise()),
            "no flaw for {check:?}"
        );
    }

    // In parallel, because several checks fail only at their timeout.
    std::thread::scope(|scope| {
        for (flaw, promise, expected) in FLAWS {
            let check = checks.iter().find(|check| check.promise() == *promise).expect(promise);
            scope.spawn(move || {
                let result =
                    catch_unwind(AssertUnwindSafe(|| check.run(&mut FlawedFixture::new(*flaw))));
                let Err(panic) = result else { panic!("{check:?} overlooks {flaw:?}") };
                let formatted = panic.downcast_ref::<String>().map(String::as_str);
                let message =
                    formatted.or_else(|| panic.downcast_ref().copied()).expect("a message");
                assert!(message.contains(expected), "{flaw:?} fails for another reason: {message}");
            });
        }
    });
}
