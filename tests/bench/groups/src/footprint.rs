//! The threads, open files and memory of a host, counted in a process of its own.

use std::{io::stdin, time::Duration};

use oarlock_bench_harness::{
    Result,
    args::Args,
    report::{Row, Unit},
    turns::summary,
    work::Work,
};
use tokio::runtime::Builder;

use crate::{
    LEN,
    callers::{Cluster, Load, home, lasting},
    hosts::Host,
    processes::{Processes, Usage, identity},
};

/// The first word of a host's `--child`.
pub(crate) const CHILD: &str = "host";

pub(crate) const FOOTPRINT: Work = Work {
    name: "host-footprint",
    title: "1,000 groups, for each host",
    notes: "Each host is a process, whose main thread runs a caller for each group that it leads. The figures are the \
            highest that `/proc` showed, every 10 ms, while the groups were created, elected and written to. Open \
            files include sockets and the three standard streams; memory is anonymous memory.",
    run: |setting, report| {
        let mut hosts = Processes::start(setting, CHILD)?;
        hosts.step(&setting.args.scaled(1000).to_string())?;
        for (said, process) in hosts.step("write")?.1.into_iter().zip(&hosts.running) {
            let Usage { threads, files, memory } = process.peak;
            let mut row =
                Row::new(FOOTPRINT.name, format!("host {}", process.host), Unit::Mebibytes);
            row.cell("memory", summary(&[memory as f64]));
            row.figure("threads", threads as f64);
            row.figure("open files", files as f64);
            row.note(said);
            report.rows.push(row);
        }
        Ok(())
    },
};

/// The process of one host. Its first step is the number of groups.
pub(crate) fn child(task: &str, args: &Args) -> Result<()> {
    let (id, urls) = identity(task)?;
    let next_step = || stdin().lines().next().ok_or("the bench has ended");

    let groups = next_step()??.parse()?;
    let host = Host::start(id, &args.dir, &urls, groups, |defaults| defaults)?;
    println!("ready");

    next_step()??;
    let own = (1..=groups).filter(|&group| home(group) == id);
    let cluster = Cluster::new(
        own.map(|group| host.node(group).clone()).collect(),
        Vec::new(),
        Default::default,
    );
    let runtime = Builder::new_current_thread().enable_time().build()?;
    let (load, window) = (Load { callers: 1, len: LEN }, lasting(args.budget(0).time));
    let measured = cluster.run(&runtime, load, Duration::ZERO, window)?;
    let rate = Unit::PerSecond.show(measured.time);
    println!("{rate} calls/s, {} refusals, {} elections", measured.refused, measured.elections);

    let _ = next_step(); // the other hosts still need this one
    Ok(())
}
