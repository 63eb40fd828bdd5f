//! Three members in one process beside openraft's, with the same callers and the same kind of network.

use std::path::Path;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::{self, Counters, Traffic};
use oarlock_bench_harness::report::{Report, Row, Unit};
use oarlock_bench_harness::turns::{summary, take_turns};
use oarlock_bench_harness::work::{Setting, Work};

use crate::medium::{Medium, OurNodes};
use crate::open::OpenNodes;
use crate::tasks::{Tasks, Writer, runtime};

/// The worker threads of openraft's runtime. Its benchmark has 16; on few cores, fewer can be faster.
const WORKERS: [usize; 3] = [1, 2, 16];

pub(super) const THEIRS: &str = "openraft";
pub(super) const OURS: &str = "oarlock-raftnode";
pub(super) const TUNED: &str = "with options";

pub(super) const SYNCED: Work = Work {
    name: "openraft-synced",
    title: "three members in one process, synced, without sockets",
    notes: "Both networks are function calls, but only ours encodes and checks messages.",
    run: |setting, report| compare(setting, report, SYNCED.name, Medium::Synced),
};

pub(super) const IN_MEMORY: Work = Work {
    name: "openraft-memory",
    title: "three members, all in memory, empty writes",
    notes: "Set up as openraft's own benchmark, in one process. Both sides take snapshots at their defaults, and both \
            logs run inline: ours declares `never_blocks`. The ratio compares the column *with options* with the \
            fastest of openraft's runtimes, which are named by their threads.",
    run: |setting, report| compare(setting, report, IN_MEMORY.name, Medium::Memory),
};

pub(super) const COSTS: Work = Work {
    name: "openraft-costs",
    title: "what a write costs",
    notes: "The counts are for the whole process: three members and the callers. openraft runs on one thread. \
            Allocations are counted in a run of their own.",
    run: |setting, report| {
        let (runtime, mut rows) = (runtime("callers", 1)?, Vec::new());
        for medium in [Medium::Tcp, Medium::Memory] {
            let Contenders { theirs, ours, tuned } =
                Contenders::start(&WORKERS[..1], medium, setting.dir)?;
            for (callers, writes) in cases(medium) {
                let tasks =
                    Tasks { runtime: &runtime, callers, writes: 4 * writes, data: medium.data() };
                let case = |name| format!("{}, {callers} at once, {name}", medium.name());
                rows.push(count(&tasks, case(THEIRS), &theirs[0].leader, || theirs[0].traffic())?);
                rows.push(count(&tasks, case(OURS), ours.leader()?, || ours.traffic())?);
                rows.push(count(&tasks, case(TUNED), tuned.leader()?, || tuned.traffic())?);
            }
        }
        costs::add_allocations(setting, COSTS.name, &mut rows)?;
        report.rows.extend(rows);
        Ok(())
    },
};

/// A case has the callers, and the writes of each in a turn.
const fn cases(medium: Medium) -> [(usize, usize); 3] {
    match medium {
        Medium::Memory => [(1, 512), (256, 128), (4096, 32)],
        // Short turns, so that the preparation of a segment, by any of the logs, disturbs few of them.
        Medium::Tcp | Medium::Synced => [(1, 16), (64, 16), (1024, 8)],
    }
}

struct Contenders {
    theirs: Vec<OpenNodes>,
    ours: OurNodes,
    tuned: OurNodes,
}

impl Contenders {
    fn start(workers: &[usize], medium: Medium, dir: &Path) -> Result<Self> {
        let open =
            |workers: &usize| OpenNodes::start(*workers, medium, &dir.join(workers.to_string()));
        Ok(Self {
            theirs: workers.iter().map(open).collect::<Result<_>>()?,
            ours: OurNodes::start(medium, &dir.join("ours"), false)?,
            tuned: OurNodes::start(medium, &dir.join("tuned"), true)?,
        })
    }
}

fn compare(setting: &Setting<'_>, report: &mut Report, name: &str, medium: Medium) -> Result<()> {
    let Contenders { theirs, ours, tuned } = Contenders::start(&WORKERS, medium, setting.dir)?;
    let runtime = runtime("callers", 1)?;
    for (callers, writes) in cases(medium) {
        let tasks = Tasks { runtime: &runtime, callers, writes, data: medium.data() };
        let mut contenders: Vec<_> = theirs.iter().map(|nodes| tasks.turn(&nodes.leader)).collect();
        contenders.extend([tasks.turn(ours.leader()?), tasks.turn(tuned.leader()?)]);
        let samples = take_turns(&mut contenders, setting.args.times(2.0, 360))?;
        let mut row = Row::new(name, format!("{callers} at once"), Unit::PerSecond);
        let names = WORKERS.map(|workers| format!("{THEIRS}, {workers}"));
        for (name, samples) in names.into_iter().chain([OURS.into(), TUNED.into()]).zip(&samples) {
            row.cell(name, summary(samples));
        }
        let theirs = row.cells[..WORKERS.len()].iter();
        let fastest = theirs.min_by(|one, other| one.summary.p50.total_cmp(&other.summary.p50));
        let fastest = fastest.ok_or("no peer")?.name.clone();
        let ours = if medium == Medium::Memory { TUNED } else { OURS };
        row.ratio_of_cells("speed vs openraft", &fastest, ours);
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
