//! Prepares the cluster on which a sequence of actions begins.

use oarlock_membership::{Change, Levels};

use super::history::Origin;
use super::orders;
use super::process::Node;
use super::program::Call;
use super::remedies::{REFUSAL_ROUNDS, STEP_ROUNDS};
use super::sequence::Age;
use super::world::{OFF, SPARE, World};

/// What a cluster has been through. That has happened to machine 0, which also leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    New,
    Grown,
    Repaired,
    Rescued,
    Restored,
    /// It has replaced a founder that had another address. The other founders still list that one.
    Moved,
}

impl World {
    /// Bootstraps or restores a cluster on these machines.
    pub(super) fn bootstrap(&mut self, machines: &[usize], token: &'static str, origin: Origin) {
        let plan = self.add_plan(machines.into(), token, Levels::new(1, 0), origin);
        for &at in machines {
            self.set_up(at, plan);
        }
        self.restart_all(machines);
        let holds_levels = self.holds_levels;
        self.await_all(machines, STEP_ROUNDS, |node| {
            if holds_levels {
                node.core.vitals().leader != 0
            } else {
                node.core.history().is_settled
            }
        });
        self.settle();
    }

    fn await_all(&mut self, machines: &[usize], rounds: u64, holds: impl Fn(&Node) -> bool) {
        self.wait(rounds, |world| machines.iter().all(|at| world.node(*at).is_some_and(&holds)));
    }

    /// Restarts the machines, until all serve under the first one.
    fn restart_all(&mut self, machines: &[usize]) {
        for &at in machines {
            self.restart(at);
        }
        self.await_all(machines, REFUSAL_ROUNDS, |node| {
            node.process.links.len() + 1 >= machines.len()
        });
        self.elect(machines[0]);
        self.serving = self.settle();
        self.elect(machines[0]);
        assert_eq!(self.serving, machines, "a cluster without faults does not serve");
    }

    pub(super) fn prepare(&mut self, past: Past, count: usize) {
        for machine in &mut self.machines {
            machine.starts_at = OFF;
        }

        let all: Vec<_> = (0..count).collect();
        let founders = match past {
            Past::Grown => vec![0],
            Past::Moved => (1..count).chain([SPARE]).collect(),
            _ => all.clone(),
        };
        self.bootstrap(&founders, "token", Origin::Bootstrapped);
        self.wait(10, |_| false); // each member publishes the id of its directory
        self.settle();
        self.copy(Age::Old);

        match past {
            Past::New => self.restart_all(&all),
            Past::Grown => {}
            Past::Repaired if self.is_repairing => {
                self.damage(0);
                let is_repaired = |world: &mut Self| world.node(0).is_some();
                assert!(self.wait(STEP_ROUNDS, is_repaired), "no repair is made (M22)");
                self.machines[0].volume.clear_set_aside();
            }
            Past::Repaired => {
                self.switch_off(0);
                self.machines[0].volume.damage();
                self.bring_back(1, 0, None);
            }
            Past::Rescued => {
                for at in 1..count {
                    self.switch_off(at);
                }
                self.order_rescue(0, orders::asking());
                self.settle();
            }
            Past::Restored => self.bootstrap(&all, "token", Origin::Restored),
            Past::Moved => {
                let lost = self.machines[SPARE].directory.expect("it has run").id;
                self.mount(SPARE, None);
                self.switch_off(SPARE);
                self.change(1, &Change::Remove(lost), |world| world.listed(1, SPARE).is_none());
                self.bring_back(1, 0, None);
            }
        }

        if matches!(past, Past::Grown | Past::Rescued) {
            for at in 1..count {
                self.bring_back(0, at, None);
            }
        }
        self.settle();

        // With self-repair, joiners are started like founders, with the present list.
        let call = match self.is_repairing {
            true => Call::Bootstrap(self.add_plan(
                all.clone(),
                "token",
                Levels::new(1, 0),
                Origin::Bootstrapped,
            )),
            false => Call::Join(all.clone()),
        };
        for machine in &mut self.machines[..count] {
            if matches!(machine.call, Call::Join(_)) || past == Past::Grown && self.is_repairing {
                machine.call = call.clone();
            }
        }

        self.settle();
        self.copy(Age::Recent);
        self.restart_all(&all);
    }
}
