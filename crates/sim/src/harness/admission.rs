//! A running member's hello, and its admission of peers. Both use the driver's functions.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Core;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::Acknowledged;
use oarlock_core::driver::handshake::{self, KnownPeer, LocalNode};
use oarlock_core::driver::peer_discovery::PeerDiscovery;
use oarlock_membership::Levels;
use oarlock_transport::{Identity, PeerInfo, Refusal};
use oarlock_wire::levels::{FLOOR, LevelGate};
use oarlock_wire::{Hello, Secret};

pub struct Admission {
    pub identity: Identity,
    pub directory_id: u64,
    /// Drawn at each start, as in a hello.
    start: u64,
    /// What peers have acknowledged, and in which term, as of the last tick: the driver publishes it once a tick.
    matched: BTreeMap<u64, u64>,
    matched_term: u64,
    /// The start of each peer that was admitted last, and the secret that it has shown.
    admitted: BTreeMap<u64, (u64, Option<Secret>)>,
    pub search: PeerDiscovery,
    /// Peers that only other members knew.
    pub discovered: BTreeSet<u64>,
}

impl Admission {
    pub fn new(recovered: &Recovered) -> Self {
        Self {
            identity: recovered.identity(),
            directory_id: recovered.directory_id,
            start: fastrand::u64(1..),
            matched: BTreeMap::new(),
            matched_term: 0,
            admitted: BTreeMap::new(),
            search: PeerDiscovery::default(),
            discovered: BTreeSet::new(),
        }
    }

    /// Copies the peers' acknowledged indexes, which change too often to be published each time.
    pub fn count(&mut self, core: &Core) {
        self.matched = core.matched_peers();
        self.matched_term = core.vitals().term;
    }

    /// The last index that this member has to tell `peer` that it acknowledged.
    pub fn remembered(&self, core: &Core, peer: u64) -> u64 {
        if self.matched_term != core.vitals().term {
            return 0;
        }
        self.matched.get(&peer).copied().unwrap_or(0)
    }

    /// This member's side of a handshake with `peer`.
    pub fn introduce(&self, core: &Core, gate: &LevelGate, peer: u64) -> PeerInfo {
        let own = LocalNode {
            id: self.identity.id,
            directory_id: self.directory_id,
            start_nonce: self.start,
            vitals: core.vitals(),
            history: core.history(),
            summary: core.log_summary(),
            durable: core.durable_index(),
            cluster: core.cluster(),
            matched: &self.matched,
            matched_term: self.matched_term,
            directory_ids: &core.known_directory_ids(),
            secret: core.secret().shown(self.admitted.get(&peer).and_then(|(_, echo)| *echo)),
        };

        PeerInfo::from_identity(&self.identity, own.hello(peer, gate.own()))
    }

    /// Admits or refuses a peer, as the driver does when its transport asks.
    pub fn admit(
        &mut self,
        core: &mut Core,
        gate: &mut LevelGate,
        peer: &PeerInfo,
    ) -> Result<(), Refusal> {
        let known = KnownPeer {
            is_removed: core.gone().contains(&peer.id),
            history: core.history(),
            floor: Levels::new(FLOOR, 0),
            levels: gate.level_upgrades().in_log(),
            secret: core.secret(),
            admitted_start: self.admitted.get(&peer.id).map_or(0, |(start, _)| *start),
            directory_id: core.known_directory_ids().get(&peer.id).copied(),
            acknowledged: self.matched.get(&peer.id).map(|index| Acknowledged {
                term: self.matched_term,
                index: *index,
                commit: core.vitals().commit,
            }),
        };
        let checked = handshake::check_hello(peer, known);
        if checked == Err(Refusal::NoSecret)
            && handshake::heeds_outsiders(self.identity.id, core.cluster(), &core.vitals())
            && let Ok(hello) = Hello::decode(peer.hello.clone())
        {
            core.handle_hello(peer.id, &hello);
        }
        let hello = checked?;

        let is_member = core.cluster().member(peer.id).is_some();
        handshake::check_levels(peer, hello.levels(), is_member, gate)?;
        core.handle_hello(peer.id, &hello);
        self.admitted.insert(peer.id, (hello.start_nonce, hello.secret));
        Ok(())
    }
}
