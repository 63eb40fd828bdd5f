//! Puts while a long history is compacted.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::Work;

use super::large::SETTLE;
use super::{SMALL, members, rounds};
use crate::client::{Client, block_on, fill};
use crate::contender::{Contender, Member, OURS};
use crate::measure::{cells, now};
use crate::writers::Writers;

/// Clients that write during the compaction.
const WRITERS: usize = 8;

pub(super) const COMPACTION: Work = Work {
    name: "compaction",
    title: "a million revisions, beside 8 clients that put",
    notes: "*No compaction* is the same load afterwards, which shows the machine's own pauses.",
    run: |setting, report| {
        let members = members(&Contender::both(setting.args)?, setting.dir)?;
        let revisions = setting.args.scaled(1_000_000) as u64;
        let mut longest = vec![Vec::new(); members.len()];
        let (mut took, mut usual) = (longest.clone(), Vec::new());
        for _ in 0..setting.args.repeats() {
            for (at, member) in members.iter().enumerate() {
                let (put, compaction) = block_on(compact(member, revisions))?;
                longest[at].push(put);
                took[at].push(compaction);
                if member.name == OURS {
                    usual.push(block_on(longest_afterwards(member, compaction))?);
                }
            }
        }
        let mut row = Row::new(COMPACTION.name, "the longest put", Unit::Milliseconds);
        let rounds = rounds(&members, &longest);
        cells(&mut row, &rounds);
        row.cell("oarlock, no compaction", summary(&usual));
        for (member, took) in members.iter().zip(&took) {
            let took = digits(summary(took).p50 / 1e9);
            row.note(format!("{}: the compaction took {took} s", member.name));
        }
        report.rows.push(row);
        Ok(())
    },
};

/// Makes a history and compacts it. Returns the nanoseconds of the longest put meanwhile, and of the compaction.
async fn compact(member: &Member, revisions: u64) -> Result<(f64, f64)> {
    fill(&member.url(), SMALL, revisions).await?;
    let writers = Writers::connect(&member.url(), WRITERS, SMALL).await?;
    let mut client = Client::connect(&member.url()).await?;
    let done = Arc::<AtomicBool>::default();
    let stop = Arc::clone(&done);
    let begun = now();
    let writing =
        tokio::spawn(async move { writers.run(move |_| !stop.load(Ordering::Relaxed)).await });
    let compacted = client.compact().await;
    let took = (now() - begun) as f64;
    done.store(true, Ordering::Relaxed);
    compacted?;
    let wrote = writing.await??;
    Ok((wrote.latencies.into_iter().fold(0.0, f64::max), took))
}

/// The longest put within `nanoseconds` without a compaction, which shows the pauses of the machine and its disk.
async fn longest_afterwards(member: &Member, nanoseconds: f64) -> Result<f64> {
    tokio::time::sleep(SETTLE).await;
    let writers = Writers::connect(&member.url(), WRITERS, SMALL).await?;
    let wrote = writers.run_for(Duration::from_nanos(nanoseconds as u64)).await?;
    Ok(wrote.latencies.into_iter().fold(0.0, f64::max))
}
