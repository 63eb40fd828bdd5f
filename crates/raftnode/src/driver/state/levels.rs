//! Which members block a level upgrade.

use std::collections::BTreeSet;

use oarlock_core::driver::levels::{absent_founder_reads, absent_founders};
use oarlock_core::{HeldBack, LevelStatus};
use oarlock_membership::Levels;

use super::NodeState;

impl NodeState {
    /// The levels, and the members that block a level upgrade.
    pub(crate) fn level_status(&self) -> LevelStatus {
        let mut status = LevelStatus::default();
        let gate = self.gate.lock();
        status.now = gate.level_upgrades().applied();
        status.in_log = gate.level_upgrades().in_log();
        status.reads = gate.own();
        drop(gate);

        if !status.now.covers(status.reads) {
            status.held_back_by = self.held_back_by(status.reads);
        }
        status
    }

    /// The members that do not read these levels, or are not connected.
    pub(crate) fn held_back_by(&self, needed: Levels) -> Vec<HeldBack> {
        let cluster = self.cluster();
        let mut members: BTreeSet<u64> = cluster.members().map(|member| member.id).collect();
        let connected = self.connected(&members);
        let absent = self.read(|published| {
            absent_founders(&cluster, &published.directory_ids, |id| {
                id == self.id || connected.contains(&id)
            })
        });

        let gate = self.gate.lock();
        members
            .retain(|id| !(absent.contains(id) && absent_founder_reads(&gate, *id).covers(needed)));
        let lacking = gate.lacking(needed, self.id, members, |id| connected.contains(&id));
        lacking.into_iter().map(|(id, reads)| HeldBack::new(id, reads)).collect()
    }

    /// The members to which this one is connected. Call it before locking the gate, because a transport may hold locks
    /// of its own while it asks for admission.
    pub(crate) fn connected(&self, members: &BTreeSet<u64>) -> BTreeSet<u64> {
        let Some(transport) = self.transport.get() else { return BTreeSet::new() };
        members.iter().copied().filter(|id| transport.active_since(*id).is_some()).collect()
    }
}
