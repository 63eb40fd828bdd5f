//! The simulator with all features: own data, sessions, events, requests about members, slow restores and settings.
#![cfg(feature = "wal")]
#![expect(clippy::print_stdout, reason = "counts and traces are the output of a search")]

use std::ops::Range;
use std::sync::Arc;

use oarlock_sim::sim::{Case, Search, Simulation, Summary};

mod clients;
mod counter;
mod suite;

use clients::{Answers, Plain, Repeaters};
use counter::{Counter, Machine};

/// The counter is in memory for every fourth seed, and keeps its own data for the others.
fn simulation(case: &str, seed: u64, answers: &Arc<Answers>) -> Simulation<Machine> {
    let case: Case = format!("--seed {seed} {case}").parse().expect("a case");
    let (is_in_memory, answers) = (case.seed % 4 == 3, Arc::clone(answers));
    let simulation = Simulation::judged(case, Counter::in_memory, Plain)
        .services(move |seed| Repeaters::new(seed, Arc::clone(&answers)));
    if is_in_memory { simulation.all_features() } else { simulation.own_data(Counter::open) }
}

/// Runs seeds until each of the named counts is above 0, and at least `least` seeds.
fn run_until_met(case: &str, least: u64, situations: &[&str]) {
    const MOST_SEEDS: u64 = 60;
    let mut missing = situations.to_vec();
    for seed in 0..MOST_SEEDS {
        let outcome = simulation(case, seed, &Arc::default()).run_once();
        let counts = outcome.unwrap_or_else(|failure| panic!("{failure}")).counts();
        missing.retain(|wanted| !counts.iter().any(|(name, count)| name == wanted && *count > 0));
        if missing.is_empty() && seed + 1 >= least {
            return println!("{} seeds of {case}", seed + 1);
        }
    }
    panic!("no run had {missing:?}");
}

fn search(case: &str, seeds: Range<u64>, answers: &Arc<Answers>) -> Summary {
    let search = Search { seeds, keep_going: true, ..Search::default() };
    search.run(|seed| simulation(case, seed, answers), |failure| println!("{failure}\n"))
}

/// `docs/internals/testing.md` describes the environment variables.
#[test]
fn services_lose_nothing_whatever_fails() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seeds = oarlock_sim::seeds::range(4);
    let (case, answers) = (std::env::var("OARLOCK_CASE").unwrap_or_default(), Arc::default());
    if number("OARLOCK_TRACE").is_some_and(|level| level > 0) {
        let (trace, result) = simulation(&case, seeds.start, &answers).run_in_words();
        for line in trace.iter() {
            println!("{line}");
        }
        result.unwrap_or_else(|failure| panic!("{failure}"));
        return;
    }
    let summary = search(&case, seeds, &answers);
    println!("{summary}\n{answers:?}");
    assert!(summary.failures.is_empty(), "a simulated run failed");
}

#[test]
fn own_data_survives_a_power_cut_between_any_two_steps() {
    let situations = [
        "power cuts before a flush",
        "power cuts between flush and file",
        "power cuts between a head's file and its mark",
        "power cuts between a file with content and its mark",
        "power cuts between mark and release",
        "power cuts after a release",
        "power cuts after the removal of older files",
        "power cuts between a received file and its acceptance",
        "power cuts between acceptance and mark",
        "power cuts between mark and restore",
        "power cuts between restore and flush",
        "power cuts before content is dropped",
        "power cuts after the file of a mark was replaced",
        "power cuts that undid commits of own data",
        "starts with own data beyond the log's commit index",
        "batches of several entries",
    ];

    run_until_met("--members 3 --faults crash,torn,snapshots", 6, &situations);
}

#[test]
fn a_flush_that_does_not_sync_is_found() {
    let run = |seed| {
        let simulation = simulation("--members 1 --faults crash,snapshots", seed, &Arc::default());
        simulation.own_data(Counter::open_without_syncs).run_once()
    };
    let failure = (0..20).find_map(|seed| run(seed).err()).expect("released entries are lost");
    assert!(failure.reason.contains("does not start"), "{failure}");
}

#[test]
fn lost_or_older_data_is_refused_unless_the_log_rebuilds_it() {
    let situations =
        ["starts refused for lost or older data", "starts that rebuilt lost or older data"];
    run_until_met("--members 1 --faults crash,snapshots,lost-disk,older-disk", 6, &situations);
}

#[test]
fn a_discarding_rescue_keeps_the_entries_in_own_data() {
    let situations = ["discarding rescues that kept entries for own data"];
    run_until_met("--members 3 --faults rescue,snapshots", 2, &situations);
}

#[test]
fn a_slow_restore_needs_one_snapshot_while_settings_change() {
    let situations = ["compactions held back for a restore", "changes of settings"];
    let case = "--members 3 --faults partition,snapshots";
    run_until_met(case, 6, &situations);
    // One seed in about thirty compacts just after a snapshot was accepted.
    simulation(case, 26, &Arc::default()).run_once().unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn a_repeated_request_counts_once_and_gets_its_first_answer() {
    let answers = Arc::default();
    let summary = search("--members 3 --faults crash,loss,snapshots,transfer", 2..6, &answers);
    assert!(summary.failures.is_empty(), "{summary}");
    assert!(answers.has_every_kind(), "{answers:?}");
}

#[test]
fn members_are_promoted_and_demoted_as_requested() {
    let situations = [
        "awaited promotions",
        "future voters that never started",
        "changes that expected other members",
        "demotions of leaders",
    ];
    run_until_met("--members 3 --faults members", 2, &situations);
}

#[test]
fn events_alternate_while_leadership_moves_to_preferred_members() {
    let situations = ["events of leadership gained", "transfers to a preferred leader"];
    run_until_met("--members 3 --faults transfer,crash", 2, &situations);
}

#[test]
fn the_same_seed_gives_the_same_run_with_all_features() {
    let run = || {
        let simulation =
            simulation("--members 3 --faults crash,members,snapshots --time 5", 1, &Arc::default());
        simulation.run_once().unwrap_or_else(|failure| panic!("{failure}"))
    };
    assert_eq!(run(), run());
}

/// A member accepts a snapshot, loses power before the mark, and asks the same leader again (O37).
#[test]
fn content_stays_for_a_member_that_lost_an_accepted_snapshot() {
    let simulation = simulation("--members 3 --faults crash,snapshots", 4026, &Arc::default());
    simulation.run_once().unwrap_or_else(|failure| panic!("{failure}"));
}

/// In this run, raft-rs asks for a snapshot in the instant in which the copy becomes complete.
#[test]
fn a_request_just_before_a_copy_is_complete_causes_no_second_one() {
    let faults = "crash,hidden,double,slow-disk,lost-disk,drift,snapshots,leader-work";
    let simulation =
        simulation(&format!("--members 3 --faults {faults} --without 0-8"), 11918, &Arc::default());
    simulation.run_once().unwrap_or_else(|failure| panic!("{failure}"));
}
