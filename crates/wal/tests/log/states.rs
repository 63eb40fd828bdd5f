//! Every state that a crash can leave. Each workload is crashed after each of its writes, syncs and changes of names.
//! Where little is unsynced, every combination of its outcomes (old, new, zeros, garbage) is tried, and otherwise many
//! of them. Some recoveries are crashed in the same way, and so are the recoveries from those crashes.
//!
//! `cargo xtask prove states` tries two million states. `OARLOCK_STATES` is how many to try, over all workloads;
//! `OARLOCK_SEED` is the first seed; `OARLOCK_STATE` names a failed state to try again.

#![expect(clippy::print_stdout, reason = "`cargo xtask prove states` shows the counts")]

mod checker;
mod player;
mod workloads;

use checker::{Checker, Crash};
use player::Player;

/// States that are tried by default.
const STATES: u64 = 10_000;

fn env_number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")),
        Err(_) => default,
    }
}

/// A state that failed: workload, seed, crashes.
fn replay() -> Option<(String, u64, Vec<Crash>)> {
    let text = std::env::var("OARLOCK_STATE").ok()?;
    let words: Vec<&str> = text.split('/').collect();
    let [workload, seed, crashes @ ..] = &words[..] else { panic!("{text:?} is no state") };
    let crashes = crashes.chunks(2).map(|pair| pair.join("/").parse().expect("a crash"));
    Some((workload.to_string(), seed.parse().expect("a seed"), crashes.collect()))
}

fn enumerate(workload: &str) {
    let &(name, play) =
        workloads::ALL.iter().find(|(name, _)| *name == workload).expect("a workload");
    let usual = if std::env::var_os("OARLOCK_FULL").is_some() { STATES } else { STATES / 5 };
    let share = env_number("OARLOCK_STATES", usual).div_ceil(workloads::ALL.len() as u64);
    let play = |seed: u64| {
        let mut player = Player::new(seed, workloads::first_segment(name));
        play(&mut player);
        player.into_recording()
    };

    if let Some((wanted, seed, crashes)) = replay() {
        if wanted == name {
            let mut checker = Checker::new(u64::MAX, Some(crashes));
            checker.name = format!("{name}/{seed}");
            checker.check_recording(&play(seed), 0, seed);
            println!("replayed {name}/{seed}: {:?}", checker.counts);
        }
        return;
    }

    let mut checker = Checker::new(share, None);
    let first = oarlock_ports::seeds::first().unwrap_or(0);
    let (mut seeds, mut seeds_without_new_states) = (0, 0);
    for seed in first.. {
        let recording = play(seed);
        let points = recording.disk.crash_points().count() as u64;
        // Divides the workload's share of states among about four seeds and their crash points.
        let most = (share / (4 * points)).clamp(12, 1024) as usize;

        checker.name = format!("{name}/{seed}");
        let before = checker.counts.states;
        checker.check_recording(&recording, most, seed);
        seeds += 1;

        // Two seeds may give the same states. Many such seeds in a row mean that there are no other states.
        seeds_without_new_states =
            if checker.counts.states > before { 0 } else { seeds_without_new_states + 1 };
        assert!(seeds_without_new_states < 16, "nothing new in 16 seeds up to {}", checker.name);
        if checker.done() {
            break;
        }
    }

    let checker::Counts { states, points, nested, torn, rewritten } = checker.counts;
    println!(
        "states: {name}: {states} of {seeds} seeds and {points} crash points; {nested} inside a recovery, \
         {torn} torn, {rewritten} rewritten"
    );
    assert!(torn + rewritten > states / 20, "too few states needed a recovery");
}

macro_rules! workloads {
    ($($test:ident: $workload:literal;)*) => {
        $(#[test]
        fn $test() {
            enumerate($workload);
        })*

        #[test]
        fn every_workload_is_enumerated() {
            assert_eq!(workloads::ALL.map(|(name, _)| name), [$($workload),*]);
        }
    };
}

workloads! {
    append_survives_every_crash: "append";
    batches_of_several_frames_survive_every_crash: "frames";
    vectored_writes_survive_every_crash: "vectored";
    rolls_survive_every_crash: "roll";
    unprepared_rolls_survive_every_crash: "roll-unprepared";
    overwriting_survives_every_crash: "overwrite";
    overwriting_across_segments_survives_every_crash: "overwrite-across";
    truncating_survives_every_crash: "truncate";
    truncating_across_segments_survives_every_crash: "truncate-across";
    releasing_survives_every_crash: "release";
    recycling_survives_every_crash: "recycle";
    compacting_survives_every_crash: "compact";
    installing_survives_every_crash: "install";
    snapshots_survive_every_crash: "snapshot";
    sealing_survives_every_crash: "seal";
    idle_marks_survive_every_crash: "idle";
    closing_survives_every_crash: "reopen";
    killed_processes_survive_every_crash: "kill";
    filling_the_disk_survives_every_crash: "full";
    second_lives_survive_every_crash: "second-life";
}
