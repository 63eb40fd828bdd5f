//! Reads within a lease: the events that end a lease, the promises that it needs, and that no read is stale while
//! clocks stay within the assumed drift.

use std::time::Duration;

use oarlock_core::Config;

use crate::support::sim::Sim;

mod bounds;
mod clock;
mod promises;
mod schedule;
mod storm;

/// The time on all clocks when a test begins.
const START_MS: u64 = 10_000;

/// The token of reads whose answers need not be told apart.
const READ_TOKEN: u64 = 99;

/// Three members with lease reads, whose clocks may differ by `drift` percent. Member 1 leads, and the time is
/// `START_MS`.
fn elected(drift: u32) -> Sim {
    let mut sim = Sim::new_with(3, 7, |config| config.lease_reads(drift));
    sim.elect(1);
    set_time(&mut sim, START_MS);
    sim
}

/// As `elected`, and member 1 holds a lease from `START_MS` on.
fn with_lease() -> Sim {
    let mut sim = elected(1);
    lease(&mut sim, 1);
    sim
}

fn set_time(sim: &mut Sim, millis: u64) {
    for id in sim.cluster.running() {
        sim.core(id).set_time(Duration::from_millis(millis));
    }
}

/// Runs a round of reads, and returns whether the member has a lease afterwards.
fn round(sim: &mut Sim, id: u64) -> bool {
    let before = sim.reports(id).reads.len();
    sim.core(id).handle_read(READ_TOKEN);
    sim.settle();
    assert!(sim.reports(id).reads.len() > before, "the round was confirmed");
    sim.core(id).lease_read().is_some()
}

/// Runs a round of reads, and checks that the member has a lease afterwards.
fn lease(sim: &mut Sim, id: u64) {
    assert!(round(sim, id), "no lease");
}

/// Starts a member again, with another configuration from now on.
fn restart(sim: &mut Sim, id: u64, config: Config) {
    sim.configs.insert(id, config);
    sim.crash(id, 0);
    sim.settle();
}
