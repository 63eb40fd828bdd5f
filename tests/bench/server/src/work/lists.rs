//! Lists in pages, while others write.

use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::timed;
use oarlock_bench_harness::work::Work;

use super::{SMALL, by_turns, members, rounds};
use crate::client::{Client, block_on, fill};
use crate::contender::{Contender, ETCD, OURS};
use crate::measure::{cells, ratio};
use crate::writers::Steady;

const PAGE: i64 = 500;
const PUTS_A_SECOND: u32 = 1000;

pub(super) const LISTS: Work = Work {
    name: "lists",
    title: "100,000 keys in pages of 500",
    notes: "All pages are of one revision, beside 1,000 puts a second.",
    run: |setting, report| {
        let members = members(&Contender::both(setting.args)?, setting.dir)?;
        let mut clients = Vec::new();
        for member in &members {
            block_on(fill(&member.url(), SMALL, SMALL.keys))?;
            let client = block_on(Client::connect(&member.url()))?;
            clients.push((client, member.url()));
        }
        let samples =
            by_turns(&mut clients, setting.args.longer(100), |(client, url), samples| {
                let writing = block_on(Steady::start(url, SMALL, PUTS_A_SECOND))?;
                samples.push(timed(|| match block_on(client.list(PAGE)) {
                    Ok(keys) if keys as u64 != SMALL.keys => {
                        Err(format!("{keys} keys listed").into())
                    }
                    listed => listed,
                })?);
                drop(writing);
                Ok(())
            })?;
        let mut row = Row::new(LISTS.name, "the whole list", Unit::Milliseconds);
        let rounds = rounds(&members, &samples);
        cells(&mut row, &rounds);
        ratio(&mut row, "time vs etcd", &rounds, (OURS, ETCD));
        report.rows.push(row);
        Ok(())
    },
};
