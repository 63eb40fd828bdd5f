//! A million keys: what they take in memory, and how long a start with them takes.

use std::time::Duration;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::work::Work;

use super::{members, rounds};
use crate::client::{Data, block_on, fill};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::measure::{cells, ratio};
use crate::writers::Writers;

/// Puts that follow the transactions: enough for a snapshot after which no log in memory has the transactions.
pub(super) const SINGLE_PUTS: usize = 16_000;

/// How long a server has to put its memory in order.
const SETTLE: Duration = Duration::from_secs(5);

pub(super) const LARGE: Work = Work {
    name: "large",
    title: "a million keys of 100 B, values of 256 B",
    notes: "Resident memory, and a start up to the first linearizable read.",
    run: |setting, report| {
        let keys = setting.args.scaled(1_000_000) as u64;
        let data = Data { keys, key_len: 100, value_len: 256 };
        let mut members = members(&Contender::both(setting.args)?, setting.dir)?;
        for member in &members {
            block_on(async {
                fill(&member.url(), data, keys).await?;
                Writers::connect(&member.url(), 64, data).await?.run_times(SINGLE_PUTS).await
            })?;
        }
        std::thread::sleep(SETTLE);
        report.rows.push(memory("memory", &members)?);
        report.rows.extend(starts(&mut members, setting.args.repeats())?);
        report.rows.push(memory("memory after a start", &members)?);
        Ok(())
    },
};

/// Measures the members' memory.
fn memory(case: &str, members: &[Member]) -> Result<Row> {
    let resident: Vec<_> =
        members.iter().map(|member| Ok(vec![member.resident()?])).collect::<Result<_>>()?;
    let mut row = Row::new(LARGE.name, case, Unit::Mebibytes);
    let rounds = rounds(members, &resident);
    cells(&mut row, &rounds);
    ratio(&mut row, "memory vs etcd", &rounds, (OURS, ETCD));
    Ok(row)
}

/// How long the members take to start again, and their processor time until they are idle.
fn starts(members: &mut [Member], repeats: usize) -> Result<[Row; 2]> {
    let [mut starts, mut used] = [(); 2].map(|()| vec![Vec::new(); members.len()]);
    for _ in 0..repeats {
        for (at, member) in members.iter_mut().enumerate() {
            starts[at].push(member.restart()?.as_nanos() as f64);
            member.wait_until_idle()?; // or the rest of its start would slow the next member's
            used[at].push(member.processor_time()?);
        }
    }
    let mut processor = Row::new(LARGE.name, "start, CPU until idle", Unit::Milliseconds);
    cells(&mut processor, &rounds(members, &used));
    let mut row = Row::new(LARGE.name, "start", Unit::Milliseconds);
    let rounds = rounds(members, &starts);
    cells(&mut row, &rounds);
    ratio(&mut row, "time vs etcd", &rounds, (OURS, ETCD));
    Ok([row, processor])
}
