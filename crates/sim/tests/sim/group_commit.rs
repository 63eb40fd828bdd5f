//! The simulated cluster with group commit (O35): runs really hold commands back, and the holds end in every way.
#![cfg(feature = "wal")]

use oarlock_sim::sim::{Fault, Map, MapClients, Outcome, Simulation};

const HELD: &str = "commands held back by group commit";

/// The first seeds that have group commit.
const SEEDS: [u64; 12] = [6, 8, 9, 11, 16, 20, 21, 23, 28, 29, 31, 36];

fn run(seed: u64, faults: &[Fault]) -> Outcome {
    let simulation = Simulation::judged(seed, Map::default, MapClients).members(3);
    let outcome = simulation.faults(faults.iter().copied()).run_once();
    outcome.unwrap_or_else(|failure| panic!("{failure}"))
}

fn count(outcome: &Outcome, name: &str) -> u64 {
    let named = outcome.counts().into_iter().find(|(known, _)| *known == name);
    named.unwrap_or_else(|| panic!("no count is named {name:?}")).1
}

/// Runs seeds until a hold has ended in each of these ways.
fn run_until_met(faults: &[Fault], ends: &[&str]) {
    let mut missing = ends.to_vec();
    for seed in SEEDS.into_iter().chain(37..120) {
        let outcome = run(seed, faults);
        missing.retain(|end| count(&outcome, end) == 0);
        if missing.is_empty() {
            return;
        }
    }
    panic!("no run had {missing:?}");
}

#[test]
fn some_seeds_hold_commands_back_and_others_none() {
    let [without, with] = [0, SEEDS[0]].map(|seed| count(&run(seed, &[]), HELD));
    assert!(without == 0 && with > 0, "{without} and {with} {HELD}");
}

#[test]
fn independent_commands_wait_for_a_commit_and_commit_notices_for_an_append() {
    run_until_met(
        &[],
        &["commands held back for a commit", "bursts whose commit notices have waited"],
    );
}

#[test]
fn a_hold_ends_when_its_callers_are_back_or_its_time_is_up() {
    let ends = ["holds ended by a further command", "holds ended at their deadline"];
    run_until_met(&[Fault::Drift], &ends);
}

#[test]
fn held_commands_are_appended_before_a_transfer() {
    run_until_met(&[Fault::Transfer], &["holds ended by a transfer"]);
}

#[test]
fn held_commands_are_appended_before_a_change_of_the_members() {
    run_until_met(&[Fault::Members], &["holds ended by a change of the members"]);
}

#[test]
fn no_answered_write_is_lost_when_a_leader_stops_or_loses_power_during_a_hold() {
    let ends = ["holds ended by a stop", "holds ended by a power cut"];
    run_until_met(&[Fault::Crash, Fault::Torn], &ends);
}
