//! Opening an existing log.

use super::{Noise, Work, fill};
use crate::Error;
use crate::limit::Records;
use crate::peers::{Oarlock, Who};
use crate::report::{Row, Unit};
use crate::turns::{Turn, summary, take_turns, timed};

const LEN: usize = 1 << 10;
const BYTES: usize = 256 << 20;
const BATCH: usize = 16;

pub(super) const OPEN: Work = Work {
    name: "open",
    title: "opening a log of 1 KiB entries, from the page cache",
    notes: "oarlock-wal checks a payload when it is read. With `verify`, it checks all while it opens, as the \
            baseline and okaywal do.",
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
        let logs = || Who::ALL.iter().copied().filter(|who| !matches!(who, Who::Baseline));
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
        let samples = take_turns(&mut contenders, setting.args.budget(30))?;

        let case = format!("{} MiB", (n * LEN) >> 20);
        let mut row = Row::new(OPEN.name, case, Unit::Milliseconds);
        let names = std::iter::once(Who::Baseline).chain(logs()).map(Who::name);
        for (name, samples) in names.zip(&samples) {
            row.cell(name, summary(samples));
        }
        let mut verified = Row::new(OPEN.name, "with `verify`", Unit::Milliseconds);
        verified.cell(Who::Baseline.name(), summary(&samples[0]));
        verified.cell(Who::Oarlock.name(), summary(&samples[samples.len() - 1]));
        verified.ratio_of_cells("time vs baseline", Who::Oarlock.name(), Who::Baseline.name());
        report.rows.extend([row, verified]);
        Ok(())
    },
};
