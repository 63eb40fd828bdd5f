//! An endpoint of the in-memory network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::fmt;
use std::io::Read;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};

use super::Net;
use crate::bandwidth::Bandwidth;
use crate::completion::{InFlight, SnapshotCompletion};
use crate::counters::{Counters, increment};
use crate::log;
use crate::reporter::Reporter;
use crate::threads::Threads;
use crate::{
    Envelope, Handler, Identity, Lane, PeerError, PeerInfo, QueryError, Refusal, SnapshotDone,
    SnapshotEnvelope, SnapshotSendError, Stats, Transport,
};

/// The pause between attempts to connect while a peer is not connected.
const REDIAL_INTERVAL: Duration = Duration::from_millis(20);
/// How often the endpoint checks for unconnected peers.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The limit of undelivered envelopes to one endpoint. More are dropped, and the peer is reported unreachable.
const MAX_UNDELIVERED: usize = 1 << 16;
/// The number of faulty messages that end a connection, as over TCP.
const MAX_FAULTY_MESSAGES: u32 = 3;
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// A [`Transport`] over a [`MemNetwork`](super::MemNetwork). It ignores peer URLs, and uses ids as addresses.
///
/// Dropping it stops it.
#[must_use = "the transport stops when it is dropped"]
pub struct MemTransport {
    endpoint: Arc<Endpoint>,
}

impl fmt::Debug for MemTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemTransport")
            .field("identity", &self.endpoint.identity)
            .finish_non_exhaustive()
    }
}

impl MemTransport {
    pub(super) fn new(net: Arc<Net>, identity: Identity) -> Self {
        let endpoint = Endpoint {
            net,
            identity,
            handler: OnceLock::new(),
            threads: Threads::new(),
            reporter: Reporter::default(),
            counters: Counters::default(),
            bandwidth: Bandwidth::default(),
            in_flight: Arc::default(),
            paused: AtomicBool::new(false),
            peers: Mutex::default(),
            inbox: Mutex::default(),
            wake: Condvar::new(),
        };
        Self { endpoint: Arc::new(endpoint) }
    }

    /// Joins the network, and passes received messages to `handler`. A second call has no effect.
    pub fn start(&self, handler: Arc<dyn Handler>) {
        let endpoint = &self.endpoint;
        let reporting = Arc::clone(&handler);
        if endpoint.handler.set(handler).is_err() {
            return;
        }

        let id = endpoint.identity.id;
        endpoint.net.state.lock().endpoints.insert(id, Arc::clone(endpoint));

        let delivering = Arc::clone(endpoint);
        let delivery =
            endpoint.threads.spawn_lasting(format!("mem-{id:x}"), move || delivering.deliver());
        let reporter = Arc::clone(endpoint);
        let report = endpoint
            .threads
            .spawn_lasting(format!("mem-report-{id:x}"), move || reporter.reporter.run(&reporting));
        if let Err(error) = delivery.and(report) {
            log::error!(
                "the in-memory endpoint of member {id:x} stops, for want of a thread: {error}"
            );
            self.stop();
        }
    }
}

impl Transport for MemTransport {
    fn send(&self, envelopes: Vec<Envelope>) {
        for envelope in envelopes {
            self.endpoint.send(envelope);
        }
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let outcome = SnapshotCompletion::new(done);
        let endpoint = &self.endpoint;
        let to = envelope.to;

        if endpoint.threads.is_stopping() {
            return outcome.report(Err(SnapshotSendError::Stopped));
        }
        if endpoint.is_paused() {
            return outcome.report(Err(SnapshotSendError::Paused));
        }
        if !endpoint.peers.lock().contains_key(&to) {
            return outcome.report(Err(SnapshotSendError::UnknownPeer { id: to }));
        }
        let Some(permit) = endpoint.in_flight.begin(to) else {
            return outcome.report(Err(SnapshotSendError::Busy));
        };

        let sending = Arc::clone(endpoint);
        let name = format!("mem-snap-{to:x}");
        // If no thread can be created, the closure is dropped, and dropping `outcome` reports the failure.
        let _ = endpoint.threads.spawn(name, move || {
            let result = super::snapshot::send(&sending, envelope, content);
            outcome.finish(result, &sending.counters, permit);
        });
    }

    fn set_snapshot_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) -> bool {
        self.endpoint.bandwidth.set(bytes_per_second);
        true
    }

    fn add_peer(&self, id: u64, _urls: &[String]) -> Result<(), PeerError> {
        let endpoint = &self.endpoint;
        endpoint.check_peer(id)?;
        endpoint.counters.add_peer(id);
        endpoint.peers.lock().entry(id).or_default();
        endpoint.wake.notify_one();
        Ok(())
    }

    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        let checks = self.endpoint.net.state.lock().checks_urls;
        if checks { crate::check_peer_urls(id, urls) } else { Ok(()) }
    }

    fn query(
        &self,
        id: u64,
        _urls: &[String],
        kind: &str,
        payload: Bytes,
        _timeout: Duration,
    ) -> Result<Bytes, QueryError> {
        let own = self.endpoint.identity.id;
        let Some(remote) = self.endpoint.net.reach(own, id).filter(|_| !self.endpoint.is_paused())
        else {
            let source = std::io::ErrorKind::NotConnected.into();
            return Err(QueryError::Unreachable { url: format!("member {id:x}"), source });
        };
        remote.query(kind, payload).ok_or_else(|| QueryError::Refused {
            url: format!("member {id:x}"),
            refusal: Refusal::NoAnswer,
        })
    }

    fn update_peer(&self, id: u64, _urls: &[String]) -> Result<(), PeerError> {
        self.endpoint.check_peer(id)?;
        if self.endpoint.peers.lock().contains_key(&id) {
            Ok(())
        } else {
            Err(PeerError::Unknown { id })
        }
    }

    fn remove_peer(&self, id: u64) {
        let endpoint = &self.endpoint;
        endpoint.peers.lock().remove(&id);
        endpoint.inbox.lock().admitted.remove(&id);
        endpoint.counters.remove_peer(id);
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        let (remote, since) = self.endpoint.peers.lock().get(&id)?.connected.clone()?;
        let reached = self.endpoint.net.reach(self.endpoint.identity.id, id)?;
        is_same_endpoint(&remote, &reached).then_some(since)
    }

    fn pause(&self) {
        self.endpoint.paused.store(true, Ordering::Release);
    }

    fn resume(&self) {
        self.endpoint.paused.store(false, Ordering::Release);
    }

    fn stop(&self) {
        self.endpoint.stop();
    }

    fn stats(&self) -> Stats {
        self.endpoint.counters.snapshot()
    }
}

impl Drop for MemTransport {
    fn drop(&mut self) {
        self.stop();
    }
}

pub(super) struct Endpoint {
    pub(super) net: Arc<Net>,
    pub(super) identity: Identity,
    pub(super) threads: Arc<Threads>,
    pub(super) counters: Counters,
    pub(super) bandwidth: Bandwidth,
    handler: OnceLock<Arc<dyn Handler>>,
    reporter: Reporter,
    in_flight: Arc<InFlight>,
    paused: AtomicBool,
    peers: Mutex<BTreeMap<u64, Peer>>,
    inbox: Mutex<Inbox>,
    wake: Condvar,
}

/// A peer to send to: the endpoint that admitted this one, and when it did.
#[derive(Default)]
struct Peer {
    connected: Option<(Weak<Endpoint>, Instant)>,
}

/// Envelopes that were sent to this endpoint and not delivered.
#[derive(Default)]
struct Inbox {
    next: u64,
    undelivered: BinaryHeap<Reverse<Arrival>>,
    /// For each sender and lane, when the last envelope arrives that later ones must not overtake.
    last: BTreeMap<(u64, Lane), Instant>,
    /// The senders that are admitted, and how many faulty messages each has sent.
    admitted: BTreeMap<u64, (Weak<Endpoint>, u32)>,
}

struct Arrival {
    due: Instant,
    number: u64,
    from: Arc<Endpoint>,
    lane: Lane,
    head: Bytes,
    payloads: Vec<Bytes>,
}

impl PartialEq for Arrival {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Arrival {}

impl PartialOrd for Arrival {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Arrival {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.due, self.number).cmp(&(other.due, other.number))
    }
}

/// Why two endpoints are not connected.
pub(super) enum NotConnected {
    /// No endpoint with this id exists, or the link is cut.
    Unreachable,
    /// This endpoint refused the other one.
    WeRefused(Refusal),
    /// The other endpoint refused this one.
    Refused(Refusal),
}

impl Endpoint {
    pub(super) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire)
    }

    fn check_peer(&self, id: u64) -> Result<(), PeerError> {
        match id {
            0 => Err(PeerError::ZeroId),
            id if id == self.identity.id => Err(PeerError::OwnId { id }),
            _ if self.threads.is_stopping() => Err(PeerError::Stopped),
            _ => Ok(()),
        }
    }

    fn send(self: &Arc<Self>, envelope: Envelope) {
        let from = self.identity.id;
        let to = envelope.to;
        if to == 0 || to == from {
            return;
        }
        if !self.peers.lock().contains_key(&to) {
            return self.counters.update(|stats| stats.dropped_unknown += 1);
        }
        if self.is_paused() || self.threads.is_stopping() || self.handler.get().is_none() {
            return self.counters.peer(to, |peer| peer.dropped += 1);
        }

        let bytes = envelope.content_len() as u64;
        let taken = self.net.reach(from, to).is_some_and(|remote| {
            remote.enqueue(self, envelope, &self.net.draw_deliveries(from, to))
        });
        if taken {
            self.counters.peer(to, |peer| {
                peer.sent_frames += 1;
                peer.sent_bytes += bytes;
            });
        } else {
            self.counters.peer(to, |peer| peer.dropped += 1);
            self.disconnected(to);
        }
    }

    /// Adds an envelope to the inbox, once for each element of `deliveries`. Returns `false` if there is no space.
    fn enqueue(
        &self,
        from: &Arc<Self>,
        envelope: Envelope,
        deliveries: &[(Duration, bool)],
    ) -> bool {
        let now = Instant::now();
        let mut inbox = self.inbox.lock();
        if inbox.undelivered.len() >= MAX_UNDELIVERED || self.threads.is_stopping() {
            return false;
        }

        for (delay, overtaken) in deliveries {
            let mut due = now + *delay;
            if !overtaken {
                let last = inbox.last.entry((from.identity.id, envelope.lane)).or_insert(due);
                due = due.max(*last);
                *last = due;
            }
            let number = inbox.next;
            inbox.next += 1;
            let arrival = Arrival {
                due,
                number,
                from: Arc::clone(from),
                lane: envelope.lane,
                head: envelope.head.clone(),
                payloads: envelope.payloads.clone(),
            };
            inbox.undelivered.push(Reverse(arrival));
        }

        drop(inbox);
        self.wake.notify_one();
        true
    }

    /// The delivery thread: delivers envelopes that are due, and connects to peers.
    fn deliver(self: &Arc<Self>) {
        let mut redial = Instant::now();
        while !self.threads.is_stopping() {
            if Instant::now() >= redial {
                let has_unconnected = self.dial();
                let interval = if has_unconnected { REDIAL_INTERVAL } else { IDLE_POLL_INTERVAL };
                redial = Instant::now() + interval;
            }

            let mut inbox = self.inbox.lock();
            let now = Instant::now();
            match inbox.undelivered.peek() {
                Some(Reverse(first)) if first.due <= now => {
                    let arrival = inbox.undelivered.pop();
                    drop(inbox);
                    if let Some(Reverse(arrival)) = arrival {
                        self.pass_to_handler(arrival);
                    }
                }
                first => {
                    let until = first.map_or(redial, |Reverse(first)| first.due.min(redial));
                    if !self.threads.is_stopping() {
                        let _ = self.wake.wait_until(&mut inbox, until);
                    }
                }
            }
        }
    }

    /// Connects to unconnected peers, as TCP lanes do. Returns whether there were any.
    fn dial(self: &Arc<Self>) -> bool {
        let unconnected: Vec<u64> = {
            let peers = self.peers.lock();
            peers.iter().filter(|(_, peer)| !peer.is_connected()).map(|(id, _)| *id).collect()
        };
        for &id in &unconnected {
            let Some(remote) = self.net.reach(self.identity.id, id) else { continue };
            if !self.net.is_cut(id, self.identity.id) && self.connect(&remote).is_err() {
                self.counters.peer(id, |peer| peer.connect_failures += 1);
            }
        }
        !unconnected.is_empty()
    }

    /// Makes the handshake in both directions, as over TCP. Calls this endpoint's handler if it is refused.
    pub(super) fn connect(self: &Arc<Self>, remote: &Arc<Self>) -> Result<(), NotConnected> {
        let result = self.handshake(remote);
        let id = remote.identity.id;
        match &result {
            Ok(()) => self.connected(remote),
            Err(NotConnected::Refused(refusal)) => {
                remote.counters.refused(refusal);
                self.counters.refused_us(id, refusal);
                if let Some((handler, _guard)) = self.enter_handler("mem-refused") {
                    handler.refused(id, refusal);
                }
                self.disconnected(id);
            }
            Err(NotConnected::WeRefused(refusal)) => {
                self.counters.refused(refusal);
                self.disconnected(id);
            }
            Err(NotConnected::Unreachable) => self.disconnected(id),
        }
        result
    }

    fn handshake(&self, remote: &Self) -> Result<(), NotConnected> {
        // Both handlers are called below, so neither transport may finish stopping meanwhile.
        let _local_guard = self.threads.enter("mem-dial").ok_or(NotConnected::Unreachable)?;
        let _remote_guard = remote.threads.enter("mem-accept").ok_or(NotConnected::Unreachable)?;
        let ours = self.handler.get().ok_or(NotConnected::Unreachable)?;
        let theirs = remote.handler.get().ok_or(NotConnected::Unreachable)?;

        let dialler = &self.identity;
        let acceptor = &remote.identity;
        acceptor
            .check_dialler(dialler.cluster, dialler.id, acceptor.id)
            .map_err(NotConnected::Refused)?;
        let hello = ours.hello(acceptor.id);
        theirs.admit(&PeerInfo::from_identity(dialler, hello)).map_err(NotConnected::Refused)?;

        let hello = theirs.hello(dialler.id);
        ours.admit(&PeerInfo::from_identity(acceptor, hello)).map_err(NotConnected::WeRefused)
    }

    /// Records a successful handshake on both sides.
    fn connected(self: &Arc<Self>, remote: &Arc<Self>) {
        let at = Instant::now();
        remote.counters.add_peer(self.identity.id);
        remote.inbox.lock().admitted.insert(self.identity.id, (Arc::downgrade(self), 0));

        let id = remote.identity.id;
        if let Some(peer) = self.peers.lock().get_mut(&id) {
            peer.connected = Some((Arc::downgrade(remote), at));
        }
        self.counters.peer(id, |peer| peer.connects += 1);
    }

    fn disconnected(&self, id: u64) {
        if let Some(peer) = self.peers.lock().get_mut(&id) {
            peer.connected = None;
            self.reporter.unreachable(id);
        }
    }

    /// Whether messages of this endpoint are accepted. Makes a handshake first if necessary.
    fn admits(self: &Arc<Self>, from: &Arc<Self>) -> bool {
        self.is_admitted(from) || from.connect(self).is_ok()
    }

    pub(super) fn is_admitted(&self, from: &Arc<Self>) -> bool {
        self.inbox
            .lock()
            .admitted
            .get(&from.identity.id)
            .is_some_and(|(known, _)| is_same_endpoint(known, from))
    }

    fn pass_to_handler(self: &Arc<Self>, arrival: Arrival) {
        let Arrival { from, lane, head, payloads, .. } = arrival;
        let id = from.identity.id;
        if self.net.is_cut(id, self.identity.id) {
            return from.disconnected(self.identity.id);
        }
        if self.is_paused() {
            return self.counters.peer(id, |peer| peer.dropped_received += 1);
        }
        if !self.admits(&from) {
            return;
        }
        let Some(handler) = self.handler.get() else { return };

        let bytes = payloads.iter().fold(head.len(), |sum, payload| sum + payload.len()) as u64;
        self.counters.peer(id, |peer| {
            peer.received_frames += 1;
            peer.received_bytes += bytes;
        });
        if let Err(fault) = handler.receive(id, lane, head, payloads) {
            self.record_faulty_message(&from, &fault);
        }
    }

    fn record_faulty_message(&self, from: &Arc<Self>, fault: &crate::FrameFault) {
        let id = from.identity.id;
        log::debug!("ignored a faulty message from member {id:x}: {fault}");
        self.counters.update(|stats| increment(&mut stats.faults, fault.label()));
        self.counters.peer(id, |peer| peer.faults += 1);

        let mut inbox = self.inbox.lock();
        let Some((_, faulty_messages)) = inbox.admitted.get_mut(&id) else { return };
        *faulty_messages += 1;
        if *faulty_messages >= MAX_FAULTY_MESSAGES {
            inbox.admitted.remove(&id);
            drop(inbox);
            from.disconnected(self.identity.id);
        }
    }

    /// This endpoint's handler, and a guard that keeps `stop` waiting during the call.
    pub(super) fn enter_handler(
        &self,
        what: &str,
    ) -> Option<(&Arc<dyn Handler>, crate::threads::ThreadGuard)> {
        Some((self.handler.get()?, self.threads.enter(what)?))
    }

    pub(super) fn has_peer(&self, id: u64) -> bool {
        self.peers.lock().contains_key(&id)
    }

    pub(super) fn query(&self, kind: &str, payload: Bytes) -> Option<Bytes> {
        let (handler, _guard) = self.enter_handler("mem-query")?;
        let answer = handler.query(kind, payload)?;
        self.counters.update(|stats| stats.queries += 1);
        Some(answer)
    }

    fn stop(self: &Arc<Self>) {
        if self.threads.begin_stop() {
            let mut state = self.net.state.lock();
            let id = self.identity.id;
            if state.endpoints.get(&id).is_some_and(|remote| Arc::ptr_eq(remote, self)) {
                state.endpoints.remove(&id);
            }
            drop(state);

            self.reporter.stop();
            // Takes the lock, so that the delivery thread is either waiting or will notice the stop.
            drop(self.inbox.lock());
            self.wake.notify_all();
        }

        let left = self.threads.wait(Instant::now() + STOP_TIMEOUT);
        if !left.is_empty() {
            log::warn!(
                "an in-memory endpoint has stopped while its threads {} are still busy",
                left.join(", ")
            );
        }
        self.inbox.lock().undelivered.clear();
    }
}

impl Peer {
    fn is_connected(&self) -> bool {
        let remote = self.connected.as_ref().and_then(|(remote, _)| remote.upgrade());
        remote.is_some_and(|remote| !remote.threads.is_stopping())
    }
}

fn is_same_endpoint(known: &Weak<Endpoint>, endpoint: &Arc<Endpoint>) -> bool {
    std::ptr::eq(known.as_ptr(), Arc::as_ptr(endpoint))
}
