//! What clients that do not read do to others.

use std::time::Duration;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Bound, Row, Unit, digits};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::Work;

use super::{SMALL, members, rounds};
use crate::client::{Client, block_on, fill};
use crate::contender::{Contender, Member, OURS};
use crate::measure::{cells, p99};
use crate::slow_reader::SlowReader;
use crate::watcher::Watcher;
use crate::writers::Writers;

const WRITERS: usize = 16;
/// Bytes a second that the slow reader takes.
const RATE: usize = 1 << 20;
/// Measured runs, each of a turn without slow clients and one with them.
const PAIRS: usize = 5;

pub(super) const SLOW: Work = Work {
    name: "slow",
    title: "p99 of puts beside slow clients",
    notes: "16 clients put. One watch is never read, and one client reads all keys at 1 MiB/s.",
    run: |setting, report| {
        let members = members(&Contender::both(setting.args)?, setting.dir)?;
        let time = Duration::from_secs(setting.args.repeats() as u64);
        let mut tails = vec![[Vec::new(), Vec::new()]; members.len()];
        for member in &members {
            block_on(fill(&member.url(), SMALL, SMALL.keys))?;
            block_on(puts(member, time))?; // warms up
        }
        for pair in 0..PAIRS {
            for (member, [without, with]) in members.iter().zip(&mut tails) {
                // Every second pair begins with the slow clients.
                for slow in [pair % 2 == 1, pair % 2 == 0] {
                    if slow {
                        with.push(block_on(beside_slow_clients(member, time))?);
                    } else {
                        without.push(block_on(puts(member, time))?);
                    }
                }
            }
        }
        for (case, at) in [("without slow clients", 0), ("with slow clients", 1)] {
            let mut row = Row::new(SLOW.name, case, Unit::Milliseconds);
            cells(&mut row, &rounds(&members, tails.iter().map(|tails| &tails[at])));
            report.rows.push(row);
        }
        let row = report.rows.last_mut().ok_or("two rows")?;
        for (member, [without, with]) in members.iter().zip(&tails) {
            let ratios: Vec<f64> =
                with.iter().zip(without).map(|(with, without)| with / without).collect();
            let ratio = summary(&ratios).p50;
            if member.name == OURS {
                row.check("p99 vs without", ratio, Bound::AtMost(1.1));
            } else {
                row.note(format!("{}: {} times that without them", member.name, digits(ratio)));
            }
        }
        Ok(())
    },
};

/// The 99th percentile of the puts' times.
async fn puts(member: &Member, time: Duration) -> Result<f64> {
    let writers = Writers::connect(&member.url(), WRITERS, SMALL).await?;
    Ok(p99(&writers.run_for(time).await?.latencies))
}

async fn beside_slow_clients(member: &Member, time: Duration) -> Result<f64> {
    let _reader = SlowReader::start(&member.url(), RATE).await?;
    let _watcher = Watcher::of_all(&Client::connect(&member.url()).await?).await?;
    puts(member, time).await
}
