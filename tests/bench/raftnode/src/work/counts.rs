//! The instructions and atomic operations of a write, in all threads of three members and their callers.

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::args::Args;
use oarlock_bench_harness::callgrind::{self, Profile, Scope};
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::Work;

use super::openraft::{OURS, THEIRS, TUNED};
use super::typed::{self, SERVICE};
use crate::medium::{Medium, OurNodes};
use crate::open::OpenNodes;
use crate::tasks::{Tasks, Writer, runtime};

/// Each with the callers, the writes of each caller, and the contenders.
const CASES: [(Medium, usize, usize, &[&str]); 4] = [
    (Medium::Tcp, 64, 128, &[THEIRS, OURS]),
    (Medium::Tcp, 256, 64, &[THEIRS, OURS, SERVICE]),
    (Medium::Memory, 1, 1024, &[THEIRS, TUNED]),
    (Medium::Memory, 256, 128, &[THEIRS, TUNED]),
];

pub(super) const COUNTS: Work = Work {
    name: "counts",
    title: "the work of one write, counted by callgrind",
    notes: "The counts are for all threads of three members and the callers, without the kernel's part. They vary by \
            a few percent, because the threads' timing decides the size of batches. The workload needs valgrind.",
    run: |setting, report| {
        if !callgrind::is_installed() {
            return Ok(());
        }
        for (medium, callers, writes, contenders) in CASES {
            for name in contenders {
                let task = format!("{} {callers} {writes} {name}", medium.name());
                let profile =
                    Profile::of_child(&setting.dir.join(&task), &task, Scope::AllThreads)?;
                let case = format!("{}, {callers} at once, {name}", medium.name());
                let mut row = Row::new(COUNTS.name, case, Unit::Count);
                let each = |count: u64| count as f64 / (callers * writes) as f64;
                row.figure("instructions", each(profile.events(&["Ir"])?));
                row.figure("atomic operations", each(profile.events(&["Ge"])?));
                row.figure("allocations", each(profile.allocations()));
                report.rows.push(row);
            }
        }
        Ok(())
    },
};

/// The process that callgrind watches. Its task is the medium, the callers, their writes, and the contender.
pub(super) fn child(args: &Args) -> Result<()> {
    let task = args.child.as_deref().unwrap_or_default();
    let [medium, callers, writes, name] = task.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        return Err(format!("no task: {task}").into());
    };
    let medium = Medium::ALL.into_iter().find(|known| known.name() == medium).ok_or("no medium")?;
    let tasks = Tasks {
        runtime: &runtime("callers", 1)?,
        callers: callers.parse()?,
        writes: writes.parse()?,
        data: Bytes::from(vec![b'x'; medium.len()]), // text, for the service
    };
    match name {
        THEIRS => count(&tasks, &OpenNodes::start(1, medium, &args.dir)?.leader),
        SERVICE => count(&tasks, typed::leader(&typed::start(&args.dir)?)?),
        _ => count(&tasks, OurNodes::start(medium, &args.dir, name == TUNED)?.leader()?),
    }
}

/// Counts one turn, after one that warms up.
fn count(tasks: &Tasks<'_>, writer: &impl Writer) -> Result<()> {
    tasks.run(writer)?;
    callgrind::counted(&mut || tasks.run(writer).map(drop))
}
