//! The workloads, by name.

mod alone;
mod counts;
mod lone;
mod openraft;
mod processes;
mod slow;
mod typed;

use oarlock_bench_harness::Bench;
use oarlock_bench_harness::chart::Chart;
use oarlock_bench_harness::work::Work;

/// The bench.
pub const BENCH: Bench = Bench {
    name: "raftnode",
    title: "oarlock-raftnode beside openraft and bare raft-rs",
    about: "A write has 128 B unless stated. All members and callers share one machine and one disk.",
    published: &[
        processes::OVER_TCP,
        processes::AT_RANDOM,
        openraft::IN_MEMORY,
        lone::LONE,
        alone::ONE,
    ],
    others: OTHERS,
    chart: Some(Chart {
        work: "openraft-tcp",
        title: "Synced writes of 128 B to three members over TCP, by concurrent callers",
        axis: "writes per second, median (longer is better)",
        ours: &[
            ("oarlock-raftnode", "oarlock-raftnode"),
            ("with options", "oarlock-raftnode with options"),
        ],
        others: &[("openraft", "openraft"), ("openraft, tuned", "openraft, tuned")],
    }),
    real_time: false,
    peer_version: |_| None,
    child: |args| match args.child.as_deref() {
        Some(crate::processes::TASK) => crate::processes::serve(&args.dir),
        _ => counts::child(args),
    },
};

const OTHERS: &[Work] = &[
    processes::BUILDS,
    openraft::SYNCED,
    openraft::COSTS,
    counts::COUNTS,
    alone::MANY,
    typed::TYPED,
    slow::SLOW,
    slow::HAND_OVER,
];

/// Bytes of a proposal.
pub(crate) const LEN: usize = 128;
