//! Many callers, one disk: how far a sync is shared.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{Noise, Work};
use crate::peers::{Shared, Who};
use crate::report::{Row, Unit};
use crate::turns::{Turn, summary, take_turns};
use crate::{Error, Result};

const LEN: usize = 1 << 10;
const THREADS_AT_ONCE: usize = 16;
const WINDOW: Duration = Duration::from_millis(150);

pub(super) const THREADS: Work = Work {
    name: "threads",
    title: "concurrent synced appends, per entry",
    notes: "Each caller waits for its own 1 KiB. In raft-engine each has its own group. A segment that oarlock-wal \
            is preparing when its turn ends is finished before the next turn.",
    run: |setting, report| {
        let noise = Noise::new();
        let mut names = Vec::new();
        let mut logs = Vec::new();
        let peers =
            [Who::Baseline, Who::Oarlock, Who::RaftEngine, Who::RaftEngineTuned, Who::OkayWal];
        for who in peers {
            for callers in [1, THREADS_AT_ONCE] {
                if who == Who::Baseline && callers > 1 {
                    continue; // it shares nothing
                }
                let dir = setting.dir.join(format!("{}-{callers}", who.name()));
                let Some(log) = who.create_shared(&dir, 512 << 20)? else { continue };
                names.push(who.name());
                logs.push((log, callers));
            }
        }
        let noise = &noise;
        let mut contenders: Vec<Turn<'_, Error>> = Vec::new();
        for (log, callers) in &logs {
            contenders.push(Box::new(move |samples| {
                samples.push(window(&**log, *callers, noise)?);
                log.settle()
            }));
        }
        let samples = take_turns(&mut contenders, setting.args.times(2.0, 200))?;
        let [one, mut many] =
            [(1, "1 caller"), (THREADS_AT_ONCE, "16 callers")].map(|(n, case)| {
                let mut row = Row::new(THREADS.name, case, Unit::Microseconds);
                for ((name, samples), (log, callers)) in names.iter().zip(&samples).zip(&logs) {
                    if *callers == n {
                        row.cell(*name, summary(samples));
                        if let Some(entries) = log.shared() {
                            row.figure("entries per sync", entries);
                        }
                    }
                }
                row
            });
        let speed = one.p50(Who::Oarlock.name()) / many.p50(Who::Oarlock.name());
        many.figure("speed vs 1 caller", speed);
        report.rows.extend([one, many]);
        Ok(())
    },
};

/// Nanoseconds per entry while `callers` append for a while.
fn window(log: &dyn Shared, callers: usize, noise: &Noise) -> Result<f64> {
    let (stop, done) = (AtomicBool::new(false), AtomicU64::new(0));
    let begun = Instant::now();
    let caller = |thread: usize| -> Result<()> {
        let payload = noise.payload(thread as u64, LEN);
        while !stop.load(Ordering::Relaxed) {
            log.append(thread, &payload)?;
            done.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    };
    let caller = &caller;
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..callers).map(|n| scope.spawn(move || caller(n))).collect();
        std::thread::sleep(WINDOW);
        stop.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|thread| thread.join().map_err(|_| "a caller panicked")?)
    })?;
    Ok(begun.elapsed().as_nanos() as f64 / done.load(Ordering::Relaxed).max(1) as f64)
}
