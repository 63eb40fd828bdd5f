//! Writes to many groups: beside one node, beside the loop, and saturated.

use std::{path::Path, time::Duration};

use oarlock_bench_harness::{
    Result,
    args::Args,
    data::Scratch,
    machine,
    report::{Bound, Row, Unit},
    turns::{summary, take_turns},
    work::{Setting, Work},
};
use tokio::runtime::Runtime;

use crate::{
    LEN,
    callers::{Cluster, Leader, Load, Measured, lasting, runtime},
    hosts,
    idle::IDLE_GROUPS,
    looped,
};

const OURS: &str = "oarlock-host";
const LOOP: &str = "the loop";
const NODE: &str = "one node";
/// dragonboat's README: 9 million writes a second on three machines of 22 cores.
const DRAGONBOAT_PER_CORE: f64 = 136_000.0;
/// From so many groups on, an idle contender's heartbeats would take a noticeable part of the other's cores.
const MANY: u64 = 500;

pub(crate) const ALONE: Work = Work {
    name: "host-node",
    title: "64 groups beside one node",
    notes: "Each group has one caller. *One node* is one group of three `NodeSetup` members.",
    run: |setting, report| {
        let case =
            Case { work: ALONE.name, groups: 64, idle: 0, load: Load { callers: 1, len: LEN } };
        let mut row = case.compare(setting, NODE, hosts::start_nodes)?;
        row.check("speed vs one node", row.p50(NODE) / row.p50(OURS), Bound::AtLeast(20.0));
        report.rows.push(row);
        Ok(())
    },
};

pub(crate) const AMONG_IDLE: Work = Work {
    name: "host-busy",
    title: "one busy group among 10,000 idle ones",
    notes: "The idle groups sleep on the same three hosts.",
    run: |setting, report| {
        for callers in [1, 64] {
            let (idle, load) =
                (setting.args.scaled(IDLE_GROUPS) as u64, Load { callers, len: LEN });
            let case = Case { work: AMONG_IDLE.name, groups: 1, idle, load };
            let mut row = case.compare(setting, NODE, hosts::start_nodes)?;
            row.check("speed vs one node", row.p50(NODE) / row.p50(OURS), Bound::AtLeast(0.9));
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(crate) const LOOPED: Work = Work {
    name: "host-loop",
    title: "many groups beside raft-rs with raft-engine",
    notes: "With 1,000 groups, each turn starts new hosts, so that no contender pays for the other's heartbeats.",
    run: |setting, report| {
        for (groups, callers, least) in [(64, 16, 1.25), (setting.args.scaled(1000) as u64, 1, 1.0)]
        {
            let case =
                Case { work: LOOPED.name, groups, idle: 0, load: Load { callers, len: LEN } };
            let mut row = case.beside_loop(setting)?;
            row.check("speed vs loop", row.p50(LOOP) / row.p50(OURS), Bound::AtLeast(least));
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(crate) const SATURATED: Work = Work {
    name: "host-saturated",
    title: "48 groups, writes of 16 B",
    notes: "The cores are all of this machine's, which run the three hosts and the callers. dragonboat publishes 9 \
            million such writes a second on three machines of 22 cores with Optane disks, or 136,000 for each core; \
            it does not run here.",
    run: |setting, report| {
        let case = Case {
            work: SATURATED.name,
            groups: 48,
            idle: 0,
            load: Load { callers: 256, len: 16 },
        };
        let mut row = case.beside_loop(setting)?;
        let per_core = 1e9 / row.p50(OURS) / machine::cores() as f64;
        row.figure("speed vs loop", row.p50(LOOP) / row.p50(OURS), None);
        row.figure("ours for each core", per_core, None);
        row.figure("vs dragonboat's figure", per_core / DRAGONBOAT_PER_CORE, None);
        report.rows.push(row);
        Ok(())
    },
};

#[derive(Clone, Copy)]
struct Case {
    work: &'static str,
    groups: u64,
    /// Further groups on our hosts, without callers.
    idle: u64,
    load: Load,
}

impl Case {
    fn beside_loop(self, setting: &Setting<'_>) -> Result<Row> {
        // Enough for one turn, or until the engine recycles its files.
        let is_brief = self.groups >= MANY || setting.args.quick;
        let prefill = if is_brief { looped::PURGE_BYTES / 4 } else { looped::PURGE_BYTES };
        self.compare(setting, LOOP, |dir| looped::start(dir, self.groups, prefill))
    }

    /// Lets another contender and three hosts take turns.
    fn compare<L: Leader>(
        self,
        setting: &Setting<'_>,
        name: &'static str,
        start: impl Fn(&Path) -> Result<Cluster<L>>,
    ) -> Result<Row> {
        let runtime = runtime()?;
        let start_ours = |dir: &Path| hosts::start(dir, self.groups, self.idle);
        let mut theirs = Contender { name, start: &start, running: None, turns: Vec::new() };
        let mut ours =
            Contender { name: OURS, start: &start_ours, running: None, turns: Vec::new() };
        let samples = take_turns(
            &mut [
                Box::new(|times| theirs.turn(self, setting, &runtime).map(|it| times.push(it))),
                Box::new(|times| ours.turn(self, setting, &runtime).map(|it| times.push(it))),
            ],
            setting.args.longer(if setting.args.quick { 5 } else { 9 }),
        )?;
        let callers = if self.load.callers == 1 { "caller" } else { "callers" };
        let case = match self.groups {
            1 => format!("{} {callers}", self.load.callers),
            groups => format!("{groups} groups, {} {callers} each", self.load.callers),
        };
        let mut row = Row::new(self.work, case, Unit::PerSecond);
        theirs.finish(&mut row, &samples[0]);
        ours.finish(&mut row, &samples[1]);
        Ok(row)
    }
}

/// The timed part of a turn: a second by default. A quarter as much warms up before it.
pub(crate) fn turn_time(args: &Args) -> Duration {
    args.budget(0).time / 6
}

struct Contender<'a, L> {
    name: &'static str,
    start: &'a dyn Fn(&Path) -> Result<Cluster<L>>,
    /// The hosts stop before their directory is removed.
    running: Option<(Cluster<L>, Scratch)>,
    turns: Vec<Measured>,
}

impl<L: Leader> Contender<'_, L> {
    /// Returns the nanoseconds for each write.
    fn turn(&mut self, case: Case, setting: &Setting<'_>, runtime: &Runtime) -> Result<f64> {
        let (cluster, scratch) = match self.running.take() {
            Some(running) => running,
            None => {
                let scratch = Scratch::new(setting.dir, self.name)?;
                ((self.start)(scratch.path())?, scratch)
            }
        };
        let (cluster, _) = self.running.insert((cluster, scratch));
        let time = turn_time(setting.args);
        let measured = cluster.run(runtime, case.load, time / 4, lasting(time));
        let measured = measured.map_err(|error| format!("{}: {error}", self.name))?;
        cluster.verify().map_err(|error| format!("{}: {error}", self.name))?;
        if case.groups >= MANY {
            self.running = None;
        }
        let time = measured.time;
        self.turns.push(measured);
        Ok(time)
    }

    fn finish(self, row: &mut Row, samples: &[f64]) {
        let cpu: Vec<_> = self.turns.iter().skip(1).map(|turn| turn.cpu).collect();
        row.cell(self.name, summary(samples));
        row.note(format!(
            "{}: {} us of processor time for a write, {} refusals, {} elections",
            self.name,
            Unit::Microseconds.show(summary(&cpu).p50),
            self.turns.iter().map(|turn| turn.refused).sum::<u64>(),
            self.turns.iter().map(|turn| turn.elections).sum::<u64>(),
        ));
    }
}
