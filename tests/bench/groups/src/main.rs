//! `cargo xtask bench groups`: the log of many groups.

mod open;
mod sweeps;

use std::process::ExitCode;

use oarlock_bench_harness::{Bench, data::Noise};
use raft::eraftpb::Entry;

const GROUPS: Bench = Bench {
    name: "groups",
    title: "The log of many groups",
    about: "Entries have 128 B, and each is a batch of its own.",
    works: &[open::OPEN, sweeps::SWEEPS],
    real_time: false,
    peer_version: |_| None,
    child: open::child,
};

fn entry(noise: &Noise, index: u64) -> Entry {
    Entry { index, term: 1, data: noise.payload(index, 128), ..Entry::default() }
}

fn main() -> ExitCode {
    match GROUPS.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
