//! The transport over TCP, with threads and sockets of the standard library.
//!
//! Each side dials the connections on which it sends, one for each lane, so two members have four connections. `dial`
//! and `accept` make the handshake; `lane` sends, and `inbound` receives; `peer` and `queue` hold the queued envelopes;
//! `snapshot_send` and `snapshot_receive` carry the transfers of `snapshot`; `wire` is a socket with or without TLS;
//! `net` has deadlines, and the register of sockets with which `stop` wakes waiting threads.

mod accept;
mod backoff;
mod dial;
mod half_open;
mod inbound;
mod lane;
mod log_limiter;
mod mailbox;
mod moved;
mod net;
mod output;
mod peer;
mod queue;
mod reverse;
#[cfg(feature = "tls")]
mod revocations;
mod secure;
mod shared;
mod snapshot;
mod snapshot_connect;
mod snapshot_receive;
mod snapshot_send;
mod wire;

mod socket;
mod url;
pub use url::check_peer_urls;

mod listen;
pub use oarlock_tls::Accepts;

mod options;
pub use options::TcpOptions;

mod query;
pub use query::{query, query_members};

use std::fmt;
use std::io::{self, Read};
use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::num::NonZeroU64;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::completion::SnapshotCompletion;
use crate::log;
use crate::{
    Envelope, Handler, Identity, Lane, PeerError, QueryError, QueueUsage, SnapshotDone,
    SnapshotEnvelope, SnapshotSendError, Stats, Transport,
};
use listen::listen_error;
use peer::Peer;
use shared::TransportState;
use url::PeerUrl;

/// How long the envelopes queued for a removed peer may take to be sent.
const REMOVE_GRACE: Duration = Duration::from_secs(1);
/// How long the queued envelopes may take to be sent when the transport stops.
const STOP_GRACE: Duration = Duration::from_millis(500);
/// The upper limit for `stop`.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a TCP transport could not be created or started.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TcpError {
    /// The transport cannot listen on an address: it is in use, or does not belong to this machine.
    #[error("cannot listen on {address}")]
    Listen {
        /// The address as it was given.
        address: String,
        /// The operating system's error.
        source: io::Error,
    },
    /// The identity of this member is invalid: it has id 0.
    #[error("unusable identity: {reason}")]
    Identity {
        /// The rule that the identity breaks.
        reason: &'static str,
    },
    /// The certificates do not fit the listeners, or do not say whom to trust.
    #[error("unusable certificates: {reason}")]
    Certificates {
        /// What is missing from the options.
        reason: &'static str,
    },
    /// The operating system cannot start another thread.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// The transport was started before.
    #[error("the transport was started before")]
    Started,
    /// The transport was stopped before.
    #[error("the transport was stopped before")]
    Stopped,
    /// Peers would refuse this member's certificate. See [`Tls::check_own`](crate::tls::Tls::check_own).
    #[cfg(feature = "tls")]
    #[error(
        "{0} (if a CA is unfit, `TlsOptions::ignore_ca_limits` keeps it in use while it is replaced)"
    )]
    OwnCertificate(crate::tls::TlsError),
}

oarlock_tls::debug_as_message!(TcpError);

/// A [`Transport`] over TCP. Dropping it stops it.
///
/// It listens as soon as it is created, so that its addresses are known, and serves connections after
/// [`start`](Self::start). Peers may be added before that.
///
/// # Other protocols on the port
/// Connections with HTTP, TLS or unknown bytes are counted in [`Stats::faults`], logged at most once a minute, and
/// closed. HTTP gets an answer that explains the port.
///
/// ```
/// # use std::{io::Read, sync::{Arc, mpsc}};
/// # use oarlock_transport::*;
/// # use bytes::Bytes;
/// # struct Inbox(mpsc::Sender<Bytes>);
/// # impl Handler for Inbox {
/// #     fn hello(&self, _: u64) -> Bytes { Bytes::new() }
/// #     fn admit(&self, _: &PeerInfo) -> Result<(), Refusal> { Ok(()) }
/// #     fn receive(&self, _: u64, _: Lane, head: Bytes, _: Vec<Bytes>) -> Result<(), FrameFault> {
/// #         let _ = self.0.send(head);
/// #         Ok(())
/// #     }
/// #     fn receive_snapshot(&self, _: u64, _: Bytes, _: u64, _: &mut dyn Read) -> Result<(), Refusal> { Ok(()) }
/// #     fn unreachable(&self, _: u64) {}
/// #     fn refused(&self, _: u64, _: &Refusal) {}
/// #     fn members(&self) -> Option<Bytes> { None }
/// # }
/// # let (sender, inbox) = mpsc::channel();
/// let one = TcpTransport::bind(Identity::new(1, 7), "127.0.0.1:0", TcpOptions::new())?;
/// let two = TcpTransport::bind(Identity::new(2, 7), "127.0.0.1:0", TcpOptions::new())?;
/// one.add_peer(2, &[format!("http://{}", two.local_addrs()[0])])?;
/// # one.start(Arc::new(Inbox(mpsc::channel().0)))?;
/// two.start(Arc::new(Inbox(sender)))?;
/// one.send(vec![Envelope::new(2, Lane::Message, "ahoy")]);
/// assert_eq!(inbox.recv()?, "ahoy");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "the transport stops when it is dropped"]
pub struct TcpTransport {
    shared: Arc<TransportState>,
    addresses: Vec<SocketAddr>,
    /// Whether a listener takes connections for which no CA vouches.
    accepts_anonymous: bool,
    /// The listeners, until the transport is started.
    listeners: Mutex<Vec<(TcpListener, Accepts)>>,
    /// The listeners that the stop shuts down in every process. `None` if others may have lent them.
    own_listeners: Option<Mutex<Vec<Arc<TcpListener>>>>,
    /// The process that has started the transport.
    process: OnceLock<u32>,
}

impl fmt::Debug for TcpTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TcpTransport")
            .field("identity", &self.shared.identity)
            .field("addresses", &self.addresses)
            .finish_non_exhaustive()
    }
}

impl TcpTransport {
    /// Listens on every address that `addresses` resolves to. Port 0 chooses a free port. With certificates in the
    /// options, only TLS is accepted.
    ///
    /// # Errors
    /// The identity is invalid, or the transport cannot listen on an address.
    pub fn bind(
        identity: Identity,
        addresses: impl ToSocketAddrs + fmt::Debug,
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        let resolved = addresses
            .to_socket_addrs()
            .map_err(|error| listen_error(format!("{addresses:?}"), error))?;
        let listeners = resolved
            .map(|address| TcpListener::bind(address).map_err(|error| listen_error(address, error)))
            .collect::<Result<_, _>>()?;
        Self::new(identity, listeners, options).map(Self::owning_listeners)
    }

    /// As [`bind`](Self::bind), but with peer URLs such as `http://127.0.0.1:2380`, for a member that listens at the
    /// URLs that its peers dial. Behind a proxy or address translation, the two differ.
    ///
    /// Addresses of a name that do not exist on this machine are skipped (`localhost` is also `::1`, even without
    /// IPv6). At least one must work.
    ///
    /// # Errors
    /// As for `bind`. A URL that [`add_peer`](Transport::add_peer) would refuse is [`TcpError::Listen`] too.
    pub fn bind_urls(
        identity: Identity,
        urls: &[String],
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        Self::with_listeners(identity, listen::on_urls(urls)?, options).map(Self::owning_listeners)
    }

    fn owning_listeners(mut self) -> Self {
        self.own_listeners = Some(Mutex::default());
        self
    }

    /// Uses existing listeners, and puts them into blocking mode. Without listeners, the transport only dials. With
    /// certificates in the options, only TLS is accepted.
    ///
    /// # Errors
    /// The identity is invalid, or a listener has no address.
    pub fn new(
        identity: Identity,
        listeners: Vec<TcpListener>,
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        let accepts =
            if secure::has_certificates(&options) { Accepts::Tls } else { Accepts::PlainText };
        let listeners = listeners.into_iter().map(|listener| (listener, accepts)).collect();
        Self::with_listeners(identity, listeners, options)
    }

    /// As [`new`](Self::new), with what each listener accepts.
    ///
    /// # Errors
    /// As for `new`. If a listener accepts TLS, the options need certificates.
    pub fn with_listeners(
        identity: Identity,
        listeners: Vec<(TcpListener, Accepts)>,
        options: TcpOptions,
    ) -> Result<Self, TcpError> {
        secure::check(&options, &listeners, &identity.urls)?;
        if identity.id == 0 {
            return Err(TcpError::Identity { reason: "a member id is never 0" });
        }

        let failed = |error| listen_error("a given listener", error);
        let mut addresses = Vec::new();
        let mut prepared = Vec::new();
        for (listener, accepts) in listeners {
            let listener = socket::above_stdio(listener).map_err(failed)?;
            listener.set_nonblocking(false).map_err(failed)?;
            addresses.push(listener.local_addr().map_err(failed)?);
            prepared.push((listener, accepts));
        }

        let is_verified = |accepts| accepts == Accepts::Tls && secure::verifies_peers(&options);
        Ok(Self {
            accepts_anonymous: prepared.iter().any(|(_, accepts)| !is_verified(*accepts)),
            shared: Arc::new(TransportState::new(identity, options)),
            addresses,
            listeners: Mutex::new(prepared),
            own_listeners: None,
            process: OnceLock::new(),
        })
    }

    /// Starts to accept and to dial. Connections that arrived since `bind` are served now.
    ///
    /// # Errors
    /// The transport was started or stopped before, or the operating system cannot start another thread; in that case,
    /// the transport is stopped.
    pub fn start(&self, handler: Arc<dyn Handler>) -> Result<(), TcpError> {
        let shared = &self.shared;
        if shared.threads.is_stopping() {
            return Err(TcpError::Stopped);
        }

        self.process.get_or_init(std::process::id);

        // With `peers` locked, each peer gets its lanes either here or in `add_peer`.
        let peers = shared.peers.lock();
        shared.handler.set(Arc::clone(&handler)).map_err(|_| TcpError::Started)?;
        let started = peers.values().try_for_each(|peer| run_lanes(shared, peer));
        drop(peers);

        started.and_then(|()| self.spawn_lasting_threads(handler)).map_err(|error| {
            self.stop();
            TcpError::Thread(error)
        })
    }

    /// The addresses on which the transport listens.
    #[must_use]
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addresses
    }

    fn spawn_lasting_threads(&self, handler: Arc<dyn Handler>) -> io::Result<()> {
        let threads = &self.shared.threads;
        let shared = Arc::clone(&self.shared);
        threads.spawn_lasting("oarlock-report".into(), move || shared.reporter.run(&handler))?;
        #[cfg(feature = "tls")]
        revocations::watch(&self.shared)?;

        let mut listeners = self.listeners.lock();
        for (listener, accepts) in std::mem::take(&mut *listeners) {
            let listener = Arc::new(listener);
            if let Some(own) = &self.own_listeners {
                own.lock().push(Arc::clone(&listener));
            }

            let shared = Arc::clone(&self.shared);
            threads.spawn_lasting("oarlock-accept".into(), move || {
                accept::run(&shared, &listener, accepts);
            })?;
        }
        Ok(())
    }

    /// Ends the threads that accept. A forked child has copies of the listeners, which would keep their ports. Linux
    /// ends those too with `shutdown`, so that is used only for listeners that nobody has lent (O61).
    fn stop_listening(&self, deadline: Instant) {
        self.listeners.lock().clear();

        let own = self.own_listeners.as_ref().map(|own| std::mem::take(&mut *own.lock()));
        let shut_down = |listener| rustix::net::shutdown(listener, rustix::net::Shutdown::Both);
        if own.is_some_and(|own| own.into_iter().map(shut_down).all(|result| result.is_ok())) {
            return;
        }
        for address in self.addresses.iter().copied() {
            accept::wake(address, deadline);
        }
    }

    fn check_peer(&self, id: u64, urls: &[String]) -> Result<Vec<PeerUrl>, PeerError> {
        match id {
            0 => Err(PeerError::ZeroId),
            id if id == self.shared.identity.id => Err(PeerError::OwnId { id }),
            _ if self.shared.threads.is_stopping() => Err(PeerError::Stopped),
            _ => PeerUrl::parse_all(id, urls),
        }
    }

    /// Adds a peer, or updates its URLs. The URLs that a peer names itself never replace those that the owner has
    /// listed.
    fn add(&self, id: u64, urls: &[String], is_listed: bool) -> Result<Arc<Peer>, PeerError> {
        let urls = self.check_peer(id, urls)?;
        let shared = &self.shared;
        let mut peers = shared.peers.lock();
        if let Some(peer) = peers.get(&id) {
            if !peer.is_listed() {
                peer.update(urls);
                peer.close_outdated(); // only the peer itself has vouched for that URL (C1)
            } else if is_listed {
                peer.update(urls);
                moved::follow(shared, peer);
            }
            return Ok(Arc::clone(peer));
        }

        if let Some(former) =
            shared.draining_peers.lock().remove(&id).and_then(|peer| peer.upgrade())
        {
            former.cut();
        }

        let peer = Arc::new(Peer::new(id, urls, &shared.options));
        shared.counters.add_peer(id); // before the lanes start, because they count at once
        if shared.handler.get().is_some() {
            run_lanes(shared, &peer).map_err(|error| {
                if shared.claim_log_line("thread", id) {
                    log::error!(
                        "nothing is sent to {peer} yet, because no thread can be started: {error}"
                    );
                }
                peer.finish(Duration::ZERO);
                shared.counters.remove_peer(id);
                if shared.lanes.is_stopping() { PeerError::Stopped } else { PeerError::NoThread }
            })?;
        }
        peers.insert(id, Arc::clone(&peer));
        Ok(peer)
    }

    /// Queues envelopes for the lane's thread.
    fn queue(&self, peer: &Peer, lane: Lane, envelopes: Vec<Envelope>) {
        let shared = &self.shared;
        let to = peer.id;
        let limits = shared.options.limits();
        for envelope in envelopes {
            if !lane::fits(&envelope, limits) {
                shared.drop_too_large(to, &envelope, limits);
                continue;
            }

            let label = envelope.label;
            let dropped = peer.lane(lane).push(envelope);
            if dropped > 0 {
                shared.counters.peer(to, |stats| stats.dropped += dropped);
                shared.reporter.unreachable(to);
                if shared.claim_log_line("queue_full", to) {
                    log::warn!(
                        "dropped {dropped} messages to {peer}, the last of type {label}: the queue of its {} lane \
                         is full, because the network or that member is too slow",
                        lane.label()
                    );
                }
            }
        }
    }

    /// Checks whether a snapshot can be sent now.
    fn begin_snapshot(&self, envelope: &SnapshotEnvelope) -> Result<Arc<Peer>, SnapshotSendError> {
        let shared = &self.shared;
        if shared.threads.is_stopping() || shared.handler.get().is_none() {
            return Err(SnapshotSendError::Stopped);
        }
        if shared.is_paused() {
            return Err(SnapshotSendError::Paused);
        }
        let len = envelope.head.len();
        if len > snapshot::MAX_HEAD {
            return Err(SnapshotSendError::HeadTooLarge { len, limit: snapshot::MAX_HEAD });
        }
        shared.peer(envelope.to).ok_or(SnapshotSendError::UnknownPeer { id: envelope.to })
    }
}

/// Envelopes by receiver and lane, in order.
fn by_lane(envelopes: Vec<Envelope>) -> Vec<((u64, Lane), Vec<Envelope>)> {
    let mut lanes: Vec<((u64, Lane), Vec<Envelope>)> = Vec::new();
    for envelope in envelopes {
        let key = (envelope.to, envelope.lane);
        match lanes.iter_mut().find(|(known, _)| *known == key) {
            Some((_, together)) => together.push(envelope),
            None => lanes.push((key, vec![envelope])),
        }
    }
    lanes
}

/// Starts a peer's threads.
fn run_lanes(shared: &Arc<TransportState>, peer: &Arc<Peer>) -> io::Result<()> {
    for lane in Lane::ALL {
        let name = format!("oarlock-{}-{:x}", &lane.label()[..3], peer.id);
        let state = Arc::clone(shared);
        let peer = Arc::clone(peer);
        shared.lanes.spawn_lasting(name, move || lane::run(&state, &peer, lane))?;
    }
    Ok(())
}

impl Transport for TcpTransport {
    fn accepts_anonymous(&self) -> bool {
        self.accepts_anonymous
    }

    fn max_frame(&self) -> usize {
        self.shared.options.limits().body
    }

    fn send(&self, envelopes: Vec<Envelope>) {
        let shared = &self.shared;
        let paused = shared.is_paused();
        for ((to, lane), envelopes) in by_lane(envelopes) {
            if to == 0 || to == shared.identity.id {
                continue;
            }
            let count = envelopes.len() as u64;
            let Some(peer) = shared.peer(to) else {
                shared.counters.update(|stats| stats.dropped_unknown += count);
                continue;
            };
            if paused || shared.threads.is_stopping() {
                shared.counters.peer(to, |stats| stats.dropped += count);
                continue;
            }

            if !lane::send_now(shared, &peer, lane, &envelopes) {
                self.queue(&peer, lane, envelopes);
            }
        }
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let outcome = SnapshotCompletion::new(done);
        let peer = match self.begin_snapshot(&envelope) {
            Ok(peer) => peer,
            Err(error) => return outcome.report(Err(error)),
        };
        let Some(permit) = self.shared.in_flight.begin(peer.id).map(Arc::new) else {
            return outcome.report(Err(SnapshotSendError::Busy));
        };

        let shared = Arc::clone(&self.shared);
        // If no thread can be started, the closure is dropped, and dropping `outcome` reports the failure.
        let _ = self.shared.threads.spawn(format!("oarlock-snap-{:x}", peer.id), move || {
            let result =
                snapshot_send::send(&shared, &peer, &envelope, content, Arc::clone(&permit));
            outcome.finish(result, &shared.counters, permit);
        });
    }

    fn set_snapshot_bandwidth(&self, bytes_per_second: Option<NonZeroU64>) -> bool {
        self.shared.bandwidth.set(bytes_per_second);
        true
    }

    fn add_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        let peer = self.add(id, urls, true)?;
        if peer.mark_listed() {
            self.shared.check_certificates_again(&peer);
        }
        Ok(())
    }

    fn add_unlisted_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        self.add(id, urls, false).map(drop)
    }

    fn check_urls(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        check_peer_urls(id, urls)
    }

    fn query(
        &self,
        _id: u64,
        urls: &[String],
        kind: &str,
        payload: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, QueryError> {
        query(&self.shared.options, urls, kind, payload, timeout)
    }

    fn round_trip(&self, id: u64, timeout: Duration) -> Option<Duration> {
        query::round_trip(&self.shared, id, timeout)
    }

    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        let urls = self.check_peer(id, urls)?;
        let peer = self.shared.peer(id).ok_or(PeerError::Unknown { id })?;
        peer.update(urls);
        peer.close_outdated();
        Ok(())
    }

    fn remove_peer(&self, id: u64) {
        let shared = &self.shared;
        let mut peers = shared.peers.lock();
        if let Some(peer) = peers.remove(&id) {
            let mut draining_peers = shared.draining_peers.lock();
            draining_peers.retain(|_, peer| peer.strong_count() > 0);
            draining_peers.insert(id, Arc::downgrade(&peer));
            peer.remove(REMOVE_GRACE);
        }
        drop(peers);

        // Before the connections are closed, because a thread that admits one checks the number afterwards.
        shared.removals.fetch_add(1, Ordering::AcqRel);
        shared.clear_slots(id);
        shared.incoming_snapshots.cancel(|from| from == id);
        shared.counters.remove_peer(id);
    }

    fn queue_usage(&self, id: u64, lane: Lane) -> Option<QueueUsage> {
        Some(self.shared.peer(id)?.lane(lane).usage())
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        *self.shared.peer(id)?.active.lock()
    }

    fn pause(&self) {
        self.shared.set_paused(true);
    }

    fn resume(&self) {
        self.shared.set_paused(false);
    }

    fn stop(&self) {
        // A forked copy has none of the threads, and would close the connections of its parent.
        if self.process.get().is_some_and(|process| *process != std::process::id()) {
            return;
        }

        let shared = &self.shared;
        let end = Instant::now() + STOP_TIMEOUT;

        // The lanes end first, so that queued messages, such as the last transfer of leadership, can be sent (O14).
        if shared.lanes.begin_stop() {
            for peer in shared.peers.lock().values() {
                peer.finish(STOP_GRACE);
            }
            shared.lanes.wait(Instant::now() + STOP_GRACE);

            shared.threads.begin_stop();
            shared.reporter.stop();
            shared.sockets.close();
            for peer in shared.peers.lock().values() {
                peer.snapshot_sockets.close();
            }
            shared.incoming_snapshots.cancel(|_| true);

            self.stop_listening(end);
        }

        let mut left = shared.lanes.wait(end);
        left.extend(shared.threads.wait(end));
        if !left.is_empty() {
            log::warn!(
                "the transport has stopped while its threads {} are still busy",
                left.join(", ")
            );
        }
    }

    fn stats(&self) -> Stats {
        let mut stats = self.shared.counters.snapshot();
        stats.half_open = self.shared.half_open.len() as u64;
        stats.admitted = self.shared.admitted.load(Ordering::Acquire) as u64;
        stats
    }
}

impl Drop for TcpTransport {
    fn drop(&mut self) {
        self.stop();
    }
}
