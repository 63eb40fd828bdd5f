//! The in-memory transport, wrapped so that it has one flaw.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_transport::testing::TransportFixture;
use oarlock_transport::{
    Envelope, FrameFault, Handler, Identity, Lane, MemNetwork, MemTransport, PeerError, PeerInfo,
    Refusal, SnapshotDone, SnapshotEnvelope, Stats, Transport,
};
use parking_lot::Mutex;

const SEED: u64 = 1;
/// The number of undelivered envelopes at which [`Flaw::WaitsForRoom`] blocks.
const QUEUE_LEN: usize = 4096;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Flaw {
    None,
    AddsAnyPeer,
    IsNeverActive,
    NeverAsksHello,
    NeverAsksAdmit,
    IgnoresAdmit,
    HidesRefusals,
    IgnoresClusters,
    CachesHello,
    AsksAdmitOnce,
    Reorders,
    Duplicates,
    DropsEmptyPayloads,
    WaitsForRoom,
    HidesUnreachable,
    ReportsInSend,
    IgnoresPause,
    IgnoresStop,
    ZeroesContent,
    NeedsTheLength,
    HidesReadErrors,
    AlwaysReportsSuccess,
    ForgetsFailures,
    HasOneStream,
}

pub(crate) struct FlawedFixture {
    flaw: Flaw,
    network: MemNetwork,
    undelivered: Arc<AtomicUsize>,
}

impl FlawedFixture {
    pub(crate) fn new(flaw: Flaw) -> Self {
        Self { flaw, network: MemNetwork::new(SEED), undelivered: Arc::default() }
    }
}

impl TransportFixture for FlawedFixture {
    type Transport = FlawedTransport;

    fn start(
        &mut self,
        mut identity: Identity,
        owner: Arc<dyn Handler>,
    ) -> (FlawedTransport, Vec<String>) {
        let flaw = self.flaw;
        if flaw == Flaw::IgnoresClusters {
            identity.cluster = 0;
        }
        let handler = Arc::new(FlawedHandler {
            flaw,
            owner,
            undelivered: Arc::clone(&self.undelivered),
            first_hello: OnceLock::new(),
            has_asked_admit: AtomicBool::new(false),
            stream: Mutex::default(),
        });
        let inner = self.network.endpoint(identity);
        inner.start(handler.clone());
        (FlawedTransport { flaw, inner, handler }, Vec::new())
    }

    fn timeout(&self) -> Duration {
        Duration::from_secs(if self.flaw == Flaw::None { 20 } else { 4 })
    }
}

/// The flaws in how a transport calls its owner.
struct FlawedHandler {
    flaw: Flaw,
    owner: Arc<dyn Handler>,
    undelivered: Arc<AtomicUsize>,
    first_hello: OnceLock<Bytes>,
    has_asked_admit: AtomicBool,
    stream: Mutex<()>,
}

impl Handler for FlawedHandler {
    fn hello(&self, peer: u64) -> Bytes {
        match self.flaw {
            Flaw::NeverAsksHello => Bytes::new(),
            Flaw::CachesHello => self.first_hello.get_or_init(|| self.owner.hello(peer)).clone(),
            _ => self.owner.hello(peer),
        }
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        match self.flaw {
            Flaw::NeverAsksAdmit => Ok(()),
            Flaw::AsksAdmitOnce if self.has_asked_admit.swap(true, SeqCst) => Ok(()),
            Flaw::IgnoresAdmit => self.owner.admit(peer).or(Ok(())),
            _ => self.owner.admit(peer),
        }
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        mut payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        match self.flaw {
            Flaw::DropsEmptyPayloads => payloads.retain(|payload| !payload.is_empty()),
            Flaw::WaitsForRoom => _ = self.undelivered.fetch_sub(1, SeqCst),
            Flaw::HasOneStream => drop(self.stream.lock()),
            _ => {}
        }
        self.owner.receive(from, lane, head, payloads)
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        let _stream = (self.flaw == Flaw::HasOneStream).then(|| self.stream.lock());
        if self.flaw == Flaw::HidesReadErrors {
            let mut arrived = Vec::new();
            let _ = content.read_to_end(&mut arrived);
            return self.owner.receive_snapshot(from, head, len, &mut &arrived[..]);
        }
        self.owner.receive_snapshot(from, head, len, content)
    }

    fn unreachable(&self, peer: u64) {
        if self.flaw != Flaw::HidesUnreachable {
            self.owner.unreachable(peer);
        }
    }

    fn refused(&self, peer: u64, refusal: &Refusal) {
        if self.flaw != Flaw::HidesRefusals {
            self.owner.refused(peer, refusal);
        }
    }

    fn members(&self) -> Option<Bytes> {
        self.owner.members()
    }
}

pub(crate) struct FlawedTransport {
    flaw: Flaw,
    inner: MemTransport,
    handler: Arc<FlawedHandler>,
}

impl Transport for FlawedTransport {
    fn send(&self, mut envelopes: Vec<Envelope>) {
        let (to, undelivered) = (envelopes[0].to, &self.handler.undelivered);
        match self.flaw {
            Flaw::Reorders => envelopes.reverse(),
            Flaw::Duplicates => envelopes.extend_from_within(..),
            Flaw::ReportsInSend if self.active_since(to).is_none() => self.handler.unreachable(to),
            Flaw::WaitsForRoom => {
                undelivered.fetch_add(envelopes.len(), SeqCst);
                while undelivered.load(SeqCst) > QUEUE_LEN && self.active_since(to).is_some() {
                    std::thread::sleep(Duration::from_millis(10));
                }
            }
            _ => {}
        }
        self.inner.send(envelopes);
    }

    fn send_snapshot(
        &self,
        mut envelope: SnapshotEnvelope,
        mut content: Box<dyn Read + Send>,
        mut done: SnapshotDone,
    ) {
        match self.flaw {
            Flaw::ZeroesContent => content = Box::new(io::repeat(0).take(envelope.len)),
            Flaw::NeedsTheLength => {
                envelope.len = envelope.len.min(SnapshotEnvelope::UNKNOWN_LEN - 1);
            }
            Flaw::AlwaysReportsSuccess => done = Box::new(|_| done(Ok(()))),
            Flaw::ForgetsFailures => {
                done = Box::new(|result| {
                    if result.is_ok() {
                        done(result);
                    }
                });
            }
            _ => {}
        }
        self.inner.send_snapshot(envelope, content, done);
    }

    fn add_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        let result = self.inner.add_peer(id, urls);
        if self.flaw == Flaw::AddsAnyPeer { Ok(()) } else { result }
    }

    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        self.inner.update_peer(id, urls)
    }

    fn remove_peer(&self, id: u64) {
        self.inner.remove_peer(id);
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        self.inner.active_since(id).filter(|_| self.flaw != Flaw::IsNeverActive)
    }

    fn pause(&self) {
        if self.flaw != Flaw::IgnoresPause {
            self.inner.pause();
        }
    }

    fn resume(&self) {
        self.inner.resume();
    }

    fn stop(&self) {
        if self.flaw != Flaw::IgnoresStop {
            self.inner.stop();
        }
    }

    fn stats(&self) -> Stats {
        self.inner.stats()
    }
}
