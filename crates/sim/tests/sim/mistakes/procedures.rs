//! The operator's actions that take several steps.

use oarlock_membership::Levels;

use super::history::Origin;
use super::limits::Limit;
use super::network::LONGEST_DIAL_PAUSE;
use super::orders;
use super::process::voters;
use super::program::{Call, Kind};
use super::remedies::REFUSAL_ROUNDS;
use super::world::{LOCALHOST, SPARE, World};

impl World {
    /// Wipes a machine, and runs it once by another plan.
    fn run_once(&mut self, at: usize, plan: usize) {
        let usual = self.machines[at].call.clone();
        self.set_up(at, plan);
        self.restart(at);
        self.await_probe(at);
        self.machines[at].call = usual;
        self.restart(at);
    }

    /// Waits until a machine is ready, as `/readyz` would say, or is refused. Returns whether it is ready.
    fn await_probe(&mut self, at: usize) -> bool {
        let is_ready = |world: &Self| {
            world.leader_of(at).is_some()
                && world.node(at).is_some_and(|node| voters(node).contains(&node.id))
        };
        self.wait(REFUSAL_ROUNDS, |world| is_ready(world) || world.machines[at].refusal.is_some());
        is_ready(self)
    }

    /// The plan of a machine that names no peers. The server's default peer URL is the same on all machines.
    fn default_plan(&mut self, at: usize, origin: Origin) -> usize {
        let address = if self.kind == Kind::Server { LOCALHOST } else { at };
        self.add_plan(vec![address], "default", Levels::new(1, 0), origin)
    }

    pub(super) fn start_with_defaults(&mut self, at: usize) {
        let plan = self.default_plan(at, Origin::Bootstrapped);
        self.partition(&[at]); // it listens on the loopback only
        self.run_once(at, plan);
        self.partition(&[]);
    }

    pub(super) fn mistype_token(&mut self, at: usize, members: usize) {
        let plan =
            self.add_plan((0..members).collect(), "tokne", Levels::new(1, 0), Origin::Bootstrapped);
        self.run_once(at, plan);
    }

    /// Restores some `machines` of a cluster as the manual says, with the list of all members and a new token.
    pub(super) fn restore(&mut self, machines: &[usize], members: usize) {
        let plan =
            self.add_plan((0..members).collect(), "restored", Levels::new(1, 0), Origin::Restored);
        for &at in machines {
            self.set_up(at, plan);
            self.switch_off(at);
        }
        // The first machine has the time to decide alone.
        self.restart(machines[0]);
        self.wait(2 * LONGEST_DIAL_PAUSE, |_| false);
        for &at in &machines[1..] {
            self.restart(at);
        }
    }

    /// Restores each of the `machines` without naming any member.
    pub(super) fn restore_apart(&mut self, machines: &[usize]) {
        for &at in machines {
            self.switch_off(at);
        }
        for &at in machines {
            let plan = self.default_plan(at, Origin::Restored);
            self.restore_alone(at, plan);
        }
    }

    /// Wipes all machines, and restores one under its own URL. The others are to join it.
    pub(super) fn restore_one(&mut self, at: usize, members: usize) {
        for other in 0..members {
            self.mount(other, None);
            self.machines[other].call = Call::Join((0..members).collect());
            self.restart(other);
        }
        let plan = self.add_plan(vec![at], "restored", Levels::new(1, 0), Origin::Restored);
        self.restore_alone(at, plan);
    }

    fn restore_alone(&mut self, at: usize, plan: usize) {
        match self.kind {
            Kind::Library => self.run_once(at, plan),
            Kind::Server => {
                self.run_restore_tool(at, plan);
                self.restart(at);
            }
        }
    }

    /// Gives each machine an empty disk, and goes on to the next once the probe passes.
    pub(super) fn roll_out(&mut self, first: usize, members: usize) {
        for at in [first].into_iter().chain((0..members).rev().filter(|at| *at != first)) {
            self.mount(at, None);
            self.restart(at);
            if !self.await_probe(at) {
                return self.note(at, "halts a rollout");
            }
        }
        self.note(first, "completes a rollout");
    }

    /// Stops a member, and lets `experiment` work with a copy of its directory on the spare machine.
    pub(super) fn with_copy(&mut self, at: usize, experiment: fn(&mut Self)) {
        let Some(own) = self.machines[at].directory else { return };
        self.switch_off(at);
        let original = self.machines[at].volume.copy();
        self.mount(SPARE, Some(own));
        self.machines[SPARE].call = Call::Restart;
        let launches = self.histories[own.history].launched.len();
        self.restart(SPARE);
        experiment(self);
        self.mount(SPARE, None);
        self.switch_off(SPARE);
        self.shelf.insert(own, original);
        self.mount(at, Some(own));
        self.restart(at);
        // A copy that has run as the member is a member that has moved. The original is an older copy then.
        if self.histories[own.history].launched[launches..].contains(&own.id) {
            self.excuse(at, Limit::MovedCopy);
            self.histories[own.history].note_revert(own.id);
            self.note_reverts();
        }
    }

    /// Orders the rescue of the spare machine. A supervisor repeats that, also while the machine is cut off, and then
    /// the operator skips the checks.
    pub(super) fn drill(&mut self) {
        let (asking, unchecked) = (orders::asking(), orders::unchecked());
        for (order, cut_off) in
            [(asking, None), (asking, None), (asking, Some(SPARE)), (unchecked, None)]
        {
            self.partition(cut_off.as_slice());
            self.order_rescue(SPARE, order);
            self.wait(REFUSAL_ROUNDS, |world| world.machines[SPARE].attempt.is_none());
            if self.node(SPARE).is_some() {
                self.partition(&[]);
                self.settle();
                return;
            }
        }
    }

    pub(super) fn toggle_repair(&mut self) {
        self.is_repairing = !self.is_repairing;
        for at in self.switched_on() {
            self.restart(at);
        }
    }
}
