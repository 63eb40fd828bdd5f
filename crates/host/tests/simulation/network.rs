//! A simulated transport with handshakes. Its lanes keep their order, but delay and drop messages, and disconnect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;
use std::time::{Duration, Instant};

use fastrand::Rng;
use oarlock_host::raftnode::transport::{
    Envelope, Handler, Identity, Lane, PeerError, PeerInfo, QueueUsage, Refusal, SnapshotDone,
    SnapshotEnvelope, SnapshotSendError, Stats, Transport,
};
use parking_lot::Mutex;

use crate::bottleneck::Bottleneck;
use crate::promises::Promises;

/// A sender and a receiver.
pub(crate) type Pair = (u64, u64);

const REDIAL: Duration = Duration::from_millis(150);
pub(crate) const CALM_DELAY_MS: u64 = 10;
/// A snapshot of more than half this size is not sent inline. The limit is small, since large files are slow to
/// simulate.
pub(crate) const MAX_FRAME: usize = 16 << 10;

/// One start of a host.
struct Process {
    identity: Identity,
    has_wrong_disk: bool,
    handler: Arc<dyn Handler>,
    /// The host's time, for `active_since`.
    clock: Arc<dyn Fn() -> Instant + Send + Sync>,
}

/// A snapshot in flight.
struct Transfer {
    due: Duration,
    group: u64,
    envelope: SnapshotEnvelope,
    content: Box<dyn Read + Send>,
    done: SnapshotDone,
}

#[derive(Default)]
struct Connection {
    since: Option<Instant>,
    redial_at: Duration,
    lanes: [VecDeque<(Duration, Envelope)>; 2],
    snapshot: Option<Transfer>,
    has_lost: bool,
}

pub(crate) struct State {
    random: Rng,
    now: Duration,
    processes: BTreeMap<u64, Process>,
    connections: BTreeMap<Pair, Connection>,
    /// The directions in which all messages are silently dropped.
    pub(crate) cuts: BTreeSet<Pair>,
    /// The append lanes that have a rate and a bounded queue.
    pub(crate) bottlenecks: BTreeMap<Pair, Bottleneck>,
    pub(crate) max_frame: usize,
    pub(crate) loss_percent: u32,
    pub(crate) max_delay_ms: u64,
    /// The groups whose large snapshots do not arrive for now, and the number of snapshots that this has held up.
    pub(crate) congested: BTreeSet<u64>,
    pub(crate) held_up: u64,
    /// Whether the append lanes deliver nothing for now.
    pub(crate) holds_appends: bool,
    /// By pair `(a, b)`: the last start of host `b` that host `a` has admitted while `a` ran on its own disk.
    pub(crate) met: BTreeMap<Pair, u64>,
}

#[derive(Clone)]
pub(crate) struct Network(pub(crate) Arc<Mutex<State>>);

impl Network {
    pub(crate) fn new(random: Rng) -> Self {
        let (now, processes, connections, cuts, met) = Default::default();
        let state = State {
            random,
            now,
            processes,
            connections,
            cuts,
            bottlenecks: BTreeMap::new(),
            max_frame: MAX_FRAME,
            loss_percent: 0,
            max_delay_ms: CALM_DELAY_MS,
            congested: BTreeSet::new(),
            held_up: 0,
            holds_appends: false,
            met,
        };
        Self(Arc::new(Mutex::new(state)))
    }

    pub(crate) fn transport(&self, host: u64, promises: Arc<Mutex<Promises>>) -> Arc<SimTransport> {
        Arc::new(SimTransport { network: self.clone(), host, promises })
    }

    pub(crate) fn attach(
        &self,
        identity: Identity,
        has_wrong_disk: bool,
        handler: Arc<dyn Handler>,
        clock: Arc<dyn Fn() -> Instant + Send + Sync>,
    ) {
        let state = &mut *self.0.lock();
        // The first handshakes come in any order.
        for (_, connection) in
            state.connections.iter_mut().filter(|(pair, _)| pair.0 == identity.id)
        {
            connection.redial_at = state.now + Duration::from_millis(state.random.u64(..100));
        }
        state.processes.insert(identity.id, Process { identity, has_wrong_disk, handler, clock });
    }

    pub(crate) fn detach(&self, host: u64) {
        let process = self.0.lock().processes.remove(&host);
        self.break_connections(|(from, to)| from == host || to == host);
        drop(process);
    }

    /// The next dial neither succeeds nor fails.
    pub(crate) fn hang_dial(&self, pair: Pair) {
        self.0.lock().connections.get_mut(&pair).expect("a known host").redial_at = Duration::MAX;
    }

    pub(crate) fn break_connections(&self, which: impl Fn(Pair) -> bool) {
        for (_, bottleneck) in
            self.0.lock().bottlenecks.iter_mut().filter(|(pair, _)| which(**pair))
        {
            bottleneck.clear();
        }
        let broken = |(_, it): (_, &mut Connection)| {
            std::mem::replace(it, Connection { has_lost: true, ..Connection::default() })
        };
        let broken: Vec<_> = self
            .0
            .lock()
            .connections
            .iter_mut()
            .filter(|(pair, _)| which(**pair))
            .map(broken)
            .collect();
        for Transfer { done, .. } in broken.into_iter().filter_map(|connection| connection.snapshot)
        {
            done(Err(SnapshotSendError::Lost(io::ErrorKind::ConnectionReset.into())));
        }
    }

    /// Dials, and delivers the due messages to the hosts for which `is_running` holds.
    pub(crate) fn step(&self, now: Duration, is_running: impl Fn(u64) -> bool) {
        self.0.lock().now = now;
        let pairs: Vec<Pair> = self.0.lock().connections.keys().copied().collect();

        for pair @ (from, to) in pairs {
            let mut state = self.0.lock();
            let handler = |host| {
                state
                    .processes
                    .get(&host)
                    .filter(|_| is_running(host))
                    .map(|it| Arc::clone(&it.handler))
            };
            let (sender, receiver) = (handler(from), handler(to));
            let is_cut = state.cuts.contains(&pair) || state.cuts.contains(&(to, from));

            let State { connections, congested, holds_appends, bottlenecks, .. } = &mut *state;
            let connection = connections.get_mut(&pair).expect("none is removed");
            let dials = connection.since.is_none() && connection.redial_at <= now;
            let has_lost = sender.is_some()
                && (dials || connection.since.is_some())
                && std::mem::take(&mut connection.has_lost);

            if let Some(bottleneck) = bottlenecks.get_mut(&pair) {
                connection.lanes[Lane::Append as usize].extend(bottleneck.transmit(now));
            }
            let mut due = Vec::new();
            let open_lanes = if *holds_appends { 1 } else { 2 };
            for lane in connection.lanes[..open_lanes].iter_mut().filter(|_| receiver.is_some()) {
                let count = lane.iter().take_while(|(at, _)| *at <= now).count();
                due.extend(lane.drain(..count));
            }
            let snapshot = (connection.snapshot).take_if(|it| {
                it.due <= now && receiver.is_some() && !congested.contains(&it.group)
            });
            drop(state);

            // As over TCP, a refusal is reported before the loss.
            if let (Some(sender), Some(receiver)) = (&sender, &receiver)
                && dials
                && !is_cut
            {
                self.dial(pair, &**sender, &**receiver);
            }
            sender.as_ref().filter(|_| has_lost).inspect(|sender| sender.unreachable(to));

            let Some(receiver) = receiver else { continue };
            for (_, Envelope { lane, head, payloads, .. }) in due {
                receiver.receive(from, lane, head, payloads).expect("hosts send no faulty bundle");
            }
            if let Some(Transfer { envelope, mut content, done, .. }) = snapshot {
                let stored =
                    receiver.receive_snapshot(from, envelope.head, envelope.len, &mut content);
                done(stored.map_err(SnapshotSendError::Refused));
            }
        }
    }

    fn dial(&self, pair @ (from, to): Pair, sender: &dyn Handler, receiver: &dyn Handler) {
        let welcomed =
            self.greet(pair, sender, receiver, true).inspect_err(|it| sender.refused(to, it));
        let is_admitted =
            welcomed.and_then(|()| self.greet((to, from), receiver, sender, false)).is_ok();
        let state = &mut *self.0.lock();
        let connection = state.connections.get_mut(&pair).expect("none is removed");
        connection.since = is_admitted.then(&*state.processes[&from].clock);
        connection.redial_at = state.now + REDIAL;
    }

    fn greet(
        &self,
        (from, to): Pair,
        sender: &dyn Handler,
        receiver: &dyn Handler,
        is_anonymous: bool,
    ) -> Result<(), Refusal> {
        let identity = self.0.lock().processes[&from].identity.clone();
        let mut peer = PeerInfo::from_identity(&identity, sender.hello(to));
        peer.is_anonymous = is_anonymous;
        receiver.admit(&peer)?;

        let mut state = self.0.lock();
        if !state.processes[&to].has_wrong_disk {
            assert!(
                !state.processes[&from].has_wrong_disk,
                "host {from} is heard with a wrong disk (H2)"
            );
            state.met.insert((to, from), identity.incarnation);
        }
        Ok(())
    }
}

pub(crate) struct SimTransport {
    network: Network,
    host: u64,
    promises: Arc<Mutex<Promises>>,
}

impl Transport for SimTransport {
    fn send(&self, envelopes: Vec<Envelope>) {
        let state = &mut *self.network.0.lock();
        for envelope in envelopes {
            self.promises.lock().check_bundle(envelope.head.clone(), &envelope.payloads);
            let pair = (self.host, envelope.to);
            let connection = state.connections.get_mut(&pair).expect("a known host");
            if connection.since.is_none() {
                connection.has_lost = true;
            } else if !state.cuts.contains(&pair) && state.random.u32(..100) >= state.loss_percent {
                let due =
                    state.now + Duration::from_millis(state.random.u64(..=state.max_delay_ms));
                match state.bottlenecks.get_mut(&pair).filter(|_| envelope.lane == Lane::Append) {
                    Some(bottleneck) => connection.has_lost |= !bottleneck.push(due, envelope),
                    None => connection.lanes[envelope.lane as usize].push_back((due, envelope)),
                }
            }
        }
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let group = self.promises.lock().check_snapshot(envelope.head.clone());
        let mut state = self.network.0.lock();
        let pair = (self.host, envelope.to);
        let (due, is_cut) = (
            state.now + Duration::from_millis(state.random.u64(..600)),
            state.cuts.contains(&pair),
        );
        let connection = state.connections.get_mut(&pair).expect("a known host");
        assert!(connection.snapshot.is_none(), "a second snapshot to one host would be refused");
        if connection.since.is_none() || is_cut {
            drop(state);
            return done(Err(SnapshotSendError::NoAnswer));
        }
        connection.snapshot = Some(Transfer { due, group, envelope, content, done });
        state.held_up += u64::from(state.congested.contains(&group));
    }

    fn add_peer(&self, id: u64, _: &[String]) -> Result<(), PeerError> {
        self.network.0.lock().connections.entry((self.host, id)).or_default();
        Ok(())
    }

    fn update_peer(&self, id: u64, urls: &[String]) -> Result<(), PeerError> {
        self.add_peer(id, urls)
    }

    fn remove_peer(&self, _: u64) {}

    fn active_since(&self, id: u64) -> Option<Instant> {
        self.network.0.lock().connections.get(&(self.host, id))?.since
    }

    fn max_frame(&self) -> usize {
        self.network.0.lock().max_frame
    }

    fn queue_usage(&self, id: u64, lane: Lane) -> Option<QueueUsage> {
        let state = self.network.0.lock();
        state
            .bottlenecks
            .get(&(self.host, id))
            .filter(|_| lane == Lane::Append)
            .map(Bottleneck::usage)
    }

    fn pause(&self) {}

    fn resume(&self) {}

    fn stop(&self) {
        self.network.detach(self.host);
    }

    fn stats(&self) -> Stats {
        Stats::default()
    }
}
