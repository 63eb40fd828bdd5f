//! What one write costs the process: processor time, messages, allocations, context switches and reads of the log.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::OnceLock;

use crate::Result;
use crate::report::{Report, Row, Unit};
use crate::turns::summary;
use crate::work::Setting;

/// Returns the number of allocations so far. It is set only in a bench's second program, whose name ends in
/// `-counting`, because an allocator that counts slows everything down.
pub static ALLOCATIONS: OnceLock<fn() -> usize> = OnceLock::new();

const ALLOCATED: &str = "allocations";

/// What only a contender itself can count, for all its members.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Messages between members, answers included.
    pub messages: u64,
    /// Reads of entries from the log.
    pub log_reads: u64,
}

/// The counters at one moment.
#[derive(Debug)]
pub struct Counters {
    pub traffic: Traffic,
    allocations: usize,
    /// By thread: the nanoseconds on a processor, and how often it got one, as in Linux's `sched-stats`.
    threads: BTreeMap<std::ffi::OsString, [u64; 2]>,
}

/// The growth of the counters, for each write.
#[derive(Clone, Copy, Debug)]
pub struct Costs {
    /// Nanoseconds.
    pub cpu: f64,
    pub messages: f64,
    pub allocations: f64,
    pub switches: f64,
    pub log_reads: f64,
}

impl Counters {
    pub fn read(traffic: Traffic) -> Result<Self> {
        let mut threads = BTreeMap::new();
        for thread in fs::read_dir("/proc/self/task")? {
            let thread = thread?;
            // A thread may end meanwhile.
            let text = fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
            if let [time, _, slices] = text.split_whitespace().collect::<Vec<_>>()[..] {
                threads.insert(thread.file_name(), [time.parse()?, slices.parse()?]);
            }
        }
        Ok(Self { traffic, allocations: ALLOCATIONS.get().map_or(0, |count| count()), threads })
    }

    /// The costs of each of the `writes` since the counters were `before`. Threads that have ended do not count.
    pub fn since(&self, before: &Self, writes: u64) -> Costs {
        let each = |count: u64| count as f64 / writes as f64;
        let grown = |field: usize| {
            let earlier = |thread| before.threads.get(thread).map_or(0, |it: &[u64; 2]| it[field]);
            each(self.threads.iter().map(|(id, now)| now[field].saturating_sub(earlier(id))).sum())
        };
        Costs {
            cpu: grown(0),
            switches: grown(1),
            messages: each(self.traffic.messages - before.traffic.messages),
            log_reads: each(self.traffic.log_reads - before.traffic.log_reads),
            allocations: each((self.allocations - before.allocations) as u64),
        }
    }
}

/// A row with the medians of a contender's turns.
pub fn row(work: &str, case: String, turns: &[Costs]) -> Row {
    let of = |cost: fn(&Costs) -> f64| summary(&turns.iter().map(cost).collect::<Vec<_>>());
    let mut row = Row::new(work, case, Unit::Microseconds);
    row.cell("processor time", of(|it| it.cpu));
    row.figure("messages", of(|it| it.messages).p50);
    row.figure("context switches", of(|it| it.switches).p50);
    row.figure("reads of the log", of(|it| it.log_reads).p50);
    if ALLOCATIONS.get().is_some() {
        row.figure(ALLOCATED, of(|it| it.allocations).p50);
    }
    row
}

/// Lets the counting program repeat a workload, and adds the allocations of each case to its row.
pub fn add_allocations(setting: &Setting<'_>, work: &str, rows: &mut [Row]) -> Result<()> {
    if ALLOCATIONS.get().is_some() {
        return Ok(());
    }
    let mut program = std::env::current_exe()?.into_os_string();
    program.push("-counting");
    let mut command = Command::new(program);
    command.args(["--only", work, "--seconds", "2", "--dir"]).arg(setting.dir);
    let output = command.args(setting.args.quick.then_some("--quick")).output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    let mut files = fs::read_dir(setting.dir)?.flatten().map(|file| file.path());
    let results = files.find(|path| path.extension().is_some_and(|it| it == "tsv"));
    let counted = Report::load(&fs::read_to_string(results.ok_or("nothing was counted")?)?)?;
    for (row, counted) in rows.iter_mut().zip(counted.rows) {
        row.figures.extend(counted.figures.into_iter().filter(|figure| figure.what == ALLOCATED));
    }
    Ok(())
}
