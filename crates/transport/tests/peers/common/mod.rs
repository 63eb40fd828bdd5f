//! A handler that records its calls, and functions that wait for conditions instead of sleeping.

pub(crate) mod acceptor;
pub(crate) mod content;
pub(crate) mod port;
pub(crate) mod proxy;
pub(crate) mod raw;

use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
pub(crate) use oarlock_ports::wait_until;
use oarlock_transport::{
    Envelope, FrameFault, Handler, Identity, Lane, PeerInfo, Refusal, SnapshotSendError,
    TcpOptions, TcpTransport, Transport,
};
use parking_lot::{Condvar, Mutex};

pub(crate) const CLUSTER: u64 = 0xc1;
/// No process listens at this address.
pub(crate) const NOWHERE: &str = "http://127.0.0.1:1";

/// How long a test waits for an expected event. Shorter for planted bugs, which prevent it.
pub(crate) const BOUND: Duration =
    Duration::from_secs(if option_env!("OARLOCK_PLANTED").is_some() { 8 } else { 20 });

/// The id of a peer that a [`Recorder`] admits, but does not know as a member.
pub(crate) const STRANGER: u64 = 77;

/// A timeout that no test waits for.
pub(crate) const HOUR: Duration = Duration::from_hours(1);

/// Options with which no timeout ends a connection during a test.
pub(crate) fn without_timeouts(options: TcpOptions) -> TcpOptions {
    options.handshake_timeout(HOUR).idle_timeout(HOUR).write_timeout(HOUR).snapshot_timeout(HOUR)
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Event {
    Received { from: u64, lane: Lane, head: Bytes, payloads: Vec<Bytes> },
    Snapshot { from: u64, head: Bytes, content: Vec<u8> },
    SnapshotBegun,
    BrokenSnapshot { from: u64, read: usize },
    Unreachable(u64),
    Refused(u64, Refusal),
    Admitted(PeerInfo),
}

type Admit = Box<dyn Fn(&PeerInfo) -> Result<(), Refusal> + Send + Sync>;
type Receive = Box<dyn Fn(&Bytes) -> Result<(), FrameFault> + Send + Sync>;
pub(crate) type ReceiveSnapshot = Box<dyn Fn() -> Result<(), Refusal> + Send + Sync>;
/// Reads a snapshot of the announced length into the vector.
pub(crate) type Load = fn(u64, &mut dyn Read, &mut Vec<u8>) -> std::io::Result<()>;

pub(crate) struct Recorder {
    events: Mutex<Vec<Event>>,
    changed: Condvar,
    pub(crate) admit: Mutex<Admit>,
    pub(crate) receive: Mutex<Receive>,
    pub(crate) before_snapshot: Mutex<ReceiveSnapshot>,
    /// Replaces the usual reading of a snapshot to its end.
    pub(crate) load: Mutex<Option<Load>>,
    pub(crate) after_snapshot: Mutex<ReceiveSnapshot>,
    pub(crate) members: Mutex<Option<Bytes>>,
    /// Replaces the usual hello, which names the peer.
    pub(crate) hello: Mutex<Option<Bytes>>,
    /// The calls of `misdirected`: the peer, and the member that it expected.
    pub(crate) misdirected: Mutex<Vec<(u64, u64)>>,
}

impl Recorder {
    pub(crate) fn new() -> Arc<Self> {
        oarlock_ports::raise_file_limit(); // every transport that runs has a recorder
        Arc::new(Self {
            events: Mutex::default(),
            changed: Condvar::new(),
            admit: Mutex::new(Box::new(|_| Ok(()))),
            receive: Mutex::new(Box::new(|_| Ok(()))),
            before_snapshot: Mutex::new(Box::new(|| Ok(()))),
            load: Mutex::default(),
            after_snapshot: Mutex::new(Box::new(|| Ok(()))),
            members: Mutex::default(),
            hello: Mutex::default(),
            misdirected: Mutex::default(),
        })
    }

    fn record(&self, event: Event) {
        self.events.lock().push(event);
        self.changed.notify_all();
    }

    pub(crate) fn events(&self) -> Vec<Event> {
        self.events.lock().clone()
    }

    /// Waits until the events so far satisfy `condition`.
    #[track_caller]
    pub(crate) fn wait(&self, what: &str, condition: impl Fn(&[Event]) -> bool) -> Vec<Event> {
        let end = Instant::now() + BOUND;
        let mut events = self.events.lock();
        while !condition(&events) {
            let late = self.changed.wait_until(&mut events, end).timed_out();
            assert!(!late || condition(&events), "{what} did not happen, but: {:?}", tail(&events));
        }
        events.clone()
    }

    pub(crate) fn snapshots_begun(&self) -> usize {
        self.events.lock().iter().filter(|event| **event == Event::SnapshotBegun).count()
    }

    #[track_caller]
    pub(crate) fn wait_snapshot_begun(&self) {
        wait_until("the start of a snapshot", || self.snapshots_begun() > 0);
    }

    #[track_caller]
    pub(crate) fn wait_broken_snapshot(&self) {
        let is_broken = |event: &Event| matches!(event, Event::BrokenSnapshot { .. });
        wait_until("a read error in the handler", || self.events.lock().iter().any(is_broken));
    }

    /// Checks that the handler was called for one snapshot, and has stored this content.
    #[track_caller]
    pub(crate) fn assert_only_snapshot(&self, expected: &[u8]) {
        assert_eq!(self.snapshots_begun(), 1, "calls of the handler");
        let is_intact =
            |event: &Event| matches!(event, Event::Snapshot { content, .. } if content == expected);
        assert!(self.events.lock().iter().any(is_intact), "the content is not intact");
    }

    /// The heads received so far on a lane.
    pub(crate) fn heads(&self, lane: Lane) -> Vec<Bytes> {
        let events = self.events.lock();
        events
            .iter()
            .filter_map(|event| match event {
                Event::Received { lane: on, head, .. } if *on == lane => Some(head.clone()),
                _ => None,
            })
            .collect()
    }

    #[track_caller]
    pub(crate) fn wait_received(&self, count: usize) -> Vec<Event> {
        self.wait(&format!("receiving {count}"), |events| {
            events.iter().filter(|event| matches!(event, Event::Received { .. })).count() >= count
        })
    }

    #[track_caller]
    pub(crate) fn wait_refused(&self, by: u64) -> Refusal {
        let found = |event: &Event| match event {
            Event::Refused(peer, refusal) if *peer == by => Some(refusal.clone()),
            _ => None,
        };
        let events =
            self.wait("a refusal", |events| events.iter().any(|event| found(event).is_some()));
        events.iter().find_map(found).expect("just waited for it")
    }

    #[track_caller]
    pub(crate) fn wait_unreachable(&self, peer: u64) {
        self.wait("unreachable", |events| events.contains(&Event::Unreachable(peer)));
    }
}

fn tail(events: &[Event]) -> &[Event] {
    &events[events.len().saturating_sub(8)..]
}

fn read_whole(len: u64, content: &mut dyn Read, bytes: &mut Vec<u8>) -> std::io::Result<()> {
    content.read_to_end(bytes)?;
    assert!([bytes.len() as u64, content::UNKNOWN_LEN].contains(&len), "Ok(0) before the end");
    Ok(())
}

impl Handler for Recorder {
    fn is_member(&self, peer: u64) -> bool {
        peer != STRANGER
    }

    fn hello(&self, peer: u64) -> Bytes {
        self.hello.lock().clone().unwrap_or_else(|| format!("hello {peer}").into())
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        (self.admit.lock())(peer)?;
        self.record(Event::Admitted(peer.clone()));
        Ok(())
    }

    fn receive(
        &self,
        from: u64,
        lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        (self.receive.lock())(&head)?;
        self.record(Event::Received { from, lane, head, payloads });
        Ok(())
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        self.record(Event::SnapshotBegun);
        (self.before_snapshot.lock())()?;
        let mut bytes = Vec::new();
        let load = *self.load.lock();
        if load.unwrap_or(read_whole)(len, content, &mut bytes).is_err() {
            self.record(Event::BrokenSnapshot { from, read: bytes.len() });
            return Err(Refusal::rejected("broke off"));
        }
        (self.after_snapshot.lock())()?;
        self.record(Event::Snapshot { from, head, content: bytes });
        Ok(())
    }

    fn unreachable(&self, peer: u64) {
        self.record(Event::Unreachable(peer));
    }

    fn refused(&self, peer: u64, refusal: &Refusal) {
        self.record(Event::Refused(peer, refusal.clone()));
    }

    fn misdirected(&self, peer: &PeerInfo, member: u64) {
        self.misdirected.lock().push((peer.id, member));
    }

    fn members(&self) -> Option<Bytes> {
        self.members.lock().clone()
    }
}

pub(crate) fn envelope(to: u64, lane: Lane, head: impl Into<Bytes>) -> Envelope {
    Envelope::new(to, lane, head).with_label("test")
}

/// A started member on a free loopback port.
pub(crate) fn tcp_member(id: u64, options: TcpOptions) -> (TcpTransport, Arc<Recorder>) {
    let transport = TcpTransport::bind(Identity::new(id, CLUSTER), "127.0.0.1:0", options);
    let (transport, handler) = (transport.expect("a free port"), Recorder::new());
    transport.start(handler.clone()).expect("started");
    (transport, handler)
}

pub(crate) fn member_at(
    id: u64,
    address: SocketAddr,
    options: TcpOptions,
) -> (TcpTransport, Arc<Recorder>) {
    let identity = Identity::new(id, CLUSTER).incarnation(9).urls(["http://me:1"]);
    let transport = TcpTransport::bind(identity, address, options).expect("a free port");
    let handler = Recorder::new();
    transport.start(handler.clone()).expect("started");
    (transport, handler)
}

pub(crate) fn url(transport: &TcpTransport) -> String {
    format!("http://{}", transport.local_addrs()[0])
}

/// A `done` for a snapshot, and a channel with its calls.
pub(crate) struct Outcome(std::sync::mpsc::Receiver<Result<(), SnapshotSendError>>);

pub(crate) fn outcome() -> (oarlock_transport::SnapshotDone, Outcome) {
    let (sender, receiver) = std::sync::mpsc::channel();
    let done = Box::new(move |result| drop(sender.send(result)));
    (done, Outcome(receiver))
}

impl Outcome {
    #[track_caller]
    pub(crate) fn assert_pending(&self) {
        let result = self.0.try_recv().ok();
        assert!(result.is_none(), "the snapshot has ended early: {result:?}");
    }

    /// The result with which `done` was called. Its type makes a second call impossible.
    #[track_caller]
    pub(crate) fn get(&self) -> Result<(), SnapshotSendError> {
        self.wait().expect("`done` is called")
    }

    /// The result, or `None` if the snapshot has not ended within [`BOUND`].
    pub(crate) fn wait(&self) -> Option<Result<(), SnapshotSendError>> {
        self.0.recv_timeout(BOUND).ok()
    }
}

/// Makes a call that must not hang, on a thread that is left behind if it does.
#[track_caller]
pub(crate) fn returns<T: Send + 'static>(
    what: &str,
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let calling = std::thread::spawn(call);
    wait_until(&format!("the end of {what}"), || calling.is_finished());
    calling.join().expect("the call does not panic")
}

/// Stops a transport, and fails if that hangs.
#[track_caller]
pub(crate) fn stopped<T: Transport>(transport: T) -> T {
    returns("the stop", move || {
        transport.stop();
        transport
    })
}

/// Checks that a stop has left no thread behind. Each thread keeps the transport's handler alive.
#[track_caller]
pub(crate) fn assert_threads_end(stopped: impl Transport, handler: &Arc<Recorder>) {
    drop(stopped);
    wait_until("the end of all threads", || Arc::strong_count(handler) == 1);
}

/// For a timeout that must not expire: repeats `attempt` with four times the timeout, until that is generous. Use it
/// only where a broken rule fails with every timeout, so that one success proves the rule.
#[track_caller]
pub(crate) fn with_growing_timeout(
    mut timeout: Duration,
    mut attempt: impl FnMut(Duration) -> Result<(), String>,
) {
    while let Err(failure) = attempt(timeout) {
        assert!(4 * timeout < BOUND, "with a timeout of {timeout:?}: {failure}");
        timeout *= 4;
    }
}
