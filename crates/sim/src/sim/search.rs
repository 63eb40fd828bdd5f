//! Runs many seeds on several threads, and sums up the results.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use oarlock_core::StateMachine;
use parking_lot::Mutex;

use super::{Failure, Outcome, Simulation};

/// How many failing seeds of a kind are named.
const NAMED: usize = 10;

/// A search for seeds that fail.
///
/// ```
/// # use oarlock_sim::sim::{Search, Simulation};
/// # fn search<M: oarlock_core::StateMachine>(machine: fn() -> M) {
/// let search = Search { seeds: 0..1_000, ..Search::default() };
/// let summary = search.run(
///     |seed| Simulation::new(seed, machine, |n| format!("add {n}").into()),
///     |failure| eprintln!("{failure}"),
/// );
/// assert!(summary.failures.is_empty(), "{summary}");
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct Search {
    /// Which seeds.
    pub seeds: std::ops::Range<u64>,
    /// How many are run at the same time. Defaults to the number of processors.
    pub threads: usize,
    /// Whether the search goes on after a failure.
    pub keep_going: bool,
}

/// The result of a search.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Summary {
    /// How many seeds were run.
    pub seeds: u64,
    /// The seeds that failed, by [`Failure::kind`].
    pub failures: BTreeMap<String, Vec<u64>>,
    /// The simulated time of the seeds that passed.
    pub time: Duration,
    /// The sums of their [`Outcome::counts`].
    pub counts: Vec<(&'static str, u64)>,
    /// The longest time that a cluster took after the last fault until every member had written.
    pub healed_in: Duration,
}

impl Default for Search {
    fn default() -> Self {
        let threads = std::thread::available_parallelism().map_or(2, usize::from);
        Self { seeds: 0..1_000, threads, keep_going: false }
    }
}

impl Search {
    /// Runs what `simulation` makes of each seed. Of the failures of one kind, `report` is given the first that is
    /// found, in its smallest form.
    pub fn run<M: StateMachine>(
        &self,
        simulation: impl Fn(u64) -> Simulation<M> + Sync,
        report: impl Fn(&Failure) + Sync,
    ) -> Summary {
        let next = AtomicU64::new(self.seeds.start);
        let has_ended = AtomicBool::new(false);
        let summary = Mutex::new(Summary::default());

        std::thread::scope(|scope| {
            for _ in 0..self.threads.max(1) {
                scope.spawn(|| {
                    while !has_ended.load(Ordering::Relaxed) {
                        let seed = next.fetch_add(1, Ordering::Relaxed);
                        if !self.seeds.contains(&seed) {
                            break;
                        }

                        let simulation = simulation(seed);
                        let result = simulation.run_once();
                        let is_new = summary.lock().add(seed, &result);
                        if let Err(failure) = result {
                            has_ended.fetch_or(!self.keep_going, Ordering::Relaxed);
                            if is_new {
                                report(&simulation.smallest(failure));
                            }
                        }
                    }
                });
            }
        });
        summary.into_inner()
    }
}

impl Summary {
    /// Adds the result of one seed. Returns whether it is the first failure of its kind.
    fn add(&mut self, seed: u64, result: &Result<Outcome, Box<Failure>>) -> bool {
        self.seeds += 1;
        match result {
            Ok(outcome) => {
                self.time += outcome.time;
                self.healed_in = self.healed_in.max(outcome.healed_in);
                let mut counts = outcome.counts().into_iter();
                for (sum, (_, count)) in self.counts.iter_mut().zip(&mut counts) {
                    sum.1 += count;
                }
                self.counts.extend(counts);
                false
            }
            Err(failure) => {
                let seeds = self.failures.entry(failure.kind()).or_default();
                seeds.push(seed);
                seeds.len() == 1
            }
        }
    }

    /// The sum of one of [`Outcome::counts`].
    #[must_use]
    pub fn count(&self, name: &str) -> u64 {
        self.counts.iter().find(|(known, _)| *known == name).map_or(0, |(_, sum)| *sum)
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let failed: usize = self.failures.values().map(Vec::len).sum();
        let time = self.time.as_secs();
        write!(f, "{} seeds, {failed} failed; {time} simulated seconds", self.seeds)?;
        for (kind, seeds) in &self.failures {
            let named: Vec<String> = seeds.iter().take(NAMED).map(ToString::to_string).collect();
            let more = if seeds.len() > NAMED { ", ..." } else { "" };
            write!(f, "\n{:>6} times {kind}: seeds {}{more}", seeds.len(), named.join(", "))?;
        }
        for (name, sum) in &self.counts {
            write!(f, "\n{sum:>12} {name}")?;
        }
        write!(f, "\nafter the faults every member wrote again within {:?}", self.healed_in)
    }
}
