//! Tracks whether the other hosts accept this host's directory, and decides whether it must stop (H2, H11). This module
//! does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::Answer;
use oarlock_raftnode::membership::quorum;
use oarlock_raftnode::transport::Refusal;

use crate::Error;

/// A host counts as silent if the transport reports nothing about it for this long. The value exceeds the default dial
/// and handshake timeouts together.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(7);

/// A host appends this suffix to a refusal if its own directory has passed the check against the peer's hello.
const UNDISPUTED: &str = " (undisputed)";

/// Why a host's start does not descend from the start that a peer has recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    Wiped,
    RolledBack,
    /// A rescue has declared the host lost (H17).
    Lost,
}

impl Objection {
    pub(crate) const fn error(self, by: u32) -> Error {
        match self {
            Self::Wiped => Error::Wiped { by },
            Self::RolledBack => Error::RolledBack { by },
            Self::Lost => Error::DeclaredLost { by },
        }
    }

    /// The text is part of the protocol, because a refusal carries nothing else.
    fn reason(self, host: u32) -> String {
        if self == Self::Lost {
            return format!("host {host} was declared lost by a rescue: use a new host id");
        }
        let how = if self == Self::Wiped { "not the one it had" } else { "an old copy" };
        format!(
            "the directory of host {host} is {how}: put the right one back, or use a new host id"
        )
    }

    pub(crate) fn refusal(self, host: u32, is_undisputed: bool) -> Refusal {
        Refusal::rejected(self.reason(host) + if is_undisputed { UNDISPUTED } else { "" })
    }
}

/// The outcome of a handshake for this host's directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HandshakeOutcome {
    /// The peer was not reached, or has said nothing about the directory.
    Silent,
    Admits,
    /// The peer rejects this host's directory, but the peer's own directory may be the wrong one.
    Disputes(Objection),
    /// The peer rejects this host's directory, and the peer's own directory passes this host's check.
    Objects(Objection),
}

impl HandshakeOutcome {
    /// Reads the outcome from a peer's refusal of `host`. A peer that `host` has never met always passes `host`'s own
    /// check.
    pub(crate) fn of_refusal(refusal: &Refusal, host: u32, has_met: bool) -> Self {
        let Refusal::Rejected { reason } = refusal else { return Self::Silent };
        for found in [Objection::Wiped, Objection::RolledBack, Objection::Lost] {
            if let Some(suffix) = reason.strip_prefix(&found.reason(host)) {
                let is_believed = suffix == UNDISPUTED || !has_met;
                return if is_believed { Self::Objects(found) } else { Self::Disputes(found) };
            }
        }
        Self::Silent
    }

    pub(crate) const fn objection(self) -> Option<Objection> {
        match self {
            Self::Disputes(found) | Self::Objects(found) => Some(found),
            Self::Silent | Self::Admits => None,
        }
    }
}

/// The handshake state of another listed host, since this host started.
#[derive(Default)]
struct Peer {
    /// `None` until the peer was tried.
    outcome: Option<HandshakeOutcome>,
    /// Whether the first outcome was an objection, which the peer has not withdrawn.
    has_always_objected: bool,
    has_admitted: bool,
    /// Whether the peer's last hello showed a restore from copies that is not known to be complete (H19).
    is_restoring: bool,
    /// The directory id in the last hello that was refused for lack of proof. It is only shown at the peer's URL.
    echo: u64,
    /// Whether the peer has refused this host for lack of proof. It runs, and is about to dial back.
    has_demanded_proof: bool,
    /// When the peer counts as silent if it still has no outcome.
    deadline: Option<Instant>,
}

pub(crate) struct Handshakes {
    peers: BTreeMap<u32, Peer>,
    /// Whether the directory held a member at this start, or has got one since.
    pub(crate) has_members: bool,
}

impl Handshakes {
    pub(crate) const fn new(has_members: bool) -> Self {
        Self { peers: BTreeMap::new(), has_members }
    }

    /// Returns whether the host is new.
    pub(crate) fn add(&mut self, host: u32) -> bool {
        let is_new = !self.peers.contains_key(&host);
        self.peers.entry(host).or_default();
        is_new
    }

    pub(crate) fn remove(&mut self, host: u32) {
        self.peers.remove(&host);
    }

    pub(crate) fn echo(&self, host: u32) -> u64 {
        self.peers.get(&host).map_or(0, |peer| peer.echo)
    }

    pub(crate) fn set_echo(&mut self, host: u32, directory_id: u64) {
        self.peers.entry(host).and_modify(|peer| peer.echo = directory_id);
    }

    pub(crate) fn note_demand(&mut self, host: u32) {
        self.peers.entry(host).and_modify(|peer| peer.has_demanded_proof = true);
    }

    pub(crate) fn set_restoring(&mut self, host: u32, is_restoring: bool) {
        self.peers.entry(host).and_modify(|peer| peer.is_restoring = is_restoring);
    }

    pub(crate) fn end_restore(&mut self) {
        for peer in self.peers.values_mut() {
            peer.is_restoring = false;
        }
    }

    pub(crate) fn has_restoring_peer(&self) -> bool {
        self.peers.values().any(|peer| peer.is_restoring)
    }

    /// Records the outcome of a handshake. Returns whether the outcome has changed.
    pub(crate) fn record(&mut self, host: u32, outcome: HandshakeOutcome) -> bool {
        let Some(peer) = self.peers.get_mut(&host) else { return false };
        // The transport reports a refused dial as unreachable too. Only the deadline makes such a peer silent (H11).
        if peer.has_demanded_proof && outcome == HandshakeOutcome::Silent {
            return false;
        }
        if let (Some(_), HandshakeOutcome::Silent)
        | (Some(HandshakeOutcome::Objects(_)), HandshakeOutcome::Disputes(_)) =
            (peer.outcome, outcome)
        {
            return false;
        }

        peer.has_always_objected =
            outcome.objection().is_some() && (peer.outcome.is_none() || peer.has_always_objected);
        peer.has_admitted |= outcome == HandshakeOutcome::Admits;
        peer.outcome.replace(outcome) != Some(outcome)
    }

    /// Marks the hosts that have no outcome by their deadline as silent. Returns whether there were any.
    pub(crate) fn expire(&mut self, now: Instant) -> bool {
        let mut has_expired = false;
        for peer in self.peers.values_mut().filter(|peer| peer.outcome.is_none()) {
            if now >= *peer.deadline.get_or_insert(now + PROBE_TIMEOUT) {
                peer.outcome = Some(HandshakeOutcome::Silent);
                has_expired = true;
            }
        }
        has_expired
    }

    /// Whether the directory's first member must wait, because some listed host has no handshake outcome yet.
    pub(crate) fn is_probing(&self) -> bool {
        !self.has_members && self.peers.values().any(|peer| peer.outcome.is_none())
    }

    /// Whether this host and the peers that have admitted it since its start are a majority of the listed hosts.
    fn has_majority(&self) -> bool {
        let admitted = self.peers.values().filter(|peer| peer.has_admitted).count();
        quorum::is_majority(admitted + 1, self.peers.len() + 1)
    }

    /// Whether this host must stop, now that the host `by` objects.
    pub(crate) fn must_give_way(&self, by: u32, found: Objection) -> bool {
        // The lost hosts may be a majority, which would go on acknowledging writes that the rescued groups never get.
        if found == Objection::Lost {
            return true;
        }

        let objectors = self
            .peers
            .values()
            .filter(|peer| matches!(peer.outcome, Some(HandshakeOutcome::Objects(_))));
        // The majority is one of the other listed hosts. With two hosts, the other one suffices (H2).
        let is_outvoted = quorum::is_majority(objectors.count(), self.peers.len());

        // One objection can suffice: a directory without members has nothing to lose, and a peer that reports a
        // rollback has met this very directory.
        let one_suffices = !self.has_members || found == Objection::RolledBack;
        // The first outcome for a peer has the same effect whether it arrives before or after the other handshakes.
        let is_first = self.peers.get(&by).is_some_and(|peer| peer.has_always_objected);
        if is_outvoted {
            return true;
        }
        one_suffices && (is_first || !self.has_majority())
    }

    /// The answers for the admission of a founder, and the first objection among them.
    pub(crate) fn answers(&self, may_wait: bool) -> (Vec<Answer>, Option<Error>) {
        let has_majority = self.has_majority();
        let mut objection = None;
        let answers = self.peers.iter().map(|(&host, peer)| match peer.outcome {
            None if may_wait && !self.has_members => Answer::Pending,
            None | Some(HandshakeOutcome::Silent) => Answer::Silent,
            Some(HandshakeOutcome::Admits) => Answer::Admits,
            Some(HandshakeOutcome::Disputes(_)) if self.has_members => Answer::Silent,
            Some(HandshakeOutcome::Objects(_)) if self.has_members && has_majority => {
                Answer::Silent
            }
            Some(HandshakeOutcome::Disputes(found) | HandshakeOutcome::Objects(found)) => {
                objection.get_or_insert_with(|| found.error(host));
                Answer::Remembers
            }
        });
        (answers.collect(), objection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The transport reports a refused dial as unreachable too, although the peer runs and may remember this host.
    #[test]
    fn a_peer_that_demands_proof_is_not_silent_before_its_deadline() {
        let now = Instant::now();
        let mut handshakes = Handshakes::new(false);
        handshakes.add(2);
        handshakes.expire(now);

        handshakes.note_demand(2);
        handshakes.record(2, HandshakeOutcome::Silent);
        assert!(handshakes.is_probing(), "H11");

        handshakes.expire(now + PROBE_TIMEOUT);
        assert!(!handshakes.is_probing());
    }
}
