//! Three members in one process beside openraft's, with the same callers and the same kind of network.

use std::path::Path;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Bound, Report, Row, Unit};
use oarlock_bench_harness::turns::{summary, take_turns};
use oarlock_bench_harness::work::{Setting, Work};
use oarlock_raftnode::Config;

use super::LEN;
use crate::direct::DirectNodes;
use crate::nodes::without_snapshots;
use crate::open::OpenNodes;
use crate::tasks::{Tasks, runtime};

/// The worker threads of openraft's runtime. Its benchmark has 16; on few cores, fewer can be faster.
const WORKERS: [usize; 3] = [1, 2, 16];

const OURS: &str = "oarlock-raftnode";
const SHARED: &str = "with `shared_passes`";

pub(super) const IN_MEMORY: Work = Work {
    name: "openraft-memory",
    title: "three members, all in memory, empty writes",
    notes: "Set up as openraft's benchmark. A caller is a tokio task with one write in flight. Both networks are \
            function calls, but only ours encodes and checks messages. The ratio is of our defaults to the fastest \
            of openraft's runtimes, which are named by their threads.",
    run: |setting, report| {
        let cases = [(1, 512, 1.0), (256, 128, 1.5), (4096, 32, 1.5)];
        compare(setting, report, IN_MEMORY.name, None, cases)
    },
};

pub(super) const SYNCED: Work = Work {
    name: "openraft-synced",
    title: "three members, synced, both over oarlock-wal",
    notes: "As above, with 128 B and without snapshots. Both logs have a writer thread that shares syncs.",
    run: |setting, report| {
        // Short turns, so that the preparation of a segment, by any of the logs, disturbs few of them.
        let cases = [(1, 16, 1.2), (64, 16, 1.5), (1024, 8, 1.5)];
        compare(setting, report, SYNCED.name, Some(setting.dir), cases)
    },
};

/// A case has the callers, the writes of each in a turn, and the target. Without a `dir`, writes are empty.
fn compare(
    setting: &Setting<'_>,
    report: &mut Report,
    name: &str,
    dir: Option<&Path>,
    cases: [(usize, usize, f64); 3],
) -> Result<()> {
    let below = |name: &str| dir.map(|dir| dir.join(name));
    let (config, len) = dir.map_or((Config::new(), 0), |_| (without_snapshots(), LEN));
    let mut theirs = Vec::new();
    for workers in WORKERS {
        theirs.push(OpenNodes::start(workers, below(&workers.to_string()).as_deref())?);
    }
    let ours = DirectNodes::start(&config, below("ours").as_deref())?;
    let shared = DirectNodes::start(&config.shared_passes(true), below("shared").as_deref())?;
    let (runtime, data) = (runtime("callers", 1)?, Noise::new().payload(0, len));
    for (callers, writes, target) in cases {
        let tasks = Tasks { runtime: &runtime, callers, writes, data: data.clone() };
        let mut contenders: Vec<_> = theirs.iter().map(|it| tasks.turn(&it.leader)).collect();
        contenders.extend([tasks.turn(&ours.leader), tasks.turn(&shared.leader)]);
        let samples = take_turns(&mut contenders, setting.args.longer(60))?;
        let mut row = Row::new(name, format!("{callers} at once"), Unit::PerSecond);
        let names = WORKERS.map(|workers| format!("openraft, {workers}"));
        let names = names.into_iter().chain([OURS.into(), SHARED.into()]);
        names.zip(&samples).for_each(|(name, samples)| row.cell(name, summary(samples)));
        let times = row.cells[..WORKERS.len()].iter().map(|cell| cell.summary.p50);
        let speed = times.fold(f64::INFINITY, f64::min) / row.p50(OURS);
        row.check("speed vs openraft", speed, Bound::AtLeast(target));
        report.rows.push(row);
    }
    Ok(())
}
