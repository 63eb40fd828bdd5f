//! A running member's hello, and its admission of peers. Both use the driver's functions.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Core;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::Acknowledged;
use oarlock_core::driver::admission::{self, Known, Own};
use oarlock_core::driver::search::Search;
use oarlock_membership::Levels;
use oarlock_transport::{Identity, PeerInfo, Refusal};
use oarlock_wire::Hello;
use oarlock_wire::levels::Gate;
use raft::eraftpb::{Message, MessageType};

pub(super) struct Contacts {
    /// The first release knows neither levels, nor reverse connections, nor what peers remember of each other.
    pub(super) is_first_release: bool,
    pub(super) identity: Identity,
    pub(super) birth: u64,
    /// Drawn at each start, as in a hello.
    start: u64,
    /// The levels that peers have announced, and those that the log needs.
    pub(super) gate: Gate,
    /// What peers have acknowledged, and in which term, as of the last tick: the driver publishes it once a tick.
    matched: BTreeMap<u64, u64>,
    matched_term: u64,
    /// Which start of each peer was admitted last.
    admitted: BTreeMap<u64, u64>,
    pub(super) search: Search,
    /// Peers that only other members knew.
    pub(super) met: BTreeSet<u64>,
}

impl Contacts {
    pub(super) fn new(recovered: &Recovered, gate: Gate, is_first_release: bool) -> Self {
        Self {
            is_first_release,
            identity: recovered.identity(),
            birth: recovered.birth,
            start: fastrand::u64(1..),
            gate,
            matched: BTreeMap::new(),
            matched_term: 0,
            admitted: BTreeMap::new(),
            search: Search::default(),
            met: BTreeSet::new(),
        }
    }

    /// Copies the peers' acknowledged indexes, which change too often to be published each time.
    pub(super) fn count(&mut self, core: &Core) {
        (self.matched, self.matched_term) = (core.matched_peers(), core.vitals().term);
    }

    /// Updates the gate if the levels of the log or of its applied part have changed.
    pub(super) fn follow(&mut self, core: &Core) {
        if self.gate.rises() != core.rises() {
            self.gate.follow(core.rises());
        }
    }

    /// The levels that the receiver of this message must read.
    pub(super) fn needed_for(&self, message: &Message) -> Levels {
        let last = match message.get_msg_type() {
            MessageType::MsgAppend => message.get_entries().last().map(|entry| entry.index),
            MessageType::MsgSnapshot => Some(message.get_snapshot().get_metadata().index),
            _ => None,
        };
        last.map_or(Levels::ZERO, |last| self.gate.rises().up_to(last))
    }

    /// This member's side of a handshake with `peer`.
    pub(super) fn introduce(&self, core: &Core, peer: u64) -> Result<PeerInfo, String> {
        let Identity { id, cluster, incarnation, ref urls, .. } = self.identity;
        let own = Own {
            id,
            birth: self.birth,
            life: self.start,
            vitals: core.vitals(),
            durable: core.durable_index(),
            cluster: core.cluster(),
            matched: &self.matched,
            matched_term: self.matched_term,
        };
        let mut hello = own.hello(peer, self.gate.own());
        if self.is_first_release {
            hello = Hello::decode(hello).map_err(|error| error.to_string())?.encode();
        }
        let mut info = PeerInfo::new(id, cluster);
        (info.incarnation, info.urls, info.hello) = (incarnation, urls.clone(), hello);
        Ok(info)
    }

    /// Judges a peer, as the driver does when its transport asks. `is_connected` says whether this member is connected
    /// to it.
    pub(super) fn admit(
        &mut self,
        core: &mut Core,
        peer: &PeerInfo,
        is_connected: bool,
    ) -> Result<(), Refusal> {
        let known = Known {
            gone: core.gone().contains(&peer.id),
            birth: core.births().get(&peer.id).copied(),
            acknowledged: self.matched.get(&peer.id).map(|index| Acknowledged {
                term: self.matched_term,
                index: *index,
                commit: core.vitals().commit,
            }),
        };
        let (hello, memory) = admission::judge(&peer.hello, known, |memory| match memory.life {
            0 => is_connected,
            start => self.admitted.get(&peer.id) == Some(&start),
        })?;
        let is_member = core.cluster().member(peer.id).is_some();
        admission::judge_levels(peer, is_member, &mut self.gate)?;
        if memory.acknowledged > core.durable_index() && !self.is_first_release {
            core.handle_acknowledged(hello.term, memory.acknowledged, memory.commit);
        }
        self.admitted.insert(peer.id, memory.life);
        Ok(())
    }
}
