//! How long a rescue takes, by the number of groups.

use std::{
    path::Path,
    time::{Duration, Instant},
};

use oarlock_bench_harness::{
    Result,
    report::{Row, Unit},
    turns::summary,
    work::Work,
};
use oarlock_host::group_config;

use crate::{
    callers::in_parallel,
    hosts::{Host, start_hosts},
};

const RUNS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) const RESCUE: Work = Work {
    name: "host-rescue",
    title: "two of three hosts are lost for good",
    notes: "Each group has had one write. *Plan* and *rescue* are the two calls, each without the two election \
            timeouts in which it waits for the named hosts. The rescue lasts until each group has taken a write. \
            Each figure is the median of three rounds.",
    run: |setting, report| {
        let mut fewest = None;
        for groups in [1000, 10_000].map(|groups| setting.args.scaled(groups) as u64) {
            let dir = |run| setting.dir.join(format!("{groups}-{run}"));
            let runs =
                (0..RUNS).map(|run| rescue(&dir(run), groups)).collect::<Result<Vec<_>>>()?;
            let (plans, rescues): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
            let mut row = Row::new(RESCUE.name, format!("{groups} groups"), Unit::Milliseconds);
            row.cell("plan", summary(&plans));
            row.cell("rescue", summary(&rescues));
            let took = row.p50("rescue");
            if let Some(fewest) = fewest.replace(took) {
                row.figure("vs a tenth of the groups", took / fewest);
            }
            report.rows.push(row);
        }
        Ok(())
    },
};

/// Returns the nanoseconds of the plan and of the rescue.
fn rescue(dir: &Path, groups: u64) -> Result<(f64, f64)> {
    let mut hosts = start_hosts(dir, 0, |defaults| defaults)?;
    in_parallel(&hosts, |host| host.create_idle(1..=groups))?;
    hosts.iter().try_for_each(Host::wait_asleep)?;
    write_to_all(&hosts[0], groups)?;
    hosts.iter().try_for_each(Host::wait_asleep)?;
    hosts.truncate(1);
    let (survivor, grace) = (&hosts[0], 2 * group_config().election_timeout());
    let since = |begun: Instant| begun.elapsed().saturating_sub(grace).as_nanos() as f64;

    let begun = Instant::now();
    let plan = survivor.host.plan_rescue([2, 3], TIMEOUT).wait()?;
    let (planned, begun) = (since(begun), Instant::now());
    let done = survivor.host.rescue(&plan, TIMEOUT).wait()?;
    write_to_all(survivor, groups)?;
    let rescued = since(begun);
    if done.groups.len() as u64 != groups {
        return Err(format!("{} of {groups} groups were rescued", done.groups.len()).into());
    }
    Ok((planned, rescued))
}

fn write_to_all(host: &Host, groups: u64) -> Result<()> {
    let writes = (1..=groups).map(|group| Ok(host.host.group(group)?.propose(vec![0; crate::LEN])));
    for write in writes.collect::<Result<Vec<_>>>()? {
        write.wait()?;
    }
    Ok(())
}
