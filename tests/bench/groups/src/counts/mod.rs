//! Counts the work of a write under callgrind. One thread runs all members while their clock stands still, so the
//! counts repeat, whatever else the machine does.

mod hosts;
mod mailbag;
mod nodes;

use std::{
    fs,
    path::Path,
    pin::pin,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_bench_harness::{
    Result,
    args::Args,
    report::{Row, Unit},
    work::Work,
};
use oarlock_raftnode::{Applied, Pending, ProposeError};

pub(crate) use self::mailbag::Mailbag;
use crate::{LEN, looped::SteppedLoop};

pub(crate) const CHILD: &str = "counts";
const LOOP: &str = "the loop";

/// Each with our contender, the groups, and the callers of each group.
const CASES: [(&str, &str, u64, u64); 3] = [
    ("1 caller", "oarlock-raftnode", 1, 1),
    ("256 callers", "oarlock-raftnode", 1, 256),
    ("200 groups", "oarlock-host", 200, 1),
];

/// The counted writes, and those before them: too few for a snapshot.
const WRITES: u64 = 2048;

/// The sizes of the simulated caches are fixed, because callgrind would take the machine's.
const OPTIONS: [&str; 9] = [
    "--tool=callgrind",
    "--cache-sim=yes",
    "--I1=32768,8,64",
    "--D1=32768,8,64",
    "--LL=1048576,16,64",
    "--collect-bus=yes",
    "--compress-strings=no",
    "--separate-threads=yes",
    "--dump-before=*counts::counted",
];

pub(crate) const COUNTS: Work = Work {
    name: "counts",
    title: "the work of one write, counted by callgrind",
    notes: "One thread does the work of all three members, without sockets or ticks, and the kernel's part is not \
            counted. Each caller writes once in a round. The simulated caches have 32 KiB for instructions, and 1 MiB \
            at the last level for data. The workload needs valgrind.",
    run: |setting, report| {
        if let Err(error) = Command::new("valgrind").arg("--version").output() {
            println!("skipped: cannot run valgrind ({error}); install it, and use `--only counts`");
            return Ok(());
        }
        for (case, ours, groups, callers) in CASES {
            for name in [ours, LOOP] {
                let mut row = Row::new(COUNTS.name, format!("{case}, {name}"), Unit::Count);
                let dir = setting.dir.join(format!("{case} {name}"));
                let profile = profile(&dir, &format!("{CHILD} {groups} {callers} {name}"))?;
                let each = |count: u64| count as f64 / counted_writes(groups * callers) as f64;
                row.figure("instructions", each(events(&profile, &["Ir"])?));
                row.figure("atomic operations", each(events(&profile, &["Ge"])?));
                row.figure("instruction misses", each(events(&profile, &["I1mr"])?));
                row.figure("data misses", each(events(&profile, &["DLmr", "DLmw"])?));
                row.figure("allocations", each(allocations(&profile)));
                report.rows.push(row);
            }
        }
        Ok(())
    },
};

/// Three members of each group, which the calling thread drives.
pub(crate) trait Stepped: Sized {
    type Answer;

    /// Returns when each group has a leader.
    fn start(dir: &Path, groups: u64) -> Result<Self>;
    fn propose(&mut self, group: u64, data: Bytes) -> Self::Answer;
    /// Works until no work is left.
    fn settle(&mut self) -> Result<()>;
    /// The state machine's output, if the write is acknowledged.
    fn output(answer: Self::Answer) -> Option<u64>;
}

type Answer = Pending<Applied<u64>, ProposeError>;

fn output(answer: Answer) -> Option<u64> {
    match pin!(answer).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Ok(applied)) => Some(applied.output),
        _ => None,
    }
}

/// The time of all members, in steps of 10 ms.
#[derive(Clone)]
struct Clock(Instant, Arc<AtomicU64>);

impl Clock {
    fn new() -> Self {
        Self(Instant::now(), Arc::default())
    }

    fn now(&self) -> Instant {
        self.0 + Duration::from_millis(self.1.load(Relaxed))
    }

    fn advance(&self) {
        self.1.fetch_add(10, Relaxed);
    }
}

/// Runs a task of [`child`] under callgrind, and returns the profile.
fn profile(dir: &Path, task: &str) -> Result<String> {
    fs::create_dir_all(dir)?;
    let mut command = Command::new("valgrind");
    command.current_dir(dir).args(OPTIONS);
    command.args(["--dump-after=*counts::counted", "--callgrind-out-file=profile"]);
    command.arg(std::env::current_exe()?).args(["--child", task, "--dir", "."]);
    let output = command.output()?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into());
    }
    Ok(fs::read_to_string(dir.join("profile.2-01"))?) // the second part, of the main thread
}

/// The sum of these events in a profile. Its line of totals leaves out zeros at the end.
fn events(profile: &str, names: &[&str]) -> Result<u64> {
    let words =
        |key| profile.lines().find_map(|it| it.strip_prefix(key)).map(str::split_whitespace);
    let (known, totals) =
        words("events:").zip(words("totals:")).ok_or("no totals in the profile")?;
    let wanted = known.zip(totals).filter(|(name, _)| names.contains(name));
    wanted.map(|(_, total)| Ok(total.parse::<u64>()?)).sum()
}

/// The calls of the C library's allocator. In a profile, `cfn=` names a called function, and the next line its calls.
fn allocations(profile: &str) -> u64 {
    let allocates = |line: &str| {
        matches!(
            line.strip_prefix("cfn="),
            Some("malloc" | "calloc" | "realloc" | "posix_memalign")
        )
    };
    let calls = |line: &str| line.strip_prefix("calls=")?.split(' ').next()?.parse::<u64>().ok();
    let pairs = profile.lines().zip(profile.lines().skip(1));
    pairs.filter(|(line, _)| allocates(line)).filter_map(|(_, next)| calls(next)).sum()
}

/// [`WRITES`], in whole rounds of so many.
const fn counted_writes(round: u64) -> u64 {
    WRITES / round * round
}

/// The process that callgrind watches. Its task is the groups, the callers of each, and the contender's name.
pub(crate) fn child(task: &str, args: &Args) -> Result<()> {
    let [groups, callers, name] = task.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        return Err(format!("no task: {task}").into());
    };
    let (dir, groups, callers) = (&args.dir, groups.parse()?, callers.parse()?);
    match name {
        LOOP => run::<SteppedLoop>(dir, groups, callers),
        "oarlock-host" => run::<hosts::Hosts>(dir, groups, callers),
        _ => run::<nodes::Nodes>(dir, groups, callers),
    }
}

fn run<S: Stepped>(dir: &Path, groups: u64, callers: u64) -> Result<()> {
    let (mut members, mut round) = (S::start(dir, groups)?, 0);
    let mut write = || {
        for _ in 0..WRITES / (groups * callers) {
            let all = (1..=groups).flat_map(|group| (0..callers).map(move |_| group));
            let propose = |group| members.propose(group, Bytes::copy_from_slice(&[7; LEN]));
            let answers: Vec<_> = all.map(propose).collect();
            members.settle()?;
            let counts = (round * callers + 1..=(round + 1) * callers).cycle();
            if !answers.into_iter().zip(counts).all(|(it, count)| S::output(it) == Some(count)) {
                return Err("a write was not applied exactly once".into());
            }
            round += 1;
        }
        Ok(())
    };
    write()?;
    counted(&mut write)
}

/// Callgrind begins a new part of the profile where this function begins, and where it ends.
#[inline(never)]
fn counted(write: &mut dyn FnMut() -> Result<()>) -> Result<()> {
    std::hint::black_box(write())
}
