//! One member with a large state, beside one with a tenth of it: what takes longer, and how much.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::Work;

use super::SMALL;
use super::size::{Keys, Load};
use crate::client::{Client, block_on};
use crate::contender::{Contender, Member};

/// The size of the large state with its history, unless `--mebibytes` gives another.
const STATE_MEBIBYTES: usize = 8192;
/// The pause between two probing puts, and between two looks at the snapshot directory.
const POLL: Duration = Duration::from_millis(2);

pub(super) const GROWTH: Work = Work {
    name: "growth",
    title: "one member with a large state, beside a tenth of it",
    notes: "The state is that of [`size`](README.md#a-large-state), with 500 keys for each MiB. The compaction follows \
            overwrites of a tenth of the state. A snapshot begins by itself after further overwrites, which then stop. \
            A *pause* is the longest put of one client, which puts every 2 ms meanwhile. Each figure is of one run. \
            The workload needs 1.5 times the state in memory, and four times on disk.",
    run: |setting, report| {
        let mebibytes = setting.args.mebibytes.unwrap_or(setting.args.scaled(STATE_MEBIBYTES));
        let (ours, bytes) = (Contender::ours(setting.args)?, (mebibytes as u64) << 20);
        let small = measure(&ours, setting.dir, Load::of(bytes / 10))?;
        let large = measure(&ours, setting.dir, Load::of(bytes))?;
        for ((case, small), (_, large)) in small.into_iter().zip(large) {
            let mut row = Row::new(GROWTH.name, case, Unit::Milliseconds);
            row.cell(format!("{} MiB", mebibytes / 10), summary(&[small.as_nanos() as f64]));
            row.cell(format!("{mebibytes} MiB"), summary(&[large.as_nanos() as f64]));
            row.figure("time vs a tenth", large.div_duration_f64(small));
            report.rows.push(row);
        }
        Ok(())
    },
};

fn measure(ours: &Contender, dir: &Path, load: Load) -> Result<Vec<(&'static str, Duration)>> {
    let quota = [format!("--quota-backend-bytes={}", 2 * load.state() as u64)];
    let mut member = Member::with_flags(ours, dir, ours.name, &quota)?;
    let (url, mut client) = (member.url(), block_on(Client::connect(&member.url()))?);
    let overwrite = |share| block_on(load.write(&url, load.transactions / share, Keys::Random));
    block_on(load.write(&url, load.transactions, Keys::InOrder))?;
    overwrite(10)?;
    member.wait_until_idle()?;
    let (compaction, compaction_pause) = probed(&url, || block_on(client.compact()))?;

    while !member.is_writing_snapshot() {
        overwrite(100)?;
        block_on(client.compact())?;
    }
    let (snapshot, snapshot_pause) = probed(&url, || {
        while member.is_writing_snapshot() {
            thread::sleep(POLL);
        }
        Ok(())
    })?;
    member.wait_until_idle()?;
    let (backup, backup_pause) = probed(&url, || block_on(client.back_up()))?;
    drop(client);
    let restart = member.restart()?;
    member.destroy()?;
    Ok(vec![
        ("restart", restart),
        ("snapshot", snapshot),
        ("backup", backup),
        ("compaction", compaction),
        ("pause, snapshot", snapshot_pause),
        ("pause, backup", backup_pause),
        ("pause, compaction", compaction_pause),
    ])
}

/// Returns how long `work` takes, and the longest put meanwhile and in the second after it, in which the server may
/// still free memory and files.
fn probed(url: &str, work: impl FnOnce() -> Result<()>) -> Result<(Duration, Duration)> {
    let (mut client, is_done) = (block_on(Client::connect(url))?, AtomicBool::new(false));
    thread::scope(|scope| {
        let probe = scope.spawn(|| -> Result<Duration> {
            let mut longest = Duration::ZERO;
            while !is_done.load(Relaxed) {
                let begun = Instant::now();
                block_on(client.put(SMALL.put(0, 0)))?;
                longest = longest.max(begun.elapsed());
                thread::sleep(POLL);
            }
            Ok(longest)
        });
        let begun = Instant::now();
        let took = work().map(|()| begun.elapsed());
        thread::sleep(Duration::from_secs(1));
        is_done.store(true, Relaxed);
        Ok((took?, probe.join().map_err(|_| "the probe has panicked")??))
    })
}
