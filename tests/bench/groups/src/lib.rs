//! Measures the log of many groups, and their host.

mod callers;
mod counts;
mod hosts;
mod idle;
mod light;
mod looped;
mod open;
mod processes;
mod rafts;
mod writes;

use std::{
    process::ExitCode,
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
};

use oarlock_bench_harness::{Bench, data::Noise};
use raft::eraftpb::Entry;
use raft_engine::MessageExt;

const GROUPS: Bench = Bench {
    name: "groups",
    title: "Many groups in one process",
    about: "Entries have 128 B unless stated. Three hosts use TCP on the loopback, and sync to one disk.",
    published: &[
        writes::LOOPED,
        light::OFFERED,
        light::RESTING,
        counts::COUNTS,
        idle::IDLE,
        open::OPEN,
    ],
    others: &[
        writes::ALONE,
        writes::COSTS,
        writes::OVERLOAD,
        idle::GROWTH,
        writes::AMONG_IDLE,
        idle::DEATH,
        idle::RETURN,
    ],
    chart: None,
    real_time: false,
    peer_version: |_| None,
    child: |args| match args.child.as_deref().and_then(|task| task.split_once(' ')) {
        Some((counts::CHILD, task)) => counts::child(task, args),
        Some((idle::CHILD, task)) => idle::child(task, args),
        Some((light::CHILD, variant)) => light::child(variant, args),
        _ => open::child(args),
    },
};

/// Bytes of a write.
const LEN: usize = 128;

/// raft-rs's entries in raft-engine.
#[derive(Clone)]
struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

fn entry(noise: &Noise, index: u64) -> Entry {
    Entry { index, term: 1, data: noise.payload(index, LEN), ..Entry::default() }
}

/// Prints the libraries' warnings, since a figure measured beside a stall or a failure is suspect.
struct Warnings(AtomicUsize);

static WARNINGS: Warnings = Warnings(AtomicUsize::new(0));

impl log::Log for Warnings {
    fn enabled(&self, metadata: &log::Metadata<'_>) -> bool {
        !metadata.target().starts_with("oarlock_transport") // it warns whenever hosts start or stop in turn
    }

    fn log(&self, record: &log::Record<'_>) {
        if !self.enabled(record.metadata()) {
            return;
        }
        // A thousand groups may all say the same, so warnings thin out.
        let number = self.0.fetch_add(1, Relaxed) + 1;
        let is_rare =
            record.level() == log::Level::Error || record.target() == "oarlock_host::peers::links";
        if number < 8 || number.is_power_of_two() || is_rare {
            let line =
                format!("{} {number}, {}: {}\n", record.level(), record.target(), record.args());
            eprint!("{line}"); // in one write, since the hosts' processes share the stream
        }
    }

    fn flush(&self) {}
}

/// Does what the command line asks for.
pub fn main() -> ExitCode {
    if log::set_logger(&WARNINGS).is_ok() {
        log::set_max_level(log::LevelFilter::Warn);
    }
    match GROUPS.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            std::iter::successors(error.source(), |cause| cause.source())
                .for_each(|cause| eprintln!("  because: {cause}"));
            ExitCode::FAILURE
        }
    }
}
