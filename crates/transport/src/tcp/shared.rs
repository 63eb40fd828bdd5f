//! The state that all threads of a transport share.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::dial::{DialError, DialTimeouts, Established, Link, dial};
use super::half_open::HalfOpen;
use super::inbound::ConnectionSlot;
use super::log_limiter::LogLimiter;
use super::net::{Sockets, write_frame};
use super::options::TcpOptions;
use super::peer::Peer;
use super::secure;
use super::snapshot::IncomingSnapshots;
use super::url::PeerUrl;
use super::wire::{Secure, TlsFailure, Wire};
use crate::bandwidth::Bandwidth;
use crate::codec::{FrameError, FrameLimits, Greeting, Kind, Purpose};
use crate::completion::InFlight;
use crate::counters::{Counters, increment};
use crate::log;
use crate::reporter::Reporter;
use crate::threads::Threads;
use crate::{Envelope, Handler, Identity, Lane, Refusal};

/// How long another member may answer at a peer's URL without a warning. A replaced member is dialled until its removal
/// is applied, also when a log is replayed.
const REPLACEMENT_TIME: Duration = Duration::from_secs(10);

/// How long a peer may demand the cluster's secret without a warning. It does so from every new member, until it has
/// applied the addition and dialled that member.
const JOINING_TIME: Duration = Duration::from_secs(10);

/// The advice in the log when no process, or another one than the peer, answers.
const CHECK_PEER: &str = "; check that it is running, and reachable at its peer URLs";

pub(super) struct TransportState {
    pub(super) identity: Identity,
    pub(super) options: TcpOptions,
    pub(super) handler: OnceLock<Arc<dyn Handler>>,
    /// The threads of lanes. They are stopped before the others, and get time to finish.
    pub(super) lanes: Arc<Threads>,
    pub(super) threads: Arc<Threads>,
    pub(super) sockets: Arc<Sockets>,
    pub(super) reporter: Reporter,
    pub(super) counters: Counters,
    pub(super) in_flight: Arc<InFlight>,
    pub(super) bandwidth: Bandwidth,
    pub(super) incoming_snapshots: IncomingSnapshots,
    pub(super) peers: Mutex<BTreeMap<u64, Arc<Peer>>>,
    /// Removed peers whose lanes may still be sending.
    pub(super) draining_peers: Mutex<BTreeMap<u64, Weak<Peer>>>,
    /// How often peers were removed or listed. A changed number tells a handshake to check its peer again.
    pub(super) removals: AtomicU64,
    /// The received connections, by peer and purpose.
    slots: Mutex<BTreeMap<(u64, Purpose), Arc<ConnectionSlot>>>,
    pub(super) half_open: Arc<HalfOpen>,
    pub(super) admitted: AtomicUsize,
    pub(super) queries: AtomicUsize,
    paused: AtomicBool,
    log_limiter: LogLimiter,
}

impl TransportState {
    pub(super) fn new(identity: Identity, options: TcpOptions) -> Self {
        Self {
            identity,
            bandwidth: Bandwidth::new(options.snapshot_bandwidth),
            incoming_snapshots: IncomingSnapshots::default(),
            options,
            handler: OnceLock::new(),
            lanes: Threads::new(),
            threads: Threads::new(),
            sockets: Arc::default(),
            reporter: Reporter::default(),
            counters: Counters::default(),
            in_flight: Arc::default(),
            peers: Mutex::default(),
            draining_peers: Mutex::default(),
            removals: AtomicU64::new(0),
            slots: Mutex::default(),
            half_open: Arc::default(),
            admitted: AtomicUsize::new(0),
            queries: AtomicUsize::new(0),
            paused: AtomicBool::new(false),
            log_limiter: LogLimiter::default(),
        }
    }

    pub(super) fn peer(&self, id: u64) -> Option<Arc<Peer>> {
        self.peers.lock().get(&id).cloned()
    }

    /// The name of a member in log lines. Id 0 stands for a process that has not sent its id.
    pub(super) fn name(&self, id: u64) -> String {
        match (id, self.peer(id)) {
            (0, _) => "an unknown process".to_owned(),
            (_, Some(peer)) => peer.to_string(),
            (_, None) => format!("member {id:x}, which is not a known peer"),
        }
    }

    /// The connections with this purpose from this peer.
    pub(super) fn slot(&self, id: u64, purpose: Purpose) -> Arc<ConnectionSlot> {
        let mut slots = self.slots.lock();
        // Unused entries are removed, because any process can claim any id.
        slots.retain(|_, slot| Arc::strong_count(slot) > 1);
        Arc::clone(slots.entry((id, purpose)).or_default())
    }

    /// Closes all connections from this peer.
    pub(super) fn clear_slots(&self, id: u64) {
        for (_, slot) in self.slots.lock().iter().filter(|((from, _), _)| *from == id) {
            slot.clear();
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire)
    }

    pub(super) fn set_paused(&self, paused: bool) {
        self.paused.store(paused, Ordering::Release);
    }

    /// The greeting to a peer, with the limits of the frames that this side reads.
    pub(super) fn greeting(
        &self,
        handler: &Arc<dyn Handler>,
        purpose: Purpose,
        to: u64,
    ) -> Result<Greeting, Refusal> {
        let greeting = Greeting::new(purpose, &self.identity, to, handler.hello(to))?;
        let limits = self.options.limits();
        Ok(Greeting {
            max_frame: limits.body as u64,
            max_payloads: limits.payloads as u64,
            ..greeting
        })
    }

    /// As [`establish`](Self::establish), for a connection for sending.
    pub(super) fn connect(
        &self,
        peer: &Peer,
        purpose: Purpose,
    ) -> Result<(PeerUrl, Link), DialError> {
        self.establish(peer, purpose).map(|(url, established)| (url, established.into_link()))
    }

    /// Dials a peer at the URL in use, and checks who answers. Counts failures, logs them at most once a minute, and
    /// passes a refusal to the handler.
    pub(super) fn establish(
        &self,
        peer: &Peer,
        purpose: Purpose,
    ) -> Result<(PeerUrl, Established), DialError> {
        let Some(handler) = self.handler.get() else { return Err(DialError::Stopping) };
        let Some(url) = peer.urls.lock().pick() else { return Err(DialError::Stopping) };
        let error = match self.handshake(handler, peer, &url, purpose) {
            Ok(established) => {
                *peer.displaced_since.lock() = None;
                if peer.locked_out_since.lock().take().is_some() {
                    // Every new member is refused once, and its status must not look like a lockout.
                    self.counters.peer(peer.id, |stats| stats.last_error = None);
                }
                return Ok((url, established));
            }
            Err(error) => error,
        };
        if matches!(error, DialError::Stopping) || self.threads.is_stopping() {
            return Err(DialError::Stopping);
        }

        peer.urls.lock().failed(&url);
        self.counters.peer(peer.id, |stats| stats.connect_failures += 1);
        self.note_error(peer.id, &error);
        self.log_dial_error(peer, &url, purpose, &error);
        self.report_dial_error(peer.id, purpose, &error);
        Err(error)
    }

    /// Counts the cause of a failed attempt, and passes a refusal to the handler.
    fn report_dial_error(&self, id: u64, purpose: Purpose, error: &DialError) {
        match error {
            // The handler gets refusals only from ordinary lanes.
            DialError::Refused(refusal) if purpose.is_reverse() => {
                self.counters.refused_us(id, refusal);
            }
            DialError::Refused(refusal) => self.refused_by(id, refusal),
            DialError::WeRefused(refusal) => self.counters.refused(refusal),
            DialError::ForeignProtocol(protocol) => {
                self.counters.update(|stats| increment(&mut stats.faults, protocol.label()));
            }
            DialError::Frame(error) => self.count_fault(error),
            DialError::Insecure(TlsFailure::Refused { label, .. }) => {
                self.counters.update(|stats| increment(&mut stats.faults, label));
            }
            DialError::Insecure(TlsFailure::Io(_)) | DialError::Io(_) | DialError::Stopping => {}
        }
    }

    /// Whether the peer completes a handshake at one of its URLs. The handler hears of no refusal, because the lane is
    /// still connected elsewhere.
    pub(super) fn probe(&self, peer: &Peer, lane: Lane) -> bool {
        let Some(handler) = self.handler.get() else { return false };
        let Some(url) = peer.urls.lock().pick() else { return false };
        match self.handshake(handler, peer, &url, Purpose::Lane(lane)) {
            Ok(_) => peer.urls.lock().contains(&url),
            Err(_) if self.threads.is_stopping() => false,
            Err(error) => {
                peer.urls.lock().failed(&url);
                self.counters.peer(peer.id, |stats| stats.connect_failures += 1);
                if self.claim_log_line("moved", peer.id) {
                    log::warn!(
                        "cannot connect to {peer} yet: {error}; the connection to its former URL stays in use, but \
                         is not made again: restart that member at its new URL, or correct the URL"
                    );
                }
                false
            }
        }
    }

    /// Warns of a failed attempt, unless it is a normal part of a start, a join or a repair. Those have labels of their
    /// own, so that they do not hide a warning that follows.
    fn log_dial_error(&self, peer: &Peer, url: &PeerUrl, purpose: Purpose, error: &DialError) {
        use log::Level::{Debug, Info, Warn};
        let own_urls;
        let (level, label, advice) = match error {
            DialError::Refused(Refusal::Busy) => (Info, error.label(), ""), // the peer starts, or warns itself
            DialError::Refused(refusal) if refusal.is_before_joining() => (Info, "joining", ""),
            DialError::Refused(Refusal::WrongMember { .. })
                if peer.note_displaced() < REPLACEMENT_TIME =>
            {
                (Info, "replaced", ", which may have replaced it")
            }
            DialError::Refused(Refusal::NoSecret) if peer.note_locked_out() < JOINING_TIME => {
                (Debug, "learning", "")
            }
            DialError::Refused(Refusal::NoSecret) => {
                own_urls = format!("; this member's peer URL is {}", self.identity.urls.join(", "));
                (Warn, error.label(), &*own_urls)
            }
            _ if error.is_missing() => (Warn, error.label(), CHECK_PEER),
            _ => (Warn, error.label(), ""),
        };

        if self.log_limiter.claim(label, peer.id) {
            let id = peer.id;
            let url = url.as_str();
            let stream = purpose.label();
            log::log!(
                level,
                "cannot connect to member {id:x} at {url} ({stream} stream): {error}{advice}"
            );
        }
    }

    fn handshake(
        &self,
        handler: &Arc<dyn Handler>,
        peer: &Peer,
        url: &PeerUrl,
        purpose: Purpose,
    ) -> Result<Established, DialError> {
        let timeouts = DialTimeouts {
            connect: self.options.dial_timeout,
            handshake: self.options.handshake_timeout,
            write: self.options.write_timeout,
        };
        let side = secure::dialling(&self.options, url).map_err(DialError::Insecure)?;
        let ours = self.greeting(handler, purpose, peer.id).map_err(DialError::WeRefused)?;
        let sockets =
            Some(if purpose == Purpose::Snapshot { &peer.snapshot_sockets } else { &self.sockets });

        let dialled = dial(url, side, &ours, None, timeouts, FrameLimits::HANDSHAKE, sockets)?;
        if dialled.kind != Kind::Welcome {
            return Err(DialError::Frame(FrameError::Malformed("expected a welcome")));
        }
        let (_, theirs) = Greeting::read(&dialled.head).map_err(DialError::WeRefused)?;

        let mut established = dialled.establish(&ours, &theirs);
        if let Err(refusal) = self.check_membership(handler, peer.id, theirs) {
            let stream = &established.dialled.stream;
            let _ = write_frame(stream, &mut established.send, Kind::Refusal, &refusal.encode());
            return Err(DialError::WeRefused(refusal));
        }
        Ok(established)
    }

    /// Checks the member that has welcomed this one.
    fn check_membership(
        &self,
        handler: &Arc<dyn Handler>,
        id: u64,
        theirs: Greeting,
    ) -> Result<(), Refusal> {
        self.identity.check_acceptor(theirs.cluster, theirs.from, id)?;
        theirs.check_group()?;
        theirs.check_release()?;
        handler.admit(&theirs.into_info())
    }

    /// Checks whether a process that claims to be member `id` has a certificate for it (C1): for a host in the URLs
    /// with which the member was added, or in those that it names itself, until it is added.
    pub(super) fn check_certificate(
        &self,
        secure: &Secure,
        id: u64,
        named: &[String],
    ) -> Result<(), Refusal> {
        let hosts = match self.peer(id).filter(|peer| peer.is_listed()) {
            Some(peer) => peer.urls.lock().hosts(),
            None => named
                .iter()
                .filter_map(|url| PeerUrl::parse(url).ok())
                .map(|url| url.host().to_owned())
                .collect(),
        };

        secure.is_for_any(&hosts).map_err(|certificate| {
            let hosts = if hosts.is_empty() { "no host".to_owned() } else { hosts.join(", ") };
            let reason = format!(
                "it is {certificate}; the peer URLs of member {id:x} that are known here name {hosts}. A member \
                 that has moved needs a certificate for both hosts until all others know of it"
            );
            Refusal::WrongCertificate { reason }
        })
    }

    /// Called when a peer has been listed. Closes the connections of a process that was let in as this peer before, and
    /// has no certificate for it.
    pub(super) fn check_certificates_again(&self, peer: &Peer) {
        // Before the connections are closed, as when a peer is removed.
        self.removals.fetch_add(1, Ordering::AcqRel);
        let hosts = peer.urls.lock().hosts();
        let is_other =
            |wire: &Wire| wire.secure().is_some_and(|tls| tls.is_for_any(&hosts).is_err());
        for (_, slot) in self.slots.lock().iter().filter(|((from, _), _)| *from == peer.id) {
            if slot.clear_if(is_other) {
                log::warn!(
                    "closed a connection that was taken for {peer}: its certificate is for another host"
                );
            }
        }
    }

    /// Handles a refusal by a peer that this member dialled.
    pub(super) fn refused_by(&self, id: u64, refusal: &Refusal) {
        self.counters.refused_us(id, refusal);
        if let Some(handler) = self.handler.get() {
            handler.refused(id, refusal);
        }
    }

    /// Counts and logs the refusal of a process that dialled this member.
    pub(super) fn record_refusal(&self, id: u64, refusal: &Refusal) {
        self.counters.refused(refusal);
        if refusal.is_before_joining() {
            log::debug!("member {id:x} has dialled before this member has joined a cluster");
        } else if self.log_limiter.claim(refusal.label(), id) {
            // A member is busy while it starts, and knows no peers then. At other times it has reached a limit.
            let is_starting = *refusal == Refusal::Busy && id != 0 && self.peer(id).is_none();
            // The dialler may look for this member's predecessor, and warns itself if that lasts.
            let is_misdirected = matches!(refusal, Refusal::WrongMember { .. });
            // Every new member is refused once.
            let may_be_joining = *refusal == Refusal::NoSecret;
            let level = if is_starting || is_misdirected || may_be_joining {
                log::Level::Info
            } else {
                log::Level::Warn
            };
            log::log!(level, "refused a connection from {}: {refusal}", self.name(id));
        }
    }

    /// Counts and logs bytes that are not valid in this protocol. `id` is 0 if the sender is unknown.
    pub(super) fn record_fault(&self, id: u64, error: &FrameError) {
        self.count_fault(error);
        match error.label() {
            Some(label) if self.log_limiter.claim(label, id) => {
                log::warn!("ended a faulty connection with {}: {error}", self.name(id));
            }
            _ => log::debug!("a connection with {} has ended: {error}", self.name(id)),
        }
    }

    fn count_fault(&self, error: &FrameError) {
        if let Some(label) = error.label() {
            self.counters.update(|stats| increment(&mut stats.faults, label));
        }
    }

    /// Lets the next loss of a peer be logged, however recent the last one was.
    pub(super) fn note_connected(&self, id: u64) {
        self.log_limiter.forget(id);
        self.note_contact(id);
    }

    pub(super) fn note_contact(&self, id: u64) {
        self.counters.peer(id, |stats| stats.last_contact = Some(Instant::now()));
    }

    pub(super) fn note_error(&self, id: u64, error: &dyn std::fmt::Display) {
        let error = Some((Instant::now(), error.to_string()));
        self.counters.peer(id, |stats| stats.last_error = error);
    }

    pub(super) fn claim_log_line(&self, label: &'static str, id: u64) -> bool {
        self.log_limiter.claim(label, id)
    }

    /// Drops an envelope that is larger than a frame may be on either side, and can never be sent.
    pub(super) fn drop_too_large(&self, id: u64, envelope: &Envelope, limits: FrameLimits) {
        self.counters.peer(id, |stats| {
            stats.dropped += 1;
            stats.too_large += 1;
        });
        self.reporter.unreachable(id);

        if self.log_limiter.claim("too_large", id) {
            let bytes = envelope.content_len();
            let payloads = envelope.payloads.len();
            let FrameLimits { body: max_bytes, payloads: max_payloads } = limits;
            log::error!(
                "dropped a message of type {} with {bytes} bytes in {payloads} payloads to {}: a frame to it \
                 has at most {max_bytes} bytes and {max_payloads} payloads; upgrade that member, or raise the limit \
                 on both (the server's --max-request-bytes, or `TcpOptions::max_frame`)",
                envelope.label,
                self.name(id)
            );
        }
    }
}

/// Counts a connection against a limit, until it is dropped.
pub(super) struct ConnectionPermit {
    shared: Arc<TransportState>,
    counter_of: fn(&TransportState) -> &AtomicUsize,
}

impl ConnectionPermit {
    pub(super) fn acquire(
        shared: &Arc<TransportState>,
        counter_of: fn(&TransportState) -> &AtomicUsize,
        limit: usize,
    ) -> Option<Self> {
        let counter = counter_of(shared);
        let taken = counter.try_update(Ordering::AcqRel, Ordering::Acquire, |count| {
            (count < limit).then(|| count + 1)
        });
        taken.ok().map(|_| Self { shared: Arc::clone(shared), counter_of })
    }

    /// A permit for one of the admitted connections. Their number is limited, because ids are not proven.
    pub(super) fn admitted(shared: &Arc<TransportState>) -> Option<Self> {
        Self::acquire(shared, |shared| &shared.admitted, shared.options.max_admitted)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        (self.counter_of)(&self.shared).fetch_sub(1, Ordering::AcqRel);
    }
}
