//! The members that need a snapshot of a leader, as seen from outside its core, and what the leader owes them
//! (O37, O39).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use oarlock_core::Core;

use crate::witness::Witness;

#[derive(Default)]
pub(super) struct Recipients {
    /// The term that the other fields are about.
    leads_in: Option<u64>,
    /// The members for which the core had no snapshot.
    waiting: BTreeSet<u64>,
    /// The index of the snapshot that is on its way to each member.
    sent: BTreeMap<u64, u64>,
    /// The index of the snapshot that each member has accepted.
    accepted: BTreeMap<u64, u64>,
}

impl Recipients {
    /// Forgets all members when the leadership changes.
    pub(super) fn follow(&mut self, core: &Core) {
        if self.leads_in != core.leads_in() {
            *self = Self { leads_in: core.leads_in(), ..Self::default() };
        }
    }

    pub(super) fn wanted_by(&mut self, id: u64) {
        self.accepted.remove(&id);
        self.waiting.insert(id);
    }

    pub(super) fn sending_began(&mut self, id: u64, index: u64) {
        self.forget(id);
        self.sent.insert(id, index);
    }

    pub(super) fn sending_ended(&mut self, id: u64, is_accepted: bool) {
        match self.sent.remove(&id) {
            Some(index) if is_accepted => _ = self.accepted.insert(id, index),
            _ => self.forget(id),
        }
    }

    /// The leader owes a member nothing more, for example because the member cannot be reached.
    pub(super) fn forget(&mut self, id: u64) {
        self.waiting.remove(&id);
        self.accepted.remove(&id);
    }

    pub(super) fn oldest_sent(&self) -> Option<u64> {
        self.sent.values().copied().min()
    }

    /// A compaction must not make a member need a second snapshot, if the log after its position `fits` the budget.
    pub(super) fn check_compaction(
        &self,
        core: &Core,
        released: Range<u64>,
        fits: impl Fn(u64) -> bool,
        witness: &mut Witness,
    ) {
        if released.is_empty() {
            return;
        }

        for (id, &accepted) in &self.accepted {
            let Some(&matched) = core.matched_peers().get(id) else { continue };
            let at = matched.max(accepted);
            if released.contains(&at) && fits(at) {
                let index = released.end;
                witness.violation(format!(
                    "the log is compacted to {index}, and {id} continues after {at} (O39)"
                ));
            }
        }
    }

    /// Content that the log continues must stay until the members that wait for it have got it.
    pub(super) fn check_withdrawal(&self, core: &Core, index: u64, witness: &mut Witness) {
        let compacted = core.log_bounds().0 - 1;
        for (id, matched) in core.matched_peers() {
            if self.waiting.contains(&id) && matched < compacted && compacted <= index {
                witness.violation(format!(
                    "snapshot {index} is withdrawn while {id} waits for it (O37)"
                ));
            }
        }
    }
}
