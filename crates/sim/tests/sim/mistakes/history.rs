//! One history: its data directories, its witness, and what the witness's ledger says about them.

use oarlock_logstore::LogReader;
use oarlock_membership::Cluster;
use oarlock_sim::harness;
use oarlock_wire::history::{begun_by, directory_id_in};
use raft::eraftpb::{Entry, EntryType};

use super::process::{Outputs, Process};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Bootstrapped,
    Restored,
    Rescued,
}

/// A data directory. A history has at most one for each member id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Directory {
    pub(super) history: usize,
    pub(super) id: u64,
}

pub(super) struct History {
    pub(super) origin: Origin,
    pub(super) rescued_from: Option<usize>,
    /// The founders; after a rescue, those of the history before it.
    pub(super) founders: Cluster,
    pub(super) cluster: harness::Cluster<Process>,
    pub(super) outputs: Outputs,
    /// The members whose addition was proposed.
    pub(super) invited: Vec<u64>,
    /// The member of each node that has run, in order.
    pub(super) launched: Vec<u64>,
    /// Whether it was rescued from a directory with a settled history id, and so can prove that (M14).
    pub(super) proves_rescue: bool,
    /// Whether an older copy of a directory has come back. Raft's invariants assume that none does, so the witness and
    /// its ledger end there, and the clients' checks go on alone.
    pub(super) is_reverted: bool,
    /// The members whose copies have come back.
    pub(super) reverted: Vec<u64>,
    /// Whether older copies have given a majority that lacks an acknowledged write.
    pub(super) has_gone_back: bool,
}

impl History {
    pub(super) fn new(origin: Origin, founders: Cluster) -> Self {
        let (cluster, outputs, invited) = Default::default();
        Self {
            origin,
            rescued_from: None,
            founders,
            cluster,
            outputs,
            invited,
            launched: Vec::new(),
            proves_rescue: false,
            is_reverted: false,
            reverted: Vec::new(),
            has_gone_back: false,
        }
    }

    pub(super) fn add(&mut self, id: u64) {
        let member = harness::Member { is_intact: !self.is_reverted, ..harness::Member::new(()) };
        self.cluster.members.insert(id, member);
    }

    pub(super) fn note_revert(&mut self, id: u64) {
        self.reverted.push(id);
        self.is_reverted = true;
        for member in self.cluster.members.values_mut() {
            member.is_intact = false;
        }
    }

    pub(super) fn was_removed(&self, id: u64) -> bool {
        self.cluster.witness.was_removed(id)
            || self.is_reverted && self.outputs.removed.contains(&id)
    }

    /// The committed members.
    pub(super) fn members(&self) -> Vec<u64> {
        self.cluster.witness.configuration().into_iter().flat_map(|it| it.ids()).collect()
    }

    pub(super) fn is_bootstrapped_by(&self, founders: &Cluster) -> bool {
        self.origin != Origin::Rescued && self.founders.id() == founders.id()
    }

    pub(super) fn has_directory(&self, id: u64) -> bool {
        self.cluster.members.contains_key(&id)
    }

    /// Whether `id` is a member that has never had a directory.
    pub(super) fn awaits(&self, id: u64) -> bool {
        !self.has_directory(id) && self.members().contains(&id)
    }

    /// Whether the directory of `holder` is known to have synced this committed entry.
    fn holds(&self, holder: u64, entry: Option<&Entry>) -> bool {
        let log = &self.cluster.members[&holder].model.durable;
        !self.is_reverted
            && entry.is_some_and(|it| {
                it.index < log.first_index() || log.term(it.index).ok() == Some(it.term)
            })
    }

    /// Whether the directory of `holder` shows that the member `id` has run.
    pub(super) fn knows(&self, holder: u64, id: u64) -> bool {
        let publishes =
            |entry: &&Entry| directory_id_in(entry).is_some_and(|(member, _)| member == id);
        self.holds(holder, self.cluster.witness.ledger().iter().find(publishes))
    }

    /// Whether the directory of `holder` has the history id, and data that proves its commit.
    pub(super) fn has_id(&self, holder: u64) -> bool {
        let ledger = self.cluster.witness.ledger();
        let upgrade = ledger.iter().rposition(|entry| begun_by(entry).is_some());
        self.holds(
            holder,
            upgrade.and_then(|at| ledger[at + 1..].iter().find(|it| !it.data.is_empty())),
        )
    }

    /// Whether all founders that remain have run, and every directory knows each founder that has.
    pub(super) fn knows_founders(&self) -> bool {
        self.is_reverted
            || self.members().into_iter().all(|id| self.has_directory(id))
                && self.founders.members().filter(|it| self.has_directory(it.id)).all(|founder| {
                    self.cluster.members.keys().all(|holder| self.knows(*holder, founder.id))
                })
    }

    /// Whether every directory has joined, and is at library level 5 for good. After a revert, the witness cannot tell.
    pub(super) fn is_settled(&self) -> bool {
        self.is_reverted
            || self.cluster.members.keys().all(|id| self.has_id(*id) && self.knows(*id, *id))
    }

    /// Whether the history has had a leader, and is below library level 5.
    pub(super) fn leads_without_id(&self) -> bool {
        let witness = &self.cluster.witness;
        witness.latest_led() > 0 && witness.ledger().iter().all(|entry| begun_by(entry).is_none())
    }

    /// Whether one member has bootstrapped this history empty, and was alone up to `index`.
    pub(super) fn is_sole_founder(&self, index: u64) -> bool {
        let mut later = self.cluster.witness.ledger().iter().take(index as usize).skip(1);
        self.origin == Origin::Bootstrapped
            && self.founders.members().len() == 1
            && later.all(|entry| entry.get_entry_type() == EntryType::EntryNormal)
    }
}
