//! Enumerates sequences of actions, or draws them from a seed.

use super::past::Past;
use super::program::Kind;
use super::sequence::{Action, Age, Sequence};
use super::world::World;

pub(super) const PASTS: [Past; 6] =
    [Past::New, Past::Grown, Past::Repaired, Past::Rescued, Past::Restored, Past::Moved];
const ON_ONE_MACHINE: [fn(usize) -> Action; 15] = [
    Action::Stop,
    Action::Start,
    Action::Elect,
    Action::Wipe,
    Action::Damage,
    Action::Hide,
    Action::Protect,
    Action::Rescue,
    Action::RescueUnchecked,
    Action::Defaults,
    Action::Mistype,
    Action::RestoreOne,
    Action::RunCopy,
    Action::Drill,
    Action::Rollout,
];
/// The first so many of these are drawn more often, because they leave more of the cluster to the next action.
const COMMON: usize = 8;
const ON_SOME_MACHINES: [fn(u8) -> Action; 6] = [
    |machines| Action::Revert(machines, Age::Old),
    |machines| Action::Revert(machines, Age::Recent),
    Action::Force,
    Action::Lose,
    Action::Restore,
    Action::RestoreApart,
];
const ON_ALL_MACHINES: [Action; 3] = [Action::Copy, Action::ToggleRepair, Action::SetExisting];

/// Each action on three machines, with its mirror image. Machines 1 and 2 are followers with the same past.
fn actions() -> Vec<(Action, Action)> {
    let mut actions = Vec::from(ON_ALL_MACHINES.map(|action| (action, action)));
    for action in ON_ONE_MACHINE {
        actions.extend([(0, 0), (1, 2), (2, 1)].map(|(at, other)| (action(at), action(other))));
    }
    for machines in 1..8 {
        let mirrored = (machines & 1) | ((machines & 2) << 1) | ((machines & 4) >> 1);
        actions.extend(ON_SOME_MACHINES.map(|action| (action(machines), action(mirrored))));
    }
    // The loss of one machine is its `Wipe`.
    actions.retain(
        |(action, _)| !matches!(action, Action::Lose(machines) if machines.is_power_of_two()),
    );
    actions
}

/// All sequences of `depth` actions, up to symmetry, on each prepared cluster, with each program.
pub(super) fn sequences(depth: u32) -> impl Iterator<Item = Sequence> + Send {
    let all = actions();
    let lists = (0..all.len().pow(depth)).filter_map(move |number| {
        let digits = (0..depth).map(|place| number / all.len().pow(place) % all.len());
        let (actions, mirrored): (Vec<_>, Vec<_>) = digits.map(|digit| all[digit]).unzip();
        (actions <= mirrored).then_some(actions)
    });
    lists.flat_map(|actions| {
        let mut sequences = Vec::new();
        for past in PASTS {
            for kind in [Kind::Server, Kind::Library] {
                for is_repairing in [false, true] {
                    let actions = actions.clone();
                    sequences.push(Sequence { past, kind, is_repairing, members: 3, actions });
                }
            }
        }
        sequences
    })
}

impl World {
    pub(super) fn draw_sequence(&mut self) -> Sequence {
        let random = &mut self.random;
        let members = if random.one_in(4) { 5 } else { 3 };
        let mut actions = Vec::new();
        for _ in 0..random.within(3..10) {
            let at = random.below(members) as usize;
            let age = if random.one_in(3) { Age::Old } else { Age::Recent };
            if random.one_in(4) {
                actions.push(Action::Kill(at, random.below(12)));
            }
            if random.one_in(6) {
                actions.push(Action::Hurry(random.below(12)));
            }

            let machines = random.within(1..1 << members) as u8;
            actions.push(match random.below(18) {
                0 => Action::Copy,
                1 => Action::Stop(at),
                2 => Action::Revert(1 << at, age),
                3 | 4 => Action::Revert(machines, age),
                5 => random.choice(&ON_ALL_MACHINES).expect("actions"),
                6 | 7 => random.choice(&ON_SOME_MACHINES).expect("actions")(machines),
                8..12 => random.choice(&ON_ONE_MACHINE[..COMMON]).expect("actions")(at),
                _ => random.choice(&ON_ONE_MACHINE).expect("actions")(at),
            });
        }

        Sequence {
            past: random.choice(&PASTS).expect("pasts"),
            kind: self.kind,
            is_repairing: self.is_repairing,
            members: members as usize,
            actions,
        }
    }
}
