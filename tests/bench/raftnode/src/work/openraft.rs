//! Three members in one process beside openraft's, with the same callers and the same kind of network.

use std::path::Path;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::{self, Counters, Traffic};
use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Report, Row, Unit};
use oarlock_bench_harness::turns::{summary, take_turns};
use oarlock_bench_harness::work::{Setting, Work};
use oarlock_raftnode::Config;

use super::LEN;
use crate::direct::DirectNodes;
use crate::nodes::without_snapshots;
use crate::open::OpenNodes;
use crate::tasks::{Tasks, Writer, runtime};

/// The worker threads of openraft's runtime. Its benchmark has 16; on few cores, fewer can be faster.
const WORKERS: [usize; 3] = [1, 2, 16];

const OURS: &str = "oarlock-raftnode";
const TUNED: &str = "with options";

/// A case has the callers, and the writes of each in a turn.
type Cases = [(usize, usize); 3];
const IN_MEMORY_CASES: Cases = [(1, 512), (256, 128), (4096, 32)];
/// Short turns, so that the preparation of a segment, by any of the logs, disturbs few of them.
const SYNCED_CASES: Cases = [(1, 16), (64, 16), (1024, 8)];

pub(super) const IN_MEMORY: Work = Work {
    name: "openraft-memory",
    title: "three members, all in memory, empty writes",
    notes: "Set up as openraft's benchmark. A caller is a tokio task with one write in flight. Both networks are \
            function calls, but only ours encodes and checks messages. The options are `Config::shared_passes`, and \
            `never_blocks` on the log and on the state machine. The speed is that with the options, beside the fastest \
            of openraft's runtimes, which are named by their threads.",
    run: |setting, report| compare(setting, report, IN_MEMORY.name, None),
};

pub(super) const SYNCED: Work = Work {
    name: "openraft-synced",
    title: "three members, synced, both over oarlock-wal",
    notes: "As above, with 128 B and without snapshots. Both logs have a writer thread that shares syncs, so ours does \
            not declare `never_blocks`. The speed is that of our defaults.",
    run: |setting, report| compare(setting, report, SYNCED.name, Some(setting.dir)),
};

pub(super) const COSTS: Work = Work {
    name: "openraft-costs",
    title: "what one of these writes costs",
    notes: "The counts are for the whole process: three members and the callers. openraft runs on one thread. \
            Allocations are counted in a run of their own.",
    run: |setting, report| {
        let (runtime, mut rows) = (runtime("callers", 1)?, Vec::new());
        for (kind, dir) in [("memory", None), ("synced", Some(setting.dir))] {
            let Contenders { theirs, ours, tuned, data, cases } =
                Contenders::start(&WORKERS[..1], dir)?;
            for (callers, writes) in cases {
                let tasks =
                    Tasks { runtime: &runtime, callers, writes: 4 * writes, data: data.clone() };
                let case = |name| format!("{kind}, {callers} at once, {name}");
                rows.push(count(&tasks, case("openraft"), &theirs[0].leader, || {
                    theirs[0].traffic()
                })?);
                rows.push(count(&tasks, case(OURS), &ours.leader, || ours.traffic())?);
                rows.push(count(&tasks, case(TUNED), &tuned.leader, || tuned.traffic())?);
            }
        }
        costs::add_allocations(setting, COSTS.name, &mut rows)?;
        report.rows.extend(rows);
        Ok(())
    },
};

struct Contenders {
    theirs: Vec<OpenNodes>,
    ours: DirectNodes,
    tuned: DirectNodes,
    data: Bytes,
    cases: Cases,
}

impl Contenders {
    /// Without a `dir`, the logs are in memory and writes are empty.
    fn start(workers: &[usize], dir: Option<&Path>) -> Result<Self> {
        let below = |name: &str| dir.map(|dir| dir.join(name));
        let (config, len, cases) = match dir {
            Some(_) => (without_snapshots(), LEN, SYNCED_CASES),
            None => (Config::new(), 0, IN_MEMORY_CASES),
        };
        let open =
            |workers: &usize| OpenNodes::start(*workers, below(&workers.to_string()).as_deref());
        Ok(Self {
            theirs: workers.iter().map(open).collect::<Result<_>>()?,
            ours: DirectNodes::start(&config, below("ours").as_deref(), false)?,
            tuned: DirectNodes::start(
                &config.shared_passes(true),
                below("tuned").as_deref(),
                true,
            )?,
            data: Noise::new().payload(0, len),
            cases,
        })
    }
}

fn compare(
    setting: &Setting<'_>,
    report: &mut Report,
    name: &str,
    dir: Option<&Path>,
) -> Result<()> {
    let Contenders { theirs, ours, tuned, data, cases } = Contenders::start(&WORKERS, dir)?;
    let runtime = runtime("callers", 1)?;
    for (callers, writes) in cases {
        let tasks = Tasks { runtime: &runtime, callers, writes, data: data.clone() };
        let mut contenders: Vec<_> = theirs.iter().map(|it| tasks.turn(&it.leader)).collect();
        contenders.extend([tasks.turn(&ours.leader), tasks.turn(&tuned.leader)]);
        let samples = take_turns(&mut contenders, setting.args.longer(60))?;
        let mut row = Row::new(name, format!("{callers} at once"), Unit::PerSecond);
        let names = WORKERS.map(|workers| format!("openraft, {workers}"));
        let names = names.into_iter().chain([OURS.into(), TUNED.into()]);
        names.zip(&samples).for_each(|(name, samples)| row.cell(name, summary(samples)));
        let (theirs, ours) = samples.split_at(WORKERS.len());
        let fastest =
            theirs.iter().min_by(|one, other| summary(one).p50.total_cmp(&summary(other).p50));
        let (ours, fastest) = (&ours[usize::from(dir.is_none())], fastest.ok_or("no peer")?);
        row.ratio("speed vs openraft", fastest, ours);
        report.rows.push(row);
    }
    Ok(())
}

/// The costs in five turns, after one that warms up.
fn count(
    tasks: &Tasks<'_>,
    case: String,
    writer: &impl Writer,
    traffic: impl Fn() -> Traffic,
) -> Result<Row> {
    let turn = |_| {
        let before = Counters::read(traffic())?;
        tasks.run(writer)?;
        Ok(Counters::read(traffic())?.since(&before, (tasks.callers * tasks.writes) as u64))
    };
    let turns = (0..6).map(turn).collect::<Result<Vec<_>>>()?;
    Ok(costs::row(COSTS.name, case, &turns[1..]))
}
