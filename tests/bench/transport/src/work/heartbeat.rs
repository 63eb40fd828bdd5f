//! A heartbeat there and its answer back, with and without something large on its way.

use std::time::Instant;

use bytes::Bytes;
use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::turns::{Turn, summary, take_turns, timed};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};

use crate::pair::Pair;
use crate::plain::RoundTrip;

const BASELINE: &str = "baseline";
const OURS: &str = "oarlock-transport";

pub(super) const HEARTBEAT: Work = Work {
    name: "heartbeat",
    title: "a round trip of 64 B",
    notes: "The baseline echoes under the same load.",
    run: |setting, report| {
        let noise = Noise::new();
        let (head, bulk): (Bytes, Bytes) = (noise.payload(1, 64), noise.payload(2, 1 << 20));
        let pair = Pair::new(true)?;
        let mut baseline = RoundTrip::new()?;
        let mut measure = |case: &str| {
            let mut row = Row::new(HEARTBEAT.name, case, Unit::Microseconds);
            let mut contenders: [Turn<'_, Error>; 2] = [
                Box::new(|samples| take(samples, || baseline.run(&head))),
                Box::new(|samples| take(samples, || pair.round_trip(&head))),
            ];
            let samples = take_turns(&mut contenders, setting.args.budget(400))?;
            for (name, samples) in [BASELINE, OURS].iter().zip(&samples) {
                row.cell(*name, summary(samples));
            }
            row.ratio_of_cells("time vs baseline", OURS, BASELINE);
            Ok::<_, Error>(row)
        };

        report.rows.push(measure("idle")?);

        let (begun, snapshot) = (Instant::now(), pair.snapshot());
        let mut row = measure("beside a snapshot")?;
        let rate = snapshot.bytes() as f64 / begun.elapsed().as_nanos() as f64;
        snapshot.end();
        row.note(format!("the snapshot went at {} GB/s", digits(rate)));
        report.rows.push(row);

        let stop = std::sync::atomic::AtomicBool::new(false);
        let row = std::thread::scope(|scope| {
            let appending = scope.spawn(|| {
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    pair.appends(&bulk, 64, 16)?;
                }
                Ok::<_, Error>(())
            });
            let measured = measure("beside appends");
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
            appending.join().map_err(|_| "the appends panicked")??;
            measured
        })?;
        report.rows.push(row);
        Ok(())
    },
};

/// A few samples, each of one round trip.
fn take(samples: &mut Vec<f64>, mut round_trip: impl FnMut() -> Result<()>) -> Result<()> {
    for _ in 0..50 {
        samples.push(timed(&mut round_trip)?);
    }
    Ok(())
}
