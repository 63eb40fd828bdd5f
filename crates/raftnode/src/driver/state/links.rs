//! The connections to peers, according to the handshakes of both sides.

use std::collections::BTreeMap;
use std::time::Instant;

use oarlock_core::util::hex::Hex;
use oarlock_core::{LinkStatus, RefusalStatus};
use oarlock_transport::{Lane, Refusal, Transport};
use oarlock_wire::{Hello, Secret};
use parking_lot::Mutex;

use super::NodeState;
use crate::driver::question_allowance::QuestionAllowance;
use crate::log;

/// The limit of remembered peers. Known members are few, but any process can dial and claim any id.
const MAX_LINKS: usize = 256;
/// The limit for a peer that is only refused, so that outsiders leave room for the peers that are admitted (M27).
const MAX_REFUSED_LINKS: usize = MAX_LINKS / 2;

/// The results of the last handshakes, by peer.
#[derive(Debug, Default)]
pub(crate) struct Links(Mutex<BTreeMap<u64, Link>>);

#[derive(Debug, Default)]
struct Link {
    refused: Option<Box<LastRefusal>>,
    /// The largest frame that the peer reads; 0 while that is not known.
    max_frame: u64,
    last_admitted: Admitted,
    /// The data directory id with which the peer was admitted; 0 if none.
    directory_id: u64,
    /// How often the peer was admitted.
    handshakes: u64,
    /// `None` before the first question or answer to the peer, and if the runtime keeps the allowance.
    allowance: Option<Box<QuestionAllowance>>,
}

/// What the last admitted hello of a peer has said.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Admitted {
    /// See [`Hello::start_nonce`]; 0 if the peer was not admitted.
    pub(crate) start_nonce: u64,
    /// The echo: this member shows it to that peer alone, and never demands it.
    pub(crate) secret: Option<Secret>,
}

#[derive(Debug)]
struct LastRefusal {
    by_peer: bool,
    refusal: Refusal,
    first: Instant,
    last: Instant,
}

impl LastRefusal {
    fn status(&self, now: Instant) -> RefusalStatus {
        let first_ms = millis_between(self.first, now);
        let last_ms = millis_between(self.last, now);
        let reason = self.refusal.to_string();
        RefusalStatus::new(self.by_peer, self.refusal.label(), reason, first_ms, last_ms)
    }
}

impl Links {
    fn with<T>(&self, peer: u64, change: impl FnOnce(&mut Link) -> T) -> Option<T> {
        self.within(MAX_LINKS, peer, change)
    }

    fn within<T>(&self, limit: usize, peer: u64, change: impl FnOnce(&mut Link) -> T) -> Option<T> {
        let mut links = self.0.lock();
        let has_capacity = links.len() < limit || links.contains_key(&peer);
        has_capacity.then(|| change(links.entry(peer).or_default()))
    }

    pub(crate) fn record_directory_id(&self, peer: u64, directory_id: u64) {
        self.with(peer, |link| link.directory_id = directory_id);
    }

    /// Whether a peer was admitted with another data directory id than this one.
    pub(crate) fn has_other_directory_id(&self, peer: u64, directory_id: u64) -> bool {
        self.0.lock().get(&peer).is_some_and(|link| ![0, directory_id].contains(&link.directory_id))
    }

    pub(crate) fn last_admitted(&self, peer: u64) -> Admitted {
        self.0.lock().get(&peer).map(|link| link.last_admitted).unwrap_or_default()
    }

    /// How often a peer was admitted.
    pub(super) fn handshakes(&self, peer: u64) -> u64 {
        self.0.lock().get(&peer).map_or(0, |link| link.handshakes)
    }

    /// Chooses the lane for a question or an answer of this length, by the peer's allowance.
    pub(crate) fn take_lane(&self, peer: u64, len: usize) -> Lane {
        let lane = self.with(peer, |link| link.allowance.get_or_insert_default().take_lane(len));
        lane.unwrap_or(Lane::Append)
    }

    /// A heartbeat of the peer has arrived, or its response to one.
    pub(crate) fn note_heartbeat(&self, peer: u64, now: Instant) {
        if let Some(allowance) = self.0.lock().get(&peer).and_then(|link| link.allowance.as_ref()) {
            allowance.refill(now);
        }
    }

    /// Forgets all peers for which `known` returns false.
    pub(crate) fn keep(&self, known: impl Fn(u64) -> bool) {
        self.0.lock().retain(|peer, _| known(*peer));
    }

    /// The status of the connections to these peers.
    pub(crate) fn status(
        &self,
        known: impl Iterator<Item = u64>,
        transport: &dyn Transport,
        now: Instant,
    ) -> Vec<LinkStatus> {
        let links = self.0.lock();
        let known = known.map(|id| {
            let active = transport.active_since(id);
            let link = links.get(&id);

            // A later connection has ended the reason for the refusal.
            let refused = link
                .and_then(|link| link.refused.as_deref())
                .filter(|refused| active.is_none_or(|since| since <= refused.last));
            let refused = refused.map(|refused| refused.status(now));

            let connected_ms = active.map(|since| millis_between(since, now));
            let max_frame = link.map_or(0, |link| link.max_frame);
            LinkStatus::new(id, connected_ms, refused, max_frame)
        });
        known.collect()
    }
}

fn millis_between(earlier: Instant, later: Instant) -> u64 {
    let elapsed = later.saturating_duration_since(earlier);
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

impl NodeState {
    /// A count that grows with each new connection to or from a peer. On a host, the members make no new handshake when
    /// their hosts reconnect.
    pub(crate) fn connections(&self, peer: u64) -> u64 {
        let between_hosts = self.runtime.question_link(peer).map_or(0, |link| link.connections());
        self.links.handshakes(peer) + between_hosts
    }

    /// A peer refused this node, or this node the peer.
    pub(crate) fn link_refused(&self, peer: u64, by_peer: bool, refusal: &Refusal) {
        let active = self.transport.get().and_then(|transport| transport.active_since(peer));
        self.links.within(MAX_REFUSED_LINKS, peer, |link| {
            let last = self.now();
            // The same refusal again, without a connection in between.
            let same = link.refused.as_ref().filter(|before| {
                before.by_peer == by_peer
                    && before.refusal.label() == refusal.label()
                    && active.is_none_or(|since| since <= before.last)
            });
            let first = same.map_or(last, |before| before.first);
            link.refused =
                Some(Box::new(LastRefusal { by_peer, refusal: refusal.clone(), first, last }));
        });
    }

    /// A peer was admitted. Warns if it cannot read the largest messages of this node: each side uses its own
    /// configuration, and a member never gets past an entry that is too long for it.
    pub(crate) fn link_admitted(&self, peer: u64, max_frame: usize, hello: &Hello) {
        let max_frame = max_frame as u64;
        let has_changed = self.links.with(peer, |link| {
            link.last_admitted = Admitted { start_nonce: hello.start_nonce, secret: hello.secret };
            link.handshakes += 1;
            std::mem::replace(&mut link.max_frame, max_frame) != max_frame
        });

        let largest = self.config.largest_message();
        if has_changed == Some(true) && max_frame < largest {
            let peer = Hex(peer);
            log::warn!(
                "member {peer} reads messages of at most {max_frame} bytes, and this one may send {largest}: what is \
                 larger never arrives there; upgrade that member, or raise its limit (the server's \
                 --max-request-bytes, or `TcpOptions::max_frame`)"
            );
        }
    }
}
