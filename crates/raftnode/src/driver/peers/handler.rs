//! The handler for the transport, and the transport's list of peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use oarlock_admission::Fitness;
use oarlock_core::Vitals;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::{Acknowledged, handshake};
use oarlock_core::util::hex::Hex;
use oarlock_membership::{Cluster, Member};
use oarlock_transport::{FrameFault, Handler, Lane, PeerInfo, Refusal, Transport};
use oarlock_wire::{self as wire, Abilities, HelloExtension, Inbound, LogSummary};
use parking_lot::Mutex;

use super::readiness;
use crate::driver::inbox::input::{Control, Data};
use crate::driver::snapshots;
use crate::driver::state::url_overrides::UrlOverrides;
use crate::driver::state::{NodeState, Published};
use crate::log;

/// Answers queries of kinds that the node does not know; see [`NodeBuilder::queries`](crate::NodeBuilder::queries).
pub(crate) type Queries = Arc<dyn Fn(&str, Bytes) -> Option<Bytes> + Send + Sync>;

/// The transport's [`Handler`]. Called on the transport's threads; only receiving a snapshot blocks.
pub(crate) struct PeerHandler {
    shared: Arc<NodeState>,
    queries: Option<Queries>,
    /// Locked while a snapshot is received, so that only one is received at a time.
    receiving: Mutex<()>,
    /// The URLs of peers that connected while the transport was being started, and are no known members.
    unlisted: Mutex<BTreeMap<u64, Vec<String>>>,
}

impl PeerHandler {
    pub(crate) fn new(shared: Arc<NodeState>, queries: Option<Queries>) -> Self {
        Self { shared, queries, receiving: Mutex::new(()), unlisted: Mutex::default() }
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
    fn check_peer(&self, peer: &PeerInfo) -> Result<HelloExtension, Refusal> {
        let (cluster, known) = self
            .shared
            .read(|published| (Arc::clone(&published.cluster), known_peer(published, peer.id)));
        let (hello, extension) =
            handshake::check_hello(&peer.hello, known, |extension: &HelloExtension| {
                self.may_have_grown(peer, extension.start_nonce)
            })?;
        handshake::check_max_learners(&extension, &cluster)?;

        let is_member = cluster.member(peer.id).is_some();
        if !is_member && !peer.urls.is_empty() {
            self.unlisted.lock().insert(peer.id, peer.urls.clone());
            self.add_unlisted();
        }
        handshake::check_levels(peer, is_member, &mut self.shared.gate.lock())?;

        // During its replay, this member knows few of its own peers.
        let is_unlisted =
            !is_member && self.shared.read(|published| !published.births.contains_key(&peer.id));
        if is_unlisted && extension.is_settled && extension.history == known.history.settled() {
            self.shared.note_unlisted_fellow();
        }

        let abilities = Abilities::of(peer.hello.clone()).unwrap_or_default(); // it was decoded above
        self.shared.links.record_abilities(peer, abilities);
        self.shared.links.record_birth(peer.id, hello.birth);
        self.compare_logs(peer, hello.term, extension);
        Ok(extension)
    }

    /// Whether this start of the peer was admitted before, and so may have acknowledged more entries since it sent its
    /// hello.
    fn may_have_grown(&self, peer: &PeerInfo, start_nonce: u64) -> bool {
        // A member that reads only library level 0 sends no start nonce. For such a member, a connection in use
        // counts, even if it may be of an earlier start.
        if start_nonce == 0 {
            let transport = self.shared.transport.get();
            return transport.is_some_and(|transport| transport.active_since(peer.id).is_some());
        }
        self.shared.is_admitted(peer.id, start_nonce)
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

    fn pass_on(&self, messages: impl IntoIterator<Item = Data>) {
        self.check_handshake();
        let dropped = self.shared.inbox.with_caller_runs(|inbox| inbox.messages(messages));
        if dropped > 0 {
            self.shared.counters.messages_shed.add(dropped); // as if the network had lost them
        }
    }

    /// Reports a transport that delivers messages before any handshake (M1). The messages are still accepted, for
    /// compatibility with such transports.
    fn check_handshake(&self) {
        let shared = &self.shared;
        if shared.handshake_seen.load(Ordering::Acquire) {
            return;
        }

        let was_reported = shared.handshake_skipped.swap(true, Ordering::Relaxed);
        if !was_reported {
            log::error!(
                id:% = Hex(shared.id);
                "the transport delivers messages without a handshake, so a member that lost its disk would not be \
                 refused, and acknowledged writes could be lost: give the result of the peer's `Handler::hello` to \
                 `Handler::admit` first, as the documentation of `Transport` says"
            );
        }
    }

    /// Asks the node to compare the peer's log with its own, and to check that it still has every entry that it
    /// acknowledged to this peer. Only the node thread can tell, because the published values may be outdated.
    /// Without a settled history id, it needs every hello, to know which peers know its directory (M19).
    fn compare_logs(&self, peer: &PeerInfo, term: u64, hello: HelloExtension) {
        let is_needed = |own: &Published| {
            own.summary.is_some() || !own.history.is_settled || hello.acknowledged > own.durable
        };
        if self.shared.read(is_needed) {
            let hello = Box::new(hello);
            let summary = LogSummary::of(&peer.hello).map(Box::new);
            self.shared.inbox.control(Control::Hello { peer: peer.id, term, hello, summary });
        }
    }
}

/// What this node knows of a peer, for comparison with its hello.
fn known_peer(published: &Published, peer: u64) -> handshake::KnownPeer {
    let acknowledged = published.matched.get(&peer).map(|index| Acknowledged {
        term: published.matched_term,
        index: *index,
        commit: published.vitals.commit,
    });
    handshake::KnownPeer {
        is_removed: published.removed.contains(&peer),
        history: published.history,
        birth: published.births.get(&peer).copied(),
        acknowledged,
    }
}

impl Handler for PeerHandler {
    fn hello(&self, peer: u64) -> Bytes {
        let shared = &self.shared;
        let levels = shared.gate.lock().own();
        shared.read(|published| {
            let acknowledged = shared.acknowledged_by_writer.load(Ordering::SeqCst);
            let own = handshake::LocalNode {
                id: shared.id,
                birth: shared.birth,
                start_nonce: shared.start_nonce,
                vitals: published.vitals,
                history: published.history,
                summary: published.summary.as_deref(),
                durable: published.durable.max(acknowledged),
                cluster: &published.cluster,
                matched: &published.matched,
                matched_term: published.matched_term,
                births: &published.births,
            };
            own.hello(peer, levels)
        })
    }

    fn admit(&self, peer: &PeerInfo) -> Result<(), Refusal> {
        self.shared.handshake_seen.fetch_or(!peer.hello.is_empty(), Ordering::Release);

        let checked = self.check_peer(peer);
        match &checked {
            Ok(extension) => {
                self.shared.link_admitted(peer.id, peer.max_frame, extension.start_nonce);
            }
            Err(refusal) => self.shared.link_refused(peer.id, false, refusal),
        }

        let is_alone = self.shared.cluster().members().all(|member| member.id == self.shared.id);
        if is_alone || matches!(checked, Err(Refusal::Rejected { .. })) {
            let _ = self.shared.check_membership(is_alone.then_some(peer)); // the next handshake tries again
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
        self.pass_on(self.decode(from, head, payloads)?);
        Ok(())
    }

    fn receive_many(
        &self,
        from: u64,
        _lane: Lane,
        messages: Vec<(Bytes, Vec<Bytes>)>,
    ) -> Vec<FrameFault> {
        let mut decoded = Vec::with_capacity(messages.len());
        let mut faults = Vec::new();
        for (head, payloads) in messages {
            match self.decode(from, head, payloads) {
                Ok(data) => decoded.extend(data),
                Err(fault) => faults.push(fault),
            }
        }
        self.pass_on(decoded);
        faults
    }

    fn receive_snapshot(
        &self,
        from: u64,
        head: Bytes,
        len: u64,
        content: &mut dyn Read,
    ) -> Result<(), Refusal> {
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

    fn misdirected(&self, peer: &PeerInfo, _member: u64) {
        // The peer may be looking for this member's successor (M20).
        let cluster = self.shared.cluster();
        let is_sole_voter = cluster.voters().all(|voter| voter.id == self.shared.id);
        if peer.cluster == cluster.id() && is_sole_voter {
            let _ = self.shared.check_membership(Some(peer)); // the next handshake tries again
        }
    }

    fn members(&self) -> Option<Bytes> {
        let cluster = self.shared.read(Published::report);
        (cluster.members().len() > 0).then(|| cluster.encode().into())
    }

    fn query(&self, kind: &str, payload: Bytes) -> Option<Bytes> {
        if kind == oarlock_transport::QUERY_MEMBERS {
            return self.members();
        }
        if kind == Fitness::QUERY {
            return Some(Fitness::answer(&self.shared.vitals()));
        }
        if kind == readiness::QUERY {
            return self.shared.read(|published| readiness::answer(published, &payload));
        }
        self.queries.as_ref().and_then(|queries| queries(kind, payload))
    }
}

/// The peers that were added to the transport, with their URLs.
#[derive(Debug, Default)]
pub(crate) struct TransportPeers {
    peers: BTreeMap<u64, Vec<String>>,
    /// This member's own URLs, as last applied.
    own_urls: Vec<String>,
    url_overrides: UrlOverrides,
    replay: Option<Replay>,
}

/// The time in which the applied members may be older than those known at the start. Their URLs are not dialled, since
/// another cluster may be there by now, or the original of a cloned one (M8).
#[derive(Debug, Default)]
struct Replay {
    /// The last applied record of each member, also of an outgoing voter, which the cluster no longer lists.
    deferred: BTreeMap<u64, Member>,
    /// The deferred members that have sent a message.
    senders: BTreeSet<u64>,
    /// The highest commit index that a peer has sent, if this member has started empty. Its first snapshot or batch
    /// may hold its addition, and still be older than its contacts.
    peers_commit: Option<u64>,
    /// The commit index at the time when this member's own addition was applied.
    end: Option<u64>,
}

impl TransportPeers {
    pub(crate) fn new(url_overrides: UrlOverrides) -> Self {
        Self { url_overrides, ..Self::default() }
    }

    pub(crate) fn ids(&self) -> impl Iterator<Item = u64> + '_ {
        self.peers.keys().copied()
    }

    pub(crate) fn contains(&self, id: u64) -> bool {
        self.peers.contains_key(&id)
            || self.replay.as_ref().is_some_and(|replay| replay.deferred.contains_key(&id))
    }

    /// The URLs at which a peer is dialled.
    pub(crate) fn urls(&self, id: u64) -> Option<&[String]> {
        self.peers.get(&id).map(Vec::as_slice)
    }

    pub(crate) const fn is_replaying(&self) -> bool {
        self.replay.is_some()
    }

    /// Adds the latest members that are known at the start, and defers those that the log is about to list.
    pub(crate) fn begin_replay(&mut self, transport: &dyn Transport, recovered: &Recovered) {
        self.add(recovered.id, transport, recovered.latest_members().into_iter());
        let deferred = recovered.contacts.iter().map(|member| (member.id, member.clone()));
        let peers_commit = (recovered.hard_state.commit == 0).then_some(0);
        self.replay =
            Some(Replay { deferred: deferred.collect(), peers_commit, ..Replay::default() });
    }

    /// Notes that a peer has sent a Raft message with this commit index, and needs an answer even during the replay.
    pub(crate) fn note_sender(&mut self, id: u64, commit: u64) {
        let Some(replay) = &mut self.replay else { return };
        replay.peers_commit = replay.peers_commit.map(|known| known.max(commit));
        if replay.deferred.contains_key(&id) {
            replay.senders.insert(id);
        }
    }

    /// Adds the deferred members if the replay, which has led to `cluster` so far, has ended.
    pub(crate) fn track_replay(
        &mut self,
        own: u64,
        transport: &dyn Transport,
        cluster: &Cluster,
        vitals: &Vitals,
    ) {
        let Some(mut replay) = self.replay.take() else { return };
        if cluster.has_listed(own) {
            replay.end.get_or_insert(vitals.commit.max(replay.peers_commit.unwrap_or(0)));
        }

        if replay.end.is_some_and(|end| vitals.applied >= end) {
            return self.add(own, transport, replay.deferred.values().cloned());
        }

        // A joiner's contacts may lack the member that leads, or that needs its vote.
        if vitals.applied >= vitals.commit {
            replay.senders.retain(|id| !self.peers.contains_key(id));
            let senders = std::mem::take(&mut replay.senders);
            let members = senders.iter().filter_map(|id| replay.deferred.get(id)).cloned();
            self.add(own, transport, members);
        }
        self.replay = Some(replay);
    }

    /// Adds these members to the transport, or updates their URLs. Skips a member that has this member's own URLs: this
    /// one has replaced it, and the log before the replacement still lists it.
    pub(crate) fn add(
        &mut self,
        own: u64,
        transport: &dyn Transport,
        members: impl Iterator<Item = Member> + Clone,
    ) {
        if let Some(listed) = members.clone().find(|member| member.id == own) {
            self.own_urls = listed.peer_urls;
        }

        for member in members.filter(|member| member.id != own && !member.peer_urls.is_empty()) {
            let urls = self.url_overrides.urls_to_dial(&member);
            let is_replaced = urls.iter().all(|url| self.own_urls.contains(url));
            if is_replaced || self.peers.get(&member.id) == Some(&urls) {
                continue;
            }

            match transport.add_peer(member.id, &urls) {
                Ok(()) => {
                    self.peers.insert(member.id, urls);
                }
                Err(error) => {
                    let peer = Hex(member.id);
                    log::warn!(
                        "member {peer} cannot be reached: {error}; correct its peer URLs, or remove it"
                    );
                }
            }
        }
    }

    /// Closes the connections with a peer, so that it has to pass a handshake again.
    pub(crate) fn reconnect(&self, transport: &dyn Transport, id: u64) {
        transport.remove_peer(id);
        if let Some(urls) = self.peers.get(&id) {
            let _ = transport.add_peer(id, urls); // it has accepted these URLs before
        }
    }

    /// Adds the members to the transport, or defers them during the replay, and removes the removed ones.
    pub(crate) fn follow(
        &mut self,
        own: u64,
        transport: &dyn Transport,
        cluster: &Cluster,
        removed: &BTreeSet<u64>,
    ) {
        let members = cluster.members().cloned();
        match &mut self.replay {
            Some(replay) => replay.deferred.extend(members.map(|member| (member.id, member))),
            None => self.add(own, transport, members),
        }

        for id in removed {
            let was_deferred =
                self.replay.as_mut().is_some_and(|replay| replay.deferred.remove(id).is_some());
            let was_added = self.peers.remove(id).is_some();
            if was_added || was_deferred {
                transport.remove_peer(*id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_core::bootstrap::{Boot, boot};
    use oarlock_core::{Config, NoObserver, Role};
    use oarlock_logstore::{MemSnapshots, MemStore};
    use oarlock_membership::{Change, Levels};
    use oarlock_transport::{Identity, MemNetwork};
    use oarlock_wire::Hello;
    use oarlock_wire::levels::{Gate, Rises};

    use super::*;
    use crate::driver::state::NodeOptions;

    /// The handler of a leader of three.
    fn handler() -> (PeerHandler, u64) {
        let list = [("a", ["http://h1:1"]), ("b", ["http://h2:1"]), ("c", ["http://h3:1"])];
        let cluster = Cluster::from_initial("t", &list).expect("valid");
        let [id, peer] = ["a", "b"].map(|name| cluster.member_by_name(name).expect("listed").id);
        let (mut log, snapshots) = (MemStore::new(), MemSnapshots::new());
        let recovered = boot(&mut log, &snapshots, &Boot::New { id, cluster }).expect("it boots");
        let (snapshots, observer) = (Arc::new(snapshots), Arc::new(NoObserver));
        let gate = Gate::new(Levels::ZERO, Rises::default());
        let options = NodeOptions::default();
        let shared =
            NodeState::new(Config::new(), &recovered, snapshots, observer, gate, options, None)
                .expect("no directory is marked");
        (PeerHandler::new(Arc::new(shared), None), peer)
    }

    #[test]
    fn a_member_that_was_replaced_at_the_same_url_is_not_dialled() {
        let list = [("a", ["http://h1:1"]), ("b", ["http://h2:1"]), ("c", ["http://h3:1"])];
        let mut cluster = Cluster::from_initial("t", &list).expect("valid");
        let [a, b, c] =
            ["a", "b", "c"].map(|name| cluster.member_by_name(name).expect("listed").id);
        let transport = MemNetwork::new(1).endpoint(Identity::new(1, 7));
        let mut known = TransportPeers::default();
        let own = Member { id: 7, peer_urls: vec!["http://h2:1".into()], ..Member::default() };
        known.add(7, &transport, cluster.members().cloned().chain([own]));
        cluster.apply(&Change::Remove(c)).expect("it is there");
        known.follow(7, &transport, &cluster, &BTreeSet::from([c]));
        assert_eq!(known.ids().collect::<Vec<_>>(), [a], "{b:x} was replaced, {c:x} removed");
    }

    #[test]
    fn a_member_that_has_moved_is_dialled_at_its_new_urls_first_and_at_those_of_the_log() {
        let mut cluster = Cluster::from_initial("t", &[("a", ["http://old:1"])]).expect("valid");
        let a = cluster.member_by_name("a").expect("listed").id;
        let transport = MemNetwork::new(1).endpoint(Identity::new(1, 7));
        let mut known =
            TransportPeers::new(UrlOverrides(Arc::new(|_| vec!["http://new:1".into()])));
        for (listed, dialled) in [
            ("http://old:1", "http://new:1,http://old:1"),
            ("http://new:1", "http://new:1"),
            ("http://later:1", "http://new:1,http://later:1"),
        ] {
            cluster.update_peer_urls(a, &[listed.into()]).expect("a member");
            known.follow(1, &transport, &cluster, &BTreeSet::new());
            assert_eq!(known.peers[&a].join(","), dialled, "M8");
        }
    }

    #[test]
    fn a_joiner_dials_a_member_that_its_contacts_lack_only_if_it_cannot_go_on_otherwise() {
        let cluster = |members: &[(u64, &str)]| {
            let mut cluster = Cluster::new(1);
            for (id, url) in members {
                cluster.apply(&Change::AddVoter(Member::new(*id, [*url]))).expect("a new member");
            }
            cluster
        };

        let join =
            Boot::Join { id: 7, cluster: cluster(&[(1, "http://new:1"), (7, "http://own:1")]) };
        let recovered = boot(&mut MemStore::new(), &MemSnapshots::new(), &join).expect("it boots");
        let transport = MemNetwork::new(1).endpoint(Identity::new(7, 1));
        let mut known = TransportPeers::default();
        known.begin_replay(&transport, &recovered);

        let mut dialled = |members: &[(u64, &str)], sender, applied, commit| {
            let mut vitals = Vitals::default();
            (vitals.applied, vitals.commit) = (applied, commit);
            known.follow(7, &transport, &cluster(members), &BTreeSet::new());
            known.note_sender(sender, commit.max(6));
            known.track_replay(7, &transport, &cluster(members), &vitals);
            known.peers.values().flatten().cloned().collect::<Vec<_>>()
        };

        let early = [(1, "http://old:1"), (2, "http://other:1"), (3, "http://removed:1")];
        assert_eq!(dialled(&early, 0, 2, 2), ["http://new:1"], "M8: it knows no leader");
        assert_eq!(dialled(&early, 1, 2, 2), ["http://new:1"], "M8");
        assert_eq!(dialled(&early, 2, 2, 3), ["http://new:1"], "M8");
        assert_eq!(dialled(&early, 2, 3, 3), ["http://new:1", "http://other:1"]);

        let late = [(1, "http://later:1"), (7, "http://own:1")];
        assert_eq!(dialled(&late, 1, 4, 4)[0], "http://new:1", "M8: the leader has committed more");
        assert_eq!(dialled(&late, 1, 4, 6)[0], "http://new:1", "M8");
        assert_eq!(dialled(&late, 1, 6, 9)[0], "http://later:1", "the replay ends under load too");
    }

    /// The questions and answers of members at library level 0, byte for byte.
    #[test]
    fn a_leader_says_whether_a_learner_has_caught_up() {
        let (handler, peer) = handler();
        let ask =
            |id: u64| handler.query("oarlock.learner-readiness", id.to_le_bytes().to_vec().into());
        assert_eq!(ask(peer).as_deref(), Some(&[4][..]), "it does not lead");
        handler.shared.publish(|published| {
            (published.vitals.role, published.durable) = (Role::Leader, 100);
            published.matched = [(peer, 89)].into();
        });
        assert_eq!(ask(peer).as_deref(), Some(&[2][..]));
        handler.shared.publish(|published| published.matched = [(peer, 90)].into());
        assert_eq!(ask(peer).as_deref(), Some(&[1][..]));
        assert_eq!(ask(7).as_deref(), Some(&[3][..]), "nobody of that id");
        assert_eq!(handler.query("oarlock.learner-readiness", Bytes::from_static(b"no id")), None);
    }

    /// Field 20 of a hello, byte for byte.
    #[test]
    fn a_hello_with_another_limit_of_learners_is_refused_by_name() {
        let (handler, peer) = handler();
        let greet = |hello: &'static [u8]| {
            let mut info = PeerInfo::new(peer, 1);
            info.hello = hello.into();
            handler.admit(&info)
        };
        let four_learners = b"\xa0\x01\x04";
        let one_learner = b"\xa0\x01\x01";

        let refused = greet(four_learners).expect_err("L12").to_string();
        assert!(refused.contains("max_learners is 4 on the refused member, and 1"), "{refused}");
        greet(one_learner).expect("the same limit");
        greet(b"").expect("an earlier release names none");
        assert_eq!(HelloExtension::of(handler.hello(peer)).expect("a hello").max_learners, Some(1));
    }

    #[test]
    fn a_node_without_a_history_id_hears_of_a_hello_that_shows_no_loss() {
        for is_settled in [false, true] {
            let (handler, peer) = handler();
            handler.shared.publish(|published| published.history.is_settled = is_settled);
            handler.compare_logs(&PeerInfo::new(peer, 1), 2, HelloExtension::default());
            assert_eq!(handler.shared.inbox.has_reports(), !is_settled, "M19");
        }
    }

    /// Each of the peer's connections sends the end of its log at the time when it was dialled.
    #[test]
    fn a_log_that_has_grown_since_its_hello_is_no_older_copy() {
        let (handler, peer) = handler();
        let acknowledged = |index| {
            handler.shared.publish(|published| published.matched = [(peer, index)].into());
        };
        let greet = |start_nonce, last_index| {
            let mut info = PeerInfo::new(peer, 1);
            let hello = Hello { last_index, ..Hello::default() }.encode();
            info.hello = HelloExtension { start_nonce, ..HelloExtension::default() }.add_to(&hello);
            handler.admit(&info)
        };
        acknowledged(100);
        greet(1, 100).expect("it holds everything");
        acknowledged(110);
        greet(1, 100).expect("the same start, dialled before it acknowledged more");
        let older = greet(2, 100).expect_err("it started from an older copy");
        assert!(older.to_string().contains("it had acknowledged 110"), "{older}");
        greet(2, 100).expect_err("it does not get better by asking again");
        greet(2, 110).expect("but whoever holds it all is welcome");
    }
    /// A partitioned leader remembers entries that the member acknowledged, and that a later leader has replaced. If
    /// the two remaining members refused each other for that, neither could ever lead.
    #[test]
    fn what_a_later_leader_has_replaced_is_not_missed() {
        let (handler, peer) = handler();
        handler.shared.publish(|published| {
            (published.matched, published.matched_term) = ([(peer, 100)].into(), 4);
            published.vitals.commit = 90;
        });
        let greet = |start_nonce, term, last_index| {
            let mut info = PeerInfo::new(peer, 1);
            let hello = Hello { term, last_index, ..Hello::default() }.encode();
            info.hello = HelloExtension { start_nonce, ..HelloExtension::default() }.add_to(&hello);
            handler.admit(&info)
        };
        greet(1, 4, 95).expect_err("in the same term no other leader has replaced anything");
        greet(2, 5, 89).expect_err("what is committed is never replaced");
        greet(3, 5, 95).expect("it has followed another leader since");
    }
}
