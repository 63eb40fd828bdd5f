//! Opening an existing log.

use super::{Noise, Work, fill};
use crate::Error;
use crate::limit::Records;
use crate::peers::{Oarlock, Who};
use crate::report::{Row, Unit};
use crate::turns::{Turn, summary, take_turns, timed};

const LEN: usize = 1 << 10;
const BYTES: usize = 1 << 30;
const BATCH: usize = 16;
const VERIFIED: &str = "oarlock-wal verified";

pub(super) const OPEN: Work = Work {
    name: "open",
    title: "a log of 1 KiB entries, warm",
    notes: "oarlock-wal checks payloads when they are read; *verified*, while it opens, as the floor and okaywal do.",
    run: |setting, report| {
        let noise = Noise::new();
        let n = setting.args.scaled(BYTES / LEN);
        let file = setting.dir.join("records");
        Records::create(&file, noise.bytes(), LEN, n)?;
        let mut contenders: Vec<Turn<'_, Error>> = vec![Box::new(|samples| {
            samples.push(timed(|| {
                let records = Records::open(&file, LEN)?;
                Ok::<_, Error>(records.check_range(0, records.len()))
            })?);
            Ok(())
        })];
        let logs = || Who::ALL.iter().copied().filter(|who| !matches!(who, Who::Floor));
        for who in logs() {
            let dir = setting.dir.join(who.name());
            fill(&mut *who.create_to_read(&dir)?, &noise, LEN, n, BATCH)?;
            contenders.push(Box::new(move |samples| {
                samples.push(timed(|| who.open(&dir))?);
                Ok(())
            }));
        }
        let ours = setting.dir.join(Who::Oarlock.name());
        contenders.push(Box::new(move |samples| {
            samples.push(timed(|| Oarlock::verify(&ours))?);
            Ok(())
        }));
        let samples = take_turns(&mut contenders, setting.args.longer(30))?;

        let case = format!("{} MiB", (n * LEN) >> 20);
        let mut row = Row::new(OPEN.name, case, Unit::Milliseconds);
        let names = std::iter::once(Who::Floor).chain(logs()).map(Who::name);
        for (name, samples) in names.chain([VERIFIED]).zip(&samples) {
            row.cell(name, summary(samples));
        }
        row.ratio_of_cells("verified: time vs raft-engine", VERIFIED, Who::RaftEngine.name());
        row.ratio_of_cells("verified: time vs floor", VERIFIED, Who::Floor.name());
        report.rows.push(row);
        Ok(())
    },
};
