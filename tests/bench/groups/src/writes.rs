//! Writes to many groups: beside a single group, raft-rs with raft-engine and openraft, and under overload.

use std::{path::Path, time::Duration};

use oarlock_bench_harness::{
    Result,
    args::Args,
    costs,
    data::Scratch,
    report::{Row, Unit},
    turns::{Budget, summary, take_turns},
    work::{Setting, Work},
};
use tokio::runtime::Runtime;

use crate::{
    LEN,
    callers::{Cluster, Leader, Load, Measured, lasting, runtime},
    hosts,
    idle::IDLE_GROUPS,
    looped,
    rafts::{self, Choices},
};

pub(crate) const OURS: &str = "oarlock-host";
pub(crate) const LOOP: &str = "raft-rs with raft-engine";
pub(crate) const OPENRAFT: &str = "openraft";
const NODE: &str = "a single group";
/// From so many groups on, an idle contender's heartbeats would take a noticeable part of the other's cores.
const MANY: u64 = 500;
/// The bytes that an engine fills ahead for one turn.
pub(crate) const BRIEF_PREFILL: u64 = looped::PURGE_BYTES / 4;

pub(crate) const ALONE: Work = Work {
    name: "host-node",
    title: "64 groups beside a single group",
    notes: "Each group has one caller. The single group has three `NodeSetup` members.",
    run: |setting, report| {
        let case =
            Case { work: ALONE.name, groups: 64, idle: 0, load: Load { callers: 1, len: LEN } };
        let turns = case.compare(setting, (NODE, case), hosts::start_nodes)?;
        report.rows.push(case.row(&turns, &["speed vs a single group"]));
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
            let turns = case.compare(setting, (NODE, case), hosts::start_nodes)?;
            report.rows.push(case.row(&turns, &["speed vs a single group"]));
        }
        Ok(())
    },
};

pub(crate) const LOOPED: Work = Work {
    name: "host-loop",
    title: "many groups beside raft-rs with raft-engine, and beside openraft",
    notes: "Each caller has one write in flight at its group's leader. The 48 groups get writes of 16 B. With 1,000 \
            groups, each round starts new hosts, so that no contender pays for another's heartbeats. openraft 0.10 \
            has one `Raft` for each group, and each of its hosts one raft-engine and one connection to each other \
            host. Before each row, six choices of its tuning are tried in turn, and each is kept if it gains. \
            openraft is favoured: it has no checksums on the wire, writes no commit index, and drops the calls that \
            only announce a commit.",
    run: |setting, report| {
        for case in beside_loop(LOOPED.name, setting.args) {
            let choices = case.tune_openraft(setting)?;
            let turns = case.beside_both(setting, choices)?;
            let mut row = case.row(&turns, &["speed vs raft-rs", "speed vs openraft"]);
            row.text("openraft's tuning", choices);
            report.rows.push(row);
        }
        Ok(())
    },
};

pub(crate) const COSTS: Work = Work {
    name: "host-costs",
    title: "what a write of `host-loop` costs",
    notes: "The counts are for the whole process: three hosts and the callers. Allocations are counted in a run of \
            their own.",
    run: |setting, report| {
        let mut rows = Vec::new();
        for case in beside_loop(COSTS.name, setting.args) {
            for Turns { name, measured } in case.beside_loop(setting)? {
                let turns: Vec<_> = measured.iter().map(|turn| turn.costs).collect();
                rows.push(costs::row(
                    COSTS.name,
                    format!("{} groups, {name}", case.groups),
                    &turns,
                ));
            }
        }
        costs::add_allocations(setting, COSTS.name, &mut rows)?;
        report.rows.extend(rows);
        Ok(())
    },
};

fn beside_loop(work: &'static str, args: &Args) -> [Case; 3] {
    let cases = [(48, 256, 16), (64, 16, LEN), (args.scaled(1000) as u64, 1, LEN)];
    cases.map(|(groups, callers, len)| Case { work, groups, idle: 0, load: Load { callers, len } })
}

pub(crate) const OVERLOAD: Work = Work {
    name: "host-overload",
    title: "more callers than saturate the hosts",
    notes: "A thousand callers, one for each group, keep all cores busy. More of them call the same groups, or more \
            groups. The messages are those of one write, and the elections those of all turns.",
    run: |setting, report| {
        let groups = setting.args.scaled(1000) as u64;
        let usual =
            Case { work: OVERLOAD.name, groups, idle: 0, load: Load { callers: 1, len: LEN } };
        let more_callers = Case { load: Load { callers: 4, len: LEN }, ..usual };
        let more_groups = [3, 4].map(|factor| Case { groups: factor * groups, ..usual });
        for case in [more_callers].into_iter().chain(more_groups) {
            let turns = case
                .compare(setting, ("1,000 callers", usual), |dir| hosts::start(dir, groups, 0))?;
            let mut row = case.row(&turns, &["speed vs 1,000"]);
            let messages: Vec<_> = turns[1].measured.iter().map(|it| it.costs.messages).collect();
            row.figure("messages", summary(&messages).p50);
            row.figure("elections", turns[1].sum(|turn| turn.elections) as f64);
            report.rows.push(row);
        }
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

/// What a contender has measured, without the round that warms up.
struct Turns {
    name: &'static str,
    measured: Vec<Measured>,
}

impl Turns {
    fn times(&self) -> Vec<f64> {
        self.measured.iter().map(|turn| turn.time).collect()
    }

    fn sum(&self, count: fn(&Measured) -> u64) -> u64 {
        self.measured.iter().map(count).sum()
    }
}

impl Case {
    fn beside_loop(self, setting: &Setting<'_>) -> Result<[Turns; 2]> {
        let prefill = self.prefill(setting.args);
        self.compare(setting, (LOOP, self), |dir| looped::start(dir, self.groups, prefill))
    }

    /// Enough for one turn, or until an engine recycles its files.
    fn prefill(self, args: &Args) -> u64 {
        if self.groups >= MANY || args.quick { BRIEF_PREFILL } else { looped::PURGE_BYTES }
    }

    /// Tries each change of openraft's choices for one turn, and keeps it if it gains.
    fn tune_openraft(self, setting: &Setting<'_>) -> Result<Choices> {
        let runtime = runtime()?;
        let time = |choices| {
            let start = |dir: &Path| rafts::start(dir, self.groups, BRIEF_PREFILL, choices);
            let mut tried = Contender::new(OPENRAFT, &start);
            tried.turn(self, setting, &runtime).map(|()| tried.turns[0].time)
        };

        let mut best = Choices::PLAIN;
        let mut shortest = time(best)?;
        for change in Choices::CHANGES {
            let mut changed = best;
            change(&mut changed);
            // With a bad choice, its groups may lose their leaders.
            if let Some(shorter) = time(changed).ok().filter(|time| *time < shortest) {
                best = changed;
                shortest = shorter;
            }
        }
        Ok(best)
    }

    fn beside_both(self, setting: &Setting<'_>, choices: Choices) -> Result<[Turns; 3]> {
        let runtime = runtime()?;
        let prefill = self.prefill(setting.args);
        let start_loop = |dir: &Path| looped::start(dir, self.groups, prefill);
        let start_rafts = |dir: &Path| rafts::start(dir, self.groups, prefill, choices);
        let start_ours = |dir: &Path| hosts::start(dir, self.groups, self.idle);

        let mut looped = Contender::new(LOOP, &start_loop);
        let mut rafts = Contender::new(OPENRAFT, &start_rafts);
        let mut ours = Contender::new(OURS, &start_ours);
        take_turns(
            &mut [
                Box::new(|_| looped.turn(self, setting, &runtime)),
                Box::new(|_| rafts.turn(self, setting, &runtime)),
                Box::new(|_| ours.turn(self, setting, &runtime)),
            ],
            budget(setting.args),
        )?;
        Ok([looped.finish(), rafts.finish(), ours.finish()])
    }

    /// Lets another contender, with its case, and three hosts take turns.
    fn compare<L: Leader>(
        self,
        setting: &Setting<'_>,
        (name, their_case): (&'static str, Self),
        start: impl Fn(&Path) -> Result<Cluster<L>>,
    ) -> Result<[Turns; 2]> {
        let runtime = runtime()?;
        let start_ours = |dir: &Path| hosts::start(dir, self.groups, self.idle);
        let mut theirs = Contender::new(name, &start);
        let mut ours = Contender::new(OURS, &start_ours);
        take_turns(
            &mut [
                Box::new(|_| theirs.turn(their_case, setting, &runtime)),
                Box::new(|_| ours.turn(self, setting, &runtime)),
            ],
            budget(setting.args),
        )?;
        Ok([theirs.finish(), ours.finish()])
    }

    /// The last contender is ours. `speeds` has a heading for the ratio to each other one.
    fn row(self, turns: &[Turns], speeds: &[&str]) -> Row {
        let callers = if self.load.callers == 1 { "caller" } else { "callers" };
        let case = match self.groups {
            1 => format!("{} {callers}", self.load.callers),
            groups => format!("{groups} groups, {} {callers} each", self.load.callers),
        };
        let mut row = Row::new(self.work, case, Unit::PerSecond);
        for contender in turns {
            let cpu: Vec<_> = contender.measured.iter().map(|turn| turn.costs.cpu).collect();
            row.cell(contender.name, summary(&contender.times()));
            row.note(format!(
                "{}: {} us of processor time for a write, {} refusals, {} elections",
                contender.name,
                Unit::Microseconds.show(summary(&cpu).p50),
                contender.sum(|turn| turn.refused),
                contender.sum(|turn| turn.elections),
            ));
        }
        for (speed, theirs) in speeds.iter().zip(turns) {
            row.ratio(speed, &theirs.times(), &turns[speeds.len()].times());
        }
        row
    }
}

fn budget(args: &Args) -> Budget {
    args.times(12.0, if args.quick { 5 } else { 10 })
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

impl<'a, L: Leader> Contender<'a, L> {
    fn new(name: &'static str, start: &'a dyn Fn(&Path) -> Result<Cluster<L>>) -> Self {
        Self { name, start, running: None, turns: Vec::new() }
    }

    fn turn(&mut self, case: Case, setting: &Setting<'_>, runtime: &Runtime) -> Result<()> {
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
        self.turns.push(measured);
        Ok(())
    }

    fn finish(mut self) -> Turns {
        Turns { name: self.name, measured: self.turns.split_off(1) }
    }
}
