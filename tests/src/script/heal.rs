//! The end of a random schedule: all faults stop, and all members must reach the same state.

use std::cmp::Reverse;

use oarlock_raftnode::Role;

use super::random::Simulation;

/// Rounds of ticks within which the members must reach the same state.
const HEALING_ROUNDS: usize = 200;

impl Simulation {
    /// Stops all faults, and runs until there is a leader, all members have the same state, and no read is waiting.
    pub(super) fn converge(&mut self) -> Result<(), String> {
        self.note("everything heals".into());
        self.world.env.net.heal(None);
        self.world.env.slow_reads = false;
        self.upgrade_all();
        for id in self.world.cluster.running() {
            self.world.act(id, |node| node.core.handle_disk_stall(false));
        }
        let mut proposed = false;
        for round in 0..HEALING_ROUNDS {
            let down = self.world.down();
            for id in down {
                self.restart(id);
            }
            self.world.run(1);
            self.check()?;
            // A removed member may still act as a leader, but members that know of its removal ignore it.
            let leads = |id: &u64| {
                self.knows_newest_term(*id) && !self.world.cluster.witness.was_removed(*id)
            };
            let Some(leader) = self.leader().filter(leads) else {
                self.join_any();
                if self.world.env.twins.are_enabled() {
                    self.elect(round);
                }
                continue;
            };
            if self.join_missing(leader) {
                continue;
            }
            if !proposed {
                proposed = true;
                self.world.propose(leader, &["last".into()], None);
                continue;
            }
            if self.is_converged(leader) {
                return self.twins_agree();
            }
        }
        if self.world.cluster.is_stranded() {
            self.result.stranded += 1;
            return self.twins_agree();
        }
        for id in self.world.cluster.running() {
            self.world.show_status(id);
            self.world.show_held(id);
        }
        self.drain();
        Err("everything healed, and they do not come to the same state".into())
    }

    /// Starts a member that has never run, and that an active node lists. An operator would start it also while there
    /// is no leader, and the election may need its vote.
    fn join_any(&mut self) {
        let driven =
            |id: &u64| self.world.cluster.node(*id).is_some_and(|node| node.core.is_driven());
        let knowing: Vec<u64> = self.world.cluster.running().into_iter().filter(driven).collect();
        let _ = knowing.into_iter().any(|via| self.join_missing(via)); // one in each round is enough
    }

    /// Whether no current member has a later term than the leader. Removed members may have one.
    fn knows_newest_term(&self, leader: u64) -> bool {
        let Some(leading) = self.world.cluster.node(leader) else { return false };
        let newest = leading.core.vitals().term;
        let members = leading.core.configuration().ids();
        let knows = |id: &u64| {
            self.world.cluster.node(*id).is_none_or(|node| node.core.vitals().term <= newest)
        };
        members.iter().all(knows)
    }

    /// Lets one node campaign, since nodes with twins never do so by themselves. The nodes take turns. Voters with the
    /// newest logs that know that they do not lead come first, but such a node may have been removed without knowing
    /// it. Each node tries twice, because another may be a term ahead.
    fn elect(&mut self, round: usize) {
        let mut running = self.world.cluster.running();
        running.sort_by_key(|id| {
            self.world.cluster.node(*id).map(|node| {
                let leads = node.core.vitals().role == Role::Leader;
                let votes = node.core.configuration().voters().contains(id);
                Reverse((votes, !leads, node.log.term(node.log.last()), node.log.last()))
            })
        });
        if let Some(id) = running.get(round / 2 % running.len().max(1)) {
            self.campaign(*id);
        }
    }

    /// Checks that the cluster has committed every entry that a twin committed.
    fn twins_agree(&self) -> Result<(), String> {
        let witness = &self.world.cluster.witness;
        let differs =
            |(_, index, term): &(u64, u64, u64)| witness.committed_term(*index) != Some(*term);
        match self.world.env.twins.committed().find(differs) {
            Some((id, index, term)) => Err(format!(
                "beside {id} a synchronous loop committed {term}/{index}, and the cluster has {:?}",
                witness.committed_term(index)
            )),
            None => Ok(()),
        }
    }

    fn is_converged(&self, leader: u64) -> bool {
        let Some(leading) = self.world.cluster.node(leader) else { return false };
        let log = leading.log.last();
        // A joint configuration may still list a removed member that never ran. It has no state to compare.
        let mut ids = leading.core.configuration().ids();
        ids.retain(|id| self.world.cluster.members.contains_key(id));
        ids.iter().all(|id| {
            self.world.cluster.node(*id).is_some_and(|node| {
                node.applied().index == log
                    && node.machine.state.digest == leading.machine.state.digest
                    // Followers with twins get no ticks, so they never repeat a lost read.
                    && (!node.has_pending_reads() || self.world.env.twins.are_enabled())
            })
        })
    }
}
