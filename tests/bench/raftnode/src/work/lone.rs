//! The processor time that the core adds to raft-rs for a write that shares its Readies with no other.

use oarlock_bench_harness::data::Noise;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::{Turn, summary, take_turns, timed};
use oarlock_bench_harness::work::Work;
use oarlock_bench_harness::{Error, Result};

use super::LEN;
use crate::bare::Bare;
use crate::stepped::{Cored, Group, Stepped};

/// Writes of a turn: too few for either contender to compact its log.
const TURN: u64 = 2048;

const BARE: &str = "raft-rs, bare";
const OURS: &str = "oarlock-core";

pub(super) const LONE: Work = Work {
    name: "lone",
    title: "processor time for a lone write",
    notes: "One thread drives all members, with logs in memory and without encoding, until each has applied the write.",
    run: |setting, report| {
        let noise = Noise::new();
        for (case, members) in [("one member", 1), ("three members", 3)] {
            let mut contenders: [Turn<'_, Error>; 2] = [
                Box::new(|samples| turn::<Bare>(&noise, members, samples)),
                Box::new(|samples| turn::<Cored>(&noise, members, samples)),
            ];
            let samples = take_turns(&mut contenders, setting.args.budget(1000))?;
            let mut row = Row::new(LONE.name, case, Unit::Microseconds);
            row.cell(BARE, summary(&samples[0]));
            row.cell(OURS, summary(&samples[1]));
            row.ratio("CPU vs bare", &samples[1], &samples[0]);
            report.rows.push(row);
        }
        Ok(())
    },
};

fn turn<M: Stepped>(noise: &Noise, members: usize, samples: &mut Vec<f64>) -> Result<()> {
    let mut group = Group::<M>::new(members)?;
    let took = timed(|| (0..TURN).try_for_each(|index| group.write(noise.payload(index, LEN))))?;
    samples.push(took / TURN as f64);
    Ok(())
}
