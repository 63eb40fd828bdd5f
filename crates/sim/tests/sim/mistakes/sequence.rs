//! An operator's actions on a prepared cluster. Clients write and read after each, and the remedies follow the last.

use oarlock_core::Config;

use super::orders;
use super::past::Past;
use super::process::Node;
use super::program::{Call, Kind};
use super::world::World;

/// One of the copies that the operator keeps of each directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Age {
    /// From before the growth, the repair, the rescue or the restore, and at least two starts ago.
    Old,
    /// From after that, or from the last [`Action::Copy`].
    Recent,
    /// From a moment that the seed has chosen, which may be before the first run. It need not have a history id.
    Drawn,
}

/// A `usize` names a machine, and a `u8` the machines whose bits are set. An action on a directory stops its machine,
/// and starts it again. A supervisor restarts every program that exits.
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
    /// Rescues the machine without asking its peers.
    RescueUnchecked(usize),
    /// Leaves the order to rescue in the settings of these machines, until the faults stop.
    Force(u8),
    /// Wipes these machines at once.
    Lose(u8),
    /// Wipes the machine, and starts it once with the default settings.
    Defaults(usize),
    /// Wipes the machine, and starts it once with a wrong token.
    Mistype(usize),
    /// Restores these machines with the list of all members.
    Restore(u8),
    /// Restores these machines, and names only their directories.
    RestoreApart(u8),
    /// Restores the machine alone, and wipes the others.
    RestoreOne(usize),
    /// Runs a copy of the stopped member at another address for a while.
    RunCopy(usize),
    /// Rescues such a copy.
    Drill(usize),
    /// Wipes one machine after the other, beginning with this one, as long as they become ready.
    Rollout(usize),
    /// Switches self-repair on or off, and restarts all machines.
    ToggleRepair,
    /// Tells all machines to join from their next start on, like `--initial-cluster-state existing`.
    SetExisting,
    /// Copies the directories of all running members.
    Copy,
    /// Puts copies back on these machines.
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
            | Self::Rescue(own)
            | Self::RescueUnchecked(own)
            | Self::Defaults(own)
            | Self::Mistype(own)
            | Self::RunCopy(own)
            | Self::Drill(own) => own == at,
            Self::Revert(machines, _)
            | Self::Force(machines)
            | Self::Lose(machines)
            | Self::Restore(machines)
            | Self::RestoreApart(machines) => machines & (1 << at) != 0,
            Self::RestoreOne(_) | Self::Rollout(_) | Self::ToggleRepair => true,
            Self::Elect(_) | Self::Copy | Self::SetExisting | Self::Kill(..) | Self::Hurry(_) => {
                false
            }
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
        world.config = Config::new();
        world.play(self);
    }
}

impl World {
    pub(super) fn play(&mut self, sequence: &Sequence) {
        self.trace(0, format_args!("begins {sequence:?}"));
        self.install_program(sequence.kind, sequence.is_repairing);
        self.prepare(sequence.past, sequence.members);
        self.take_all(&sequence.actions, sequence.members);
        self.end_faults(sequence.members);
    }

    /// Takes the actions on a cluster of so many `members`.
    pub(super) fn take_all(&mut self, actions: &[Action], members: usize) {
        let mut hurry = None;
        for &action in actions {
            self.trace(0, format_args!("sees the operator's action {action:?}"));
            self.serving.retain(|at| !action.restarts(*at));
            let majority = self.majorities(&self.serving);
            self.yielded.clear();
            self.take(action, members, &majority);
            match (action, hurry.take()) {
                (Action::Hurry(rounds), _) => hurry = Some(rounds),
                (Action::Kill(..) | Action::SetExisting, _) => {}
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
    }

    /// Starts the `members` that are down, and follows the remedies.
    pub(super) fn end_faults(&mut self, members: usize) {
        self.trace(0, format_args!("sees the faults stop"));
        self.yielded.clear();
        for at in 0..members {
            let machine = &mut self.machines[at];
            (machine.is_unwritable, machine.killed_after) = (false, None);
            if std::mem::take(&mut machine.is_forced) || self.node(at).is_none() {
                self.serving.retain(|other| *other != at);
                self.restart(at);
            }
        }
        self.settle_beside(&self.majorities(&self.serving));
        self.follow_remedies();
    }

    fn take(&mut self, action: Action, members: usize, majority: &[usize]) {
        let chosen: Vec<_> = (0..members).filter(|at| action.restarts(*at)).collect();

        match action {
            Action::Stop(at) => self.switch_off(at),
            Action::Start(at) => self.restart(at),
            Action::Elect(at) => self.elect(at),
            Action::Wipe(_) | Action::Lose(_) => {
                for at in chosen {
                    self.mount(at, None);
                    self.restart(at);
                }
            }
            Action::Damage(at) => self.damage(at),
            Action::Hide(at) => {
                self.stop(at);
                let own = self.machines[at].directory;
                self.take(Action::Wipe(at), members, majority);
                self.settle_beside(majority);
                self.mount(at, own);
                self.restart(at);
            }
            Action::Protect(at) => {
                self.machines[at].is_unwritable = true;
                self.restart(at);
            }
            Action::Rescue(at) => self.order_rescue(at, orders::asking()),
            Action::RescueUnchecked(at) => self.rescue_unchecked(at),
            Action::Force(_) => {
                for at in chosen {
                    self.machines[at].is_forced = true;
                    self.restart(at);
                }
            }
            Action::Defaults(at) => self.start_with_defaults(at),
            Action::Mistype(at) => self.mistype_token(at, members),
            Action::Restore(_) => self.restore(&chosen, members),
            Action::RestoreApart(_) => self.restore_apart(&chosen),
            Action::RestoreOne(at) => self.restore_one(at, members),
            Action::RunCopy(at) => self.with_copy(at, |world| _ = world.settle()),
            Action::Drill(at) => self.with_copy(at, Self::drill),
            Action::Rollout(first) => self.roll_out(first, members),
            Action::ToggleRepair => self.toggle_repair(),
            Action::SetExisting => {
                for machine in &mut self.machines[..members] {
                    machine.call = Call::Join((0..members).collect());
                }
            }
            Action::Copy => self.copy(Age::Recent),
            Action::Revert(_, age) => {
                let copied = self.copies.keys().filter(|copy| copy.1 == age).map(|copy| copy.0);
                let reverted: Vec<_> = copied.filter(|at| action.restarts(*at)).collect();
                for at in reverted {
                    self.revert(at, age);
                }
                self.note_reverts();
            }
            Action::Kill(at, steps) => self.machines[at].killed_after = Some(steps),
            Action::Hurry(_) => {}
        }
    }

    /// Hands the leadership to a machine, or lets it campaign.
    pub(super) fn elect(&mut self, at: usize) {
        let Some(id) = self.node(at).map(|node| node.id) else { return };
        match self.leader_of(at) {
            Some(leader) => _ = self.act(leader, |node, _| Ok(node.core.handle_transfer(id))),
            None => self.node_mut(at).expect("it runs").core.handle_campaign(),
        }
        self.wait(10, |world| world.node(at).is_some_and(Node::leads));
    }

    pub(super) fn damage(&mut self, at: usize) {
        self.restart(at);
        self.machines[at].volume.damage();
    }

    pub(super) fn copy(&mut self, age: Age) {
        for at in self.switched_on() {
            if self.node(at).is_some_and(|node| node.core.history().is_settled) {
                self.copy_machine(at, age);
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
}
