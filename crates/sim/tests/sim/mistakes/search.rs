//! Enumerates sequences of actions, or draws them from a seed.

use super::program::Kind;
use super::sequence::{Action, Age, Past, Sequence};
use super::world::World;

const PASTS: [Past; 5] = [Past::New, Past::Grown, Past::Repaired, Past::Rescued, Past::Restored];
const ON_ONE_MACHINE: [fn(usize) -> Action; 8] = [
    Action::Stop,
    Action::Start,
    Action::Elect,
    Action::Wipe,
    Action::Damage,
    Action::Hide,
    Action::Protect,
    Action::Rescue,
];

/// Each action on three machines, with its mirror image. Machines 1 and 2 are followers with the same past.
fn actions() -> Vec<(Action, Action)> {
    let mut actions = vec![(Action::Copy, Action::Copy)];
    for action in ON_ONE_MACHINE {
        actions.extend([(0, 0), (1, 2), (2, 1)].map(|(at, other)| (action(at), action(other))));
    }
    for machines in 1..8 {
        let mirrored = (machines & 1) | ((machines & 2) << 1) | ((machines & 4) >> 1);
        for age in [Age::Old, Age::Recent] {
            actions.push((Action::Revert(machines, age), Action::Revert(mirrored, age)));
        }
    }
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
            actions.push(match random.below(14) {
                0 => Action::Copy,
                1 => Action::Stop(at),
                2 => Action::Revert(1 << at, age),
                3 | 4 => Action::Revert(random.within(1..1 << members) as u8, age),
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
