//! Real hosts, with their drivers and logs, in one thread: on simulated disks, clocks and network, under seeded faults.
//!
//! `OARLOCK_SEEDS` is a number of seeds, or a range such as `100..200`.

mod checks;
mod clients;
mod damage;
#[path = "../host/history.rs"]
mod history;
mod machine;
mod nemesis;
mod network;
mod operator;
mod promises;
mod recovery;
mod state;
mod store;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use world::World;

fn seeds() -> Range<u64> {
    let default = if std::env::var_os("OARLOCK_LONG").is_some() { "2000" } else { "100" };
    let text = std::env::var("OARLOCK_SEEDS").unwrap_or_else(|_| default.into());
    let (first, end) = text.split_once("..").unwrap_or(("0", &text));
    first.parse().expect("a seed")..end.parse().expect("a seed")
}

#[test]
fn hosts_lose_nothing_whatever_fails() {
    let mut seen = BTreeMap::<&str, u64>::new();
    for seed in seeds() {
        let Ok(run) = catch_unwind(|| World::run(seed)) else {
            panic!("repeat it with OARLOCK_SEEDS={seed}..{}", seed + 1);
        };
        run.into_iter().for_each(|(what, count)| *seen.entry(what).or_default() += count);
    }
    #[expect(clippy::print_stdout, reason = "for whoever runs many seeds")]
    {
        println!("{seen:#?}");
    }
    let stranded = seen.get(recovery::STRANDED).copied().unwrap_or(0);
    assert!(stranded <= 1 + seeds().count() as u64 / 500, "{stranded} groups are stranded (O19)");
    let expected = [
        "acknowledged writes",
        "answered reads",
        "checked messages",
        "crashes",
        "damage that ended a group",
        "damage that refused a start",
        "damage to old entries",
        "deferred invitations",
        "failed hosts",
        "failovers",
        "forks",
        "forks that changed nothing",
        "forks that were cut short",
        "hand-overs",
        "harmless damage",
        "joint changes",
        "large snapshots",
        "lost commits",
        "members destroyed",
        "moves",
        "priorities",
        "reads under a lease",
        "refused as busy",
        "restarted groups",
        "rolled-back hosts that ended",
        "small snapshots",
        "splits that a snapshot skipped",
        "sweeps",
        "wiped hosts that ended",
        "writes to the wrong range",
    ];
    for what in expected.into_iter().filter(|_| seeds().count() >= 100) {
        assert!(seen.get(what).is_some_and(|count| *count > 0), "no seed has {what}");
    }
}

#[test]
fn a_seed_repeats_its_run() {
    for seed in 0..3 {
        assert_eq!(World::run(seed), World::run(seed), "seed {seed}");
    }
}
