//! Real hosts, with their drivers and logs, in one thread: on simulated disks, clocks and network, under seeded faults.
//!
//! `OARLOCK_SEEDS` is a number of seeds, or a range such as `100..200`. `OARLOCK_LOG=1` shows what the hosts log.

mod absences;
mod admission;
mod ambush;
mod bottleneck;
mod busy;
mod checks;
mod clients;
mod damage;
mod disasters;
mod fleet;
mod full_disks;
#[path = "../host/history.rs"]
mod history;
mod holdings;
mod ledger;
mod lives;
mod loss;
mod machine;
mod maintenance;
mod majorities;
mod mistakes;
mod nemesis;
mod network;
mod operator;
mod overload;
mod promises;
mod questions;
mod recovery;
mod slow_disks;
mod splits;
mod state;
mod store;
mod world;

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::catch_unwind;

use world::World;

const FAULT_SEEDS: u64 = 100;
const OUTAGE_SEEDS: u64 = 8;
const SMALL_QUEUE_SEEDS: u64 = 8;
const MISTAKE_SEEDS: u64 = 30;
const LIFE_SEEDS: u64 = 20;

type Seen = BTreeMap<&'static str, u64>;

/// The seeds to run. `usual` is their default number.
fn seeds(usual: u64) -> Range<u64> {
    let default = if std::env::var_os("OARLOCK_LONG").is_some() { 2000 } else { usual };
    oarlock_ports::seeds::range(default)
}

struct Printer;

impl log::Log for Printer {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    #[expect(clippy::print_stdout, reason = "for whoever repeats a seed")]
    fn log(&self, record: &log::Record<'_>) {
        println!("{}", record.args());
    }

    fn flush(&self) {}
}

/// Runs the seeds, and returns the coverage counters.
fn run_seeds(seeds: impl Iterator<Item = u64>, run: fn(u64) -> Seen) -> Seen {
    if std::env::var_os("OARLOCK_LOG").is_some() && log::set_logger(&Printer).is_ok() {
        log::set_max_level(log::LevelFilter::Info);
    }
    let mut seen = Seen::new();
    for seed in seeds {
        let Ok(run) = catch_unwind(|| run(seed)) else {
            panic!("repeat it with OARLOCK_SEEDS={seed}..{}", seed + 1);
        };
        for (what, count) in run {
            *seen.entry(what).or_default() += count;
        }
    }
    #[expect(clippy::print_stdout, reason = "for whoever runs many seeds")]
    {
        println!("{seen:#?}");
    }
    seen
}

/// Runs the seeds, and checks that they cover each `expected` event. Unless a variable chooses them, the `rare` seeds
/// run too, which cover the events that the usual ones miss.
fn assert_covers(usual: u64, rare: &[u64], run: fn(u64) -> Seen, expected: &[&str]) {
    let is_chosen = oarlock_ports::seeds::are_chosen();
    let rare = rare.iter().copied().filter(|seed| !is_chosen && *seed >= usual);
    let seen = run_seeds(rare.chain(seeds(usual)), run);
    for what in expected.iter().filter(|_| seeds(usual).count() as u64 >= usual) {
        assert!(seen.get(what).is_some_and(|count| *count > 0), "no seed has {what}");
    }
}

#[test]
fn hosts_lose_nothing_whatever_fails() {
    let expected = [
        "acknowledged writes",
        "answered reads",
        "checked messages",
        "crashes",
        "damage that ended a group",
        "damage that refused a start",
        "damage to old entries",
        "deferred invitations",
        "deletions",
        "deletions of parents",
        "drains",
        "even leaders",
        "failed hosts",
        "failovers",
        "forks",
        "forks that changed nothing",
        "forks that failed",
        "forks that found no space",
        "forks that were cut short",
        "groups that served beside a permanent hang",
        "groups that were rescued",
        "hand-overs",
        "harmless damage",
        "joint changes",
        "large snapshots",
        "lost commits",
        "lost hosts",
        "members destroyed",
        "moves",
        "power cuts after the answer to a split",
        "priorities",
        "reads under a lease",
        "refused as busy",
        "rescues beside a lost host",
        "restarted groups",
        "rolled-back hosts that ended",
        "runs with five hosts",
        "second hosts that were away",
        "small snapshots",
        "snapshots that were held up",
        "splits that a snapshot skipped",
        "sweeps",
        "wiped hosts that ended",
        "writes to the wrong range",
    ];

    assert_covers(FAULT_SEEDS, &[177], World::run, &expected);
}

#[test]
fn a_majority_serves_whatever_an_absent_or_stuck_voter_has_missed() {
    let expected = [
        "deletions of parents",
        "groups that served beside a permanent hang",
        "lost hosts",
        "moves",
    ];
    assert_covers(OUTAGE_SEEDS, &[], World::run_outage, &expected);
}

#[test]
fn groups_that_take_turns_at_small_queues_recover_whatever_fails() {
    assert_covers(
        SMALL_QUEUE_SEEDS,
        &[],
        World::run_with_small_queues,
        &["acknowledged writes", "crashes"],
    );
}

#[test]
fn hosts_keep_their_history_despite_operator_mistakes() {
    let expected = [
        "changed lists of founders",
        "later histories with writes",
        "old copies that ended",
        "swapped disks",
        "wiped hosts that ended",
        "wiped majorities",
    ];
    assert_covers(MISTAKE_SEEDS, &[], mistakes::run, &expected);
}

#[test]
fn a_child_outlives_its_deleted_parent_and_the_host_that_has_split_first() {
    let expected = ["deletions by one call", "deletions on each host", "hosts that lack the split"];
    assert_covers(LIFE_SEEDS, &[], lives::delete_parent, &expected);
}

#[test]
fn a_child_whose_id_is_taken_serves_under_exactly_one_id() {
    let expected = ["first ids that won", "live ids", "new ids that won", "tombstones"];
    assert_covers(LIFE_SEEDS, &[], lives::collide, &expected);
}

#[test]
fn a_seed_repeats_its_run() {
    for seed in 0..3 {
        assert_eq!(World::run(seed), World::run(seed), "seed {seed}");
        assert_eq!(mistakes::run(seed), mistakes::run(seed), "seed {seed}");
    }
}
