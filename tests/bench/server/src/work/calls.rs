//! Unary calls of many clients, to one member and to three: speed, processor time and the slowest calls.

use std::time::{Duration, Instant};

use oarlock_bench_harness::Result;
use oarlock_bench_harness::machine::processor_time;
use oarlock_bench_harness::report::{Report, Row, Unit, digits};
use oarlock_bench_harness::steal::Ticks;
use oarlock_bench_harness::turns::summary;
use oarlock_bench_harness::work::{Setting, Work};

use super::{TINY, by_turns};
use crate::client::{Call, Data, block_on, fill};
use crate::contender::{Contender, ETCD, Member, OURS};
use crate::load::{Generator, Load};
use crate::measure::{Rounds, cells, p99, ratio};

/// How long a cluster is called before the next one's turn.
const TURN: Duration = Duration::from_millis(400);
/// The numbers of clients that the light load generator plays.
const CLIENTS: [usize; 3] = [1, 64, 1000];

pub(super) const TONIC: Work = Work {
    name: "tonic",
    title: "puts and linearizable reads of 128 B from tonic's clients",
    notes: "Each client waits for its answer; at most 100 connections are spread over the members. CPU is that of all \
            members, per call. Before reads, 100,000 keys are written and the members restarted.",
    run: |setting, report| {
        let cases = [Call::Put, Call::Get].into_iter().flat_map(|call| {
            [(1, 64), (1, 1000), (3, 64), (3, 1000)].map(|(members, clients)| Case {
                generator: Generator::Tonic,
                ..Case::new(call, members, clients)
            })
        });
        run(TONIC.name, cases, setting, report)
    },
};

pub(super) const ONE: Work = Work {
    name: "one",
    title: "puts to one member",
    notes: "As `tonic`, with the light load generator.",
    run: |setting, report| {
        run(ONE.name, CLIENTS.map(|clients| Case::new(Call::Put, 1, clients)), setting, report)
    },
};

pub(super) const THREE: Work = Work {
    name: "three",
    title: "puts to three members",
    notes: "With the light load generator. A single client calls the leader.",
    run: |setting, report| {
        run(THREE.name, CLIENTS.map(|clients| Case::new(Call::Put, 3, clients)), setting, report)
    },
};

pub(super) const READS: Work = Work {
    name: "reads",
    title: "linearizable reads",
    notes: "With the light load generator.",
    run: |setting, report| {
        let cases = |members| CLIENTS.map(|clients| Case::new(Call::Get, members, clients));
        run(READS.name, [1, 3].into_iter().flat_map(cases), setting, report)
    },
};

pub(super) const VALUES: Work = Work {
    name: "values",
    title: "puts of 16 KiB",
    notes: "With the light load generator.",
    run: |setting, report| {
        let data = Data { value_len: 16 << 10, ..TINY };
        let case = |members| Case { data, ..Case::new(Call::Put, members, 64) };
        run(VALUES.name, [1, 3].map(case), setting, report)
    },
};

pub(super) const TXNS: Work = Work {
    name: "txns",
    title: "compare a revision, then put",
    notes: "With the light load generator. Each comparison holds.",
    run: |setting, report| {
        let case = |members| Case::new(Call::CompareAndPut, members, 64);
        run(TXNS.name, [1, 3].map(case), setting, report)
    },
};

/// A load.
struct Case {
    generator: Generator,
    call: Call,
    data: Data,
    members: usize,
    clients: usize,
}

impl Case {
    fn new(call: Call, members: usize, clients: usize) -> Self {
        Self { generator: Generator::Light, call, data: TINY, members, clients }
    }

    fn name(&self) -> String {
        let count = |count, noun| format!("{count} {noun}{}", if count == 1 { "" } else { "s" });
        // Only the table of tonic's clients mixes calls.
        let call = match (self.generator, self.call) {
            (Generator::Tonic, Call::Put) => "puts, ",
            (Generator::Tonic, Call::Get) => "reads, ",
            _ => "",
        };
        format!("{call}{}, {}", count(self.members, "member"), count(self.clients, "client"))
    }
}

/// A contender's cluster with its clients, and what they have measured. Times are in nanoseconds.
struct Loaded {
    name: &'static str,
    clients: Load,
    members: Vec<Member>,
    calls: usize,
    /// The 99th percentile of each turn.
    tails: Vec<f64>,
    /// The length of all turns, and the processor time of the clients in them.
    elapsed: f64,
    clients_cpu: f64,
}

impl Loaded {
    fn start(contender: &Contender, case: &Case, setting: &Setting<'_>) -> Result<Self> {
        let mut members = Member::cluster(contender, setting.dir, case.members)?;
        if case.call != Call::Put {
            block_on(fill(&members[0].url(), case.data, case.data.keys))?;
            // etcd 3.4 reads several times more slowly after a burst of writes.
            members.iter_mut().try_for_each(|member| member.restart().map(drop))?;
            members = Member::leader_first(members)?;
        }
        let urls: Vec<String> = members.iter().map(Member::url).collect();
        let clients = Load::connect(case.generator, &urls, case.clients, case.data, case.call)?;
        let (name, tails) = (contender.name, Vec::new());
        Ok(Self { name, clients, members, calls: 0, tails, elapsed: 0.0, clients_cpu: 0.0 })
    }

    /// Returns the time for a call.
    fn turn(&mut self) -> Result<f64> {
        let (begun, cpu) = (Instant::now(), processor_time(std::process::id())?);
        let done = self.clients.run_for(TURN)?;
        self.clients_cpu += processor_time(std::process::id())? - cpu;
        self.elapsed += begun.elapsed().as_nanos() as f64;
        self.calls += done.latencies.len();
        self.tails.push(p99(&done.latencies));
        Ok(done.time_a_put())
    }

    fn members_cpu(&self) -> Result<f64> {
        self.members.iter().map(Member::processor_time).sum()
    }
}

fn run(
    work: &'static str,
    cases: impl IntoIterator<Item = Case>,
    setting: &Setting<'_>,
    report: &mut Report,
) -> Result<()> {
    let contenders = Contender::both(setting.args)?;
    for case in cases {
        report.rows.push(measure(work, &case, &contenders, setting)?);
    }
    Ok(())
}

fn measure(
    work: &'static str,
    case: &Case,
    contenders: &[Contender],
    setting: &Setting<'_>,
) -> Result<Row> {
    let start = |contender| Loaded::start(contender, case, setting);
    let mut clusters: Vec<_> = contenders.iter().map(start).collect::<Result<_>>()?;
    let cpu_before: Vec<_> = clusters.iter().map(Loaded::members_cpu).collect::<Result<_>>()?;
    // Every value stays in the history, so large ones get less time.
    let is_large = case.data.value_len > TINY.value_len;
    let budget = setting.args.times(if is_large { 1.0 } else { 1.6 }, 200);
    let begun = Ticks::now();
    let times = by_turns(&mut clusters, budget, |cluster, times| {
        times.push(cluster.turn()?);
        Ok(())
    })?;
    let stolen = Ticks::now().stolen_since(begun);
    let mut cpu = Vec::new();
    for (cluster, before) in clusters.iter().zip(cpu_before) {
        cpu.push([(cluster.members_cpu()? - before) / cluster.calls as f64]);
    }

    let names = || clusters.iter().map(|cluster| cluster.name);
    let mut row = Row::new(work, case.name(), Unit::PerSecond);
    let times: Rounds<'_> = names().zip(times.iter().map(Vec::as_slice)).collect();
    cells(&mut row, &times);
    ratio(&mut row, "speed vs etcd", &times, (ETCD, OURS));
    let cpu: Rounds<'_> = names().zip(cpu.iter().map(|cpu| &cpu[..])).collect();
    for (name, cpu) in &cpu {
        row.note(format!("{name}: {} us of processor time for a call", digits(cpu[0] / 1e3)));
    }
    ratio(&mut row, "CPU vs etcd", &cpu, (OURS, ETCD));
    let tails = clusters.iter().map(|cluster| (cluster.name, &cluster.tails[..])).collect();
    if stolen.allows_p99() {
        ratio(&mut row, "p99 vs etcd", &tails, (OURS, ETCD));
    }
    row.text("stolen time", stolen);
    for cluster in &clusters {
        row.note(format!(
            "{}: p99 {} ms; the clients took {} cores",
            cluster.name,
            digits(summary(&cluster.tails).p50 / 1e6),
            digits(cluster.clients_cpu / cluster.elapsed),
        ));
    }
    Ok(row)
}
