//! The actions of a sequence. They follow from the seed alone, so both systems get the same ones.

use super::action::{Action, Disk, ELSEWHERE, EXISTING, NEW, Setting};
use fastrand::Rng;

/// A bootstrap, often a change of members, and one or two procedures. In a quarter of the sequences the operator also
/// slips once.
///
/// Independent random actions would nearly always ruin the cluster, which leaves nothing to compare.
pub(super) fn generate(seed: u64) -> Vec<Action> {
    let mut plan = Plan::new(seed);
    plan.bootstrap();
    let bootstrapped = plan.actions.len();
    let mut procedures = if plan.one_in(3) { 2 } else { 1 };
    if plan.members.len() == 1 || plan.one_in(5) {
        plan.change_members();
        if plan.rng.bool() {
            plan.lose_recent_state();
            procedures -= 1;
        }
    }
    for _ in 0..procedures {
        plan.procedure();
    }
    if plan.one_in(4) {
        plan.slip(bootstrapped);
    }
    plan.write();
    plan.actions
}

struct Plan {
    rng: Rng,
    actions: Vec<Action>,
    /// The machines that the operator takes for the members.
    members: Vec<usize>,
    /// The machine whose directory was copied before the members changed.
    copied: Option<usize>,
}

impl Plan {
    fn new(seed: u64) -> Self {
        Self { rng: Rng::with_seed(seed), actions: Vec::new(), members: Vec::new(), copied: None }
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.rng.u8(..count) == 0
    }

    fn any_state(&mut self) -> &'static str {
        if self.rng.bool() { NEW } else { EXISTING }
    }

    fn any_member(&mut self) -> usize {
        self.members[self.rng.usize(..self.members.len())]
    }

    fn others(&self, machine: usize) -> Vec<usize> {
        self.members.iter().copied().filter(|&member| member != machine).collect()
    }

    fn spare(&self) -> Option<usize> {
        (0..ELSEWHERE).find(|machine| !self.members.contains(machine))
    }

    fn start(&mut self, machine: usize, state: &'static str) {
        let mut list = self.others(machine);
        list.push(machine);
        list.sort_unstable();
        self.actions.push(Action::Start(machine, state, list));
    }

    /// Starts the machine with the present list of members.
    fn start_as_any(&mut self, machine: usize) {
        let state = self.any_state();
        self.start(machine, state);
    }

    /// Starts the machines, either all with the present list, or all with the settings that are left on them.
    fn restart(&mut self, machines: &[usize]) {
        let is_updated = self.rng.bool();
        for &machine in machines {
            if is_updated {
                self.start_as_any(machine);
            } else {
                self.actions.push(Action::Restart(machine));
            }
        }
    }

    fn stop(&mut self, machines: &[usize]) {
        self.actions.extend(machines.iter().copied().map(Action::Stop));
    }

    fn write(&mut self) {
        if self.actions.last() != Some(&Action::Write) {
            self.actions.push(Action::Write);
        }
    }

    fn bootstrap(&mut self) {
        let founders = if self.one_in(6) { vec![0] } else { vec![0, 1, 2] };
        self.members.clone_from(&founders);
        let repairs = self.rng.u8(..5) < 2;
        if repairs {
            self.actions.push(Action::Set(Setting::SelfRepair, (0..=ELSEWHERE).collect()));
        }
        if self.one_in(4) {
            self.actions.push(Action::Supervise);
        }
        let mistyped = (founders.len() > 1 && self.one_in(16)).then(|| self.any_member());
        self.actions.extend(mistyped.map(|at| Action::Set(Setting::MistypedToken, vec![at])));
        for &founder in &founders {
            if founder == 2 && self.one_in(10) {
                self.actions.push(Action::Write);
                // With self-repair, the others have waited for this founder, so there is no cluster to join yet.
                let state = self.any_state();
                self.start(founder, if repairs { NEW } else { state });
            } else {
                self.start(founder, NEW);
            }
        }
        if let Some(at) = mistyped {
            let correction = Action::Unset(Setting::MistypedToken, vec![at]);
            self.actions.extend([Action::Write, correction, Action::Wipe(at)]);
            self.actions.extend(founders.iter().copied().map(Action::Restart));
        }
        self.actions.extend([Action::AwaitFounders(founders), Action::Write]);
    }

    /// Grows the cluster, or replaces a machine under a new address. That outdates the settings, and any copy.
    fn change_members(&mut self) {
        let one = self.any_member();
        if self.members.len() == 1 || self.one_in(4) {
            self.copied = Some(one);
            self.actions.extend([Action::Copy(one), Action::Restart(one), Action::Write]);
        }
        let replaces = self.members.len() > 1 && !self.one_in(4);
        for _ in 0..if replaces { 1 } else { self.rng.usize(1..=2) } {
            let Some(spare) = self.spare() else { return };
            if replaces {
                self.remove(one);
            }
            self.add(spare);
            self.actions.push(Action::Write);
        }
    }

    /// Takes a fault after which a machine may know only the earlier members, from a copy or from its settings.
    fn lose_recent_state(&mut self) {
        if self.copied.is_some() && self.rng.bool() {
            self.revert();
        } else {
            self.lose_disks();
        }
        self.write();
    }

    fn procedure(&mut self) {
        self.rng.shuffle(&mut self.members);
        let (one, has_others) = (self.members[0], self.members.len() > 1);
        if self.one_in(8) {
            self.change_setting();
        }
        match self.rng.u8(..24) {
            0 => {
                self.actions.extend([Action::Stop(one), Action::Write]);
                self.restart(&[one]);
            }
            1..=5 => self.lose_disks(),
            6..=8 => self.revert(),
            9 => self.change_members(),
            10 if has_others => {
                self.remove(one);
                if self.rng.bool() {
                    self.add(one);
                }
            }
            11 | 12 => self.reinstall(one),
            13 => self.roll_out(self.members.clone()),
            14 | 15 => self.start_elsewhere(one),
            16..=19 => self.restore(),
            _ => self.rescue(one),
        }
        self.write();
    }

    /// Changes a setting of one member or of all. It takes effect whenever they start next.
    fn change_setting(&mut self) {
        let machines = if self.one_in(3) { self.members.clone() } else { vec![self.any_member()] };
        self.actions.push(match self.rng.u8(..6) {
            0 | 1 => Action::Set(Setting::Force, machines),
            2 | 3 => Action::Set(Setting::MistypedToken, machines),
            4 => Action::Set(Setting::SelfRepair, machines),
            _ => Action::Unset(Setting::SelfRepair, machines),
        });
    }

    /// Takes `fault` on the `victims` and starts them again. Some other members may be down meanwhile.
    fn suffer(&mut self, victims: &[usize], fault: fn(usize) -> Action) {
        let mut down = self.members.clone();
        down.retain(|machine| !victims.contains(machine) && self.one_in(4));
        self.stop(&down);
        self.actions.extend(victims.iter().copied().map(fault));
        if 2 * (victims.len() + down.len()) < self.members.len() && self.rng.bool() {
            self.actions.push(Action::Write);
        }
        self.restart(victims);
        self.actions.push(Action::Write);
        // A restart of all members makes the leader forget what its followers have acknowledged.
        if self.one_in(4) {
            down.clone_from(&self.members);
            self.stop(&down);
        }
        self.restart(&down);
    }

    /// Wipes one member, a majority or all. The oldest disks are the likeliest to fail.
    fn lose_disks(&mut self) {
        let mut victims = self.members.clone();
        if self.rng.bool() {
            victims.sort_unstable();
        }
        victims.truncate(match self.rng.u8(..8) {
            0..=2 => 1,
            3..=6 => victims.len() / 2 + 1,
            _ => victims.len(),
        });
        self.suffer(&victims, Action::Wipe);
    }

    fn revert(&mut self) {
        if let Some(copied) = self.copied.take() {
            return self.suffer(&[copied], Action::Revert);
        }
        let mut victims = self.members.clone();
        victims.truncate(if self.one_in(4) { 2 } else { 1 });
        self.actions.extend(victims.iter().copied().map(Action::Copy));
        self.restart(&victims);
        self.actions.push(Action::Write);
        self.suffer(&victims, Action::Revert);
    }

    fn add(&mut self, machine: usize) {
        self.actions.push(Action::Wipe(machine));
        if self.one_in(16) {
            self.actions.push(Action::RunWithDefaults(machine));
        }
        self.actions.push(Action::Add(machine));
        self.members.push(machine);
        self.start(machine, EXISTING);
    }

    fn remove(&mut self, machine: usize) {
        if self.members.len() > 2 && self.rng.bool() {
            self.actions.extend([Action::Stop(machine), Action::Write]);
        }
        self.actions.push(Action::Remove(machine));
        self.members = self.others(machine);
    }

    /// Installs a machine anew, which runs before it has its settings. The other machines may be next.
    fn reinstall(&mut self, machine: usize) {
        self.actions.extend([Action::Wipe(machine), Action::RunWithDefaults(machine)]);
        self.restart(&[machine]);
        if self.members.len() > 1 && !self.one_in(3) {
            self.actions.push(Action::Write);
            self.roll_out(self.others(machine));
        }
    }

    fn roll_out(&mut self, machines: Vec<usize>) {
        let disk = if self.one_in(3) { Disk::Kept } else { Disk::Empty };
        let state = self.any_state();
        self.actions.push(Action::RollOut(disk, state, machines));
    }

    /// Starts a copy of a member at other addresses, usually to rehearse a rescue. The operator may try twice.
    fn start_elsewhere(&mut self, original: usize) {
        self.actions.push(Action::CopyElsewhere(original));
        let down = match self.rng.u8(..4) {
            0 => {
                self.restart(&[original]);
                Vec::new()
            }
            1 => self.members.clone(),
            _ => vec![original],
        };
        self.stop(&down);
        if !self.one_in(4) {
            self.actions.push(Action::Set(Setting::Force, vec![ELSEWHERE]));
        }
        for _ in 0..self.rng.usize(1..=2) {
            if self.one_in(3) {
                self.actions.push(Action::Set(Setting::SkipCheck, vec![ELSEWHERE]));
            }
            self.actions.extend([Action::Start(ELSEWHERE, NEW, vec![ELSEWHERE]), Action::Drill]);
        }
        self.actions.push(Action::Write);
        if self.rng.bool() {
            self.actions.push(Action::Wipe(ELSEWHERE));
        }
        self.restart(&down);
    }

    /// Restores the members, either while all are stopped or one machine at a time.
    fn restore(&mut self) {
        let members = self.members.clone();
        self.actions.extend([Action::Backup, Action::Write]);
        match self.rng.u8(..8) {
            0 => self.actions.push(Action::Set(Setting::OldToken, members.clone())),
            1 | 2 => {
                // Some runbooks for etcd have the flag.
                let one = self.any_member();
                self.actions.push(Action::Set(Setting::Force, vec![one]));
            }
            _ => {}
        }

        if !self.one_in(3) {
            self.stop(&members);
        }

        let (form, waits) = (self.rng.u8(..8), self.rng.bool());
        for &machine in &members {
            let restore = match form {
                0 | 1 => Action::RestoreWithDefaults(machine),
                2 if self.rng.bool() => Action::RestoreWithDefaults(machine),
                // Only one volume is restored, and the other members are to join it.
                3 if machine == members[0] => Action::Restore(machine, vec![machine]),
                3 => Action::Wipe(machine),
                _ => Action::Restore(machine, members.clone()),
            };
            self.actions.push(restore);
            self.start_as_any(machine);
            if waits {
                let wait = if self.rng.bool() { Action::Write } else { Action::Probe(machine) };
                self.actions.push(wait);
            }
        }
    }

    /// Starts the machine with `--force-new-cluster`, which the operator sometimes forgets to take out.
    fn force(&mut self, machine: usize) {
        self.actions.push(Action::Set(Setting::Force, vec![machine]));
        self.actions.extend([Action::Restart(machine), Action::Probe(machine)]);
        if !self.one_in(3) {
            self.actions.push(Action::Unset(Setting::Force, vec![machine]));
        }
        self.actions.push(Action::Write);
    }

    /// Forces `survivor`, usually after the others have stopped. They then return, or one is added again.
    fn rescue(&mut self, survivor: usize) {
        let others = self.others(survivor);
        let running = if self.one_in(4) { self.rng.usize(..=others.len()) } else { 0 };
        self.stop(&others[running..]);
        self.force(survivor);
        if self.rng.bool() {
            self.restart(&others[running..]);
            self.members = vec![survivor];
            return;
        }
        self.members = vec![survivor];
        if self.rng.bool() {
            self.restart(&[survivor]);
            self.actions.push(Action::Write);
        }
        if let Some(&lost) = others.first() {
            self.add(lost);
            if self.one_in(3) {
                self.actions.extend([Action::Write, Action::Wipe(lost)]);
                self.force(survivor);
                self.members = vec![survivor];
            }
        }
    }

    /// Leaves out an action from `first` on, takes it too late, or starts a member with the other state.
    fn slip(&mut self, first: usize) {
        let Some(at) = self.rng.choice(first..self.actions.len() - 1) else { return };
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
    use super::super::action::describe;
    use super::super::runbook::Runbook;
    use super::*;

    #[test]
    fn a_seed_decides_the_actions() {
        assert_eq!(generate(7), generate(7));
        assert_ne!(generate(7), generate(8));
    }

    #[test]
    fn the_default_seeds_take_every_action() {
        let seeds = (0..500).filter(|seed| Runbook::of(*seed).is_none());
        let all = describe(&seeds.flat_map(generate).collect::<Vec<_>>());
        let actions = ["stop", "wipe", "copy", "revert", "add m4", "remove", "restore", "drill"];
        let starts = ["as new", "as existing", "restart", "supervise", "Kept disks", "Empty disks"];
        let settings = ["Force", "SkipCheck", "SelfRepair", "MistypedToken", "OldToken"];
        let defaults = ["default flags", "by directory"];
        for action in [&actions[..], &starts, &settings, &defaults].concat() {
            assert!(all.matches(action).count() >= 10, "{action} is rare");
        }
    }
}
