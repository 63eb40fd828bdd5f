//! What a host has learned about its members that are leaving (H13).

use std::collections::{BTreeMap, BTreeSet};

use oarlock_host_core::proof::Proof;
use oarlock_raftnode::{Pending, ReadError};

use crate::peers::LifecycleKind;
use crate::run::Replica;

/// The maximum number of members that one visit looks at.
const MAX_PER_VISIT: usize = 4096;

#[derive(Default)]
pub(super) struct Leavers {
    members: BTreeMap<u64, Leaver>,
    /// The group with which the next visit begins.
    next: u64,
}

impl Leavers {
    /// Begins the wait of a group's member, and forgets any earlier wait.
    pub(super) fn begin(&mut self, group: u64, is_deleted: bool) {
        self.members.insert(group, Leaver { is_deleted, ..Leaver::default() });
    }

    pub(super) fn remove(&mut self, group: u64) {
        self.members.remove(&group);
    }

    pub(super) fn get(&self, group: u64) -> Option<&Leaver> {
        self.members.get(&group)
    }

    pub(super) fn get_mut(&mut self, group: u64) -> Option<&mut Leaver> {
        self.members.get_mut(&group)
    }

    pub(super) fn ids(&self) -> Vec<u64> {
        self.members.keys().copied().collect()
    }

    /// Returns the groups for this visit. The next visit continues behind them.
    pub(super) fn visit(&mut self) -> Vec<u64> {
        let mut due = self.members.range(self.next..).map(|(id, _)| *id);
        let ids = due.by_ref().take(MAX_PER_VISIT).collect();
        self.next = due.next().unwrap_or(0);
        ids
    }
}

#[derive(Default)]
pub(super) struct Leaver {
    visits: u32,
    /// Whether the group was deleted when this wait began.
    is_deleted: bool,
    /// Whether the member has queried its peers.
    has_asked: bool,
    /// The pending read index request, and the index that the first successful request returned.
    read: Option<Pending<u64, ReadError>>,
    read_index: Option<u64>,
    /// The highest index in the member's log that a proof has shown to be committed.
    covered: u64,
    /// The most advanced final proof received from the host of a destroyed peer.
    final_proof: Option<Proof>,
    /// The peers whose last answer was `Gone`.
    gone: BTreeSet<u64>,
}

impl Leaver {
    /// Whether the member knows which of its entries were committed before its removal.
    pub(super) fn knows_commits(&self, replica: &Replica) -> bool {
        self.read_index.is_some()
            || self.final_proof.as_ref().is_some_and(|proof| replica.is_decided_by(proof))
    }

    /// The index up to which the member has to apply its log, if its node has this `commit` index.
    pub(super) fn index_to_apply(&self, commit: u64, has_ended: bool) -> u64 {
        // The group may keep committing without this member, so the member applies only up to its read index.
        let known = self.read_index.filter(|_| !has_ended).unwrap_or(commit);
        known.max(self.covered)
    }

    pub(super) const fn has_asked(&self) -> bool {
        self.has_asked
    }

    pub(super) const fn gone(&self) -> &BTreeSet<u64> {
        &self.gone
    }

    /// Returns the number of visits, including this one.
    pub(super) const fn count_visit(&mut self) -> u32 {
        self.visits = self.visits.saturating_add(1);
        self.visits
    }

    pub(super) const fn note_query(&mut self) {
        self.has_asked = true;
    }

    /// Takes the answer to the read index request, if it has come. Returns whether a new request is due.
    pub(super) fn poll_read(&mut self) -> bool {
        if let Some(read) = self.read.take_if(|read| read.is_ready()) {
            self.read_index = self.read_index.or(read.wait().ok());
        }
        self.read.is_none() && self.read_index.is_none()
    }

    pub(super) fn begin_read(&mut self, read: Pending<u64, ReadError>) {
        self.read = Some(read);
    }

    /// Replaces a peer's earlier answer.
    pub(super) fn handle_answer(&mut self, peer: u64, answer: LifecycleKind) {
        if answer == LifecycleKind::Gone {
            self.gone.insert(peer);
        } else {
            self.gone.remove(&peer);
        }
    }

    /// Notes a proof that covers the member's log up to the index `covered`.
    pub(super) fn handle_proof(&mut self, proof: &Proof, covered: u64) {
        self.covered = self.covered.max(covered);
        let is_final = proof.is_final && (proof.follows_deletion || !self.is_deleted);
        if is_final && self.final_proof.as_ref().is_none_or(|known| known.end() < proof.end()) {
            self.final_proof = Some(proof.clone());
        }
    }

    /// Marks the member's own `proof` as final if it reaches the read index. A peer's final proof that reaches as far
    /// replaces it.
    pub(super) fn finish_proof(&self, proof: &mut Proof) {
        proof.is_final = self.read_index.is_some_and(|index| index <= proof.end().0);
        proof.follows_deletion = proof.is_final && self.is_deleted;
        if let Some(heard) = self.final_proof.as_ref().filter(|heard| heard.end() >= proof.end()) {
            proof.clone_from(heard);
        }
    }
}
