//! A transport of one's own, over channels within one process, and the conformance suite run on it.
//!
//! ```sh
//! cargo run -p oarlock-transport --features testing --example own_transport
//! ```
//!
//! Each peer has a bounded channel, and a thread that makes the handshake and delivers the envelopes. Where this
//! example calls the other member's handler, a real transport sends bytes. The duties are listed at [`Transport`].

use std::collections::HashMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_transport::testing::{self, TransportFixture};
use oarlock_transport::{
    Envelope, Handler, Identity, PeerError, PeerInfo, SnapshotDone, SnapshotEnvelope,
    SnapshotSendError, Stats, Transport,
};
use parking_lot::Mutex;

/// How many envelopes may wait for one peer. A full channel drops the new envelope, whatever its `Shed`.
const QUEUE_LEN: usize = 1024;
/// How often an idle thread checks its connection, and the pause after a failed handshake.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// The latest run of each member, by id.
#[derive(Clone, Default)]
struct Network(Arc<Mutex<HashMap<u64, Arc<Member>>>>);

/// One run of a member.
struct Member {
    identity: Identity,
    /// `None` after `stop`. Each call holds a clone of the outer `Arc`, so that `stop` can wait for the calls.
    handler: Mutex<Option<Arc<Arc<dyn Handler>>>>,
    /// How often each id was removed. A removal ends the connections from before it.
    removals: Mutex<HashMap<u64, u64>>,
    is_paused: AtomicBool,
}

impl Member {
    /// Calls the handler without holding a lock. `None` if the member has stopped.
    fn call<T>(&self, call: impl FnOnce(&dyn Handler) -> T) -> Option<T> {
        let handler = self.handler.lock().clone()?;
        Some(call(&**handler))
    }

    fn is_running(&self) -> bool {
        self.handler.lock().is_some()
    }

    fn removals_of(&self, peer: &Self) -> u64 {
        self.removals.lock().get(&peer.identity.id).copied().unwrap_or(0)
    }
}

/// The result of a handshake. It holds for these two runs, until one of them stops or removes the other.
struct Connection {
    local: Arc<Member>,
    remote: Arc<Member>,
    removals: (u64, u64),
}

impl Connection {
    /// Makes the five steps of the handshake.
    fn open(network: &Network, local: &Arc<Member>, to: u64) -> Option<Self> {
        let remote = network.0.lock().get(&to).cloned()?;
        // Read before `admit` is asked, so that a removal during the handshake counts.
        let removals = (local.removals_of(&remote), remote.removals_of(local));
        let ours = &local.identity;
        let theirs = &remote.identity;

        let hello = local.call(|handler| handler.hello(to))?;
        let admission = remote.call(|handler| {
            theirs.check_dialler(ours.cluster, ours.id, to)?;
            handler.admit(&PeerInfo::from_identity(ours, hello))
        })?;
        if let Err(refusal) = admission {
            local.call(|handler| handler.refused(to, &refusal));
            return None;
        }

        let hello = remote.call(|handler| handler.hello(ours.id))?;
        ours.check_acceptor(theirs.cluster, theirs.id, to).ok()?;
        local.call(|handler| handler.admit(&PeerInfo::from_identity(theirs, hello)))?.ok()?;
        Some(Self { local: Arc::clone(local), remote, removals })
    }

    /// Whether the other side still listens.
    fn is_open(&self) -> bool {
        let Self { local, remote, removals } = self;
        local.is_running() && remote.is_running() && remote.removals_of(local) == removals.1
    }

    fn is_peer_removed(&self) -> bool {
        self.local.removals_of(&self.remote) != self.removals.0
    }

    fn deliver(&self, Envelope { lane, head, payloads, .. }: Envelope) {
        if self.is_open() && !self.remote.is_paused.load(SeqCst) {
            self.remote
                .call(|handler| handler.receive(self.local.identity.id, lane, head, payloads));
        }
    }

    fn deliver_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
    ) -> Result<(), SnapshotSendError> {
        let from = self.local.identity.id;
        let SnapshotEnvelope { head, len, .. } = envelope;
        let mut content =
            CheckedContent { connection: self, content, declared: len, read: 0, failure: None };
        content.check_connection()?;
        let answer =
            self.remote.call(|handler| handler.receive_snapshot(from, head, len, &mut content));
        if let Some(failure) = content.failure {
            return Err(failure); // even if the handler has ignored the error
        }
        answer.ok_or(SnapshotSendError::NoAnswer)?.map_err(SnapshotSendError::Refused)
    }
}

/// A snapshot's content for the receiver. It returns `Ok(0)` only after the whole content.
struct CheckedContent<'a> {
    connection: &'a Connection,
    content: Box<dyn Read + Send>,
    declared: u64,
    read: u64,
    /// The error for the sender. The receiver sees only that the content broke off.
    failure: Option<SnapshotSendError>,
}

impl CheckedContent<'_> {
    fn check_connection(&self) -> Result<(), SnapshotSendError> {
        if self.connection.is_peer_removed() {
            return Err(SnapshotSendError::PeerRemoved);
        }
        if !self.connection.is_open() || self.connection.remote.is_paused.load(SeqCst) {
            return Err(SnapshotSendError::Lost(io::ErrorKind::ConnectionReset.into()));
        }
        Ok(())
    }

    fn read_checked(&mut self, buffer: &mut [u8]) -> Result<usize, SnapshotSendError> {
        self.check_connection()?;
        let count = self.content.read(buffer).map_err(SnapshotSendError::Content)?;
        self.read += count as u64;

        let Self { declared, read, .. } = *self;
        let ends_early = count == 0 && !buffer.is_empty() && read < declared;
        let is_wrong_length = ends_early || read > declared;
        if declared != SnapshotEnvelope::UNKNOWN_LEN && is_wrong_length {
            return Err(SnapshotSendError::WrongLength { declared, read });
        }
        Ok(count)
    }
}

impl Read for CheckedContent<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.failure.is_none() {
            match self.read_checked(buffer) {
                Ok(count) => return Ok(count),
                Err(failure) => self.failure = Some(failure),
            }
        }
        Err(io::ErrorKind::ConnectionAborted.into())
    }
}

/// Calls `done` when it is dropped, so also after a panic.
struct Outcome {
    done: Option<SnapshotDone>,
    result: Option<Result<(), SnapshotSendError>>,
}

impl Outcome {
    fn report(mut self, result: Result<(), SnapshotSendError>) {
        self.result = Some(result);
    }
}

impl Drop for Outcome {
    fn drop(&mut self) {
        if let Some(done) = self.done.take() {
            done(self.result.take().unwrap_or(Err(SnapshotSendError::Stopped)));
        }
    }
}

struct Peer {
    id: u64,
    queue: SyncSender<Envelope>,
    active_since: Mutex<Option<Instant>>,
    /// Set by `send`, which must not call the handler itself.
    has_overflowed: AtomicBool,
    is_removed: AtomicBool,
}

impl Peer {
    /// The peer's thread: connects, delivers, and connects again.
    fn run(&self, network: &Network, local: &Arc<Member>, queue: &Receiver<Envelope>) {
        while local.is_running() && !self.is_removed.load(SeqCst) {
            if let Some(connection) = Connection::open(network, local, self.id) {
                *self.active_since.lock() = Some(Instant::now());
                while connection.is_open() {
                    match queue.recv_timeout(RETRY_INTERVAL) {
                        Ok(envelope) => connection.deliver(envelope),
                        // A removed peer gets the queued envelopes first, so that it can learn of its removal.
                        Err(_) if self.is_removed.load(SeqCst) => return,
                        Err(_) => {}
                    }
                    if self.has_overflowed.swap(false, SeqCst) {
                        local.call(|handler| handler.unreachable(self.id));
                    }
                }
                *self.active_since.lock() = None;
            }

            queue.try_iter().take(QUEUE_LEN).for_each(drop);
            local.call(|handler| handler.unreachable(self.id));
            thread::sleep(RETRY_INTERVAL);
        }
    }
}

struct ChannelTransport {
    network: Network,
    local: Arc<Member>,
    peers: Mutex<HashMap<u64, Arc<Peer>>>,
}

impl ChannelTransport {
    fn start(network: &Network, identity: Identity, handler: Arc<dyn Handler>) -> Self {
        let handler = Mutex::new(Some(Arc::new(handler)));
        let local = Arc::new(Member {
            identity,
            handler,
            removals: Mutex::default(),
            is_paused: false.into(),
        });
        network.0.lock().insert(local.identity.id, Arc::clone(&local));
        Self { network: network.clone(), local, peers: Mutex::default() }
    }

    fn peer(&self, id: u64) -> Option<Arc<Peer>> {
        self.peers.lock().get(&id).cloned()
    }
}

impl Transport for ChannelTransport {
    fn send(&self, envelopes: Vec<Envelope>) {
        if self.local.is_paused.load(SeqCst) {
            return;
        }
        for envelope in envelopes {
            if let Some(peer) = self.peer(envelope.to)
                && peer.queue.try_send(envelope).is_err()
            {
                peer.has_overflowed.store(true, SeqCst);
            }
        }
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let id = envelope.to;
        let outcome = Outcome { done: Some(done), result: None };
        let Some(peer) = self.peer(id) else {
            return outcome.report(Err(SnapshotSendError::UnknownPeer { id }));
        };
        if self.local.is_paused.load(SeqCst) {
            return outcome.report(Err(SnapshotSendError::Paused));
        }

        // A thread and a connection of its own, so that heartbeats pass the snapshot.
        let network = self.network.clone();
        let local = Arc::clone(&self.local);
        thread::spawn(move || {
            outcome.report(match Connection::open(&network, &local, id) {
                _ if peer.is_removed.load(SeqCst) => Err(SnapshotSendError::PeerRemoved),
                Some(connection) => connection.deliver_snapshot(envelope, content),
                None => Err(SnapshotSendError::Unreachable {
                    id,
                    source: io::ErrorKind::NotConnected.into(),
                }),
            });
        });
    }

    fn add_peer(&self, id: u64, _urls: &[String]) -> Result<(), PeerError> {
        match id {
            0 => return Err(PeerError::ZeroId),
            _ if id == self.local.identity.id => return Err(PeerError::OwnId { id }),
            _ if !self.local.is_running() => return Err(PeerError::Stopped),
            _ => {}
        }

        self.peers.lock().entry(id).or_insert_with(|| {
            let (queue, queued) = sync_channel(QUEUE_LEN);
            let peer = Arc::new(Peer {
                id,
                queue,
                active_since: Mutex::default(),
                has_overflowed: false.into(),
                is_removed: false.into(),
            });

            let running = Arc::clone(&peer);
            let network = self.network.clone();
            let local = Arc::clone(&self.local);
            thread::spawn(move || running.run(&network, &local, &queued));
            peer
        });
        Ok(())
    }

    fn update_peer(&self, id: u64, _urls: &[String]) -> Result<(), PeerError> {
        self.peer(id).map(drop).ok_or(PeerError::Unknown { id })
    }

    fn remove_peer(&self, id: u64) {
        if let Some(peer) = self.peers.lock().remove(&id) {
            peer.is_removed.store(true, SeqCst);
        }
        *self.local.removals.lock().entry(id).or_default() += 1;
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        *self.peer(id)?.active_since.lock()
    }

    fn pause(&self) {
        self.local.is_paused.store(true, SeqCst);
    }

    fn resume(&self) {
        self.local.is_paused.store(false, SeqCst);
    }

    fn stop(&self) {
        let Some(handler) = self.local.handler.lock().take() else { return };
        let deadline = Instant::now() + STOP_TIMEOUT;
        while Arc::strong_count(&handler) > 1 && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(1));
        }
    }

    fn stats(&self) -> Stats {
        Stats::default()
    }
}

impl TransportFixture for Network {
    type Transport = ChannelTransport;

    fn start(
        &mut self,
        identity: Identity,
        handler: Arc<dyn Handler>,
    ) -> (ChannelTransport, Vec<String>) {
        (ChannelTransport::start(self, identity, handler), Vec::new()) // ids serve as addresses
    }
}

#[expect(clippy::print_stdout, reason = "the example shows its progress")]
fn main() {
    for check in testing::transport_checks() {
        check.run(&mut Network::default());
        println!("ok: {}", check.promise());
    }
}

#[test]
fn the_channel_transport_conforms() {
    testing::transport(&mut Network::default());
}
