//! Hosts with many idle groups: what those cost, and how soon they serve after a host's death and its return.

use std::{
    io::stdin,
    time::{Duration, Instant},
};

use oarlock_bench_harness::{
    Result,
    args::Args,
    data::Scratch,
    machine,
    report::{Report, Row, Unit, digits},
    turns::summary,
    work::{Setting, Work},
};
use oarlock_host::{HostStatus, group_config, host_of};
use tokio::{runtime::Builder, task::JoinSet};

use crate::{
    callers::{HOSTS, WAIT_TIMEOUT},
    hosts::{Host, Node},
    processes::{Process, Processes, Usage, identity},
};

/// The first word of a host's `--child`.
pub(crate) const CHILD: &str = "idle";
/// The idle groups of most workloads.
pub(crate) const IDLE_GROUPS: usize = 10_000;

pub(crate) const IDLE: Work = Work {
    name: "host-idle",
    title: "10,000 idle groups, for each host",
    notes: "Each host is a process. The figures are the highest of the three once all groups sleep: after their \
            creation, and after all hosts were killed and started again. Memory is anonymous memory. The slowest \
            answer is among 300 linearizable reads in the first six seconds. Each figure is measured once.",
    run: |setting, report| rest_and_restart(setting, report, IDLE.name, &[IDLE_GROUPS]),
};

pub(crate) const GROWTH: Work = Work {
    name: "host-growth",
    title: "100,000 idle groups, beside a tenth of them",
    notes: "The figures are those of `host-idle`. The run ends before its three hosts take 16 GB of memory.",
    run: |setting, report| {
        rest_and_restart(setting, report, GROWTH.name, &[IDLE_GROUPS, 10 * IDLE_GROUPS])
    },
};

pub(crate) const DEATH: Work = Work {
    name: "host-death",
    title: "a host with 10,000 idle groups is killed",
    notes: "The time lasts until both other hosts know a new leader of each group that it led. The hosts are killed \
            in turn, each after the one before has returned. The election timeout is a second.",
    run: |setting, report| fail_in_turn(setting, report, DEATH.name),
};

pub(crate) const RETURN: Work = Work {
    name: "host-return",
    title: "that host starts again",
    notes: "Times count from the start of its process, which asks all groups for a linearizable read at once.",
    run: |setting, report| fail_in_turn(setting, report, RETURN.name),
};

/// Reports two rows for each number of groups in `sizes`, of which each is ten times the one before.
fn rest_and_restart(
    setting: &Setting<'_>,
    report: &mut Report,
    work: &str,
    sizes: &[usize],
) -> Result<()> {
    let mut earlier: Option<[f64; 3]> = None;
    for groups in sizes.iter().map(|size| setting.args.scaled(*size)) {
        let scratch = Scratch::new(setting.dir, "hosts")?;
        let setting = Setting { dir: scratch.path(), ..*setting };
        let (begun, mut hosts) = (Instant::now(), create(&setting, groups)?);
        let mut created = Row::new(work, format!("{groups}, created"), Unit::Milliseconds);
        created.note(format!("created and asleep in {:.1?}", begun.elapsed()));
        at_rest(&hosts, groups, setting.args, &mut created)?;

        hosts.running.clear();
        let begun = Instant::now();
        HOSTS.into_iter().try_for_each(|host| hosts.spawn(host))?;
        let (started, asked) = (hosts.answers()?.0, hosts.step("ask")?.1);
        let (asleep, said) = hosts.step("sleep")?;
        let [started, asleep] = [started, asleep].map(since(begun));
        let mut row = Row::new(work, format!("{groups}, restarted"), Unit::Milliseconds);
        said.into_iter().for_each(|line| row.note(line));
        row.cell("`start` returns", summary(&[started]));
        let waits = asked.iter().filter_map(|line| line.split(' ').next()?.parse().ok());
        let longest = waits.reduce(f64::max).ok_or("no host has asked")?;
        let timeouts = longest / group_config().election_timeout().as_nanos() as f64;
        row.figure("slowest answer, in election timeouts", timeouts);
        row.cell("all sleep", summary(&[asleep]));
        let memory = at_rest(&hosts, groups, setting.args, &mut row)?;
        if let Some(tenth) = earlier.replace([memory, asleep, started]) {
            row.figure("memory vs a tenth", memory / tenth[0]);
            row.figure("time vs a tenth", asleep / tenth[1]);
            row.figure("`start` vs a tenth", started / tenth[2]);
        }
        report.rows.extend([created, row]);
    }
    Ok(())
}

/// Nanoseconds from `begun`.
fn since(begun: Instant) -> impl Fn(Instant) -> f64 {
    move |end| (end - begun).as_nanos() as f64
}

/// Three hosts whose groups all sleep.
fn create<'a>(setting: &'a Setting<'a>, groups: usize) -> Result<Processes<'a>> {
    let mut hosts = Processes::start(setting, CHILD)?;
    hosts.answers()?;
    hosts.step(&format!("create {groups}"))?;
    hosts.step("sleep")?;
    Ok(hosts)
}

/// Adds what the hosts take while nothing happens. Returns the bytes of memory.
fn at_rest(hosts: &Processes<'_>, groups: usize, args: &Args, row: &mut Row) -> Result<f64> {
    let times = || hosts.running.iter().map(Process::processor_time).collect::<Result<Vec<_>>>();
    let (before, window) = (times()?, 2 * args.budget(0).time); // the times come in steps of 10 ms
    std::thread::sleep(window);
    let busy =
        times()?.iter().zip(before).map(|(after, before)| after - before).fold(0.0, f64::max);
    let Usage { threads, files, memory } = hosts
        .running
        .iter()
        .try_fold(Usage::default(), |most, it| it.usage().map(|it| it.max(most)))?;
    row.figure("KB per group", memory as f64 / 1e3 / groups as f64);
    row.figure("% of a core", 100.0 * busy / window.as_nanos() as f64);
    row.figure("threads", threads as f64);
    row.figure("open files", files as f64);
    Ok(memory as f64)
}

/// Kills a host and starts it again, a few times, and reports the rows of `work`.
fn fail_in_turn(setting: &Setting<'_>, report: &mut Report, work: &str) -> Result<()> {
    let mut hosts = create(setting, setting.args.scaled(IDLE_GROUPS))?;
    let timeout = group_config().election_timeout().as_nanos() as f64;
    for _ in 0..setting.args.repeats() {
        let (said, host) = (hosts.step("sleep")?.1, hosts.running[0].host);
        let (case, _) = said[0].split_once(':').ok_or("not a host's answer")?;
        let killed = Instant::now();
        hosts.running.remove(0);
        let (elected, survivors) = hosts.step(&format!("replace {host}"))?;
        let elected = since(killed)(elected);
        let mut death = Row::new(DEATH.name, case, Unit::Milliseconds);
        said.iter().chain(&survivors).for_each(|line| death.note(line));
        death.cell("all have a leader", summary(&[elected]));
        death.figure("election timeouts", elected / timeout);
        hosts.step("sleep")?;

        let (begun, last) = (Instant::now(), hosts.running.len());
        hosts.spawn(host)?;
        hosts.running[last].tell("read")?;
        let mut next = || hosts.answer(last).map(|(at, line)| (since(begun)(at), line));
        let ((started, _), (first, _), (all, said)) = (next()?, next()?, next()?);
        let mut back = Row::new(RETURN.name, format!("host {host}"), Unit::Milliseconds);
        back.note(said);
        back.cell("`start` returns", summary(&[started]));
        back.cell("the first serves", summary(&[first]));
        back.cell("all serve", summary(&[all]));
        back.figure("the first, in election timeouts", first / timeout);
        back.figure("all, in election timeouts", all / timeout);
        report.rows.extend([death, back].into_iter().filter(|row| row.work == work));
    }
    Ok(())
}

/// The process of one host. It answers each step with what it has done since its start.
pub(crate) fn child(task: &str, args: &Args) -> Result<()> {
    let (id, urls) = identity(task)?;
    let host = Host::start(id, &args.dir, &urls, 0)?;
    println!("started");
    for line in stdin().lines() {
        match line?.split_whitespace().collect::<Vec<_>>()[..] {
            ["create", groups] => host.create_idle(1..=groups.parse()?)?,
            ["sleep"] => host.wait_asleep()?,
            ["replace", dead] => {
                let absent = [0, dead.parse()?];
                host.wait_for_all("new leader", |it| !absent.contains(&host_of(it.vitals.leader)))?;
            }
            ["read"] => read_all(&host)?,
            ["ask"] => print!("{} ns for the slowest answer on ", ask_some(&host)?.as_nanos()),
            _ => return Err("not a host's step".into()),
        }
        let HostStatus { groups, leading, passes, rows_sent, .. } = host.host.status();
        let each = |count: f64| digits(count / groups as f64);
        let cpu = machine::processor_time(std::process::id())? / 1e3;
        let [passes, messages, cpu] = [passes as f64, rows_sent as f64, cpu].map(each);
        println!(
            "host {id}, which leads {leading}: so far {passes} passes, {messages} messages and {cpu} us for each group"
        );
    }
    Ok(())
}

/// Reads in all groups at once, and prints a line when the first has served.
fn read_all(Host { host, .. }: &Host) -> Result<()> {
    Builder::new_current_thread().enable_time().build()?.block_on(async {
        let mut reads = JoinSet::new();
        for group in host.groups() {
            reads.spawn(tokio::time::timeout(WAIT_TIMEOUT, read(host.group(group)?)));
        }
        reads.join_next().await.ok_or("the host has no groups")???;
        println!("served");
        while let Some(read) = reads.join_next().await {
            read??;
        }
        Ok(())
    })
}

/// Reads in one group after another, without waiting for the answers. Returns the longest time until one has answered.
fn ask_some(Host { host, id, .. }: &Host) -> Result<Duration> {
    Builder::new_current_thread().enable_time().build()?.block_on(async {
        let (groups, mut reads) = (host.groups(), JoinSet::new());
        for number in 0..300 {
            let node = host.group(groups[(3 * number + *id as usize) * 104_729 % groups.len()])?;
            let begun = Instant::now();
            reads.spawn(async move {
                tokio::time::timeout(WAIT_TIMEOUT, read(node)).await.map(|()| begun.elapsed())
            });
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        reads
            .join_all()
            .await
            .into_iter()
            .try_fold(Duration::ZERO, |longest, took| Ok(longest.max(took?)))
    })
}

async fn read(node: Node) {
    while let Err(error) = node.read_index().await {
        log::warn!("a read is repeated: {error}");
        tokio::time::sleep(group_config().heartbeat_interval).await;
    }
}
