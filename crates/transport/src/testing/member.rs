//! A transport under test, with a handler that records its calls.

use std::io::Read;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::TransportFixture;
use crate::{
    Envelope, FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, SnapshotEnvelope,
    SnapshotSendError, Transport,
};

pub(super) const CLUSTER: u64 = 0xc1;
pub(super) const SENDER: u64 = 1;
pub(super) const RECEIVER: u64 = 2;
/// An id that no transport has.
pub(super) const UNKNOWN_MEMBER: u64 = 9;
pub(super) const SNAPSHOT_HEAD: &str = "the head of a snapshot";
/// How long the suite watches for an event that must not happen.
pub(super) const WATCH_TIME: Duration = Duration::from_millis(200);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Message {
    pub(super) from: u64,
    pub(super) lane: Lane,
    pub(super) head: Bytes,
    pub(super) payloads: Vec<Bytes>,
}

/// A snapshot that the handler has read up to `Ok(0)`.
#[derive(PartialEq)]
pub(super) struct Snapshot {
    pub(super) from: u64,
    pub(super) head: Bytes,
    pub(super) len: u64,
    pub(super) content: Vec<u8>,
}

/// How the handler behaves, and the calls that it got.
#[derive(Default)]
pub(super) struct State {
    /// A part of the hello, which a check changes as a growing log would.
    pub(super) hello_version: u32,
    pub(super) refuses_peers: Option<Refusal>,
    pub(super) refuses_snapshots: Option<Refusal>,
    pub(super) blocks_messages: bool,
    pub(super) blocks_snapshots: bool,

    pub(super) calls: usize,
    pub(super) was_called_on_suite_thread: bool,
    /// The arguments of `admit`.
    pub(super) introduced: Vec<PeerInfo>,
    pub(super) messages: Vec<Message>,
    pub(super) snapshots_begun: usize,
    pub(super) snapshots: Vec<Snapshot>,
    pub(super) unreachable: Vec<u64>,
    pub(super) refused_by: Vec<(u64, Refusal)>,
}

struct Recorder {
    id: u64,
    suite_thread: ThreadId,
    state: Mutex<State>,
}

impl Recorder {
    fn record_call(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.calls += 1;
        state.was_called_on_suite_thread |= thread::current().id() == self.suite_thread;
        state
    }

    /// Never blocks the suite's own thread, which alone could end the wait.
    fn block_while(&self, blocks: fn(&State) -> bool) {
        while thread::current().id() != self.suite_thread && blocks(&self.state.lock()) {
            thread::sleep(POLL_INTERVAL);
        }
    }
}

pub(super) fn hello(from: u64, to: u64, version: u32) -> Bytes {
    format!("hello {version} from {from} to {to}").into()
}

impl Handler for Recorder {
    fn hello(&self, peer: u64) -> Bytes {
        hello(self.id, peer, self.record_call().hello_version)
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        let mut state = self.record_call();
        state.introduced.push(peer.clone());
        state.refuses_peers.clone().map_or(Ok(()), Err)
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        self.record_call().messages.push(Message { from, lane, head, payloads });
        self.block_while(|state| state.blocks_messages);
        Ok(())
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        reader: &mut dyn Read,
    ) -> Result<(), Refusal> {
        self.record_call().snapshots_begun += 1;
        let mut content = Vec::new();
        reader.read_to_end(&mut content).map_err(|error| Refusal::rejected(error.to_string()))?;
        self.state.lock().snapshots.push(Snapshot { from, head, len, content });
        self.block_while(|state| state.blocks_snapshots);
        self.state.lock().refuses_snapshots.clone().map_or(Ok(()), Err)
    }

    fn unreachable(&self, peer: u64) {
        self.record_call().unreachable.push(peer);
    }

    fn refused(&self, peer: u64, refusal: &Refusal) {
        self.record_call().refused_by.push((peer, refusal.clone()));
    }

    fn members(&self) -> Option<Bytes> {
        None
    }
}

/// A started transport. Dropping the member stops it.
pub(super) struct Member {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) identity: Identity,
    pub(super) urls: Vec<String>,
    recorder: Arc<Recorder>,
    timeout: Duration,
}

/// The members [`SENDER`] and [`RECEIVER`], which do not know each other.
pub(super) fn pair(fixture: &mut impl TransportFixture) -> (Member, Member) {
    (Member::start(fixture, SENDER, CLUSTER), Member::start(fixture, RECEIVER, CLUSTER))
}

/// As [`pair`], after the sender has added the receiver, and has reached it on both lanes.
pub(super) fn connected_pair(fixture: &mut impl TransportFixture) -> (Member, Member) {
    let (sender, receiver) = pair(fixture);
    sender.add(&receiver);
    sender.deliver(&receiver, "first");
    (sender, receiver)
}

impl Member {
    pub(super) fn start(fixture: &mut impl TransportFixture, id: u64, cluster: u64) -> Self {
        // A restart keeps the incarnation: a member that has lost its disk may count to the same number again.
        let identity = Identity::new(id, cluster)
            .incarnation(10 + id)
            .urls([format!("http://127.0.0.1:{id}")]);
        let recorder = Arc::new(Recorder {
            id,
            suite_thread: thread::current().id(),
            state: Mutex::default(),
        });
        let (transport, urls) = fixture.start(identity.clone(), recorder.clone());
        Self {
            transport: Arc::new(transport),
            identity,
            urls,
            recorder,
            timeout: fixture.timeout(),
        }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.recorder.state.lock()
    }

    pub(super) fn add(&self, peer: &Self) {
        self.transport
            .add_peer(peer.identity.id, &peer.urls)
            .expect("the fixture's URLs are valid");
    }

    #[track_caller]
    pub(super) fn wait_for(&self, event: &str, mut has_happened: impl FnMut() -> bool) {
        let deadline = Instant::now() + self.timeout;
        while !has_happened() {
            assert!(Instant::now() < deadline, "waited {:?} in vain for {event}", self.timeout);
            thread::sleep(POLL_INTERVAL);
        }
    }

    pub(super) fn send_on_both_lanes(&self, to: u64, head: &'static str) {
        self.transport.send(Lane::ALL.map(|lane| Envelope::new(to, lane, head)).into());
    }

    fn has_received(&self, lane: Lane, head: &str) -> bool {
        self.state().messages.iter().any(|message| message.lane == lane && message.head == head)
    }

    /// Sends until `head` has arrived on both lanes. Envelopes may be lost while a transport connects.
    #[track_caller]
    pub(super) fn deliver(&self, to: &Self, head: &'static str) {
        self.wait_for(&format!("the envelope \"{head}\" on both lanes"), || {
            self.send_on_both_lanes(to.identity.id, head);
            Lane::ALL.into_iter().all(|lane| to.has_received(lane, head))
        });
    }

    /// Sends for [`WATCH_TIME`], and checks that nothing arrives. `situation` ends the message of the failure.
    #[track_caller]
    pub(super) fn assert_not_heard(&self, by: &Self, situation: &'static str) {
        for _ in 0..WATCH_TIME.as_millis() / POLL_INTERVAL.as_millis() {
            self.send_on_both_lanes(by.identity.id, situation);
            thread::sleep(POLL_INTERVAL);
            let is_heard = Lane::ALL.into_iter().any(|lane| by.has_received(lane, situation));
            assert!(!is_heard, "an envelope was delivered {situation}");
        }
    }

    pub(super) fn send_snapshot(
        &self,
        to: u64,
        len: u64,
        content: impl Read + Send + 'static,
    ) -> SnapshotResult {
        let (sender, result) = channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.transport.send_snapshot(
            SnapshotEnvelope::new(to, SNAPSHOT_HEAD, len),
            Box::new(content),
            done,
        );
        SnapshotResult { result, timeout: self.timeout }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.state().blocks_messages = false;
        self.state().blocks_snapshots = false;
        self.transport.stop();
    }
}

/// The call of a snapshot's `done`.
pub(super) struct SnapshotResult {
    result: Receiver<Result<(), SnapshotSendError>>,
    timeout: Duration,
}

impl SnapshotResult {
    #[track_caller]
    pub(super) fn wait(self) -> Result<(), SnapshotSendError> {
        self.result.recv_timeout(self.timeout).expect("`done` was not called")
    }
}
