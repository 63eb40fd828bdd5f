//! The handler for the transport.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use oarlock_admission::Fitness;
use oarlock_core::driver::{Acknowledged, handshake};
use oarlock_core::util::hex::Hex;
use oarlock_membership::Cluster;
use oarlock_transport::{FrameFault, Handler, Lane, PeerInfo, Refusal};
use oarlock_wire::{self as wire, Hello, Inbound};
use parking_lot::{Mutex, RwLock};

use crate::driver::inbox::Caller;
use crate::driver::inbox::input::{Control, Data};
use crate::driver::snapshots;
use crate::driver::state::{NodeState, Published};
use crate::log;

/// The limit of remembered handshakes. Members are few, but any process can dial and claim any id.
const MAX_HANDSHAKES: usize = 4096;

const NO_HANDSHAKE: &str = "the transport delivers for a peer that was not admitted: give the result of the peer's \
    `Handler::hello` to `Handler::admit` first, and deliver nothing if that fails";

#[derive(Clone, Copy, PartialEq)]
enum Handshake {
    Admitted,
    Refused,
}

/// The transport's [`Handler`]. Called on the transport's threads; only receiving a snapshot blocks.
pub(crate) struct PeerHandler {
    shared: Arc<NodeState>,
    /// The result of each peer's last handshake. Only admitted peers are heard (M1).
    handshakes: RwLock<BTreeMap<u64, Handshake>>,
    /// Locked while a snapshot is received, so that only one is received at a time.
    receiving: Mutex<()>,
    /// The URLs of peers that connected while the transport was being started, and are no known members.
    unlisted: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl PeerHandler {
    pub(crate) fn new(shared: Arc<NodeState>) -> Self {
        Self {
            shared,
            handshakes: RwLock::default(),
            receiving: Mutex::new(()),
            unlisted: Mutex::default(),
        }
    }

    /// Adds the unlisted peers to the transport, once the transport is set. A member that is behind must be able to
    /// answer a leader whose addition it has not applied yet.
    pub(crate) fn add_unlisted(&self) {
        let Some(transport) = self.shared.transport.get() else { return };
        let unlisted = std::mem::take(&mut *self.unlisted.lock());
        for (id, urls) in unlisted {
            if let Err(error) = transport.add_unlisted_peer(id, &urls) {
                log::debug!(
                    "member {} cannot be answered by the URLs that it names: {error}",
                    Hex(id)
                );
            }
        }
    }

    /// Whether a peer may connect to this node.
    fn check_peer(&self, peer: &PeerInfo) -> Result<Hello, Refusal> {
        let (cluster, known) = self.known_peer(peer.id);
        let hello = handshake::check_hello(peer, known)?;
        handshake::check_max_learners(&hello, &cluster)?;

        let is_member = cluster.member(peer.id).is_some();
        if !is_member && !peer.urls.is_empty() {
            self.unlisted.lock().insert(peer.id, peer.urls.clone());
            self.add_unlisted();
        }
        handshake::check_levels(peer, hello.levels(), is_member, &mut self.shared.gate.lock())?;

        // During its replay, this member knows few of its own peers.
        let is_unlisted = !is_member
            && self.shared.read(|published| !published.directory_ids.contains_key(&peer.id));
        if is_unlisted && hello.is_settled && hello.history == known.history.settled() {
            self.shared.note_unlisted_fellow();
        }

        self.shared.links.record_directory_id(peer.id, hello.directory_id);
        self.compare_logs(peer.id, &hello);
        Ok(hello)
    }

    /// The members, and what this node knows of a peer, for comparison with its hello.
    fn known_peer(&self, peer: u64) -> (Arc<Cluster>, handshake::KnownPeer) {
        let shared = &self.shared;
        let levels = shared.gate.lock().level_upgrades().in_log();
        let admitted_start = shared.links.last_admitted(peer).start_nonce;

        shared.read(|published| {
            let acknowledged = published.matched.get(&peer).map(|index| Acknowledged {
                term: published.matched_term,
                index: *index,
                commit: published.vitals.commit,
            });
            let known = handshake::KnownPeer {
                is_removed: published.removed.contains(&peer),
                history: published.history,
                directory_id: published.directory_ids.get(&peer).copied(),
                acknowledged,
                floor: shared.config.floor(),
                levels,
                secret: published.secret,
                admitted_start,
            };
            (Arc::clone(&published.cluster), known)
        })
    }

    /// Lets a sole voter find out from a peer without its secret whether its own data is an old copy.
    fn heed_outsider(&self, peer: &PeerInfo) {
        let shared = &self.shared;
        if shared.read(|own| handshake::heeds_outsiders(shared.id, &own.cluster, &own.vitals))
            && let Ok(hello) = Hello::decode(peer.hello.clone())
        {
            self.compare_logs(peer.id, &hello);
            let _ = shared.check_membership(Some((peer, shared.id))); // the next handshake tries again
        }
    }

    /// Decodes a message for the node thread. Handles other messages itself.
    #[deny(clippy::wildcard_enum_match_arm)]
    #[inline(always)] // saves copies of the message
    fn decode(
        &self,
        from: u64,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<Option<Data>, FrameFault> {
        let inbound = wire::decode(head, payloads)
            .map_err(|error| FrameFault::Undecodable { reason: error.to_string() })?;
        Ok(Some(match inbound {
            Inbound::Question(question) => {
                self.shared.question_arrived(from, question);
                return Ok(None);
            }
            Inbound::Answer(answer) => {
                self.shared.question_answered(from, answer);
                return Ok(None);
            }
            Inbound::Raft(message) => Data::Message { from, message: *message },
            Inbound::Forward(forward) => Data::Forward { from, forward },
            Inbound::ForwardReply(reply) => Data::ForwardReply { from, reply },
            other => {
                return Err(FrameFault::Undecodable { reason: format!("unexpected {other:?}") });
            }
        }))
    }

    fn receive_all(
        &self,
        from: u64,
        messages: Vec<(Bytes, Vec<Bytes>)>,
        caller: Caller,
    ) -> Vec<FrameFault> {
        if let Err(fault) = self.check_admitted(from) {
            return vec![fault; messages.len()];
        }

        let mut decoded = Vec::with_capacity(messages.len());
        let mut faults = Vec::new();
        for (head, payloads) in messages {
            match self.decode(from, head, payloads) {
                Ok(data) => decoded.extend(data),
                Err(fault) => faults.push(fault),
            }
        }
        self.pass_on(decoded, caller);
        faults
    }

    fn pass_on(&self, messages: impl IntoIterator<Item = Data>, caller: Caller) {
        let dropped = self.shared.inbox.with_caller_runs(caller, |inbox| inbox.messages(messages));
        if dropped > 0 {
            self.shared.counters.messages_shed.add(dropped); // as if the network had lost them
        }
    }

    fn note_admitted(&self, peer: u64) {
        let mut handshakes = self.handshakes.write();
        if handshakes.len() >= MAX_HANDSHAKES {
            handshakes.retain(|id, _| self.is_member(*id));
        }
        handshakes.insert(peer, Handshake::Admitted);
    }

    /// Ends the admission of a refused peer, unless it is connected: the refused process then only has the same id.
    fn note_refused(&self, peer: u64) {
        let transport = self.shared.transport.get();
        if transport.and_then(|transport| transport.active_since(peer)).is_none() {
            self.handshakes.write().entry(peer).and_modify(|last| *last = Handshake::Refused);
        }
    }

    /// Refuses what arrives without a handshake, because a member that has lost its disk could vote again (M1).
    fn check_admitted(&self, peer: u64) -> Result<(), FrameFault> {
        match self.handshakes.read().get(&peer) {
            Some(Handshake::Admitted) => return Ok(()),
            // A lane that was admitted before may still deliver, which is no fault of the transport.
            Some(Handshake::Refused) => {
                return Err(FrameFault::Impossible {
                    reason: "the peer was not admitted again".into(),
                });
            }
            None => {}
        }

        let was_reported = self.shared.handshake_skipped.swap(true, Ordering::Relaxed);
        if !was_reported {
            log::error!(id:% = Hex(self.shared.id); "the messages of member {} are refused: {NO_HANDSHAKE}", Hex(peer));
        }
        Err(FrameFault::Impossible { reason: NO_HANDSHAKE.into() })
    }

    /// Asks the node to compare the peer's log with its own, and to check that it still has every entry that it
    /// acknowledged to this peer. Only the node thread can tell, because the published values may be outdated.
    /// Without a settled history id, it needs every hello, to know which peers know its directory (M19).
    fn compare_logs(&self, peer: u64, hello: &Hello) {
        let is_needed = |own: &Published| {
            own.summary.is_some() || !own.history.is_settled || hello.acknowledged > own.durable
        };
        if self.shared.read(is_needed) {
            self.shared.inbox.control(Control::Hello { peer, hello: Box::new(hello.clone()) });
        }
    }
}

impl Handler for PeerHandler {
    fn hello(&self, peer: u64) -> Bytes {
        let shared = &self.shared;
        let levels = shared.gate.lock().own();
        let echo = shared.links.last_admitted(peer).secret;
        shared.read(|published| {
            let acknowledged = shared.acknowledged_by_writer.load(Ordering::SeqCst);
            let own = handshake::LocalNode {
                id: shared.id,
                directory_id: shared.directory_id,
                start_nonce: shared.start_nonce,
                vitals: published.vitals,
                history: published.history,
                summary: published.summary.as_deref(),
                durable: published.durable.max(acknowledged),
                cluster: &published.cluster,
                matched: &published.matched,
                matched_term: published.matched_term,
                directory_ids: &published.directory_ids,
                secret: published.secret.shown(echo),
            };
            own.hello(peer, levels)
        })
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        if self.shared.founding_delay.is_listening() {
            self.shared.refuse_bootstrap(peer, self.shared.id);
            return Err(Refusal::Busy);
        }

        let checked = self.check_peer(peer);
        match &checked {
            Ok(hello) => {
                self.shared.link_admitted(peer.id, peer.max_frame, hello);
                self.note_admitted(peer.id);
            }
            // Anybody may have sent this, so it changes nothing about the member whose id it names.
            Err(Refusal::NoSecret) => {
                self.heed_outsider(peer);
                return Err(Refusal::NoSecret);
            }
            Err(refusal) => {
                self.shared.link_refused(peer.id, false, refusal);
                self.note_refused(peer.id);
            }
        }

        let is_alone = self.shared.cluster().members().all(|member| member.id == self.shared.id);
        if is_alone || matches!(checked, Err(Refusal::Rejected { .. })) {
            let unlisted = is_alone.then_some((peer, self.shared.id));
            let _ = self.shared.check_membership(unlisted); // the next handshake tries again
        }
        checked.map(drop)
    }

    fn is_member(&self, peer: u64) -> bool {
        // The addition of the leader may follow the large entry that this member still lacks (C10).
        self.shared.read(|own| own.vitals.leader == peer || own.cluster.member(peer).is_some())
    }

    fn receive(
        &self,
        from: u64,
        _lane: Lane,
        head: Bytes,
        payloads: Vec<Bytes>,
    ) -> Result<(), FrameFault> {
        self.check_admitted(from)?;
        self.pass_on(self.decode(from, head, payloads)?, Caller::User);
        Ok(())
    }

    fn receive_many(
        &self,
        from: u64,
        _lane: Lane,
        messages: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        self.receive_all(from, messages, Caller::User)
    }

    fn receive_on_reader(
        &self,
        from: u64,
        _lane: Lane,
        messages: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        self.receive_all(from, messages, Caller::Own)
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
        self.check_admitted(from)
            .map_err(|fault| Refusal::Protocol { reason: fault.to_string() })?;
        let message = wire::decode_snapshot(head)
            .map_err(|error| Refusal::Protocol { reason: error.to_string() })?;
        let Some(_one) = self.receiving.try_lock() else { return Err(Refusal::Busy) };
        snapshots::receive(&self.shared, from, message, len, content)
    }

    fn unreachable(&self, peer: u64) {
        let _ = self.shared.inbox.data(Data::Unreachable(peer)); // will be reported again
    }

    fn refused(&self, peer: u64, refusal: &Refusal) {
        self.shared.link_refused(peer, true, refusal);
        // A member that was rescued has another cluster id, or another history (M14).
        if matches!(refusal, Refusal::Rejected { .. } | Refusal::WrongCluster { .. }) {
            let _ = self.shared.check_membership(None); // the next refusal tries again
        }
        let _ = self.shared.inbox.data(Data::Refused { peer, refusal: refusal.clone() }); // will be reported again
    }

    fn misdirected(&self, peer: &PeerInfo, member: u64) {
        if self.shared.founding_delay.is_listening() {
            return self.shared.refuse_bootstrap(peer, member);
        }

        // The peer may be looking for this member's successor (M20), or for this founder under earlier ids (M9).
        let cluster = self.shared.cluster();
        let is_sole_voter = cluster.voters().all(|voter| voter.id == self.shared.id);
        let is_concerned =
            peer.cluster == cluster.id() || self.shared.may_have_bootstrapped(peer.cluster, member);
        if is_concerned && is_sole_voter {
            let _ = self.shared.check_membership(Some((peer, member))); // the next handshake tries again
        }
    }

    fn members(&self) -> Option<Bytes> {
        let cluster = self.shared.read(Published::report);
        let has_begun = cluster.members().len() > 0 && !self.shared.founding_delay.is_listening();
        has_begun.then(|| cluster.encode().into())
    }

    fn query(&self, kind: &str, payload: Bytes) -> Option<Bytes> {
        if kind == oarlock_transport::QUERY_MEMBERS {
            return self.members();
        }
        if kind == Fitness::QUERY {
            return Some(Fitness::answer(&self.shared.vitals()));
        }
        self.shared.queries.get().and_then(|queries| queries(kind, payload))
    }
}

#[cfg(test)]
mod tests;
