//! A thousand groups far below saturation: the latency at an offered rate, and the cost at rest.

use std::{path::Path, process::Command, time::Duration};

use oarlock_bench_harness::{
    Result,
    args::Args,
    costs::{Counters, Traffic},
    data::Scratch,
    machine,
    report::{Row, Unit},
    turns::{Turn, summary, take_turns},
    work::{Setting, Work},
};

use crate::{
    callers::{Cluster, HOSTS, Leader, runtime},
    hosts, looped,
    rafts::{self, Choices},
    writes::{BRIEF_PREFILL, LOOP, OPENRAFT, OURS, turn_time},
};

/// The first word of a resting contender's `--child`.
pub(crate) const CHILD: &str = "rest";
const GROUPS: usize = 1000;
/// Writes each second.
const RATE: f64 = 4000.0;
/// Enough for the groups of a host to fall asleep.
const SETTLING: Duration = Duration::from_secs(3);

pub(crate) const OFFERED: Work = Work {
    name: "host-rate",
    title: "4,000 writes each second, at random times, to 1,000 groups",
    notes: "A latency counts from the time at which the write was due. The figures are the medians of the turns, each \
            of which starts new hosts. openraft runs with one thread for each host, and with its callers on it.",
    run: |setting, report| {
        let groups = setting.args.scaled(GROUPS) as u64;
        let samples = take_turns(
            &mut [
                offer(setting, |dir| looped::start(dir, groups, BRIEF_PREFILL)),
                offer(setting, |dir| rafts::start(dir, groups, BRIEF_PREFILL, Choices::PLAIN)),
                offer(setting, |dir| hosts::start(dir, groups, 0)),
            ],
            setting.args.longer(5),
        )?;

        for (at, case) in ["median", "99th percentile"].into_iter().enumerate() {
            let of = |contender: usize| {
                Vec::from_iter(samples[contender].chunks(2).map(|turn| turn[at]))
            };
            let mut row = Row::new(OFFERED.name, case, Unit::Milliseconds);
            for (contender, name) in [LOOP, OPENRAFT, OURS].into_iter().enumerate() {
                row.cell(name, summary(&of(contender)));
            }
            row.ratio("speed vs raft-rs", &of(0), &of(2));
            row.ratio("speed vs openraft", &of(1), &of(2));
            report.rows.push(row);
        }
        Ok(())
    },
};

/// A turn that gives two samples: the median, and the 99th percentile.
fn offer<'a, L: Leader>(
    setting: &'a Setting<'a>,
    start: impl Fn(&Path) -> Result<Cluster<L>> + 'a,
) -> Turn<'a, Box<dyn std::error::Error + Send + Sync>> {
    Box::new(move |samples| {
        let runtime = runtime()?;
        let scratch = Scratch::new(setting.dir, "offered")?;
        let cluster = start(scratch.path())?;
        let time = turn_time(setting.args);

        cluster.offer(&runtime, RATE, time / 2)?;
        let latencies = summary(&cluster.offer(&runtime, RATE, time)?);
        samples.extend([latencies.p50, latencies.p99]);
        cluster.verify()
    })
}

pub(crate) const RESTING: Work = Work {
    name: "host-rest",
    title: "1,000 groups without writes",
    notes: "Each contender runs its three hosts in a new process, and is measured once. The figures are a third of \
            that process's. openraft has the cheaper of a timer for each group and one for each host.",
    run: |setting, report| {
        for (name, variants) in
            [(LOOP, &["loop"][..]), (OPENRAFT, &["timers", "timer"]), (OURS, &["host"])]
        {
            let figures = variants.iter().map(|variant| rest_in_child(variant, setting));
            let figures = figures.collect::<Result<Vec<_>>>()?.into_iter();
            let [share, bytes] =
                figures.min_by(|a, b| a[0].total_cmp(&b[0])).ok_or("no variant")?;

            let mut row = Row::new(RESTING.name, name, Unit::Count);
            row.figure("% of a core", 100.0 * share);
            row.figure("KB per group", bytes / 1e3);
            report.rows.push(row);
        }
        Ok(())
    },
};

fn rest_in_child(variant: &str, setting: &Setting<'_>) -> Result<[f64; 2]> {
    let scratch = Scratch::new(setting.dir, variant)?;
    let mut child = Command::new(std::env::current_exe()?);
    child.args(["--child", &format!("{CHILD} {variant}"), "--dir"]).arg(scratch.path());
    let output = child.args(setting.args.quick.then_some("--quick")).output()?;

    let text = String::from_utf8(output.stdout)?;
    let failure = || String::from_utf8_lossy(&output.stderr).into_owned();
    let (share, bytes) = text.trim().split_once(' ').ok_or_else(failure)?;
    Ok([share.parse()?, bytes.parse()?])
}

/// The process of one contender: prints a host's share of a core, and its bytes for each group.
pub(crate) fn child(variant: &str, args: &Args) -> Result<()> {
    let groups = args.scaled(GROUPS) as u64;
    let with = |choices| rafts::start(&args.dir, groups, BRIEF_PREFILL, choices);
    match variant {
        "loop" => rest(args, || looped::start(&args.dir, groups, BRIEF_PREFILL)),
        "timers" => rest(args, || with(Choices::PLAIN)),
        "timer" => rest(args, || with(Choices::COMMON_TIMER)),
        _ => rest(args, || hosts::start(&args.dir, groups, 0)),
    }
}

fn rest<L>(args: &Args, start: impl FnOnce() -> Result<Cluster<L>>) -> Result<()> {
    let memory_before = machine::anonymous()?;
    let _running = start()?;
    std::thread::sleep(SETTLING);

    let window = args.budget(0).time / 2;
    let before = Counters::read(Traffic::default())?;
    std::thread::sleep(window);
    let busy = Counters::read(Traffic::default())?.since(&before, HOSTS.len() as u64).cpu;

    let members = HOSTS.len() * args.scaled(GROUPS);
    let bytes = machine::anonymous()?.saturating_sub(memory_before);
    println!("{} {}", busy / window.as_nanos() as f64, bytes / members as u64);
    Ok(())
}
