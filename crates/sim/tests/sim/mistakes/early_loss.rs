//! A minority of the founders lose their directories while the cluster starts. No operator helps.

use oarlock_admission::has_run;
use oarlock_membership::Levels;
use oarlock_wire::levels::FLOOR;

use super::history::Origin;
use super::process::{Node, voters};
use super::program::Call;
use super::remedies::STEP_ROUNDS;
use super::world::{MACHINES, World};

pub(super) const BEFORE_UPGRADE: &str = "is lost before the first level upgrade";

impl World {
    pub(super) fn lose_founders_early(&mut self) {
        self.install_program(self.kind, true);
        let count = if self.random.coin() { 3 } else { 5 };
        let levels = Levels::new(self.random.below(2) as u32, 0);
        let plan = self.add_plan((0..count).collect(), "token", levels, Origin::Bootstrapped);
        for at in 0..MACHINES {
            self.switch_off(at);
        }
        for at in 0..count {
            self.machines[at].call = Call::Bootstrap(plan);
            self.restart(at);
        }
        self.wait(STEP_ROUNDS, |world| !world.histories.is_empty());
        // A leader that is elected before all founders have connected upgrades only with a later tick.
        self.holds_levels = true;
        let knows_all = |node: &Node| {
            let known = node.reported_members();
            known.members().len() == count && known.members().all(|it| has_run(&known, it.id))
        };
        let have_run =
            |world: &mut Self| (0..count).all(|at| world.node(at).is_some_and(knows_all));
        assert!(self.wait(STEP_ROUNDS, have_run), "a cluster without faults does not start");
        self.write(0);
        self.holds_levels = false;
        let rounds = self.random.below(3);
        self.wait(rounds, |_| false);

        for at in 0..self.random.within(1..count as u64 / 2 + 1) as usize {
            if self.node(at).is_some_and(|it| it.core.level_upgrades().in_log().library < FLOOR) {
                self.note(at, BEFORE_UPGRADE);
            }
            self.mount(at, None);
            self.restart(at);
        }
        let votes = |node: &Node| voters(node).len() == count && voters(node).contains(&node.id);
        let is_whole = |world: &mut Self| (0..count).all(|at| world.node(at).is_some_and(votes));
        assert!(self.wait(STEP_ROUNDS, is_whole), "a lost founder is not replaced (M16)");
        assert_eq!((self.settle().len(), self.histories.len()), (count, 1));
    }
}
