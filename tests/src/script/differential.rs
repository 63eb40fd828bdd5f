//! A differential test: cores and their [twins](super::twin) get the same seeded inputs, and are compared after each.
//!
//! This is not part of the simulator, because a follower with a twin must not time out, and the simulator ticks every
//! member. Levels, reads, disk faults and liveness are left to the simulator.

use fastrand::Rng;
use oarlock_raftnode::Config;
use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::membership::record::ConfChangeTransition;
use oarlock_raftnode::membership::{Change, ChangeEntry};
use oarlock_sim::harness::new_member;

use super::twin::{Comparisons, Twins};
use super::world::World;

/// How many of the last lines a failure shows.
const SHOWN_LINES: usize = 60;

/// Ids up to this one may become members.
const MAX_ID: u64 = 8;

/// Gives `steps` inputs, chosen by `seed`, to a cluster of cores and to raft-rs in a synchronous loop.
///
/// # Errors
/// A core differs from its twin, or breaks an invariant. The error ends with the last lines of the trace.
pub fn compare_with_twins(seed: u64, steps: usize) -> Result<Comparisons, String> {
    let mut rng = Rng::with_seed(seed);
    let mut world = World::new(seed);
    let (election_ticks, pre_vote) = (rng.u32(5..=8), rng.u8(..4) > 0);
    world.env.trace.detail = true;
    world.env.twins = Twins::new(election_ticks as usize, pre_vote);
    world.config = Config::new()
        .election_ticks(election_ticks)
        .pre_vote(pre_vote)
        // With check-quorum a follower's ticks decide which votes it grants, and its twin gets no ticks.
        .check_quorum(false)
        .max_inflight_msgs(rng.usize(1..=8))
        .max_size_per_msg(1 << rng.u32(5..=12))
        .snapshot_catchup_entries(rng.u64(..4));
    world.bootstrap(&Vec::from_iter(1..=rng.u64(1..=5)))?;
    let mut highest_id = world.cluster.members.len() as u64;
    for step in 0..steps {
        world.random_input(&mut rng, &mut highest_id);
        world.check(seed, step)?;
    }
    world.env.twins.check_committed(&mut world.cluster.witness);
    world.check(seed, steps)?;
    Ok(world.env.twins.comparisons)
}

impl World {
    fn check(&mut self, seed: u64, step: usize) -> Result<(), String> {
        let lines = &mut self.env.trace.lines;
        lines.drain(..lines.len().saturating_sub(SHOWN_LINES));
        match &self.cluster.witness.take_violations()[..] {
            [] => Ok(()),
            all => Err(format!(
                "OARLOCK_SEED={seed}, step {step}: {}\n  {}",
                all.join("; "),
                lines.join("\n  ")
            )),
        }
    }

    /// The width of each range is its probability, in thousandths.
    fn random_input(&mut self, rng: &mut Rng, highest_id: &mut u64) {
        let Some(id) = rng.choice(self.cluster.running()) else { return self.start_one(rng) };
        let link = rng.choice(self.env.net.busy());
        let leads = self.cluster.node(id).is_some_and(|node| node.leads());

        match (rng.u32(..1000), link) {
            (0..10, _) if !leads => self.campaign(id),
            (0..180, _) => self.tick(id),
            (180..520, Some(link)) => {
                if rng.u8(..8) == 0 {
                    self.env.net.overtake(link, rng.usize(..self.env.net.len(link)));
                }
                for _ in 0..rng.usize(1..=4) {
                    _ = self.deliver(link, None);
                }
                if rng.u8(..3) == 0 {
                    self.work_on(link.1);
                }
            }

            (520..640, _) => self.sync(id, rng.usize(1..=4)),
            (640..740, _) => self.report(id, rng.bool()),
            (740..820, _) => self.apply(id, rng.usize(1..=6)),
            (820..890, _) => self.propose(id, &[format!("w{}", rng.u32(..))], None),

            (890..900, Some(link)) => {
                self.env.net.lose_one(link, None);
                self.report_lost_snapshots();
            }
            (900..910, Some(link)) => _ = self.env.net.duplicate(link, None),

            (910..925, _) => _ = self.step(id, |node, cx| node.take_snapshot(cx)),
            (925..945, _) => _ = self.compact(id, None),
            (945..965, _) => self.random_change(id, rng, highest_id),

            (965..972, _) => self.crash(id, rng.usize(..4)),
            (972..995, _) => self.start_one(rng),
            // The transfer is refused unless its target votes.
            (995.., _) => _ = self.transfer(id, rng.u64(1..=*highest_id)),
            _ => {}
        }
    }

    /// Starts a node that is down, or else a member that was added and has never run.
    fn start_one(&mut self, rng: &mut Rng) {
        if let Some(id) = rng.choice(self.down()) {
            return self.start(id, &Boot::Restart);
        }
        let missing = self.cluster.nodes().find_map(|node| {
            let mut ids = node.core.cluster().members().map(|member| member.id);
            Some((ids.find(|id| !self.cluster.members.contains_key(id))?, node.id))
        });
        if let Some((id, via)) = missing {
            self.join(id, via).expect("`via` is running");
        }
    }

    fn random_change(&mut self, on: u64, rng: &mut Rng, highest_id: &mut u64) {
        let Some(core) = self.core(on) else { return };
        let configuration = core.configuration();
        let (voters, learners) = (configuration.voters(), configuration.learners());
        let change = match rng.u8(..4) {
            0 | 1 if *highest_id < MAX_ID => {
                *highest_id += 1;
                let add = if rng.bool() { Change::AddLearner } else { Change::AddVoter };
                Some(add(new_member(*highest_id)))
            }
            2 => rng.choice(Vec::from_iter(learners.iter().copied())).map(Change::Promote),
            _ if voters.len() > 2 => {
                rng.choice(Vec::from_iter(voters.iter().copied())).map(Change::Remove)
            }
            _ => None,
        };
        match change {
            Some(change) if rng.bool() => self.change(on, ChangeEntry::new(change)),
            Some(change) => {
                self.change(on, ChangeEntry::joint(vec![change], ConfChangeTransition::Implicit));
            }
            None => {}
        }
    }
}
