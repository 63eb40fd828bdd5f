//! A running member's hello, and its admission of peers. Both use the driver's functions.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Core;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::Acknowledged;
use oarlock_core::driver::handshake::{self, KnownPeer, LocalNode};
use oarlock_core::driver::peer_discovery::PeerDiscovery;
use oarlock_transport::{Identity, PeerInfo, Refusal};
use oarlock_wire::levels::Gate;
use oarlock_wire::{Hello, LogSummary};

pub struct Admission {
    /// Preview 1 knows neither levels, nor reverse connections, nor what peers remember of each other.
    pub is_first_release: bool,
    pub identity: Identity,
    pub birth: u64,
    /// Drawn at each start, as in a hello.
    start: u64,
    /// What peers have acknowledged, and in which term, as of the last tick: the driver publishes it once a tick.
    matched: BTreeMap<u64, u64>,
    matched_term: u64,
    /// Which start of each peer was admitted last.
    admitted: BTreeMap<u64, u64>,
    pub search: PeerDiscovery,
    /// Peers that only other members knew.
    pub discovered: BTreeSet<u64>,
}

impl Admission {
    pub fn new(recovered: &Recovered, is_first_release: bool) -> Self {
        Self {
            is_first_release,
            identity: recovered.identity(),
            birth: recovered.birth,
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
        if self.is_first_release || self.matched_term != core.vitals().term {
            return 0;
        }
        self.matched.get(&peer).copied().unwrap_or(0)
    }

    /// This member's side of a handshake with `peer`.
    pub fn introduce(&self, core: &Core, gate: &Gate, peer: u64) -> Result<PeerInfo, String> {
        let Identity { id, cluster, incarnation, ref urls, .. } = self.identity;
        let own = LocalNode {
            id,
            birth: self.birth,
            start_nonce: self.start,
            vitals: core.vitals(),
            history: core.history(),
            summary: core.log_summary(),
            durable: core.durable_index(),
            cluster: core.cluster(),
            matched: &self.matched,
            matched_term: self.matched_term,
            births: &core.known_births(),
        };
        let mut hello = own.hello(peer, gate.own());
        if self.is_first_release {
            hello = Hello::decode(hello).map_err(|error| error.to_string())?.encode();
        }

        let mut info = PeerInfo::new(id, cluster);
        info.incarnation = incarnation;
        info.urls = urls.clone();
        info.hello = hello;
        Ok(info)
    }

    /// Admits or refuses a peer, as the driver does when its transport asks. `is_connected` says whether this
    /// member is connected to it.
    pub fn admit(
        &mut self,
        core: &mut Core,
        gate: &mut Gate,
        peer: &PeerInfo,
        is_connected: bool,
    ) -> Result<(), Refusal> {
        let known = KnownPeer {
            is_removed: core.gone().contains(&peer.id),
            history: core.history(),
            birth: core.known_births().get(&peer.id).copied(),
            acknowledged: self.matched.get(&peer.id).map(|index| Acknowledged {
                term: self.matched_term,
                index: *index,
                commit: core.vitals().commit,
            }),
        };
        let (hello, extension) =
            handshake::check_hello(&peer.hello, known, |extension| match extension.start_nonce {
                0 => is_connected,
                start => self.admitted.get(&peer.id) == Some(&start),
            })?;

        let is_member = core.cluster().member(peer.id).is_some();
        handshake::check_levels(peer, is_member, gate)?;
        if !self.is_first_release {
            core.handle_hello(peer.id, hello.term, &extension, LogSummary::of(&peer.hello));
        }
        self.admitted.insert(peer.id, extension.start_nonce);
        Ok(())
    }
}
