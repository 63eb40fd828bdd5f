//! The workloads, by name.

mod alone;
mod behind;
mod counts;
mod lone;
mod memory;
mod openraft;
mod slow;
mod stall;
mod three;
mod typed;

use std::path::Path;
use std::process::Command;

use oarlock_bench_harness::chart::Chart;
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Bench, Result};

/// The bench.
pub const BENCH: Bench = Bench {
    name: "raftnode",
    title: "oarlock-raftnode beside openraft and bare raft-rs",
    about: "A write has 128 B unless stated. All members and callers share one process and one disk.",
    published: &[openraft::OVER_TCP, openraft::IN_MEMORY, lone::LONE, alone::ONE],
    others: OTHERS,
    chart: Some(Chart {
        work: "openraft-tcp",
        title: "Synced writes of 128 B to three members over TCP, by concurrent callers",
        axis: "writes per second, median (longer is better)",
        ours: &[
            ("oarlock-raftnode", "oarlock-raftnode"),
            ("with options", "oarlock-raftnode with options"),
        ],
        others: &[
            ("openraft, 1", "openraft, 1 thread"),
            ("openraft, 2", "openraft, 2 threads"),
            ("openraft, 16", "openraft, 16 threads"),
        ],
    }),
    real_time: true,
    peer_version: |_| None,
    child: counts::child,
};

const OTHERS: &[Work] = &[
    openraft::SYNCED,
    openraft::COSTS,
    counts::COUNTS,
    memory::MEMORY,
    alone::MANY,
    three::THREE,
    typed::TYPED,
    slow::SLOW,
    slow::HAND_OVER,
    behind::BEHIND,
    stall::STALLED,
];

/// Bytes of a proposal.
pub(crate) const LEN: usize = 128;

/// Figures from the program that counts allocations.
fn counted(what: &str, dir: &Path, quick: bool) -> Result<Vec<f64>> {
    let program = std::env::current_exe()?.with_file_name("oarlock-bench-raftnode-counting");
    let mut command = Command::new(program);
    command.args(["--child", what, "--dir"]).arg(dir);
    if quick {
        command.arg("--quick");
    }
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let said = String::from_utf8_lossy(&output.stdout);
    Ok(said.split_whitespace().map_while(|word| word.parse().ok()).collect())
}
