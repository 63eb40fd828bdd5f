//! Connections between members: dialling, and handshakes.
//!
//! A connection carries messages one way, and ends with the process on either side. Frames, threads and queues of a
//! real transport are left out; who is let in is decided by the functions that the driver and its transports use.

use std::collections::BTreeMap;
use std::sync::Arc;

use oarlock_core::StateMachine;
use oarlock_core::driver::handshake;
use oarlock_core::driver::peer_discovery::unknown_members;
use oarlock_core::util::random::Random;
use oarlock_membership::Cluster;
use oarlock_transport::{PeerInfo, Refusal};

use super::World;
use super::event::{ProcessId, SimEvent};
use super::network::Link;
use crate::harness::Transmission;
use crate::sim::case::Fault;

/// Milliseconds after which a handshake that nobody answers is given up.
const HANDSHAKE_TIMEOUT: u64 = 1_000;

/// Milliseconds after a failed handshake within which a member dials again.
const REDIAL_DELAY: u64 = 500;

/// Milliseconds within which a member that cannot be dialled hears, on a connection of its own, that it should dial.
const REVERSE_DIAL_DELAY: u64 = 250;

pub(super) struct Connections {
    random: Random,
    dialled: u64,
    links: BTreeMap<Link, Connection>,
    /// A member that dials others and cannot be dialled, as behind NAT.
    pub(super) hidden: Option<u64>,
}

/// From one member to another, as the sender sees it.
struct Connection {
    /// Which process of the sender has it.
    sender: u64,
    state: State,
}

enum State {
    /// The handshake with this number is in progress, and these packets wait for its end.
    Dials(u64, Vec<Transmission>),
    /// To this process of the receiver.
    Open(u64),
    /// The last handshake failed; the next begins after this time.
    Failed(u64),
}

/// One step of a handshake, in transit.
pub(super) struct Handshake {
    /// The direction in which the connection will carry messages.
    link: Link,
    number: u64,
    dialler: ProcessId,
    step: Step,
}

enum Step {
    /// The peer that cannot dial asks for a connection.
    Ask,
    Hello(PeerInfo),
    /// Includes the process of the member that has answered.
    Welcome(PeerInfo, u64),
    Refusal(Refusal),
}

impl Handshake {
    /// The receiver of this step.
    pub(super) const fn to(&self) -> u64 {
        match self.step {
            Step::Hello(_) => self.acceptor(),
            Step::Ask | Step::Welcome(..) | Step::Refusal(_) => self.dialler.0,
        }
    }

    const fn acceptor(&self) -> u64 {
        let (from, to) = self.link;
        if self.dialler.0 == from { to } else { from }
    }

    const fn is_reverse(&self) -> bool {
        self.dialler.0 != self.link.0
    }
}

impl Connections {
    pub(super) const fn new(random: Random) -> Self {
        Self { random, dialled: 0, links: BTreeMap::new(), hidden: None }
    }

    /// Whether this process of a member is connected to a peer, as far as it knows.
    pub(super) fn is_open(&self, (id, start): ProcessId, peer: u64) -> bool {
        let connection = self.links.get(&(id, peer)).filter(|link| link.sender == start);
        connection.is_some_and(|connection| matches!(connection.state, State::Open(_)))
    }

    /// A connection ends; its sender dials again when it has something to send, or with its next tick.
    pub(super) fn close(&mut self, link: Link) {
        if matches!(self.links.get(&link), Some(Connection { state: State::Open(_), .. })) {
            self.links.remove(&link);
        }
    }

    /// Whether a member has a connection, or a handshake in progress or a moment ago.
    fn is_known(&self, (id, start): ProcessId, peer: u64, now: u64) -> bool {
        let connection = self.links.get(&(id, peer)).filter(|link| link.sender == start);
        connection.is_some_and(|known| !matches!(known.state, State::Failed(until) if until <= now))
    }
}

impl<M: StateMachine> World<'_, M> {
    /// With the fault `hidden` and at least three founders, makes one founder impossible to dial.
    pub(super) fn choose_undiallable(&mut self, founders: u64) {
        if self.faults.contains(&Fault::Hidden) && founders > 2 {
            self.connections.hidden = Some(self.connections.random.within(1..founders + 1));
        }
    }

    /// A member dials the peers that it knows, as transports do unasked.
    pub(super) fn dial_peers(&mut self, pid: ProcessId) {
        let Some(node) = self.cluster.node(pid.0) else {
            return;
        };
        let now = self.env.trace.now;
        let members = node.core.cluster().members().map(|member| member.id);
        let unconnected: Vec<_> = members
            .chain(node.process.admission.discovered.iter().copied())
            .filter(|peer| *peer != pid.0 && !self.connections.is_known(pid, *peer, now))
            .collect();
        for peer in unconnected {
            self.dial(pid, peer, None);
        }
    }

    /// The process of the receiver that a packet goes to, if its sender is connected. If not, it dials, unless it did
    /// so in vain a moment ago, and the packet waits or is lost.
    pub(super) fn connect(&mut self, packet: Transmission) -> Option<(Transmission, u64)> {
        let link = (packet.from, packet.to);
        let now = self.env.trace.now;
        let Some((_, sender)) = self.pid_of(link.0) else {
            self.lose(&packet);
            return None;
        };

        let known = self.connections.links.get_mut(&link).filter(|known| known.sender == sender);
        match known.map(|known| &mut known.state) {
            Some(State::Open(receiver)) => return Some((packet, *receiver)),
            Some(State::Dials(_, waits)) => waits.push(packet),
            Some(State::Failed(until)) if *until > now => self.lose(&packet),
            Some(State::Failed(_)) | None => self.dial((link.0, sender), link.1, Some(packet)),
        }
        None
    }

    /// A member that knows no leader asks the others for peers, as the node thread does.
    pub(super) fn search_leader(&mut self, (id, _): ProcessId) {
        let time = self.clocks.time(id, self.env.trace.now);
        let timeout = self.config.election_timeout();
        let Some(node) = self.cluster.node_mut(id) else {
            return;
        };
        let has_leader = node.core.vitals().leader != 0;
        if !node.process.admission.search.poll_due(has_leader, timeout, time) {
            return;
        }

        let own = Arc::clone(node.core.cluster());
        let answers: Vec<Cluster> = own
            .members()
            .filter(|other| self.network.is_open_both_ways(id, other.id))
            .filter(|other| self.connections.hidden != Some(other.id))
            .filter_map(|other| self.responsive(other.id))
            .map(|node| Cluster::clone(node.core.cluster()))
            .collect();
        let found = unknown_members(own.id(), &answers, |other| own.member(other).is_some());
        if let Some(node) = self.cluster.node_mut(id) {
            node.process.admission.discovered.extend(found.iter().map(|member| member.id));
        }
    }

    fn dial(&mut self, sender: ProcessId, to: u64, packet: Option<Transmission>) {
        self.connections.dialled += 1;
        let number = self.connections.dialled;
        let link = (sender.0, to);
        let state = State::Dials(number, packet.into_iter().collect());
        self.connections.links.insert(link, Connection { sender: sender.1, state });
        self.after(HANDSHAKE_TIMEOUT, SimEvent::HandshakeTimesOut(link, number));
        if self.connections.hidden != Some(to) {
            return self.say_hello(Handshake { link, number, dialler: sender, step: Step::Ask });
        }

        // The hidden member opens the connection itself, when it is asked to on a connection of its own.
        if let Some(dialler) = self.pid_of(to)
            && self.connections.is_open(dialler, sender.0)
        {
            let delay = self.connections.random.within(1..REVERSE_DIAL_DELAY);
            let ask = Handshake { link, number, dialler, step: Step::Ask };
            self.after(delay, SimEvent::HandshakeArrives(Box::new(ask)));
        }
    }

    fn say_hello(&mut self, handshake: Handshake) {
        if let Some(hello) = self.introduce(handshake.dialler.0, handshake.acceptor()) {
            self.send_handshake(Handshake { step: Step::Hello(hello), ..handshake });
        }
    }

    /// A member's hello for a peer.
    pub(super) fn introduce(&mut self, id: u64, peer: u64) -> Option<PeerInfo> {
        let node = self.cluster.node(id)?;
        Some(node.process.admission.introduce(&node.core, &node.gate, peer))
    }

    /// A step of a handshake leaves. It needs both directions, as TCP does.
    fn send_handshake(&mut self, handshake: Handshake) {
        let (from, to) = handshake.link;
        if self.network.is_open_both_ways(from, to) {
            let delay = self.connections.random.within(1..5);
            self.after(delay, SimEvent::HandshakeArrives(Box::new(handshake)));
        }
    }

    /// A step of a handshake arrives.
    pub(super) fn receive_handshake(&mut self, handshake: Handshake) {
        let acceptor = handshake.acceptor();
        let is_reverse = handshake.is_reverse();
        let Handshake { link, number, dialler, step } = handshake;
        if !matches!(step, Step::Hello(_)) && self.pid_of(dialler.0) != Some(dialler) {
            return;
        }

        match step {
            Step::Ask => self.say_hello(Handshake { link, number, dialler, step }),
            Step::Hello(peer) => {
                let Some((_, start)) = self.pid_of(acceptor) else {
                    return self.end_handshake(link, number, None); // nobody listens there
                };
                let step = match self.admit(acceptor, &peer, true) {
                    Ok(()) => {
                        let Some(welcome) = self.introduce(acceptor, dialler.0) else { return };
                        Step::Welcome(welcome, start)
                    }
                    Err(refusal) => Step::Refusal(refusal),
                };
                self.send_handshake(Handshake { link, number, dialler, step });
            }
            Step::Welcome(peer, start) => {
                let admitted = self.admit(dialler.0, &peer, false).is_ok();
                let receiver = if is_reverse { dialler.1 } else { start };
                self.end_handshake(link, number, admitted.then_some(receiver));
            }
            Step::Refusal(refusal) => {
                // A member believes only the peers that it has dialled to send to them.
                if !is_reverse {
                    self.handle_refusal(dialler.0, acceptor, &refusal);
                }
                self.end_handshake(link, number, None);
            }
        }
    }

    /// A member admits or refuses a peer that has dialled or answered it.
    pub(super) fn admit(
        &mut self,
        id: u64,
        peer: &PeerInfo,
        is_acceptor: bool,
    ) -> Result<(), Refusal> {
        let Some(pid) = self.pid_of(id) else { return Err(Refusal::Stopping) };
        let mut peer = peer.clone();
        peer.is_anonymous = is_acceptor;
        let peer = &peer;

        let verdict = self.act(pid, |node, _| {
            let admission = &mut node.process.admission;
            let identified = if is_acceptor {
                admission.identity.check_dialler(peer.cluster, peer.id, id)
            } else {
                admission.identity.check_acceptor(peer.cluster, peer.id, peer.id)
            };
            Ok(identified.and_then(|()| admission.admit(&mut node.core, &mut node.gate, peer)))
        });

        let verdict = verdict.unwrap_or(Err(Refusal::Stopping));
        if let Err(refusal) = &verdict {
            self.env.trace.log(id, || format!("refuses {}: {refusal}", peer.id));
            self.check_refusal(id, peer, refusal);
        }
        verdict
    }

    /// Checks that a refusal has a valid reason.
    fn check_refusal(&mut self, id: u64, peer: &PeerInfo, refusal: &Refusal) {
        let holds = match refusal {
            Refusal::Removed => self.cluster.witness.was_removed(peer.id),
            Refusal::WrongCluster { ours, theirs } => ours != theirs && self.outcome.rescues > 0,
            Refusal::Rejected { .. } => {
                self.has_lost(peer.id) || self.has_lost(id) || self.is_outdated(id, peer)
            }
            Refusal::NoSecret => {
                self.expose_if_locked_out(peer.id);
                peer.is_anonymous
            }
            Refusal::Stopping => true,
            _ => false,
        };
        if !holds {
            let what = format!("{id} refuses {} for no reason: {refusal} (M1)", peer.id);
            self.cluster.witness.violation(what);
        }
    }

    /// A member that cannot be dialled, and has restarted between the upgrade and its own copy of the secret, stays out
    /// (M27). The operator does what its warning says, and makes it reachable.
    fn expose_if_locked_out(&mut self, id: u64) {
        let node = self.cluster.node(id).filter(|_| self.connections.hidden == Some(id));
        if node.is_some_and(|node| node.core.secret().shown(None).is_none()) {
            self.env.trace.log(id, || "is made reachable, since it lacks the secret".into());
            self.connections.hidden = None;
        }
    }

    fn handle_refusal(&mut self, id: u64, by: u64, refusal: &Refusal) {
        let Some(node) = self.cluster.node(id) else {
            return;
        };
        if handshake::must_stop(refusal, by, &node.core, &self.config) {
            self.env.trace.log(id, || format!("ends, because {by} says that it was removed"));
            if let Some(member) = self.cluster.members.get_mut(&id) {
                member.kill();
                member.host.is_retired = true;
            }
        }
    }

    /// A handshake has ended or timed out. The packets that waited for it are sent or lost.
    pub(super) fn end_handshake(&mut self, link: Link, number: u64, receiver: Option<u64>) {
        let until =
            self.env.trace.now + self.connections.random.within(REDIAL_DELAY / 10..REDIAL_DELAY);
        let Some(connection) = self.connections.links.get_mut(&link) else { return };
        let State::Dials(current, waits) = &mut connection.state else { return };
        if *current != number {
            return;
        }

        let waits = std::mem::take(waits);
        connection.state = receiver.map_or(State::Failed(until), State::Open);
        for packet in waits {
            match receiver {
                Some(receiver) => self.carry(packet, receiver),
                None => self.lose(&packet),
            }
        }
    }
}
