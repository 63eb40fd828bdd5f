//! Memory use while a follower is away and the log grows.

use oarlock_bench_harness::report::{Row, Unit};
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::Work;

use super::counted;

pub(super) const BEHIND: Work = Work {
    name: "behind",
    title: "a follower a million entries behind",
    notes: "Memory growth of the two other members, with default caches and no snapshots.",
    run: |setting, report| {
        let figures = counted("behind", setting.dir, setting.args.quick)?;
        let [heap, anonymous, budget] = figures[..] else {
            return Err("no word of memory".into());
        };
        let mut row = Row::new(BEHIND.name, "128 B", Unit::Mebibytes);
        row.cell("cache budgets", summary(&[budget]));
        row.cell("heap", summary(&[heap]));
        row.cell("anonymous memory", summary(&[anonymous]));
        row.figure("heap vs budgets", heap / budget);
        report.rows.push(row);
        Ok(())
    },
};
