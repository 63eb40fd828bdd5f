//! Runs with so many readers that their rounds overlap (O24, O56).

use std::collections::BTreeMap;
use std::rc::Rc;

use oarlock_core::util::ids::with_seeded_ids;
use oarlock_core::util::random::Random;
use oarlock_membership::Configuration;

use super::World;
use super::event::ProcessId;
use super::run::heal_and_check;
use crate::sim::workload::Setup;
use crate::sim::workload::history::CheckedHistory;
use crate::sim::{Map, MapClients};

/// Milliseconds between two added reads.
const READ_INTERVAL: usize = 10;
/// Milliseconds for which faults strike.
const TIME: u64 = 10_000;

/// How often a member had several open rounds both before and after a change.
#[derive(Debug, Default)]
struct Overlaps {
    across_leaders: u64,
    across_members: u64,
    /// The leader and the configuration of each process that had several rounds after the last event.
    last: BTreeMap<ProcessId, (u64, Configuration)>,
}

impl Overlaps {
    fn observe(&mut self, world: &World<'_, Map>) {
        for node in world.cluster.nodes() {
            let (pid, core) = (world.pid_of(node.id).expect("it runs"), &node.core);
            if core.open_read_rounds() < 2 {
                self.last.remove(&pid);
                continue;
            }
            let current = || (core.vitals().leader, core.configuration().clone());
            let (leader, members) = self.last.entry(pid).or_insert_with(current);
            if ![0, *leader].contains(&core.vitals().leader) {
                self.across_leaders += 1;
                *leader = core.vitals().leader;
            }
            if members != core.configuration() {
                self.across_members += 1;
                members.clone_from(core.configuration());
            }
        }
    }
}

fn run_with_readers(case: &str, overlaps: &mut Overlaps) {
    let setup = Setup::new(Map::default, || Box::new(CheckedHistory::new(Rc::new(MapClients))));
    let mut world = World::new(&setup, case.parse().expect("a case"), 0);
    let mut random = Random::new(world.case.seed).named("added readers");
    fastrand::seed(world.case.seed);
    overlaps.last.clear();
    let result = with_seeded_ids(|| {
        world.bootstrap()?;
        for time in (0..TIME).step_by(READ_INTERVAL) {
            while world.step(time)? {
                overlaps.observe(&world);
            }
            world.env.trace.now = time;
            if let Some(pid) = random.choice(&world.running_pids()) {
                world.read(pid, 1);
            }
        }
        heal_and_check(&mut world)
    });
    result.unwrap_or_else(|reason| panic!("{case}: {reason}"));
}

/// The seeds that `OARLOCK_SEED` and `OARLOCK_SEEDS` name; by default, `short` or `full` of them.
fn seeds(short: u64, full: u64) -> std::ops::Range<u64> {
    let usual = if std::env::var_os("OARLOCK_FULL").is_some() { full } else { short };
    crate::seeds::range(usual)
}

#[test]
fn rounds_overlap_across_changes_of_leader_and_members_and_no_read_is_stale() {
    for members in [3, 5] {
        let mut overlaps = Overlaps::default();
        for seed in seeds(12, 30) {
            let other = ["partition", "loss", "crash", "pause"][seed as usize % 4];
            let faults = format!("delay,double,transfer,members,{other}");
            let case = format!("--seed {seed} --members {members} --faults {faults}");
            run_with_readers(&case, &mut overlaps);
        }
        assert!(overlaps.across_leaders > 0 && overlaps.across_members > 0, "{overlaps:?}");
    }
}

#[test]
fn late_copies_confirm_no_read_at_a_deposed_leader() {
    for seed in seeds(2, 100) {
        let case = format!("--seed {seed} --members 5 --faults double,partition");
        run_with_readers(&case, &mut Overlaps::default());
    }
}
