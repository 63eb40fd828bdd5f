//! The transport's list of peers.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Vitals;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::util::hex::Hex;
use oarlock_membership::{Cluster, Member};
use oarlock_transport::{PeerError, Transport};

use crate::driver::state::url_overrides::UrlOverrides;
use crate::log;

/// The peers that were added to the transport, with their URLs.
#[derive(Debug, Default)]
pub(crate) struct TransportPeers {
    peers: BTreeMap<u64, Vec<String>>,
    /// Those of the `peers` for which the transport had no thread, and which are added again at each tick (O59).
    pending: BTreeSet<u64>,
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
                Err(PeerError::NoThread) => {
                    self.peers.insert(member.id, urls);
                    self.pending.insert(member.id);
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
    pub(crate) fn reconnect(&mut self, transport: &dyn Transport, id: u64) {
        transport.remove_peer(id);
        self.pending.insert(id);
        self.add_pending(transport);
    }

    /// Adds the peers that the transport lacks. It has accepted their URLs before.
    pub(crate) fn add_pending(&mut self, transport: &dyn Transport) {
        self.pending.retain(|id| {
            let added = self.peers.get(id).map(|urls| transport.add_peer(*id, urls));
            added == Some(Err(PeerError::NoThread))
        });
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
    use std::sync::Arc;

    use oarlock_core::bootstrap::{Boot, boot};
    use oarlock_logstore::{MemSnapshots, MemStore};
    use oarlock_membership::Change;
    use oarlock_transport::{
        Envelope, Identity, MemNetwork, SnapshotDone, SnapshotEnvelope, Stats,
    };
    use parking_lot::Mutex;

    use super::*;

    /// Fails each second addition for lack of a thread, and records all.
    #[derive(Default)]
    struct ShortOfThreads(Mutex<Vec<u64>>);

    impl Transport for ShortOfThreads {
        fn send(&self, _: Vec<Envelope>) {}

        fn send_snapshot(
            &self,
            _: SnapshotEnvelope,
            _: Box<dyn std::io::Read + Send>,
            _: SnapshotDone,
        ) {
        }

        fn add_peer(&self, id: u64, _: &[String]) -> Result<(), PeerError> {
            let mut additions = self.0.lock();
            additions.push(id);
            if additions.len() % 2 == 1 { Err(PeerError::NoThread) } else { Ok(()) }
        }

        fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
            Ok(())
        }

        fn remove_peer(&self, _: u64) {}

        fn active_since(&self, _: u64) -> Option<std::time::Instant> {
            None
        }

        fn pause(&self) {}

        fn resume(&self) {}

        fn stop(&self) {}

        fn stats(&self) -> Stats {
            Stats::default()
        }
    }

    #[test]
    fn a_peer_for_which_the_transport_has_no_thread_is_added_again() {
        let transport = ShortOfThreads::default();
        let mut known = TransportPeers::default();
        let mut additions_after = |step: &dyn Fn(&mut TransportPeers)| {
            step(&mut known);
            known.add_pending(&transport);
            known.add_pending(&transport);
            transport.0.lock().len()
        };

        let peer = || [Member::new(2, ["http://h2:1"])].into_iter();
        assert_eq!(additions_after(&|known| known.add(1, &transport, peer())), 2, "O59");
        assert_eq!(additions_after(&|known| known.reconnect(&transport, 2)), 4, "O59");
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
}
