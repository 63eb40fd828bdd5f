//! What sweeps cost beside a group that never compacts: in bytes, and in the time of a round.

use oarlock_bench_harness::{
    Result,
    data::Noise,
    report::{Row, Unit},
    turns::{summary, timed},
    work::Work,
};
use oarlock_grouplog::{GroupStore, LogBatch, LogStore, Options, logstore::SnapshotMark};

use crate::entry;

const GROUPS: u64 = 1000;
/// The entries of a round in the group that never compacts.
const HOARDED: u64 = 100;
/// The other groups compact after so many entries.
const KEPT: u64 = 200;

pub(crate) const SWEEPS: Work = Work {
    name: "sweeps",
    title: "1,000 groups, of which one never compacts",
    notes: "That group writes a tenth of all entries; 3 GiB of records are appended, in synced rounds. Bytes written \
            are all that the log below has written, and bytes appended the groups' own records. A round counts as \
            *beside a sweep* if the sweep's thread has written during it.",
    run: |setting, report| {
        let (noise, log) = (Noise::new(), Options::new().create(setting.dir.join("log"))?);
        let stores = (1..=GROUPS).map(|group| log.create_group(group, 1));
        let mut stores = stores.collect::<Result<Vec<_>, _>>()?;
        let (mut times, mut stats, mut most) = ([Vec::new(), Vec::new()], log.stats(), 0);
        while stats.appended_bytes < setting.args.scaled(3 << 30) as u64 {
            for _ in 1..HOARDED {
                append(&mut stores[0], &noise)?;
            }
            stores.iter_mut().try_for_each(|store| append(store, &noise))?;
            let swept = log.stats().swept_bytes;
            let time = timed(|| log.sync())?;
            stats = log.stats();
            times[usize::from(stats.swept_bytes > swept)].push(time);
            most = most.max(stats.used_bytes);
        }

        let mut bytes = Row::new(SWEEPS.name, "bytes", Unit::Mebibytes);
        let written = log.wal().stats().bytes;
        for (name, count) in [
            ("appended", stats.appended_bytes),
            ("written", written),
            ("live at the end", stats.live_bytes),
            ("most on disk", most),
        ] {
            bytes.cell(name, summary(&[count as f64]));
        }
        bytes.figure("written vs appended", written as f64 / stats.appended_bytes as f64);
        let mut tails = Row::new(SWEEPS.name, "p99 of a round's sync", Unit::Milliseconds);
        if times.iter().all(|times| !times.is_empty()) {
            let [alone, beside] = times.map(|times| summary(&times).p99);
            tails.cell("alone", summary(&[alone]));
            tails.cell("beside a sweep", summary(&[beside]));
            tails.figure("beside a sweep vs alone", beside / alone);
        }
        report.rows.extend([bytes, tails]);
        Ok(())
    },
};

fn append(store: &mut GroupStore, noise: &Noise) -> Result<()> {
    let index = store.state()?.last_index + 1;
    let compacts = store.group() > 1 && (index + store.group()).is_multiple_of(KEPT);
    let compact = compacts.then(|| SnapshotMark { index, term: 1, ..SnapshotMark::default() });
    store.append(&LogBatch { compact, ..LogBatch::of(&[entry(noise, index)]) })?;
    Ok(if compacts { store.release(index + 1) } else { Ok(()) }?)
}
