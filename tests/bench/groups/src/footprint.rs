//! The threads, open files and memory of a host, counted in a process of its own.

use std::{
    fs,
    io::{BufRead, BufReader, Write, stdin},
    process::{Child, Command, Stdio},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use oarlock_bench_harness::{
    Result,
    args::Args,
    machine,
    report::{Bound, Row, Unit},
    turns::summary,
    work::Work,
};
use tokio::runtime::Builder;

use crate::{
    LEN,
    callers::{Cluster, HOSTS, Load, home, lasting},
    hosts::{Host, urls},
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
        let (urls, groups) = (urls()?.join(" "), setting.args.scaled(1000));
        let (seconds, mut hosts) = (setting.args.budget(0).time.as_secs(), Vec::new());
        for id in HOSTS {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["--child", &format!("{CHILD} {id} {groups} {urls}")]);
            command.args(["--seconds", &seconds.to_string(), "--dir"]).arg(setting.dir);
            hosts.push(Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?));
        }
        let ids: Vec<_> = hosts.iter().map(|host| host.0.id()).collect();
        let is_over = AtomicBool::new(false);
        let (peaks, said) = std::thread::scope(|scope| {
            let peaks = scope.spawn(|| peaks(&ids, &is_over));
            let said = step(&mut hosts).and_then(|_| step(&mut hosts));
            is_over.store(true, Relaxed);
            (peaks.join().map_err(|_| "the count has panicked"), said)
        });
        for ((said, [threads, files, memory]), id) in said?.into_iter().zip(peaks??).zip(HOSTS) {
            let mut row = Row::new(FOOTPRINT.name, format!("host {id}"), Unit::Mebibytes);
            row.cell("memory", summary(&[memory as f64]));
            row.check("threads", threads as f64, Bound::AtMost(24.0));
            row.check("open files", files as f64, Bound::AtMost(100.0));
            row.note(said);
            report.rows.push(row);
        }
        Ok(())
    },
};

/// A host's process, which is killed when this is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait()); // it may have ended
    }
}

/// Lets all hosts do their next step, and returns the line with which each has ended it.
fn step(hosts: &mut [Process]) -> Result<Vec<String>> {
    for host in &mut *hosts {
        writeln!(host.0.stdin.as_mut().ok_or("no pipe")?)?;
    }
    let line = |host: &mut Process| {
        let output = BufReader::new(host.0.stdout.as_mut().ok_or("no pipe")?);
        Ok(output.lines().next().ok_or("a host has ended")??)
    };
    hosts.iter_mut().map(line).collect()
}

/// The most threads, open files and bytes of memory of each process.
fn peaks(processes: &[u32], is_over: &AtomicBool) -> Result<Vec<[u64; 3]>> {
    let mut peaks = vec![[0; 3]; processes.len()];
    while !is_over.load(Relaxed) {
        for (process, peak) in processes.iter().zip(&mut peaks) {
            let count = |what| fs::read_dir(format!("/proc/{process}/{what}")).map(Iterator::count);
            let now =
                [count("task")? as u64, count("fd")? as u64, machine::anonymous_of(*process)?];
            *peak = std::array::from_fn(|at| peak[at].max(now[at]));
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(peaks)
}

/// The process of one host. `task` is its id, the number of groups, and the URLs of all hosts.
pub(crate) fn child(task: &str, args: &Args) -> Result<()> {
    let words: Vec<_> = task.split_whitespace().map(str::to_owned).collect();
    let [id, groups, urls @ ..] = &words[..] else { return Err("not a host's task".into()) };
    let (id, groups) = (id.parse()?, groups.parse()?);
    let next_step = || stdin().lines().next().ok_or("the bench has ended");

    next_step()??;
    let host = Host::start(id, &args.dir, urls, groups, |defaults| defaults)?;
    println!("ready");

    next_step()??;
    let own = (1..=groups).filter(|&group| home(group) == id);
    let cluster = Cluster::new(own.map(|group| host.node(group).clone()).collect(), Vec::new(), ());
    let runtime = Builder::new_current_thread().enable_time().build()?;
    let (load, window) = (Load { callers: 1, len: LEN }, lasting(args.budget(0).time));
    let measured = cluster.run(&runtime, load, Duration::ZERO, window)?;
    let rate = Unit::PerSecond.show(measured.time);
    println!("{rate} calls/s, {} refusals, {} elections", measured.refused, measured.elections);

    let _ = next_step(); // the other hosts still need this one
    Ok(())
}
