//! An operator who makes mistakes, among machines that run the shipped admission, hello checks and cores.
//!
//! Each founding, restore and rescue begins a history with a witness of its own. A data directory belongs to the
//! history for which the operator made it, whatever ids the product gives it.
#![expect(clippy::print_stdout, reason = "counts and traces are for whoever started it")]

mod checks;
mod history;
mod network;
mod operator;
mod process;
mod regressions;
mod remedies;
mod start;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use oarlock_core::util::ids::with_seeded_ids;

use self::world::World;

const SEEDS: u64 = 48;

/// Situations without which the runs would prove little.
const EXPECTED: [&str; 17] = [
    "begins a second history from the same call",
    "is refused as a founder",
    "is restored",
    "is rescued",
    "joins after a rescue",
    "gets an old disk",
    "swaps its disk",
    "loses power during the rise",
    "is greeted during its replay",
    "refuses the hello of another history",
    "gives way",
    "ends as a duplicate",
    "is left out by a rescue",
    "is told to join",
    "is replaced",
    "repairs itself",
    "is healthy after the remedies",
];

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

#[test]
fn histories_stay_apart_whatever_the_operator_does() {
    let first = number("OARLOCK_SEED");
    let count = number("OARLOCK_SEEDS").unwrap_or(if first.is_some() { 1 } else { SEEDS });
    let (mut counts, mut failed) = (BTreeMap::<_, u64>::new(), Vec::new());
    for seed in (first.unwrap_or(0)..).take(count as usize) {
        fastrand::seed(seed);
        let mut world = World::new(seed, number("OARLOCK_TRACE").is_some());
        if catch_unwind(AssertUnwindSafe(|| with_seeded_ids(|| world.run()))).is_err() {
            println!("to repeat it: OARLOCK_SEED={seed} OARLOCK_TRACE=1");
            failed.push(seed);
        }
        for (situation, times) in world.counts {
            *counts.entry(situation).or_default() += times;
        }
    }
    println!("{counts:#?}");
    assert!(failed.is_empty(), "{} of {count} seeds fail: {failed:?}", failed.len());
    for situation in EXPECTED {
        assert!(count < SEEDS || counts.contains_key(situation), "no machine {situation}");
    }
}
