//! An operator who makes mistakes, among machines that run the shipped start, hello checks and cores.
//!
//! Each bootstrap, restore and rescue begins a history with a witness of its own. A data directory belongs to the
//! history for which the operator made it, whatever ids the product gives it.
#![expect(clippy::print_stdout, reason = "counts and traces are for whoever started it")]

mod checks;
mod clients;
mod early_loss;
mod evidence;
mod history;
mod limits;
mod losses;
mod network;
mod old_copies;
mod operator;
mod orders;
mod past;
mod procedures;
mod process;
mod program;
mod queries;
mod regressions;
mod remedies;
mod search;
mod sequence;
mod start;
mod volume;
mod world;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::util::ids::with_seeded_ids;
use parking_lot::Mutex;

use self::limits::Limit;
use self::world::World;

const SEEDS: u64 = 32;
/// The short form of the enumeration takes every nth sequence of each depth. No stride shares a factor with the number
/// of prepared clusters and programs.
const STRIDES: [usize; 2] = [71, 9973];
const PASSES: usize = 23;

/// Situations without which the runs would prove little.
const EXPECTED: [&str; 16] = [
    "begins a second history from the same call",
    "is refused as a founder",
    "is restored",
    "is rescued",
    "joins after a rescue",
    "gets an old disk",
    "swaps its disk",
    "loses power during the level upgrade",
    "is greeted during its replay",
    "refuses the hello of another history",
    "gives way",
    "is left out by a rescue",
    "is told to join",
    "is replaced",
    "repairs itself",
    "is healthy after the remedies",
];

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().expect("a number"))
}

/// The results of many runs.
#[derive(Default)]
struct Tally {
    runs: u64,
    counts: BTreeMap<&'static str, u64>,
    failures: Vec<String>,
}

impl Tally {
    /// Runs one case. `name` says how to repeat it.
    fn of(seed: u64, name: &str, case: impl FnOnce(&mut World)) -> Self {
        fastrand::seed(seed);
        let mut world = World::new(seed, number("OARLOCK_TRACE").is_some());
        let result = catch_unwind(AssertUnwindSafe(|| with_seeded_ids(|| case(&mut world))));
        let failure = result.err().map(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            format!("{name}: {}", text.or(panic.downcast_ref().copied()).unwrap_or("a panic"))
        });
        Self { runs: 1, counts: world.counts, failures: Vec::from_iter(failure) }
    }

    /// Runs the cases on all cores.
    fn add_all<T>(
        &mut self,
        cases: impl Iterator<Item = T> + Send,
        run: impl Fn(T) -> Self + Sync,
    ) {
        let (cases, total) = (Mutex::new(cases), Mutex::new(self));
        let next = || cases.lock().next();
        thread::scope(|scope| {
            for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
                scope.spawn(|| {
                    while let Some(tally) = next().map(&run) {
                        total.lock().add(tally);
                    }
                });
            }
        });
    }

    fn add(&mut self, other: Self) {
        self.runs += other.runs;
        self.failures.extend(other.failures);
        for (situation, times) in other.counts {
            *self.counts.entry(situation).or_default() += times;
        }
    }

    /// Prints the counts, and fails unless all runs have passed and each `expected` situation has occurred.
    fn conclude(mut self, expected: &[&str]) {
        for line in Limit::ALL.map(Limit::line) {
            println!("excused {} times: {line}", self.counts.remove(line).unwrap_or(0));
        }
        println!("{:#?}", self.counts);
        let (failed, runs) = (self.failures.len(), self.runs);
        assert!(failed == 0, "{failed} of {runs} runs fail:\n{}", self.failures.join("\n"));
        for situation in expected {
            assert!(self.counts.contains_key(situation), "no machine {situation}");
        }
    }
}

fn run_seeds(usual: u64, expected: &[&str], case: fn(&mut World)) {
    let seeds = oarlock_sim::seeds::range(usual);
    let count = seeds.end - seeds.start;
    let mut tally = Tally::default();
    tally.add_all(seeds, |seed| Tally::of(seed, &format!("OARLOCK_SEED={seed}"), case));
    tally.conclude(if count < usual { &[] } else { expected });
}

#[test]
fn histories_stay_apart_whatever_the_operator_does() {
    run_seeds(SEEDS, &EXPECTED, World::run);
}

#[test]
fn long_sequences_of_mistakes_end_in_a_healthy_cluster() {
    let expected = ["is killed between two steps", "sets its data aside", "is reverted"];
    run_seeds(SEEDS / 2, &expected, |world| {
        let sequence = world.draw_sequence();
        world.play(&sequence);
    });
}

#[test]
fn founders_that_are_lost_in_the_first_moments_replace_themselves() {
    run_seeds(2 * SEEDS, &[early_loss::BEFORE_UPGRADE], World::lose_founders_early);
}

#[test]
fn a_copy_from_any_moment_never_votes_once_a_leader_has_noticed_it() {
    use old_copies::{BEFORE_FIRST_RUN, BEFORE_HISTORY, KEPT, REPAIRED};

    let expected = [BEFORE_FIRST_RUN, BEFORE_HISTORY, KEPT, REPAIRED];
    run_seeds(2 * SEEDS, &expected, World::revert_to_any_moment);
}

#[test]
fn mistakes_with_copies_from_any_moment_end_in_a_healthy_cluster() {
    run_seeds(SEEDS / 2, &["is reverted"], World::play_with_any_copies);
}

#[test]
fn every_short_sequence_of_mistakes_ends_in_a_healthy_cluster() {
    let run = |depth, (number, sequence): (usize, sequence::Sequence)| {
        let name = format!("OARLOCK_DEPTH={depth} OARLOCK_SEQUENCE={number} {sequence:?}");
        Tally::of(0, &name, |world| sequence.run(world))
    };
    let numbered = |depth| search::sequences(depth).enumerate();

    let mut tally = Tally::default();
    if let Some((depth, chosen)) = number("OARLOCK_DEPTH").zip(number("OARLOCK_SEQUENCE")) {
        tally = run(depth as u32, numbered(depth as u32).nth(chosen as usize).expect("a sequence"));
    } else if let Some(seconds) = number("OARLOCK_SECONDS") {
        let deadline = Instant::now() + Duration::from_secs(seconds);
        for depth in 1.. {
            let (before, count) = (tally.runs, numbered(depth).count() as u64);
            // In interleaved passes, so that a depth which is cut short is sampled evenly.
            let passes = (0..PASSES).flat_map(|pass| numbered(depth).skip(pass).step_by(PASSES));
            tally.add_all(passes.take_while(|_| Instant::now() < deadline), |it| run(depth, it));
            println!("depth {depth}: {} of {count} sequences", tally.runs - before);
            if tally.runs - before < count {
                println!("depth completed: {}", depth - 1);
                break;
            }
        }
    } else {
        for (depth, stride) in (1..).zip(STRIDES) {
            tally.add_all(numbered(depth).step_by(stride), |it| run(depth, it));
        }
    }
    tally.conclude(&[]);
}
