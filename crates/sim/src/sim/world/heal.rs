//! The end of a run: the faults stop, and every member has to write again.

use std::collections::BTreeSet;

use oarlock_core::{StateMachine, Vitals};
use oarlock_wire::levels;

use super::World;
use super::event::SimEvent;
use crate::sim::member::Node;

/// Milliseconds between two tries of a member that has not written yet.
const RETRY_INTERVAL: u64 = 2_000;

impl<M: StateMachine> World<'_, M> {
    /// Ends all faults. Messages in transit arrive, and members that are down start.
    pub(super) fn heal(&mut self) {
        self.env.trace.log(0, || "everything heals".into());
        self.faults.clear();
        self.env.features.cuts_power = false;
        self.network.heal();
        self.resume_all();
        self.end_drift();
        self.upgrade_all();

        for member in self.cluster.members.values_mut() {
            member.host.disk_is_full = false;
            if !member.host.disk.is_off() {
                member.host.disk.heal();
                member.host.disk_fails = false;
            }
        }

        self.after(0, SimEvent::RetryWrites);
    }

    /// Proposes a write through each expected member that has not written since the faults ended.
    pub(super) fn retry_writes(&mut self) {
        self.after(RETRY_INTERVAL, SimEvent::RetryWrites);
        self.leave_joint();
        for id in self.expected() {
            if !self.wrote.contains(&id)
                && let Some(pid) = self.pid_of(id)
            {
                let number = self.write(pid);
                self.clients.tries.insert(number, id);
            }
        }
        self.tidy_members();
    }

    /// The members that the leader knows. At the end they have to write, and to reach the same state.
    pub(super) fn expected(&self) -> BTreeSet<u64> {
        let Some(leader) = self.leader_node() else { return BTreeSet::new() };
        // A removed member may still vote, until a joint configuration is left.
        leader.core.cluster().members().map(|member| member.id).collect()
    }

    /// Whether all expected members have written, and have the same state.
    pub(super) fn is_healed(&mut self) -> Result<bool, String> {
        let expected = self.expected();
        if expected.is_empty() || !expected.is_subset(&self.wrote) {
            return Ok(false);
        }
        if !self.are_upgraded(&expected) || self.unfinished_work().is_some() {
            return Ok(false);
        }

        let mut states = BTreeSet::new();
        for id in expected {
            let Some(node) = self.cluster.node_mut(id).filter(|node| !node.is_data_ahead()) else {
                return Ok(false);
            };
            let digest = node
                .snapshot_digest(&mut self.env.trace.states)
                .map_err(|error| error.to_string())?;
            states.insert(((node.applied().index, node.applied().term), digest));
        }

        let indexes: BTreeSet<_> = states.iter().map(|(applied, _)| *applied).collect();
        if states.len() > indexes.len() {
            let failure = "members have different states at the same index";
            return Err(self.env.trace.states.explain(failure.into()));
        }

        // The leader of a joint configuration may be a removed member, and have answered more than these have applied.
        Ok(states.len() == 1
            && indexes.iter().all(|(index, _)| *index >= self.cluster.witness.applied()))
    }

    /// How far each member is, a line each.
    pub(super) fn progress_report(&self) -> String {
        let mut report: String = self.cluster.nodes().map(progress_line).collect();
        if let Some(work) = self.unfinished_work() {
            report += &format!("\n{work}");
        }
        report
    }

    /// The first thing that the healed cluster still has to do, if any.
    fn unfinished_work(&self) -> Option<String> {
        let leader = self.leader().filter(|_| self.env.features.are_on)?;
        let cluster = self.cluster.node(leader)?.core.cluster();
        let leader_priority = cluster.profile(leader).priority();

        cluster.members().find_map(|member| {
            let id = member.id;
            let node = self.cluster.node(id)?;
            let work = if cluster.awaits_promotion(id) {
                "awaits its promotion (M4)"
            } else if node.unpublished_profile().is_some() {
                "has not published its profile (M7)"
            } else if member.is_voter() && cluster.profile(id).priority() > leader_priority {
                "has a higher priority than the leader (M7)"
            } else if self.keeps_unneeded_content(node) {
                "keeps content that no member needs (O37)"
            } else {
                return None;
            };
            Some(format!("{id} {work}"))
        })
    }

    /// Whether a member with its own data still offers a snapshot with content.
    fn keeps_unneeded_content(&self, node: &Node<M>) -> bool {
        self.setup.open_data.is_some()
            && node.machine.state.keeps_own_data()
            && node.core.cluster().levels().library >= levels::BARE_HEADS
            && node.core.offered_snapshot().is_some()
    }
}

fn progress_line<M: StateMachine>(node: &Node<M>) -> String {
    let Vitals { role, term, commit, .. } = node.core.vitals();
    format!(
        "\n{}: {role:?} of term {term}, commit {commit}, applied {}, durable {}, {} jobs, {:?}",
        node.id,
        node.core.applied(),
        node.core.durable_index(),
        node.jobs.len(),
        node.core.configuration()
    )
}
