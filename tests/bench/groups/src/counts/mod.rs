//! Counts the work of a write under callgrind. One thread runs all members while their clock stands still, so the
//! counts repeat, whatever else the machine does.

mod hosts;
mod mailbag;
mod nodes;

use std::{
    path::Path,
    pin::pin,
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
    callgrind::{self, Profile, Scope},
    report::{Row, Unit},
    work::Work,
};
use oarlock_raftnode::{Applied, Pending, ProposeError};

pub(crate) use self::mailbag::Mailbag;
use crate::{LEN, looped::SteppedLoop};

pub(crate) const CHILD: &str = "counts";
const LOOP: &str = "raft-rs with raft-engine";

/// Each with our contender, the groups, and the callers of each group.
const CASES: [(&str, &str, u64, u64); 3] = [
    ("1 caller", "oarlock-raftnode", 1, 1),
    ("256 callers", "oarlock-raftnode", 1, 256),
    ("200 groups", "oarlock-host", 200, 1),
];

/// The counted writes, and those before them: too few for a snapshot.
const WRITES: u64 = 2048;

pub(crate) const COUNTS: Work = Work {
    name: "counts",
    title: "the work of one write, counted by callgrind",
    notes: "One thread does the work of all three members, without sockets or ticks, and the kernel's part is not \
            counted. All callers write in lockstep. The simulated caches have 32 KiB for instructions, and 1 MiB \
            at the last level for data. The workload needs valgrind.",
    run: |setting, report| {
        if !callgrind::is_installed() {
            return Ok(());
        }
        for (case, ours, groups, callers) in CASES {
            for name in [ours, LOOP] {
                let mut row = Row::new(COUNTS.name, format!("{case}, {name}"), Unit::Count);
                let dir = setting.dir.join(format!("{case} {name}"));
                let task = format!("{CHILD} {groups} {callers} {name}");
                let profile = Profile::of_child(&dir, &task, Scope::MainThread)?;
                let each = |count: u64| count as f64 / counted_writes(groups * callers) as f64;
                row.figure("instructions", each(profile.events(&["Ir"])?));
                row.figure("atomic operations", each(profile.events(&["Ge"])?));
                row.figure("instruction misses", each(profile.events(&["I1mr"])?));
                row.figure("data misses", each(profile.events(&["DLmr", "DLmw"])?));
                row.figure("allocations", each(profile.allocations()));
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
    callgrind::counted(&mut write)
}
