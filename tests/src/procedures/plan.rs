//! The actions of a sequence. They follow from the seed alone, so both systems get the same ones.

use fastrand::Rng;
use std::fmt;

/// The founders are the first three machines, and the fourth is a spare.
pub(super) const MACHINES: usize = 4;
pub(super) const FOUNDERS: [usize; 3] = [0, 1, 2];

/// The values of `--initial-cluster-state`.
pub(super) const NEW: &str = "new";
const EXISTING: &str = "existing";

/// One step of the operator. Numbers are machines; an action on a machine's files stops its process first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Starts the machine with this `--initial-cluster-state`, and these machines as `--initial-cluster`.
    Start(usize, &'static str, Vec<usize>),
    /// Starts the machine with `--force-new-cluster`.
    Force(usize),
    Stop(usize),
    Wipe(usize),
    /// Copies the data directory.
    Copy(usize),
    /// Replaces the data directory by its last copy.
    Revert(usize),
    Add(usize),
    Remove(usize),
    Backup,
    /// Replaces the data directory by the last backup, as a founder among these machines.
    Restore(usize, Vec<usize>),
    /// Writes a key through every running member.
    Write,
    /// Waits until all founders serve, and know each other.
    AwaitFounders,
}

/// The name of a machine's member.
pub(super) fn name(machine: usize) -> String {
    format!("m{}", machine + 1)
}

pub(super) fn names(machines: &[usize]) -> String {
    machines.iter().map(|&machine| name(machine)).collect::<Vec<_>>().join(",")
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(at, state, list) => {
                write!(f, "start {} as {state} of {}", name(*at), names(list))
            }
            Self::Force(at) => write!(f, "force {}", name(*at)),
            Self::Stop(at) => write!(f, "stop {}", name(*at)),
            Self::Wipe(at) => write!(f, "wipe {}", name(*at)),
            Self::Copy(at) => write!(f, "copy {}", name(*at)),
            Self::Revert(at) => write!(f, "revert {}", name(*at)),
            Self::Add(at) => write!(f, "add {}", name(*at)),
            Self::Remove(at) => write!(f, "remove {}", name(*at)),
            Self::Backup => f.write_str("back up"),
            Self::Restore(at, list) => write!(f, "restore {} of {}", name(*at), names(list)),
            Self::Write => f.write_str("write"),
            Self::AwaitFounders => f.write_str("await the founders"),
        }
    }
}

pub(super) fn describe(actions: &[Action]) -> String {
    actions.iter().map(Action::to_string).collect::<Vec<_>>().join("; ")
}

/// A bootstrap and one or two procedures. In a quarter of the sequences the operator also slips once.
///
/// Independent random actions would nearly always ruin the cluster, which leaves nothing to compare.
pub(super) fn generate(seed: u64) -> Vec<Action> {
    let mut plan =
        Plan { rng: Rng::with_seed(seed), actions: Vec::new(), members: FOUNDERS.to_vec() };
    plan.bootstrap();
    let bootstrapped = plan.actions.len();
    for _ in 0..plan.rng.usize(1..=2) {
        plan.procedure();
    }
    if plan.rng.u8(..4) == 0 {
        plan.slip(bootstrapped);
    }
    plan.actions
}

struct Plan {
    rng: Rng,
    actions: Vec<Action>,
    /// The machines that the operator takes for the members.
    members: Vec<usize>,
}

impl Plan {
    fn any_state(&mut self) -> &'static str {
        if self.rng.bool() { NEW } else { EXISTING }
    }

    fn start(&mut self, machine: usize, state: &'static str) {
        let mut list = self.members.clone();
        list.push(machine);
        list.sort_unstable();
        list.dedup();
        self.actions.push(Action::Start(machine, state, list));
    }

    fn restart(&mut self, machine: usize) {
        let state = self.any_state();
        self.start(machine, state);
    }

    fn bootstrap(&mut self) {
        self.start(0, NEW);
        self.start(1, NEW);
        if self.rng.u8(..6) == 0 {
            self.actions.push(Action::Write);
            self.restart(2);
        } else {
            self.start(2, NEW);
        }
        self.actions.extend([Action::AwaitFounders, Action::Write]);
    }

    fn procedure(&mut self) {
        self.rng.shuffle(&mut self.members);
        let (one, others) = (self.members[0], self.members[1..].to_vec());
        let spare = (0..MACHINES).find(|machine| !self.members.contains(machine));
        match (self.rng.u8(..12), spare) {
            (0, _) => {
                self.actions.extend([Action::Stop(one), Action::Write]);
                self.restart(one);
            }
            (1, _) => {
                self.actions.extend([Action::Wipe(one), Action::Write]);
                self.restart(one);
                self.maybe_restart_all();
            }
            (2, _) => self.revert(one),
            (3, Some(spare)) => self.add(spare),
            (3 | 4, _) if !others.is_empty() => self.remove(one),
            (5, _) if !others.is_empty() => {
                self.remove(one);
                self.add(one);
            }
            (6 | 7, _) => self.restore(),
            _ => self.rescue(one, &others),
        }
        self.actions.push(Action::Write);
    }

    /// A restart of all members makes the leader forget what its followers have acknowledged.
    fn maybe_restart_all(&mut self) {
        if self.rng.bool() {
            self.actions.push(Action::Write);
            self.actions.extend(self.members.iter().copied().map(Action::Stop));
            for machine in self.members.clone() {
                self.restart(machine);
            }
        }
    }

    fn revert(&mut self, machine: usize) {
        self.actions.push(Action::Copy(machine));
        self.restart(machine);
        self.actions.extend([Action::Write, Action::Revert(machine)]);
        self.restart(machine);
        self.maybe_restart_all();
    }

    fn add(&mut self, machine: usize) {
        self.actions.extend([Action::Wipe(machine), Action::Add(machine)]);
        self.members.push(machine);
        self.start(machine, EXISTING);
    }

    fn remove(&mut self, machine: usize) {
        if self.members.len() > 2 && self.rng.bool() {
            self.actions.extend([Action::Stop(machine), Action::Write]);
        }
        self.actions.push(Action::Remove(machine));
        self.members.retain(|&member| member != machine);
    }

    /// Restores all members, either while all are stopped or one machine at a time.
    fn restore(&mut self) {
        self.actions.extend([Action::Backup, Action::Write]);
        let is_rolling = self.rng.bool();
        if !is_rolling {
            self.actions.extend(self.members.iter().copied().map(Action::Stop));
        }
        for machine in self.members.clone() {
            self.actions.push(Action::Restore(machine, self.members.clone()));
            self.restart(machine);
            if is_rolling && self.rng.u8(..3) == 0 {
                self.actions.push(Action::Write);
            }
        }
    }

    /// Forces `survivor`, usually after the others have stopped. They then return, or one is added again.
    fn rescue(&mut self, survivor: usize, others: &[usize]) {
        let running = if self.rng.u8(..4) == 0 { self.rng.usize(..=others.len()) } else { 0 };
        self.actions.extend(others[running..].iter().copied().map(Action::Stop));
        self.actions.extend([Action::Force(survivor), Action::Write]);
        if self.rng.bool() {
            for &machine in &others[running..] {
                self.restart(machine);
            }
            self.members = vec![survivor];
            return;
        }
        self.members = vec![survivor];
        if self.rng.bool() {
            self.restart(survivor);
            self.actions.push(Action::Write);
        }
        if let Some(&lost) = others.first() {
            self.add(lost);
            if self.rng.u8(..3) == 0 {
                self.actions.extend([Action::Write, Action::Wipe(lost), Action::Force(survivor)]);
                self.members = vec![survivor];
            }
        }
    }

    /// Leaves out an action from `first` on, takes it too late, or starts a member with the other state.
    fn slip(&mut self, first: usize) {
        let at = self.rng.usize(first..self.actions.len() - 1);
        match (self.rng.bool(), &mut self.actions[at]) {
            (true, Action::Start(_, state, _)) => {
                *state = if *state == NEW { EXISTING } else { NEW };
            }
            (true, _) => self.actions.swap(at, at + 1),
            (false, _) => drop(self.actions.remove(at)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_decides_the_actions() {
        assert_eq!(generate(7), generate(7));
        assert_ne!(generate(7), generate(8));
    }

    #[test]
    fn the_default_seeds_take_every_action() {
        let all = describe(&(0..200).flat_map(generate).collect::<Vec<_>>());
        let actions = ["stop", "wipe", "copy", "revert", "add", "remove", "force", "restore"];
        for action in actions.into_iter().chain(["as new", "as existing"]) {
            assert!(all.matches(action).count() >= 10, "{action} is rare");
        }
    }
}
