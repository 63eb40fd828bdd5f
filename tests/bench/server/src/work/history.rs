//! What many puts leave behind: memory, and the time for a start.

use oarlock_bench_harness::Result;
use oarlock_bench_harness::work::Work;

use super::large::{SETTLE, memory, starts};
use super::{TINY, members};
use crate::client::{Data, block_on};
use crate::contender::{Contender, Member};
use crate::writers::Writers;

const PUTS: usize = 400_000;
const CLIENTS: usize = 1000;

pub(super) const HISTORY: Work = Work {
    name: "history",
    title: "after 400,000 puts",
    notes: "Resident memory after puts of 128 B. A start, up to the first linearizable read, follows puts of 1 KiB and \
            a `--snapshot-count` that is never reached; `oarlock` also takes snapshots by bytes.",
    run: |setting, report| {
        let (contenders, puts) = (Contender::both(setting.args)?, setting.args.scaled(PUTS));
        let measure = |case, small: Vec<Member>, most| {
            put(&small, TINY, puts)?;
            std::thread::sleep(SETTLE);
            memory(HISTORY.name, case, &small, most)
        };
        report.rows.push(measure("memory", members(&contenders, setting.dir)?, None)?);
        let plain = contenders.iter().map(|it| Member::with_defaults(it, setting.dir));
        let plain = plain.collect::<Result<_>>()?;
        report.rows.push(measure("memory, default flags", plain, Some(0.5))?);

        let start = |contender| Member::with_long_log(contender, setting.dir);
        let mut large: Vec<_> = contenders.iter().map(start).collect::<Result<_>>()?;
        put(&large, Data { value_len: 1 << 10, ..TINY }, puts)?;
        let repeats = 2 * setting.args.repeats() - 1; // etcd's starts vary by half
        report.rows.extend(starts(HISTORY.name, &mut large, repeats, None)?);
        Ok(())
    },
};

fn put(members: &[Member], data: Data, puts: usize) -> Result<()> {
    members.iter().try_for_each(|member| {
        let writers = block_on(Writers::connect(&member.url(), CLIENTS, data))?;
        block_on(writers.run_times(puts)).map(drop)
    })
}
