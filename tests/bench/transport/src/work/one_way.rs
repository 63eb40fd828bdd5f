//! Throughput in one direction.

use bytes::Bytes;
use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::turns::{Turn, summary, take_turns, timed};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};

use crate::pair::{Pair, certificates};
use crate::plain::{OneWay, SecureOneWay};

const EACH: &str = "baseline, a write each";
const TOGETHER: &str = "baseline, 64 a write";
const BASELINE: &str = "baseline";
const SECURE_BASELINE: &str = "baseline, TLS";
const OURS: &str = "oarlock-transport";
const SECURE: &str = "oarlock-transport, TLS";

pub(super) const MESSAGES: Work = Work {
    name: "messages",
    title: "one way, up to 2,048 in flight",
    notes: "Time per message. One thread sends them one by one. The baseline writes each by itself, or 64 at once.",
    run: |setting, report| {
        const LEN: usize = 128;
        let turn = setting.args.scaled(16 << 10);
        let noise = Noise::new();
        let head = noise.payload(1, LEN);
        let (mut each, mut together) = (OneWay::new()?, OneWay::new()?);
        let batch = noise.bytes()[..64 * LEN].to_vec();
        let pair = Pair::new(false)?;
        let secure = Pair::secure()?;
        let mut row = Row::new(MESSAGES.name, "128 B", Unit::Nanoseconds);
        let mut contenders: [Turn<'_, Error>; 4] = [
            Box::new(|samples| take(samples, turn, || together.run(&batch, turn / 64))),
            Box::new(|samples| take(samples, turn, || each.run(&head, turn))),
            Box::new(|samples| take(samples, turn, || pair.messages(&head, turn, 2048))),
            Box::new(|samples| take(samples, turn, || secure.messages(&head, turn, 2048))),
        ];
        let samples = take_turns(&mut contenders, setting.args.budget(1000))?;
        for (name, samples) in [TOGETHER, EACH, OURS, SECURE].iter().zip(&samples) {
            row.cell(*name, summary(samples));
        }
        row.ratio_of_cells("time vs a write each", OURS, EACH);
        row.note(format!("{OURS}: {} million messages a second", digits(1e3 / row.p50(OURS))));
        report.rows.push(row);
        Ok(())
    },
};

pub(super) const APPENDS: Work = Work {
    name: "appends",
    title: "one way, up to 16 in flight",
    notes: "Time per append. The baseline with TLS is a bare rustls stream.",
    run: |setting, report| {
        const LEN: usize = 1 << 20;
        let turn = setting.args.scaled(256);
        let noise = Noise::new();
        let payload: Bytes = noise.payload(1, LEN);
        let (mut baseline, mut secure_baseline) =
            (OneWay::new()?, SecureOneWay::secure(&certificates()?)?);
        let (pair, secure) = (Pair::new(false)?, Pair::secure()?);
        let mut row = Row::new(APPENDS.name, "1 MiB", Unit::Microseconds);
        let mut contenders: [Turn<'_, Error>; 4] = [
            Box::new(|samples| take(samples, turn, || baseline.run(&payload, turn))),
            Box::new(|samples| take(samples, turn, || secure_baseline.run(&payload, turn))),
            Box::new(|samples| take(samples, turn, || pair.appends(&payload, turn, 16))),
            Box::new(|samples| take(samples, turn, || secure.appends(&payload, turn, 16))),
        ];
        let samples = take_turns(&mut contenders, setting.args.budget(1000))?;
        for (name, samples) in [BASELINE, SECURE_BASELINE, OURS, SECURE].iter().zip(&samples) {
            row.cell(*name, summary(samples));
            let rate = LEN as f64 / row.p50(name);
            row.note(format!("{name}: {} GB/s", digits(rate)));
        }
        row.ratio_of_cells("time vs baseline", OURS, BASELINE);
        row.ratio_of_cells("TLS: time vs baseline", SECURE, SECURE_BASELINE);
        report.rows.push(row);
        Ok(())
    },
};

/// One sample: the mean time of `turn` operations.
fn take(samples: &mut Vec<f64>, turn: usize, run: impl FnOnce() -> Result<()>) -> Result<()> {
    samples.push(timed(run)? / turn as f64);
    Ok(())
}
