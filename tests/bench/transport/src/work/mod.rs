//! The workloads.

mod heartbeat;
mod one_way;

use oarlock_bench_harness::Bench;

pub(crate) const BENCH: Bench = Bench {
    name: "transport",
    title: "oarlock-transport beside plain TCP",
    about: "Both ends share one process and the loopback, so the figures show processor time, not a network. The \
            baseline is plain TCP with a thread at each end.",
    published: &[one_way::MESSAGES, one_way::APPENDS, heartbeat::HEARTBEAT],
    others: &[],
    chart: None,
    real_time: true,
    peer_version: |_| None,
    child: |_| Err("there are no children".into()),
};
