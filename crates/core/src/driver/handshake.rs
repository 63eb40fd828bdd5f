//! Decides which peers may connect to this node, by functions that the driver and the simulator share.

use std::collections::BTreeMap;

use bytes::Bytes;
use oarlock_membership::{Cluster, Levels};
use oarlock_transport::{PeerInfo, Refusal};
use oarlock_wire::levels::{self, LevelGate, NotReadable};
use oarlock_wire::{Hello, LogSummary, Secret};

use crate::bootstrap::Recovered;
use crate::core::{Acknowledged, Core};
use crate::log_view::{HistoryState, SecretState};
use crate::{Config, Role, StartError, Vitals};

const REMEDY: &str = "remove this member and add it as a new one; move its data directory aside, and delete that \
    only once the cluster is known to have its data";

const BELOW_FLOOR: &str = "raise the level that it is capped at (--max-levels, or Config::max_levels). If it runs a \
    version before commit 114788d4, upgrade through that commit, or stop all members first. If it has a transport of \
    its own, let that pass the result of `Handler::hello` on";

/// The levels that this program reads, with a state machine that reads up to `machine_level`.
pub const fn supported_levels(machine_level: u32) -> Levels {
    Levels { library: levels::LIBRARY, machine: machine_level }
}

/// Creates the gate of a starting node whose program reads up to `reads`.
///
/// # Errors
/// [`StartError::Level`]: this program cannot read the log.
pub fn level_gate(
    reads: Levels,
    config: &Config,
    recovered: &Recovered,
) -> Result<LevelGate, StartError> {
    let level_upgrades = &recovered.level_upgrades;
    let needed = level_upgrades.in_log();
    if !reads.covers(needed) {
        return Err(StartError::Level { needed, reads }); // this program cannot read the log (L4)
    }

    let mut cap = config.max_levels.unwrap_or(Levels::ALL);
    // A new member has no program to roll back to, and has to read the levels of the cluster that it joins.
    if config.holds_library_level && recovered.known_directory_ids().contains_key(&recovered.id) {
        cap.library = levels::FLOOR;
    }
    // No cap goes below the levels that the log has already.
    Ok(LevelGate::new(reads.lower(cap).higher(needed), level_upgrades.clone()))
}

/// The state of this node that goes into its hello to a peer.
#[derive(Debug)]
pub struct LocalNode<'a> {
    /// The member id of this node.
    pub id: u64,
    /// The id of its data directory.
    pub directory_id: u64,
    /// See [`Hello::start_nonce`].
    pub start_nonce: u64,
    /// Its term and its commit index.
    pub vitals: Vitals,
    /// Its history.
    pub history: HistoryState,
    /// The summary of its log, if it compares logs.
    pub summary: Option<&'a LogSummary>,
    /// The last index known to be durable.
    pub durable: u64,
    /// The members as applied, for its peer URLs and the limit of learners.
    pub cluster: &'a Cluster,
    /// The last index that each peer has acknowledged, in the term `matched_term`.
    pub matched: &'a BTreeMap<u64, u64>,
    /// The term in which the peers acknowledged `matched`.
    pub matched_term: u64,
    /// The data directory ids in the whole log, by member.
    pub directory_ids: &'a BTreeMap<u64, u64>,
    /// The secret that it [shows](SecretState::shown) to this peer.
    pub secret: Option<Secret>,
}

impl LocalNode<'_> {
    /// Encodes the hello for a peer, without URLs if it would be too long with them. `levels` are those that the node
    /// reads.
    pub fn hello(&self, peer: u64, levels: Levels) -> Bytes {
        let term = self.vitals.term;
        let acknowledged = self.matched.get(&peer).filter(|_| self.matched_term == term);
        let own = self.cluster.member(self.id);

        let hello = Hello {
            directory_id: self.directory_id,
            // While a snapshot replaces the log, the durable index falls back, and the commit index is the snapshot's.
            last_index: self.durable.max(self.vitals.commit),
            term,
            peer_urls: own.map(|own| own.peer_urls.clone()).unwrap_or_default(),
            library_level: levels.library,
            machine_level: levels.machine,
            start_nonce: self.start_nonce,
            acknowledged: acknowledged.copied().unwrap_or(0),
            commit: self.history.commit,
            reads_questions: true,
            max_learners: Some(self.cluster.max_learners()),
            history: self.history.history,
            is_settled: self.history.is_settled,
            summary: self.summary.filter(|_| self.history.is_settled).cloned(),
            receiver_directory_id: self.directory_ids.get(&peer).copied().unwrap_or(0),
            secret: self.secret,
        };
        hello.encode()
    }
}

/// What this node knows about a peer that sends a hello.
#[derive(Clone, Copy, Debug, Default)]
pub struct KnownPeer {
    /// Whether the peer was removed, and no half of the configuration needs it.
    pub is_removed: bool,
    /// The data directory id that it has published.
    pub directory_id: Option<u64>,
    /// The last index that the peer has acknowledged to this leader.
    pub acknowledged: Option<Acknowledged>,
    /// The history of this node, which the peer has to share.
    pub history: HistoryState,
    /// The levels that every running member reads.
    pub floor: Levels,
    /// The levels of this node's log.
    pub levels: Levels,
    /// What this node demands of an anonymous peer.
    pub secret: SecretState,
    /// The start nonce with which the peer was admitted last; 0 if it was not.
    pub admitted_start: u64,
}

/// Checks the identity of a peer, whether its log has lost entries, and whether it is a member at all. Record nothing
/// that a refused peer has said, and do not dial its URLs: a hello would show it the secret.
pub fn check_hello(peer: &PeerInfo, known: KnownPeer) -> Result<Hello, Refusal> {
    let hello = Hello::decode(peer.hello.clone())
        .map_err(|error| Refusal::Protocol { reason: error.to_string() })?;
    if !hello.levels().covers(known.floor) {
        let reads = hello.levels();
        let floor = known.floor;
        return Err(Refusal::rejected(format!(
            "the refused member reads up to level {reads}, and none runs below {floor}: {BELOW_FLOOR}"
        )));
    }

    if known
        .directory_id
        .is_some_and(|directory_id| hello.directory_id != 0 && hello.directory_id != directory_id)
    {
        return Err(Refusal::rejected(format!(
            "the data directory is not the one that was started: {REMEDY}"
        )));
    }

    let Hello { history, is_settled, commit, .. } = hello;
    let theirs = HistoryState { history, is_settled, commit };
    // A removal ends the peer, so it counts only within the peer's own history (M14).
    let is_foreign_removal = known.is_removed && is_settled && history != known.history.history;
    if known.history.conflicts_with(theirs) || is_foreign_removal {
        return Err(Refusal::rejected(format!(
            "the two data directories are of different histories ({} on the refused member, {} on the other), because \
             the cluster was bootstrapped, restored or rescued twice: keep both directories, and replace the member \
             whose data is not wanted",
            history_name(theirs),
            history_name(known.history)
        )));
    }

    if known.is_removed {
        return Err(Refusal::Removed);
    }

    // A start that was admitted before may have acknowledged more entries since it sent this hello.
    let was_admitted = hello.start_nonce != 0 && hello.start_nonce == known.admitted_start;
    if let Some(matched) = known.acknowledged.map(|known| known.must_reach(hello.term))
        && hello.last_index < matched
        && !was_admitted
    {
        let last = hello.last_index;
        return Err(Refusal::rejected(format!(
            "the log ends at {last}, it had acknowledged {matched}: {REMEDY}"
        )));
    }

    // The secret comes last, so that a wiped, removed or foreign member learns what is wrong with it. Only members are
    // told a start's nonce, so that proves as much. A member that cannot be dialled needs it during the upgrade.
    if peer.is_anonymous && !was_admitted && !known.secret.admits(hello.secret) {
        return Err(without_secret(&hello, known.levels));
    }
    Ok(hello)
}

/// The refusal of a peer that lacks the secret. One that could not read it is told so (L2).
fn without_secret(hello: &Hello, in_log: Levels) -> Refusal {
    if hello.library_level >= levels::SECRET {
        return Refusal::NoSecret;
    }
    let needed = in_log.higher(Levels::new(levels::SECRET, 0));
    Refusal::rejected(NotReadable::new(needed, hello.levels()).to_string())
}

/// Whether member `id` listens to a peer that it refuses for [lack of the secret](Refusal::NoSecret). A sole voter may
/// run on a copy from before its cluster grew, and draw a secret of its own. Only such a peer can tell it so.
pub fn heeds_outsiders(id: u64, cluster: &Cluster, vitals: &Vitals) -> bool {
    // Early in its replay, the first founder of any cluster looks like a sole voter, but it does not lead.
    vitals.leader == id && cluster.voters().map(|voter| voter.id).eq([id])
}

fn history_name(state: HistoryState) -> String {
    state.history.map_or("none".into(), |history| history.to_string())
}

/// Refuses a peer that would apply the same changes of the members with other results.
pub fn check_max_learners(peer: &Hello, cluster: &Cluster) -> Result<(), Refusal> {
    let ours = cluster.max_learners();
    match peer.max_learners {
        Some(theirs) if theirs != ours => Err(Refusal::rejected(format!(
            "max_learners is {theirs} on the refused member, and {ours} on the other: replace the one that differs \
             from the rest of the cluster"
        ))),
        _ => Ok(()),
    }
}

/// Checks whether a peer can read this log. Call it last, so that the levels of a peer are recorded only after its
/// identity was checked.
pub fn check_levels(
    peer: &PeerInfo,
    reads: Levels,
    is_member: bool,
    gate: &mut LevelGate,
) -> Result<(), Refusal> {
    if !gate.has_room_for(peer.id, is_member) {
        return Err(Refusal::Busy);
    }
    gate.admit(peer.id, peer.incarnation, reads)
        .map_err(|error| Refusal::rejected(error.to_string()))
}

/// Whether a node ends because `peer` refuses it: a current member says that this one was removed.
///
/// A leader ignores that. If it had been removed while it was the leader, it would have applied the removal itself, and
/// if it had been isolated, check-quorum would have made it a follower. Without check-quorum it could lead in vain for
/// ever, so then it ends, too.
pub fn must_stop(refusal: &Refusal, peer: u64, core: &Core, config: &Config) -> bool {
    matches!(refusal, Refusal::Removed)
        && (core.vitals().role != Role::Leader || !config.check_quorum)
        && core.cluster().member(peer).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_installs_a_snapshot_has_lost_nothing() {
        let (cluster, matched) = (&Cluster::new(1), &BTreeMap::new());
        let acknowledged = Some(Acknowledged { term: 2, index: 9, commit: 20 });

        let is_admitted = |commit| {
            let vitals = Vitals { term: 2, commit, ..Vitals::default() };
            let own = LocalNode {
                id: 2,
                directory_id: 1,
                start_nonce: 1,
                vitals,
                history: HistoryState::default(),
                summary: None,
                durable: 3,
                cluster,
                matched,
                matched_term: 0,
                directory_ids: &BTreeMap::new(),
                secret: None,
            };
            let mut peer = PeerInfo::new(2, 1);
            peer.hello = own.hello(1, Levels::ZERO);
            check_hello(&peer, KnownPeer { acknowledged, ..KnownPeer::default() }).is_ok()
        };

        assert!(is_admitted(20), "the snapshot of entry 20 is being installed");
        assert!(!is_admitted(3), "an old copy of the log");
    }
}
