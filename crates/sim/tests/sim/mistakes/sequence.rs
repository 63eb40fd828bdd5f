//! An operator's actions on a prepared cluster. Clients write and read after each, and the remedies follow the last.

use oarlock_admission::setup::Rescue;
use oarlock_core::Config;
use oarlock_core::bootstrap::Standalone;
use oarlock_membership::{Levels, UncommittedTail};

use super::history::Origin;
use super::process::{Node, voters};
use super::program::{Call, Kind};
use super::remedies::{REFUSAL_ROUNDS, STEP_ROUNDS};
use super::world::{OFF, World};

/// What a cluster has been through. That has happened to machine 0, which also leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Past {
    New,
    Grown,
    Repaired,
    Rescued,
    Restored,
}

/// One of the two copies that the operator keeps of each directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Age {
    /// From before the growth, the repair, the rescue or the restore, and at least two starts ago.
    Old,
    /// From after that, or from the last [`Action::Copy`].
    Recent,
}

/// A number names a machine. An action on a directory stops its machine, and starts it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Action {
    Stop(usize),
    /// Starts or restarts the machine.
    Start(usize),
    Elect(usize),
    Wipe(usize),
    Damage(usize),
    /// Starts the machine once without its volume, and then with it.
    Hide(usize),
    /// Makes the data directory unwritable, until the faults stop.
    Protect(usize),
    Rescue(usize),
    /// Copies the directories of all running members.
    Copy,
    /// Puts copies back on the machines whose bits are set.
    Revert(u8, Age),
    /// Kills the machine's program after it has taken this many steps of a start, and one more.
    Kill(usize, u64),
    /// Lets only this many rounds pass after the next action.
    Hurry(u64),
}

impl Action {
    fn restarts(self, at: usize) -> bool {
        match self {
            Self::Stop(own)
            | Self::Start(own)
            | Self::Wipe(own)
            | Self::Damage(own)
            | Self::Hide(own)
            | Self::Protect(own)
            | Self::Rescue(own) => own == at,
            Self::Revert(machines, _) => machines & (1 << at) != 0,
            Self::Elect(_) | Self::Copy | Self::Kill(..) | Self::Hurry(_) => false,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Sequence {
    pub(super) past: Past,
    pub(super) kind: Kind,
    pub(super) is_repairing: bool,
    pub(super) members: usize,
    pub(super) actions: Vec<Action>,
}

impl Sequence {
    /// Runs it with the default configuration.
    pub(super) fn run(&self, world: &mut World) {
        world.config = Config::new().wait_for_founders(false);
        world.play(self);
    }
}

impl World {
    pub(super) fn play(&mut self, sequence: &Sequence) {
        self.trace(0, format_args!("begins {sequence:?}"));
        self.install_program(sequence.kind, sequence.is_repairing);
        self.prepare(sequence.past, sequence.members);
        let mut hurry = None;
        for &action in &sequence.actions {
            self.trace(0, format_args!("sees the operator's action {action:?}"));
            self.serving.retain(|at| !action.restarts(*at));
            let majority = self.majorities(&self.serving);
            self.take(action, &majority);
            match (action, hurry.take()) {
                (Action::Hurry(rounds), _) => hurry = Some(rounds),
                (Action::Kill(..), _) => {}
                (_, Some(rounds)) => {
                    self.wait(rounds, |_| false);
                    self.serving.clear();
                }
                (Action::Hide(_), None) => {
                    self.serving.retain(|at| !action.restarts(*at));
                    self.settle_beside(&self.majorities(&self.serving));
                }
                (_, None) => self.settle_beside(&majority),
            }
        }
        self.trace(0, format_args!("sees the faults stop"));
        for at in 0..sequence.members {
            let machine = &mut self.machines[at];
            (machine.is_unwritable, machine.killed_after) = (false, None);
            if self.node(at).is_none() {
                self.restart(at);
            }
        }
        self.settle_beside(&self.majorities(&self.serving));
        self.follow_remedies();
    }

    fn take(&mut self, action: Action, majority: &[usize]) {
        match action {
            Action::Stop(at) => self.switch_off(at),
            Action::Start(at) => self.restart(at),
            Action::Elect(at) => self.elect(at),
            Action::Wipe(at) => {
                self.mount(at, None);
                self.restart(at);
            }
            Action::Damage(at) => {
                self.restart(at);
                self.machines[at].volume.damage();
            }
            Action::Hide(at) => {
                self.stop(at);
                let own = self.machines[at].directory;
                self.take(Action::Wipe(at), majority);
                self.settle_beside(majority);
                self.mount(at, own);
                self.restart(at);
            }
            Action::Protect(at) => {
                self.machines[at].is_unwritable = true;
                self.restart(at);
            }
            Action::Rescue(at) => _ = self.order_rescue(at),
            Action::Copy => self.copy(Age::Recent),
            Action::Revert(_, age) => {
                let copied = self.copies.keys().filter(|copy| copy.1 == age).map(|copy| copy.0);
                let reverted: Vec<_> = copied.filter(|at| action.restarts(*at)).collect();
                for at in reverted {
                    self.revert(at, age);
                }
                for at in 0..self.machines.len() {
                    self.note_revert(at);
                }
            }
            Action::Kill(at, steps) => self.machines[at].killed_after = Some(steps),
            Action::Hurry(_) => {}
        }
    }

    /// Hands the leadership to a machine, or lets it campaign.
    fn elect(&mut self, at: usize) {
        let Some(id) = self.node(at).map(|node| node.id) else { return };
        match self.leader_of(at) {
            Some(leader) => _ = self.act(leader, |node, _| Ok(node.core.handle_transfer(id))),
            None => self.node_mut(at).expect("it runs").core.handle_campaign(),
        }
        self.wait(10, |world| world.node(at).is_some_and(Node::leads));
    }

    /// Starts a machine once with the order to rescue, unless its member has no history id. Returns whether it does.
    pub(super) fn order_rescue(&mut self, at: usize) -> bool {
        self.restart(at);
        let contents = self.machines[at].volume.contents();
        if contents.is_some_and(|contents| !contents.recovered.history().is_settled) {
            return false;
        }
        let options = Standalone { again: true, ..Standalone::new(UncommittedTail::Keep) };
        self.machines[at].rescue = Some(Rescue { options, applied: None, asks: true });
        self.start(at);
        true
    }

    fn copy(&mut self, age: Age) {
        for at in self.switched_on() {
            let machine = &self.machines[at];
            if let Some((node, directory)) = self.node(at).zip(machine.directory)
                && node.core.history().is_settled
            {
                let mut volume = machine.volume.copy();
                volume.voters = voters(node);
                self.copies.insert((at, age), (directory, volume));
            }
        }
    }

    fn revert(&mut self, at: usize, age: Age) {
        self.mount(at, None);
        let (directory, volume) = &self.copies[&(at, age)];
        let directory = *directory;
        self.shelf.insert(directory, volume.copy());
        self.histories[directory.history].note_revert(directory.id);
        self.mount(at, Some(directory));
        self.restart(at);
        self.note(at, "is reverted");
    }

    /// Founds or restores a cluster on the first `count` machines. Returns the number of its plan.
    pub(super) fn found(&mut self, count: usize, origin: Origin) -> usize {
        let plan = self.add_plan((0..count).collect(), "token", Levels::new(1, 0), origin);
        for at in 0..count {
            self.mount(at, None);
            self.machines[at].call = Call::Found(plan);
        }
        self.restart_all(count);
        let is_settled = |node: &Node| node.core.history().is_settled;
        self.wait(STEP_ROUNDS, |world| (0..count).all(|at| world.node(at).is_some_and(is_settled)));
        self.settle();
        plan
    }

    /// Restarts the first `count` machines, until all serve under machine 0.
    fn restart_all(&mut self, count: usize) {
        for at in 0..count {
            self.restart(at);
        }
        let is_connected = |node: &Node| node.process.links.len() + 1 >= count;
        self.wait(REFUSAL_ROUNDS, |it| (0..count).all(|at| it.node(at).is_some_and(is_connected)));
        self.elect(0);
        self.serving = self.settle();
        self.elect(0);
        assert_eq!(self.serving.len(), count, "a cluster without faults does not serve");
    }

    fn prepare(&mut self, past: Past, count: usize) {
        for machine in &mut self.machines {
            machine.starts_at = OFF;
        }
        let mut plan = self.found(if past == Past::Grown { 1 } else { count }, Origin::Founded);
        self.wait(10, |_| false); // each member publishes the id of its directory
        self.settle();
        self.copy(Age::Old);
        match past {
            Past::New => self.restart_all(count),
            Past::Grown => {}
            Past::Repaired if self.is_repairing => {
                self.take(Action::Damage(0), &[]);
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
                assert!(self.order_rescue(0), "a prepared cluster has its history id");
                self.settle();
            }
            Past::Restored => _ = self.found(count, Origin::Restored),
        }
        if matches!(past, Past::Grown | Past::Rescued) {
            for at in 1..count {
                self.bring_back(0, at, None);
            }
        }
        self.settle();
        // With self-repair, all machines have the same list. Without it, founders keep their first call.
        if past == Past::Grown && self.is_repairing {
            plan = self.add_plan((0..count).collect(), "token", Levels::new(1, 0), Origin::Founded);
        }
        for machine in &mut self.machines[..count] {
            machine.call = match machine.call {
                Call::Join(_) if !self.is_repairing => Call::Join((0..count).collect()),
                _ => Call::Found(plan),
            };
        }
        self.settle();
        self.copy(Age::Recent);
        self.restart_all(count);
    }
}
