//! Makes a member's proof of commit, and commits the entries that another member's proof covers (H13).

use oarlock_host_core::proof::Proof;
use oarlock_raftnode::hosted::{Hosted, last_covered};
use oarlock_raftnode::status::Vitals;

use super::replica::Replica;

impl Replica {
    fn vitals(&self) -> Vitals {
        self.node.get().map(Hosted::vitals).unwrap_or_default()
    }

    /// The id of the history that the member knows; 0 for none.
    pub(crate) fn history(&self) -> u64 {
        self.node.get().and_then(Hosted::history).map_or(0, |history| history.id)
    }

    /// The member's proof of commit, which covers its applied entries.
    pub(crate) fn proof(&self) -> Proof {
        // Read the applied index first, because the node publishes the ends of all earlier terms before that index.
        let applied = self.vitals().applied;
        let ends = self.node.get().map(Hosted::term_ends).unwrap_or_default();
        let last = self.log.term(applied).ok().map(|term| (applied, term));
        Proof::new(self.history(), ends.into_iter().chain(last))
    }

    /// Whether the proof has the member's history id, or the member has no history id yet (H12).
    pub(crate) fn accepts(&self, proof: &Proof) -> bool {
        [0, proof.history].contains(&self.history())
    }

    /// Commits the member's entries that the proof covers. Returns the index that the member has to apply before it may
    /// give up its log.
    pub(crate) fn commit_covered(&self, proof: &Proof) -> u64 {
        if !self.accepts(proof) {
            return 0;
        }
        let vitals = self.vitals();
        let unapplied = vitals.applied + 1..=self.log.last_index();
        let covered = last_covered(proof.term_ends(), unapplied, |index| self.log.term(index).ok());
        let Some(((index, term), node)) = covered.zip(self.node.get()) else { return 0 };
        if index > vitals.commit {
            node.report_committed(index, term);
        }
        self.endpoint.wake_if_dormant();
        index
    }

    /// Whether the member has applied all its entries that the proof covers. If not, the member starts applying them.
    /// Always `true` for a member in quarantine, which can commit nothing but must still be replaced.
    pub(crate) fn catch_up(&self, proof: &Proof) -> bool {
        self.vitals().is_quarantined || self.commit_covered(proof) <= self.vitals().applied
    }

    /// The number of entries in the log that the member has not applied.
    pub(crate) fn unapplied(&self) -> u64 {
        self.log.last_index().saturating_sub(self.vitals().applied)
    }

    /// Whether the proof determines the commit status of every entry in the log.
    pub(crate) fn is_decided_by(&self, proof: &Proof) -> bool {
        let last = self.log.last_index();
        last == 0 || self.log.term(last).is_ok_and(|term| proof.decides(last, term))
    }
}
