//! One caller appends, synced and unsynced.

use super::{Noise, Setting, Work, add_speed, size};
use crate::peers::{Batch, Who};
use crate::report::{Row, Unit};
use crate::turns::{Turn, summary, take_turns, timed};
use crate::{Error, Result};

/// The most that a contender writes in a row, so that what was prepared for it lasts.
const VOLUME: usize = 640 << 20;

pub(super) const SMALL: Work = Work {
    name: "append-small",
    title: "synced batches up to 16 KiB",
    notes: "The time is that of one batch, with its encoding and its `fdatasync`.",
    run: |setting, report| {
        for (len, n) in [(128, 1), (128, 16), (1 << 10, 1), (1 << 10, 16), (8 << 10, 1)] {
            let mut row = synced(setting, SMALL.name, len, n)?;
            against_baseline(&mut row);
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(super) const LARGE: Work = Work {
    name: "append-large",
    title: "synced batches up to 2 MiB",
    notes: "The time is that of one batch. oarlock-wal prepares its next segments meanwhile.",
    run: |setting, report| {
        for len in [128, 1 << 10, 8 << 10] {
            let mut row = synced(setting, LARGE.name, len, 256)?;
            against_baseline(&mut row);
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(super) const CPU: Work = Work {
    name: "append-cpu",
    title: "unsynced, per entry",
    notes: "okaywal always syncs, so it is absent.",
    run: |setting, report| {
        for len in [128, 1 << 10] {
            for n in [1, 16, 256] {
                let mut row = unsynced(setting, len, n)?;
                against(&mut row, [Who::RaftEngineTuned, Who::RaftEngine]);
                report.rows.push(row);
            }
        }
        Ok(())
    },
};

fn against_baseline(row: &mut Row) {
    row.ratio_of_cells("time vs baseline", Who::Oarlock.name(), Who::Baseline.name());
}

fn against(row: &mut Row, others: [Who; 2]) {
    for other in others {
        add_speed(row, other);
    }
}

fn synced(setting: &Setting<'_>, work: &'static str, len: usize, n: usize) -> Result<Row> {
    let case = format!("{} x{n}", size(len));
    let rounds = (VOLUME / (2 * len * n)).min(4000);
    measure(
        setting,
        Row::new(work, case, Unit::Microseconds),
        Who::ALL,
        (len, n),
        (2, rounds),
        true,
    )
}

fn unsynced(setting: &Setting<'_>, len: usize, n: usize) -> Result<Row> {
    let case = format!("{} x{n}", size(len));
    let each = (512 / n).clamp(4, 64);
    let rounds = (VOLUME / 2 / (each * len * n)).min(4000);
    let who: Vec<Who> = Who::ALL.iter().copied().filter(|who| who.appends_unsynced()).collect();
    let row = Row::new(CPU.name, case, Unit::Nanoseconds);
    measure(setting, row, &who, (len, n), (each, rounds), false)
}

/// Lets every contender append batches of `n` entries of `len` bytes, `each` batches a turn. Without sync a sample is a
/// turn's mean for an entry, and the data is synced between some of the turns.
fn measure(
    setting: &Setting<'_>,
    mut row: Row,
    who: &[Who],
    (len, n): (usize, usize),
    (each, rounds): (usize, usize),
    sync: bool,
) -> Result<Row> {
    let noise = Noise::new();
    let mut contenders: Vec<Turn<'_, Error>> = Vec::new();
    let scratch = super::Scratch::new(setting.dir, &format!("{len}-{n}"))?;
    for who in who {
        let mut log = who.create(&scratch.path().join(who.name()), VOLUME as u64)?;
        let (noise, mut first, mut unsettled) = (&noise, 1, 0);
        contenders.push(Box::new(move |samples| {
            let mut turn = 0.0;
            for _ in 0..each {
                let payloads = noise.payloads(first, len, n);
                log.stage(&Batch { first, payloads: &payloads });
                first += n as u64;
                let took = timed(|| log.commit(sync))?;
                if sync {
                    samples.push(took);
                }
                turn += took;
            }
            if !sync {
                samples.push(turn / (each * n) as f64);
                unsettled += each * n * len;
                if unsettled >= 16 << 20 {
                    unsettled = 0;
                    log.settle()?;
                }
            }
            Ok(())
        }));
    }
    let samples = take_turns(&mut contenders, setting.args.budget(rounds))?;
    for (who, samples) in who.iter().zip(&samples) {
        row.cell(who.name(), summary(samples));
    }
    Ok(row)
}
