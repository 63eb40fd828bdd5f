//! Puts of so many clients at a time.

use std::time::Duration;

use oarlock_bench_harness::report::{Row, Unit, digits};
use oarlock_bench_harness::work::Work;

use super::{SMALL, by_turns, members, rounds};
use crate::client::block_on;
use crate::contender::{Contender, EARLIER, Member, OURS};
use crate::measure::{cells, check, p99};
use crate::writers::Writers;

pub(super) const PUTS: Work = Work {
    name: "puts",
    title: "Puts of 256 B",
    notes: "Time for a put, all clients together. Each client waits for its answer before it puts again; more than 100 \
            clients share 100 connections. \"oarlock, earlier\" is the server of an earlier commit, built with \
            `--release`.",
    run: |setting, report| {
        let contenders = Contender::all(setting.args)?;
        let members = members(&contenders, setting.dir)?;
        for (clients, turn) in [(1, 100), (64, 100), (1000, 500)] {
            let connect = |member: &Member| {
                let writers = block_on(Writers::connect(&member.url(), clients, SMALL))?;
                Ok::<_, oarlock_bench_harness::Error>((writers, Vec::new()))
            };
            let mut writers: Vec<_> = members.iter().map(connect).collect::<Result<_, _>>()?;
            let budget = setting.args.longer(200);
            let samples = by_turns(&mut writers, budget, |(writers, tails), samples| {
                let wrote = block_on(writers.run_for(Duration::from_millis(turn)))?;
                samples.push(wrote.time_a_put());
                tails.push(p99(&wrote.latencies));
                Ok(())
            })?;
            let case = format!("{clients} client{}", if clients == 1 { "" } else { "s" });
            let mut row = Row::new(PUTS.name, case, Unit::Microseconds);
            let rounds = rounds(&members, &samples);
            cells(&mut row, &rounds);
            check(&mut row, "time over the earlier commit's", &rounds, EARLIER, 1.0);
            for (member, (_, tails)) in members.iter().zip(&writers) {
                let tail = oarlock_bench_harness::turns::summary(tails).p50 / 1e6;
                let rate = 1e9 / row.p50(member.name);
                let (rate, tail) = (digits(rate), digits(tail));
                row.note(format!("{}: {rate} puts a second, p99 {tail} ms", member.name));
            }
            let others = contenders.iter().filter(|other| clients == 1 && other.name != OURS);
            others.for_each(|other| row.note(format!("{}: {}", other.name, other.version())));
            report.rows.push(row);
        }
        Ok(())
    },
};
