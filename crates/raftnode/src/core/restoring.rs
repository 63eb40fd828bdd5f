//! What a leader keeps for members that need a snapshot, or have got one (O37, O39).
//!
//! A member that restores for longer than the log lasts would need the next snapshot as soon as it is done. A leader
//! cannot see when a restore ends. So the member stays on the list until it is lost or too far behind, which costs
//! nothing while the member keeps up.

use std::collections::BTreeMap;

use raft::ProgressState;

use super::Core;

#[derive(Debug, Default)]
pub(super) struct Restoring {
    /// The members, each with the index of the last snapshot that it has accepted; 0 before the first.
    delivered: BTreeMap<u64, u64>,
}

impl Core {
    /// A member needs a snapshot, or has `accepted` the one that raft-rs is waiting for.
    pub(super) fn note_restoring(&mut self, id: u64, accepted: bool) {
        let Some(progress) = self.raw.raft.prs().get(id) else { return };
        let delivered = self.restoring.delivered.entry(id).or_default();
        if accepted {
            *delivered = progress.pending_snapshot.max(*delivered);
        }
    }

    /// A message to a member was lost. Silence alone does not count: the answers of a member that restores wait for
    /// any change of the members that is committed meanwhile (O7).
    pub(super) fn forget_if_lost(&mut self, id: u64) {
        if !self.is_active(id) {
            self.restoring.delivered.remove(&id);
        }
    }

    pub(super) fn tick_restoring(&mut self) {
        let leads = self.leads_in().is_some();
        self.restoring.delivered.retain(|id, _| leads && self.configuration.contains(*id));
    }

    /// For each member on the list, the index after which it continues from the log; `None` if it needs a snapshot.
    fn restore_positions(&self) -> impl Iterator<Item = Option<u64>> {
        let (first, _) = self.log_bounds();
        self.restoring.delivered.iter().filter_map(move |(id, delivered)| {
            let reached = self.raw.raft.prs().get(*id)?.matched.max(*delivered);
            Some((reached + 1 >= first).then_some(reached))
        })
    }

    /// The index after which the log is kept for members that restore a snapshot or wait for one. Do not compact
    /// beyond it. `fits` says whether the entries after an index are within
    /// [`Config::restore_log_bytes`](crate::Config::restore_log_bytes).
    #[must_use]
    pub fn kept_for_restores(&self, fits: impl Fn(u64) -> bool) -> Option<u64> {
        let positions = self.restore_positions().filter_map(|at| at.or(self.usable_offer()));
        positions.filter(|index| fits(*index)).min()
    }

    /// The index of the offered snapshot, if the log continues it.
    fn usable_offer(&self) -> Option<u64> {
        self.offered_snapshot().filter(|index| index + 1 >= self.log_bounds().0)
    }

    /// Stops offering the snapshot with content if no member needs it, and returns its index. For a state machine that
    /// keeps its own data: the file may then be removed if a newer head is marked, and otherwise be replaced by a head.
    pub fn withdraw_unneeded_content(&mut self) -> Option<u64> {
        let index = self.offered_snapshot()?;
        let is_sent = self
            .raw
            .raft
            .prs()
            .iter()
            .any(|(_, progress)| progress.state == ProgressState::Snapshot);
        let is_awaited =
            self.usable_offer().is_some() && self.restore_positions().any(|at| at.is_none());
        if is_sent || is_awaited {
            return None;
        }
        self.raw.mut_store().set_bare_head(index);
        Some(index)
    }
}
