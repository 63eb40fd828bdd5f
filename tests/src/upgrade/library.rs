//! The upgrade of three hosts, or of three members of a service. Both versions are one program of
//! `tests/programs/upgrade`, built against different sources.
//!
//! Writers append distinct numbers through every member. After each step, every member must have all acknowledged
//! numbers, in the same order.

use super::{STEP_TIMEOUT, UpgradeReport};
use crate::background::Background;
use crate::failure::ensure;
use crate::scratch::on_disk;
use crate::wait::retry;
use crate::{Failure, Outcome, Process, eventually, free_port};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const WRITERS_PER_MEMBER: usize = 3;

/// Each write takes a connection, so writers pause in order not to use up the system's ports.
const WRITE_PAUSE: Duration = Duration::from_millis(10);

/// How many writes each running member acknowledges at least between two steps.
const WRITES_BETWEEN_STEPS: usize = 60;

#[derive(Default)]
struct Writes {
    /// The count of requests that reached a member, and so the next number.
    sent: AtomicU64,
    /// The numbers that each member has acknowledged.
    acked: Mutex<[Vec<u64>; 3]>,
}

struct Upgrade<'a> {
    dir: &'a Path,
    client_ports: [u16; 3],
    peer_ports: [u16; 3],
    running: BTreeMap<usize, Process>,
    writes: Arc<Writes>,
    /// The place of a member, and an acknowledged number that it lacked.
    lost: BTreeSet<(usize, u64)>,
}

/// Upgrades three processes with their data below `dir` from the program `old` to `new`, and reports its progress
/// through `say`.
///
/// # Errors
/// If a member ends or does not answer in time, or if a check fails. Lost writes are returned in the report.
pub fn upgrade_library(
    dir: &Path,
    old: &Path,
    new: &Path,
    say: &mut dyn FnMut(&str),
) -> Outcome<UpgradeReport> {
    run(dir, |upgrade| upgrade.steps(old, new, say))
}

/// As [`upgrade_library`], for hosts whose group splits and is deleted all the time. They are upgraded one by one, and
/// then all go back.
///
/// # Errors
/// As for [`upgrade_library`]; also if the splits cease, or a deleted group stays.
pub fn upgrade_during_splits(
    dir: &Path,
    old: &Path,
    new: &Path,
    say: &mut dyn FnMut(&str),
) -> Outcome<UpgradeReport> {
    run(dir, |upgrade| upgrade.steps_during_splits(old, new, say))
}

/// Runs `steps` beside the writers, and reads all writes back.
fn run(dir: &Path, steps: impl FnOnce(&mut Upgrade<'_>) -> Outcome) -> Outcome<UpgradeReport> {
    on_disk(dir)?;
    let ports = || Outcome::Ok([free_port()?, free_port()?, free_port()?]);
    let mut this = Upgrade {
        dir,
        client_ports: ports()?,
        peer_ports: ports()?,
        running: BTreeMap::new(),
        writes: Arc::default(),
        lost: BTreeSet::new(),
    };
    let writers: Vec<_> = (0..3 * WRITERS_PER_MEMBER).map(|it| this.writer(it % 3)).collect();
    steps(&mut this)?;
    drop(writers);
    this.read_back()?;

    let acked = this.writes.acked.lock().concat().len() as u64;
    let unknown = this.writes.sent.load(Ordering::Relaxed) - acked;
    let lost = this.lost.iter().map(|(place, number)| format!("m{}: {number}", place + 1));
    Ok(UpgradeReport { acked, unknown, lost: lost.collect() })
}

impl Upgrade<'_> {
    fn steps(&mut self, old: &Path, new: &Path, say: &mut dyn FnMut(&str)) -> Outcome {
        (0..3).try_for_each(|place| self.start(place, old))?;
        self.expect_progress()?;
        let levels = self.wait_for_highest_levels()?;
        say(&format!("three old members are at levels {levels}"));

        [new, old, new].into_iter().try_for_each(|program| self.restart(0, program))?;
        say("m1 got the new version, went back, and got it again");
        self.lead(0)?;
        self.catch_up_by_snapshot(1, old)?;
        say("m1 took the lead; m2, still old, was killed and caught up by snapshots");
        self.lead(2)?;
        self.catch_up_by_snapshot(1, new)?;
        say("m3, still old, took the lead; m2 got the new version and caught up by snapshots");

        self.lead(0)?;
        self.expect_progress()?;
        let now = self.ask(0, "levels")?;
        ensure(now == levels, || format!("levels {now} beside a member that reads {levels}"))?;
        self.restart(2, new)?;
        let new_levels = self.wait_for_highest_levels()?;
        say(&format!("three new members are at levels {new_levels}"));
        self.expect_progress()?;

        if new_levels == levels {
            for program in [old, new] {
                (0..3).try_for_each(|place| self.restart(place, program))?;
            }
            say("the levels are the old ones, so all three went back, and were upgraded again");
        }

        self.running.clear();
        (0..3).try_for_each(|place| self.start(place, new))?;
        self.expect_progress()?;
        say("all three were killed, and run again");
        Ok(())
    }

    fn steps_during_splits(
        &mut self,
        old: &Path,
        new: &Path,
        say: &mut dyn FnMut(&str),
    ) -> Outcome {
        let mut programs = [old; 3];
        (0..3).try_for_each(|place| self.start(place, old))?;
        self.expect_progress()?;
        for (program, version) in [(new, "new"), (old, "old")] {
            for place in 0..3 {
                programs[place] = program;
                self.restart(place, program)?;
                self.expect_splits()?;
                // Each host returns to deleted parents, among each mix of versions.
                for (absent, program) in programs.into_iter().enumerate() {
                    self.running.remove(&absent);
                    self.expect_splits()?;
                    self.start(absent, program)?;
                    self.expect_progress()?;
                }
                let (member, latest) = (place + 1, self.expect_deletions()?);
                say(&format!(
                    "m{member} has the {version} version; the groups before {latest} are gone"
                ));
            }
        }
        Ok(())
    }

    /// Waits until each running member has seen two more splits.
    fn expect_splits(&self) -> Outcome {
        let goal = self.latest_group()? + 2;
        self.running.keys().try_for_each(|place| self.wait_for_group(*place, "latest", goal))
    }

    /// Waits until no member has data of a group that has split before this call. Returns the first other group.
    fn expect_deletions(&self) -> Outcome<u64> {
        let latest = self.latest_group()?;
        (0..3).try_for_each(|place| self.wait_for_group(place, "oldest", latest))?;
        Ok(latest)
    }

    fn latest_group(&self) -> Outcome<u64> {
        let mut latest = 0;
        for &place in self.running.keys() {
            latest = latest.max(self.ask_until_answered(place, "latest")?.parse()?);
        }
        Ok(latest)
    }

    /// Waits until a member's `oldest` or `latest` group is at least `goal`.
    fn wait_for_group(&self, place: usize, which: &str, goal: u64) -> Outcome {
        retry(&format!("the {which} group of m{} to be {goal}", place + 1), STEP_TIMEOUT, || {
            let group: u64 = self.ask(place, which)?.parse()?;
            ensure(group >= goal, || format!("it is {group}"))
        })
    }

    fn writer(&self, place: usize) -> Background {
        let (port, writes) = (self.client_ports[place], Arc::clone(&self.writes));
        Background::repeat(WRITE_PAUSE, move || {
            let Ok(stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { return };
            let number = writes.sent.fetch_add(1, Ordering::Relaxed);
            if exchange(stream, &format!("append {number}")).is_ok() {
                writes.acked.lock()[place].push(number);
            }
        })
    }

    fn ask(&self, place: usize, request: &str) -> Outcome<String> {
        exchange(TcpStream::connect((Ipv4Addr::LOCALHOST, self.client_ports[place]))?, request)
    }

    /// Repeats a request that an election can interrupt.
    fn ask_until_answered(&self, place: usize, request: &str) -> Outcome<String> {
        let what = format!("m{} to answer `{request}`", place + 1);
        retry(&what, STEP_TIMEOUT, || self.ask(place, request))
    }

    fn start(&mut self, place: usize, program: &Path) -> Outcome {
        let name = format!("m{}", place + 1);
        let mut command = Command::new(program);
        command.arg(self.dir.join(&name)).arg(format!("127.0.0.1:{}", self.client_ports[place]));
        command.arg(place.to_string());
        command.args(self.peer_ports.map(|port| format!("http://127.0.0.1:{port}")));
        let log = self.dir.join(format!("{name}.log"));
        self.running.insert(place, Process::spawn(&name, &mut command, &log)?);
        Ok(())
    }

    /// Stops a member in order, and starts it as `program`.
    fn restart(&mut self, place: usize, program: &Path) -> Outcome {
        let mut process = self.running.remove(&place).expect("the member runs");
        process.tell("stop")?;
        if !process.wait(STEP_TIMEOUT)?.success() {
            return Err(process.failure("did not stop in order"));
        }
        self.start(place, program)?;
        self.expect_progress()
    }

    /// Makes a member the leader of every group. An attempt may fail while it catches up.
    fn lead(&self, place: usize) -> Outcome {
        let id = self.ask(place, "id")?;
        retry("the leadership to be handed over", STEP_TIMEOUT, || {
            for other in (0..3).filter(|&other| other != place) {
                self.ask(other, &format!("transfer {id}"))?;
            }
            let leaders = self.ask(place, "leader")?;
            ensure(leaders == id, || format!("the leaders are {leaders}, not {id}"))
        })
    }

    /// Kills a member, compacts the others' logs beyond its own, and starts it as `program`.
    fn catch_up_by_snapshot(&mut self, place: usize, program: &Path) -> Outcome {
        self.running.remove(&place);
        self.expect_progress()?;
        for &other in self.running.keys() {
            self.ask_until_answered(other, "compact")?;
        }
        self.start(place, program)?;
        retry("a snapshot to be installed in each group", STEP_TIMEOUT, || {
            let counts = self.ask(place, "installed")?;
            ensure(counts.split(' ').all(|count| count != "0"), || counts.clone())
        })?;
        self.expect_progress()
    }

    /// Waits until every group of every member is at the highest levels that it reads, and returns these.
    fn wait_for_highest_levels(&self) -> Outcome<String> {
        retry("every member to be at the levels that it reads", STEP_TIMEOUT, || {
            let highest = self.ask(0, "reads")?;
            for place in 0..3 {
                let now = self.ask(place, "levels")?;
                ensure(now == highest, || format!("m{} is at {now}, not {highest}", place + 1))?;
            }
            Ok(highest)
        })
    }

    /// Waits until each running member has acknowledged more writes, and then reads all writes back.
    fn expect_progress(&mut self) -> Outcome {
        let counts = || self.writes.acked.lock().each_ref().map(Vec::len);
        let goals = counts().map(|count| count + WRITES_BETWEEN_STEPS);
        for (&place, process) in &mut self.running {
            eventually(&format!("writes through m{}", place + 1), STEP_TIMEOUT, || {
                if process.ended().is_some() {
                    return Some(Err(process.failure("ended by itself")));
                }
                (counts()[place] >= goals[place]).then_some(Ok(()))
            })??;
        }
        self.read_back()
    }

    fn read_back(&mut self) -> Outcome {
        let acked = BTreeSet::from_iter(self.writes.acked.lock().concat());
        let mut orders = BTreeSet::new();
        for &place in self.running.keys() {
            let list = self.ask_until_answered(place, "list")?;
            let mut list: Vec<u64> =
                list.split_whitespace().map(str::parse).collect::<Result<_, _>>()?;
            list.retain(|number| acked.contains(number));
            let found = list.iter().copied().collect();
            self.lost.extend(acked.difference(&found).map(|&number| (place, number)));
            if found == acked {
                orders.insert(list);
            }
        }
        ensure(orders.len() <= 1, || "the members have the writes in different orders".to_owned())
    }
}

fn exchange(mut stream: TcpStream, request: &str) -> Outcome<String> {
    stream.set_read_timeout(Some(STEP_TIMEOUT))?;
    stream.write_all(format!("{request}\n").as_bytes())?;
    let reply = io::read_to_string(stream)?;
    let text = reply.strip_prefix("ok ").and_then(|text| text.strip_suffix('\n'));
    text.map(str::to_owned).ok_or_else(|| Failure::new(format!("{request}: {reply}")))
}
