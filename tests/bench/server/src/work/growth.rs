//! One member with a large state, beside one with a tenth of it: what takes longer, and how much.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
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
/// The small state is this many times smaller, and is measured as often, so that both sizes do the same work.
const FACTOR: usize = 10;
/// The pause between two probing puts, and between two looks at the snapshot directory.
const POLL: Duration = Duration::from_millis(2);

/// Nanoseconds, by the name of their row.
type Figures = Vec<(&'static str, f64)>;

pub(super) const GROWTH: Work = Work {
    name: "growth",
    title: "one member with a large state, beside a tenth of it",
    notes: "The state is that of `size`, with 500 keys for each MiB. The compaction follows \
            overwrites of a tenth of the state. A snapshot begins by itself after further overwrites, which then stop. \
            A *pause* is the longest put of one client, which puts every 2 ms meanwhile. For the *plain file* no \
            server runs: the pause is that of a small write and its sync, while as many bytes as the state has go to \
            another file. The large state is measured once, and the small one five times before and five times after \
            it, so that both do the same work. The workload needs 1.5 times the state in memory, and four times on \
            disk.",
    run: |setting, report| {
        let mebibytes = setting.args.mebibytes.unwrap_or(setting.args.scaled(STATE_MEBIBYTES));
        let (ours, bytes) = (Contender::ours(setting.args)?, (mebibytes as u64) << 20);
        let round = |bytes| measure(&ours, setting.dir, Load::of(bytes));
        let half = || (0..FACTOR / 2).map(|_| round(bytes / FACTOR as u64));
        let mut small = half().collect::<Result<Vec<_>>>()?;
        let large = round(bytes)?;
        small.extend(half().collect::<Result<Vec<_>>>()?);
        for (at, (case, large)) in large.into_iter().enumerate() {
            let rounds: Vec<f64> = small.iter().map(|figures| figures[at].1).collect();
            let (usual, longest) = (summary(&rounds), rounds.iter().copied().fold(0.0, f64::max));
            let mut row = Row::new(GROWTH.name, case, Unit::Milliseconds);
            row.figure("time vs the median", large / usual.p50);
            row.figure("time vs the longest", large / longest);
            row.cell(format!("{} MiB, median", mebibytes / FACTOR), usual);
            row.cell(format!("{} MiB, longest", mebibytes / FACTOR), summary(&[longest]));
            row.cell(format!("{mebibytes} MiB"), summary(&[large]));
            report.rows.push(row);
        }
        Ok(())
    },
};

fn measure(ours: &Contender, dir: &Path, load: Load) -> Result<Figures> {
    let quota = [format!("--quota-backend-bytes={}", 2 * load.state() as u64)];
    let mut member = Member::with_flags(ours, dir, ours.name, &quota)?;
    let url = member.url();
    let (mut client, mut prober) =
        (block_on(Client::connect(&url))?, block_on(Client::connect(&url))?);
    let mut put = || block_on(prober.put(SMALL.put(0, 0))).map(drop);
    let overwrite = |share| block_on(load.write(&url, load.transactions / share, Keys::Random));
    block_on(load.write(&url, load.transactions, Keys::InOrder))?;
    overwrite(10)?;
    member.wait_until_idle()?;
    let (compaction, compaction_pause) = probed(&mut put, || block_on(client.compact()))?;

    while !member.is_writing_snapshot() {
        overwrite(100)?;
        block_on(client.compact())?;
    }
    let (snapshot, snapshot_pause) = probed(&mut put, || {
        while member.is_writing_snapshot() {
            thread::sleep(POLL);
        }
        Ok(())
    })?;
    member.wait_until_idle()?;
    let before = member.user_and_kernel_time()?;
    let (backup, backup_pause) = probed(&mut put, || block_on(client.back_up()))?;
    let after = member.user_and_kernel_time()?;
    drop((client, prober));
    let restart = member.restart()?.as_nanos() as f64;
    let [restart_user, restart_kernel] = member.user_and_kernel_time()?;
    member.destroy()?;
    Ok(vec![
        ("restart", restart),
        ("restart, CPU in user space", restart_user),
        ("restart, CPU in the kernel", restart_kernel),
        ("snapshot", snapshot),
        ("backup", backup),
        ("backup, CPU in user space", after[0] - before[0]),
        ("backup, CPU in the kernel", after[1] - before[1]),
        ("compaction", compaction),
        ("pause, snapshot", snapshot_pause),
        ("pause, backup", backup_pause),
        ("pause, compaction", compaction_pause),
        ("pause, plain file", pause_of_the_disk(dir, load.state() as usize)?),
    ])
}

/// The longest synced write of 128 B, while `bytes` go to another file that is synced as often as a backup.
fn pause_of_the_disk(dir: &Path, bytes: usize) -> Result<f64> {
    let mut piece = vec![0; 4 << 20];
    fastrand::fill(&mut piece);
    let paths = ["small", "large"].map(|name| dir.join(name));
    let (small, mut large) = (File::create(&paths[0])?, File::create(&paths[1])?);
    let sync_small = || Ok(small.write_all_at(&[1; 128], 0).and_then(|()| small.sync_data())?);
    sync_small()?;
    let (_, pause) = probed(sync_small, || {
        for _ in 0..bytes / piece.len() {
            large.write_all(&piece)?;
            large.sync_data()?;
        }
        Ok(())
    })?;
    drop(large);
    paths.iter().try_for_each(fs::remove_file)?;
    File::open(dir)?.sync_all()?; // so that the next round does not wait for the removal
    Ok(pause)
}

/// Returns how long `work` takes, and the longest `probe` meanwhile and in the second after it, in which the server may
/// still free memory and files. Both are in nanoseconds.
fn probed(
    mut probe: impl FnMut() -> Result<()> + Send,
    work: impl FnOnce() -> Result<()>,
) -> Result<(f64, f64)> {
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let prober = scope.spawn(|| -> Result<f64> {
            let mut longest = Duration::ZERO;
            while !is_done.load(Relaxed) {
                let begun = Instant::now();
                probe()?;
                longest = longest.max(begun.elapsed());
                thread::sleep(POLL);
            }
            Ok(longest.as_nanos() as f64)
        });
        let begun = Instant::now();
        let took = work().map(|()| begun.elapsed().as_nanos() as f64);
        thread::sleep(Duration::from_secs(1));
        is_done.store(true, Relaxed);
        Ok((took?, prober.join().map_err(|_| "the probe has panicked")??))
    })
}
