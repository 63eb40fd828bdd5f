//! How long writes pause while their range splits.

use std::{
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use oarlock_bench_harness::{
    Result,
    data::Noise,
    report::{Row, Unit},
    turns::summary,
    work::Work,
};
use oarlock_host::{Host, HostBuilder, host_of};

use crate::{
    LEN,
    callers::{HOSTS, PATIENCE, in_parallel, wait_for},
    hosts::urls,
    ranges::{FIRST, Store, command},
};

/// The keys that a split gives away.
const KEYS: u64 = 1000;
/// How long the writers run before a split, and after it.
const WINDOW: Duration = Duration::from_millis(100);

pub(crate) const SPLIT: Work = Work {
    name: "host-split",
    title: "100 splits of a range with its own data",
    notes: "The ranges of a host share one redb database, and each split gives 1,000 keys away. Each half has one \
            writer on the host of the parent's leader; that of the upper half repeats a refused write in the child. \
            A pause is the longest write from the proposal of a split until 100 ms after its answer. *Without a \
            split* is the longest in the 100 ms before, whose median write is the usual one.",
    run: |setting, report| {
        let (urls, founders) = (urls()?, HOSTS.map(|id| id as u32));
        let splits = setting.args.scaled(100) as u64;
        let hosts = in_parallel(founders, |id| {
            let store =
                Store::create(&setting.dir.join(format!("{id}.redb")), (splits + 1) * KEYS)?;
            let builder = HostBuilder::new(id, setting.dir.join(id.to_string()));
            let host = builder.hosts(founders.into_iter().zip(&urls)).start(store)?;
            host.create(FIRST, founders)?.read_index().wait()?;
            Ok(host)
        })?;
        let (noise, mut halves) = (Noise::new(), [Half::default(), Half::default()]);
        for split in 0..splits {
            let leader = hosts[0].group(FIRST)?.until_leader(PATIENCE).wait()?;
            let (key, child) = ((splits - split) * KEYS, FIRST + 1 + split);
            split_under_writes(
                &hosts[host_of(leader) as usize - 1],
                &noise,
                key,
                child,
                &mut halves,
            )?;
            for host in &hosts {
                wait_for("child on each host", || Ok(host.group(child).is_ok()))?;
                host.group(child)?.read_index().wait()?;
            }
        }
        for (half, case) in halves.iter().zip(["lower half", "upper half"]) {
            let (usual, median) = (summary(&half.usual), summary(&half.pauses));
            let worst = half.pauses.iter().copied().fold(0.0, f64::max);
            let mut row = Row::new(SPLIT.name, case, Unit::Milliseconds);
            row.cell("usual write", usual);
            row.cell("without a split", summary(&half.longest_before));
            row.cell("median pause", median);
            row.cell("worst pause", summary(&[worst]));
            row.figure("median vs usual", median.p50 / usual.p50);
            row.figure("worst vs usual", worst / usual.p50);
            report.rows.push(row);
        }
        let mut snapshots = 0;
        for host in &hosts {
            for group in host.groups() {
                let stats = host.group_status(group)?.stats;
                snapshots += stats.snapshots_sent + stats.snapshots_send_failed;
            }
        }
        let mut row = Row::new(SPLIT.name, "all hosts", Unit::Milliseconds);
        row.figure("snapshots sent", snapshots as f64);
        report.rows.push(row);
        Ok(())
    },
};

/// Nanoseconds of the writes to one half.
#[derive(Default)]
struct Half {
    usual: Vec<f64>,
    /// One for each split.
    longest_before: Vec<f64>,
    /// One for each split.
    pauses: Vec<f64>,
}

fn split_under_writes(
    host: &Host<Store>,
    noise: &Noise,
    key: u64,
    child: u64,
    halves: &mut [Half; 2],
) -> Result<()> {
    let (parent, end) = (host.group(FIRST)?, OnceLock::new());
    let write = |first: u64| {
        let (mut node, mut writes) = (parent.clone(), Vec::new());
        let keys = (first..first + KEYS).cycle();
        for key in keys.take_while(|_| end.get().is_none_or(|end| Instant::now() < *end)) {
            let (put, begun) = (command(key, 0, &noise.payload(key + child, LEN)), Instant::now());
            if !node.propose(put.clone()).wait()?.output {
                node = host.group(child)?;
                node.propose(put).wait()?.output.then_some(()).ok_or("a key has no range")?;
            }
            writes.push((Instant::now(), begun.elapsed().as_nanos() as f64));
        }
        Ok(writes)
    };
    let (proposed, outcome, writes) = thread::scope(|scope| {
        let writers = scope.spawn(|| in_parallel([key - KEYS, key], write));
        thread::sleep(WINDOW);
        let (proposed, outcome) = (Instant::now(), parent.propose(command(key, child, &[])).wait());
        end.get_or_init(|| Instant::now() + WINDOW);
        (proposed, outcome, writers.join().map_err(|_| "a writer panicked"))
    });
    outcome?;
    for (half, writes) in halves.iter_mut().zip(writes??) {
        let (before, after) =
            writes.split_at(writes.partition_point(|(ended, _)| *ended < proposed));
        let longest = |writes: &[(Instant, f64)]| writes.iter().map(|it| it.1).fold(0.0, f64::max);
        half.usual.extend(before.iter().map(|it| it.1));
        half.longest_before.push(longest(before));
        half.pauses.push(longest(after));
    }
    Ok(())
}
