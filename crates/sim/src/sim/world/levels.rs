//! Raises the levels among members of different versions, and checks that no member gets entries that it cannot read.

use std::collections::BTreeSet;

use oarlock_core::StateMachine;
use oarlock_core::driver::levels::may_raise;
use oarlock_core::util::random::Random;
use oarlock_membership::Levels;

use super::World;
use super::event::ProcessId;
use crate::harness::Transmission;
use crate::sim::case::Fault;

impl<M: StateMachine> World<'_, M> {
    /// At which levels the cluster is bootstrapped: above 0 only if all members read them.
    pub(super) fn bootstrap_levels(&mut self) -> Levels {
        let mut random = Random::new(self.case.seed).named("founding levels");
        if self.faults.contains(&Fault::Levels) || !random.one_in(4) {
            return Levels::ZERO;
        }
        self.upgrades.program(0).reads
    }

    /// A leader proposes the next levels, as the node thread does with each tick (L1).
    pub(super) fn raise_levels(&mut self, pid: ProcessId) {
        let Some(node) = self.cluster.node(pid.0).filter(|node| may_raise(&node.core)) else {
            return;
        };
        let mut connected = node.core.configuration().ids();
        connected.retain(|peer| self.connections.is_open(pid, *peer));

        let raised =
            self.act(pid, |node, _| Ok(node.raise_levels(|peer| connected.contains(&peer))));
        if let Some(to) = raised.flatten() {
            self.count_upgrade(pid.0, to);
        }
    }

    pub(super) fn count_upgrade(&mut self, id: u64, to: Levels) {
        self.env.trace.log(id, || format!("raises the levels to {to}"));
        self.outcome.level_upgrades += 1;
    }

    /// Checks that the receiver has announced the levels that a packet needs (L2).
    pub(super) fn check_packet(&mut self, packet: &Transmission) {
        let Some(reads) = self.cluster.node(packet.to).map(|node| node.gate.own()) else { return };
        if !reads.covers(packet.levels) {
            let Transmission { from, to, levels, .. } = packet;
            self.cluster.witness.violation(format!(
                "{to} reads level {reads}, and is sent entries of level {levels} by {from} (L2): {packet}"
            ));
        }
    }

    /// A member's log holds nothing that its program cannot read (L2, L4).
    pub(super) fn check_log(&mut self, id: u64) {
        let Some(member) = self.cluster.members.get(&id) else { return };
        let Some(node) = &member.node else { return };
        let reads = member.host.reads;
        let holds = node.core.level_upgrades().in_log();
        if !reads.covers(holds) {
            let what = format!("{id} reads level {reads}, and its log is at level {holds} (L2)");
            self.cluster.witness.violation(what);
        }
    }

    /// Whether the levels in force are as high as all of these members read.
    pub(super) fn are_upgraded(&self, members: &BTreeSet<u64>) -> bool {
        let mut all = Levels::ALL;
        let mut lowest = Levels::ALL;
        for id in members {
            let Some(node) = self.cluster.node(*id) else { return false };
            all = all.lower(node.gate.own());
            lowest = lowest.lower(node.core.cluster().levels());
        }
        lowest.covers(all)
    }
}
