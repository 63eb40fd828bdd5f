//! A process for each member: beside openraft, and beside another build of the node.

use std::path::Path;
use std::time::Duration;

use oarlock_bench_harness::data::Scratch;
use oarlock_bench_harness::report::{Report, Row, Unit};
use oarlock_bench_harness::steal::{Stolen, Ticks};
use oarlock_bench_harness::turns::{Budget, Summary, Turn, summary, take_turns};
use oarlock_bench_harness::work::{Setting, Work};
use oarlock_bench_harness::{Error, Result};

use super::openraft::{OURS, THEIRS, TUNED};
use crate::open::Tuning;
use crate::processes::{Contender, Load, Measured, Processes, Site};

const MILLISECOND: Duration = Duration::from_millis(1);
const NEARBY: Site = Site { round_trip: MILLISECOND, ..Site::LOOPBACK };

const ONE: Load = Load::Callers { callers: 1, writes: 32 };
const MANY: Load = Load::Callers { callers: 64, writes: 48 };
const CROWD: Load = Load::Callers { callers: 1024, writes: 8 };
const RANDOM: Load = Load::Random { per_second: 5000, writes: 500 };
const RARE: Load = Load::Random { per_second: 1000, writes: 300 };
const FREQUENT: Load = Load::Random { per_second: 20_000, writes: 2000 };

/// The column of openraft's fastest settings.
const THEIR_BEST: &str = "openraft, tuned";

const STOLEN: &str = "stolen time";

/// The number of settings that go on from the trial to the measurement.
const FINALISTS: usize = 3;

pub(super) const OVER_TCP: Work = Work {
    name: "openraft-tcp",
    title: "three processes over TCP, synced, both on oarlock-wal",
    notes: "A caller is a tokio task in the leader's process, with one write in flight. *Tuned* is the fastest of \
            18 settings of openraft for that row, pipelined appends among them, and the ratio compares our \
            defaults with it. Our options are `Config::shared_passes`, and `never_blocks` on the state machine. Syncs \
            are those of all members, for one write by each caller.",
    run: |setting, report| {
        beside_openraft(setting, report, OVER_TCP.name, Site::LOOPBACK, &[ONE, MANY, CROWD])?;
        beside_openraft(setting, report, OVER_TCP.name, NEARBY, &[ONE, MANY])
    },
};

pub(super) const AT_RANDOM: Work = Work {
    name: "openraft-random",
    title: "the same, with writes that arrive at random",
    notes: "A write waits for no other. The time is from the call to the answer, and syncs are for one write. *Tuned* \
            is the setting with the lowest median at that rate, also for the p99. Only a load without stolen time has \
            a p99.",
    run: |setting, report| {
        beside_openraft(
            setting,
            report,
            AT_RANDOM.name,
            Site::LOOPBACK,
            &[RARE, RANDOM, FREQUENT],
        )?;
        beside_openraft(setting, report, AT_RANDOM.name, NEARBY, &[RANDOM])
    },
};

pub(super) const BUILDS: Work = Work {
    name: "builds",
    title: "the node beside another build of it",
    notes: "`--program other=PATH` names another build of this bench. With *spread*, each member has that many \
            callers. A sole member writes on its node thread, unless it has a *writer thread*.",
    run: |setting, report| {
        for (contender, site, loads) in cases_of_builds() {
            beside_other_build(setting, report, contender, site, &loads)?;
        }
        Ok(())
    },
};

fn cases_of_builds() -> Vec<(Contender, Site, Vec<Load>)> {
    let few = Load::Callers { callers: 4, writes: 48 };
    let mixed = Load::Mixed { callers: 64, writes: 48, per_second: 4000, beside: 200 };
    let large = Load::Large { callers: 64, writes: 8, kib: 8 };
    let distant = Site { round_trip: 20 * MILLISECOND, ..Site::LOOPBACK };
    let mut cases = vec![
        (
            Contender::Defaults,
            Site::LOOPBACK,
            vec![ONE, few, MANY, CROWD, mixed, large, RANDOM, RARE],
        ),
        (Contender::WithOptions, Site::LOOPBACK, vec![ONE, MANY]),
        (Contender::Defaults, NEARBY, vec![ONE, MANY, RANDOM]),
        (Contender::Defaults, distant, vec![Load::Callers { callers: 64, writes: 8 }, RARE]),
    ];

    for (slower_syncs, writes) in [(MILLISECOND, 48), (10 * MILLISECOND, 16)] {
        let one = Load::Callers { callers: 1, writes: writes / 4 };
        let many = Load::Callers { callers: 64, writes };
        let three = Site { slower_syncs, ..Site::LOOPBACK };
        let sole = Site { members: 1, ..three };
        cases.extend([
            (Contender::Defaults, three, vec![one, many, large, RARE]),
            (Contender::Defaults, Site { is_spread: true, ..three }, vec![many]),
            (Contender::Defaults, sole, vec![many]),
            (Contender::WithWriterThread, sole, vec![one, many, large]),
        ]);
    }
    cases
}

fn beside_other_build(
    setting: &Setting<'_>,
    report: &mut Report,
    contender: Contender,
    site: Site,
    loads: &[Load],
) -> Result<()> {
    let program = setting.args.program("other").ok_or("`builds` needs --program other=PATH")?;
    let scratch = Scratch::new(setting.dir, "site")?;
    let start = |program: &Path, name| {
        Processes::start(program, contender, site, &scratch.path().join(name))
    };
    let mut other = start(program, "other")?;
    let mut this = start(&std::env::current_exe()?, "this")?;

    let variant = match contender {
        Contender::WithOptions => ", with options",
        Contender::WithWriterThread => ", writer thread",
        Contender::Defaults | Contender::Openraft(_) => "",
    };
    for &load in loads {
        let (turns, stolen) = measure([&mut other, &mut this], load, setting.args.budget(360))?;
        for metric in Metric::all_of(load, stolen) {
            let mut row =
                Row::new(BUILDS.name, format!("{}{site}{variant}", metric.name), metric.unit);
            row.cell("other", turns[0].summary(metric.value));
            row.cell("this", turns[1].summary(metric.value));
            compare(&mut row, ("this", &turns[1]), ("other", &turns[0]));
            row.text(STOLEN, stolen);
            report.rows.push(row);
        }
    }
    Ok(())
}

fn beside_openraft(
    setting: &Setting<'_>,
    report: &mut Report,
    work: &str,
    site: Site,
    loads: &[Load],
) -> Result<()> {
    let program = std::env::current_exe()?;
    let scratch = Scratch::new(setting.dir, "site")?;
    let start = |contender, name: &str| {
        Processes::start(&program, contender, site, &scratch.path().join(name))
    };
    let mut ours = start(Contender::Defaults, "defaults")?;
    let mut with_options = start(Contender::WithOptions, "options")?;
    let mut plain = start(Contender::Openraft(Tuning::PLAIN), "plain")?;
    let mut tuned = Vec::new();
    for tuning in Tuning::all().into_iter().filter(|tuning| *tuning != Tuning::PLAIN) {
        tuned.push((tuning, start(Contender::Openraft(tuning), &tuning.to_string())?));
    }

    for &load in loads {
        let finalists = run_trial(&mut tuned, load, setting.args.budget(36))?;
        let mut tunings = vec![Tuning::PLAIN];
        let mut clusters = vec![&mut ours, &mut with_options, &mut plain];
        for (tuning, cluster) in finalists {
            tunings.push(*tuning);
            clusters.push(cluster);
        }
        let (turns, stolen) = measure(clusters, load, setting.args.times(2.0, 360))?;
        let [our_turns, option_turns, their_turns @ ..] = &turns[..] else {
            unreachable!("three and more")
        };

        // One setting stands for all rows of a load: a user cannot have the median of one and the p99 of another.
        let theirs = tunings.iter().zip(their_turns);
        let fastest = theirs.min_by(|one, other| one.1.time().total_cmp(&other.1.time()));
        let (best_tuning, best_turns) = fastest.ok_or("no peer")?;

        for metric in Metric::all_of(load, stolen) {
            let mut row = Row::new(work, format!("{}{site}", metric.name), metric.unit);
            row.cell(THEIRS, their_turns[0].summary(metric.value));
            row.cell(THEIR_BEST, best_turns.summary(metric.value));
            row.cell(OURS, our_turns.summary(metric.value));
            row.cell(TUNED, option_turns.summary(metric.value));
            compare(&mut row, (OURS, our_turns), (THEIR_BEST, best_turns));
            row.text("tuned setting", best_tuning);
            row.text(STOLEN, stolen);
            report.rows.push(row);
        }
    }
    Ok(())
}

/// Returns the fastest settings under `load`. They are measured again, since the best of many short runs is too good.
fn run_trial(
    tuned: &mut [(Tuning, Processes)],
    load: Load,
    budget: Budget,
) -> Result<Vec<&mut (Tuning, Processes)>> {
    let (turns, _) = measure(tuned.iter_mut().map(|(_, cluster)| cluster), load, budget)?;

    let mut is_finalist = vec![false; tuned.len()];
    let mut ranking: Vec<_> = turns.iter().map(Turns::time).enumerate().collect();
    ranking.sort_by(|one, other| one.1.total_cmp(&other.1));
    for (place, _) in ranking.into_iter().take(FINALISTS) {
        is_finalist[place] = true;
    }
    Ok(tuned
        .iter_mut()
        .zip(is_finalist)
        .filter_map(|(setting, is_in)| is_in.then_some(setting))
        .collect())
}

/// The turns of one cluster.
#[derive(Clone, Default)]
struct Turns(Vec<Measured>);

impl Turns {
    /// The first turn warms up, and does not count.
    fn summary(&self, value: fn(&Measured) -> f64) -> Summary {
        summary(&self.0[1..].iter().map(value).collect::<Vec<_>>())
    }

    /// The median of [`Measured::time`], by which settings are ranked.
    fn time(&self) -> f64 {
        self.summary(|turn| turn.time).p50
    }
}

/// Returns the turns of each cluster, and the time that was stolen during all of them.
fn measure<'a>(
    clusters: impl IntoIterator<Item = &'a mut Processes>,
    load: Load,
    budget: Budget,
) -> Result<(Vec<Turns>, Stolen)> {
    let clusters: Vec<_> = clusters.into_iter().collect();
    let mut all = vec![Turns::default(); clusters.len()];
    let mut contenders: Vec<Turn<'_, Error>> = Vec::new();
    for (cluster, Turns(turns)) in clusters.into_iter().zip(&mut all) {
        contenders.push(Box::new(move |_| {
            let seed = turns.len() as u64; // the same arrivals for all clusters in a round
            turns.push(cluster.turn(load, seed)?);
            Ok(())
        }));
    }

    let begun = Ticks::now();
    take_turns(&mut contenders, budget)?;
    drop(contenders);
    Ok((all, Ticks::now().stolen_since(begun)))
}

/// What a row shows of each turn.
struct Metric {
    name: String,
    unit: Unit,
    value: fn(&Measured) -> f64,
}

impl Metric {
    fn speed(name: String) -> Self {
        Self { name, unit: Unit::PerSecond, value: |turn| turn.time }
    }

    fn all_of(load: Load, stolen: Stolen) -> Vec<Self> {
        match load {
            Load::Callers { callers, .. } => vec![Self::speed(format!("{callers} at once"))],
            Load::Large { callers, kib, .. } => {
                vec![Self::speed(format!("{callers} at once of {kib} KiB"))]
            }
            Load::Mixed { callers, per_second, .. } => {
                vec![Self::speed(format!("{callers} at once beside {per_second}/s"))]
            }
            Load::Random { per_second, .. } => {
                let unit = Unit::Microseconds;
                let median = Self {
                    name: format!("median at {per_second}/s"),
                    unit,
                    value: |turn| turn.time,
                };
                let p99 =
                    Self { name: format!("p99 at {per_second}/s"), unit, value: |turn| turn.p99 };
                if stolen.allows_p99() { vec![median, p99] } else { vec![median] }
            }
        }
    }
}

/// Adds the ratio of two cells, which are given by their names, and the syncs of their turns.
fn compare(row: &mut Row, ours: (&str, &Turns), theirs: (&str, &Turns)) {
    let (our_name, our_turns) = ours;
    let (their_name, their_turns) = theirs;
    if row.unit == Unit::PerSecond {
        row.ratio_of_cells(&format!("speed vs {their_name}"), their_name, our_name);
    } else {
        row.ratio_of_cells(&format!("time vs {their_name}"), our_name, their_name);
    }

    row.figure("their syncs", their_turns.summary(|turn| turn.syncs).p50);
    row.figure("our syncs", our_turns.summary(|turn| turn.syncs).p50);
}
