//! The status of the core.

use std::collections::BTreeSet;

use super::Core;
use crate::{PeerState, PeerStatus, Role, Status, Vitals};

/// # State
impl Core {
    /// Term, role, leader, commit and applied index.
    #[must_use]
    pub fn vitals(&self) -> Vitals {
        let raft = &self.raw.raft;
        Vitals {
            term: raft.term,
            role: raft.state.into(),
            leader: raft.leader_id,
            commit: raft.raft_log.committed,
            applied: self.applied,
            is_quarantined: self.quarantined.is_some(),
            is_disk_full: self.full_disk.is_full(),
        }
    }

    /// The status, except the values that only the driver has: the log's size and the counters.
    #[must_use]
    pub fn status(&self) -> Status {
        let raft = &self.raw.raft;
        let Vitals { term, role, leader, commit, applied, .. } = self.vitals();
        let mut peers: Vec<PeerStatus> = Vec::new();
        if role == Role::Leader {
            peers.extend(raft.prs().iter().map(|(id, progress)| self.peer_status(*id, progress)));
            peers.sort_unstable_by_key(|peer| peer.id);
        }

        let (first_index, last_index) = self.log_bounds();
        let learners = self.configuration.learners() | self.configuration.learners_next();
        Status {
            cluster_id: self.cluster.id(),
            id: raft.id,
            term,
            vote: raft.vote,
            role,
            leader,
            transferee: raft.lead_transferee.unwrap_or(0),
            commit,
            applied,
            durable: self.pipeline.durable_index(),
            first_index,
            last_index,
            snapshot_index: self.snapshot_index(),
            voters: ascending(self.configuration.voters()),
            voters_outgoing: ascending(self.configuration.voters_outgoing()),
            learners: ascending(&learners),
            peers,
            quarantined: self.quarantined,
            promise_ms: self.lease.promise_of(raft.id),
            leased: self.is_leased(),
            disk_stalled: self.stall.is_stalled(),
            disk_full: self.full_disk.is_full(),
            ..Status::default()
        }
    }

    fn peer_status(&self, id: u64, progress: &raft::Progress) -> PeerStatus {
        let (inflight, inflight_bytes) = self.inflight.of(id);
        PeerStatus {
            id,
            matched: progress.matched,
            next: progress.next_idx,
            state: match progress.state {
                raft::ProgressState::Probe => PeerState::Probe,
                raft::ProgressState::Replicate => PeerState::Replicate,
                raft::ProgressState::Snapshot => PeerState::Snapshot,
            },
            recently_active: progress.recent_active || id == self.raw.raft.id,
            inflight,
            inflight_bytes,
            snapshot: progress.pending_snapshot,
            promise_ms: self.lease.promise_of(id),
            stuck_ms: self.stuck.since(id).map_or(0, |since| since.as_millis() as u64),
        }
    }
}

fn ascending(ids: &BTreeSet<u64>) -> Vec<u64> {
    ids.iter().copied().collect()
}
