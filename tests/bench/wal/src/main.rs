//! `cargo xtask bench wal`: oarlock-wal, its peers and the baseline, in one run.
//!
//! Contenders take turns, operation by operation, so that all of them meet the same noise; only ratios within one run
//! mean anything.

mod peers;
mod work;

use std::process::ExitCode;

use oarlock_bench_harness::chart::Chart;
use oarlock_bench_harness::{Bench, Error, Result, limit, report, turns};

const WAL: Bench = Bench {
    name: "wal",
    title: "oarlock-wal beside other logs",
    about: "A case such as *128 B x16* is a batch of 16 entries of 128 B.",
    published: work::PUBLISHED,
    others: work::OTHERS,
    chart: Some(Chart {
        work: "append-small",
        title: "A synced append to the log, by entry size and entries in the batch",
        axis: "microseconds for a batch, median (shorter is better)",
        ours: &[("oarlock-wal", "oarlock-wal")],
        others: &[
            ("baseline", "write + fdatasync"),
            ("raft-engine", "raft-engine"),
            ("raft-engine tuned", "raft-engine tuned"),
            ("okaywal", "okaywal"),
            ("fjall", "fjall"),
            ("redb", "redb"),
        ],
    }),
    real_time: true,
    peer_version: |_| None,
    child: |_| Err("the bench has no processes of its own".into()),
};

fn main() -> ExitCode {
    match WAL.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}
