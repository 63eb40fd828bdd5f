//! Restores groups from backups, loses majorities, restarts from copies, and rescues, under load and power cuts.
//!
//! A run has two disasters. Before hosts are lost, one of them stops, so that every write which is acknowledged from
//! then on reaches a survivor. So no acknowledged write may be missing in the end, whichever survivor has it, and
//! whether or not that one knows it to be committed.

mod cases;
mod costs;
mod descendants;
mod drawn;
mod last_copies;
mod lost_hosts;
mod quarantine;
mod shards;
mod site;
mod stalls;

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use oarlock_host::raftnode::wal::testing::Unsynced;
use oarlock_host::raftnode::{Applied, Pending, ProposeError};
use oarlock_host::{Error, host_of};

use self::shards::{Shard, encode};
use self::site::{Site, TIMEOUT, WAIT_TIMEOUT};
use crate::Seen;

/// The number of keys in each of the first two groups.
const WIDTH: u64 = 1 << 32;
const SEEDS: u64 = 30;

struct Run {
    site: Site,
    random: Rng,
    /// Each put with its key.
    waiting: Vec<(u64, Pending<Applied<bool>, ProposeError>)>,
    acknowledged: BTreeSet<u64>,
    next_child: u64,
    /// How many more splits the clients propose.
    splits: u32,
    seen: Seen,
}

#[test]
fn rescues_keep_every_write_that_reached_a_survivor_despite_crashes() {
    let expected = [
        "calls that were interrupted",
        "children of a kept tail",
        "hosts that ended as lost",
        "power cuts in a rescue",
        "refusals for a host that answers",
        "refusals for a silent host",
        "restarts from copies",
        "survivors that rejoined",
        "uncommitted entries kept",
    ];
    crate::assert_covers(SEEDS, &[], run, &expected);
}

#[test]
fn the_disaster_simulation_is_deterministic() {
    for seed in 0..2 {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
}

fn run(seed: u64) -> Seen {
    let mut random = Rng::with_seed(!seed);
    let size = if random.u8(..3) == 0 { 5 } else { 3 };
    let (waiting, acknowledged, splits, seen) = Default::default();
    let site = Site::new(size, seed);
    let mut run = Run { site, random, waiting, acknowledged, next_child: 3, splits, seen };
    run.restore();
    for disaster in 0..2 {
        match run.random.u8(..3) {
            0 => run.restart_from_copies(disaster),
            _ => run.lose_majority(),
        }
        run.grow();
        run.check();
    }
    run.count("acknowledged writes", run.acknowledged.len());
    run.seen
}

impl Run {
    fn count(&mut self, what: &'static str, times: usize) {
        *self.seen.entry(what).or_default() += times as u64;
    }

    fn any(&mut self, hosts: &[u32]) -> u32 {
        hosts[self.random.usize(..hosts.len())]
    }

    fn restore(&mut self) {
        let hosts = self.site.hosts();
        for group in 1..=2 {
            let range = (group - 1) * WIDTH..group * WIDTH;
            let keys = BTreeSet::from([self.random.u64(range.clone())]);
            self.acknowledged.extend(&keys);
            let host = self.any(&hosts);
            self.site.disks[&host].cut_power_after(self.random.u64(..12));
            self.site.bootstrap(group, &hosts, &Shard { range, keys });
        }
        // Backups are not needed at a restart (H16).
        for host in hosts {
            self.site.start(host);
        }
        self.check();
    }

    fn lose_majority(&mut self) {
        let mut hosts = self.site.hosts();
        self.random.shuffle(&mut hosts);
        let (doomed, survivors) = hosts.split_at(hosts.len() / 2 + 1);

        self.site.lose(&doomed[..1]);
        if self.random.u8(..4) == 0 {
            let planned = self.site.host(survivors[0]).plan_rescue(doomed.to_vec(), TIMEOUT);
            let planned = self.site.wait(planned);
            assert!(matches!(planned, Err(Error::HostAnswers { .. })), "{planned:?} (H17)");
            self.count("refusals for a host that answers", 1);
        }

        self.until("all groups lead again", |it| {
            it.groups().all(|id| it.site.leader(id).is_some())
        });
        self.splits = 3;
        self.work_unevenly(survivors);

        self.site.lose(doomed);
        self.site.stalled.clear();
        self.site.partition(&[]);

        if let [silent, other] = *survivors
            && self.random.bool()
        {
            self.site.stop(silent);
            let planned = self.site.plan(other);
            assert!(matches!(planned, Err(Error::HostSilent { .. })), "{planned:?} (H17)");
            self.site.start(silent);
            self.count("refusals for a silent host", 1);
        }

        self.rescue();
        if self.random.bool() {
            self.bring_back(doomed);
        }
    }

    /// Lets the clients work while some of these hosts fall behind, in their logs or in their state machines.
    fn work_unevenly(&mut self, hosts: &[u32]) {
        for _ in 0..self.random.u32(1..=3) {
            let host = self.any(hosts);
            self.site.stalled = BTreeSet::from_iter((self.random.u8(..3) == 0).then_some(host));
            self.site.partition(&Vec::from_iter((self.random.u8(..3) == 0).then_some(host)));
            for _ in 0..self.random.u32(5..40) {
                self.step();
            }
        }
    }

    /// The lost hosts run by themselves for a while, with a majority of the old members, and then meet the others.
    fn bring_back(&mut self, lost: &[u32]) {
        self.site.partition(lost);
        for host in lost {
            self.site.start(*host);
        }
        for _ in 0..self.random.u32(..60) {
            self.step();
        }
        self.site.partition(&[]);
        for &host in lost {
            self.until("a lost host ends (H17)", |it| it.site.failure(host).is_some());
            assert_matches!(self.site.try_start(host), Err(Error::DeclaredLost { .. }));
        }
        self.count("hosts that ended as lost", lost.len());
    }

    /// Restarts all hosts from copies. Every key that any copy has applied must survive.
    fn restart_from_copies(&mut self, name: u32) {
        let (mut hosts, mut copies, mut copied) =
            (self.site.hosts(), BTreeMap::new(), BTreeSet::new());
        self.random.shuffle(&mut hosts);

        for &host in &hosts {
            self.splits = 1;
            self.work_unevenly(&hosts);
            copied.extend(self.site.host(host).machines().keys());
            copies.insert(host, self.site.disks[&host].after(Unsynced::Kept));
            self.site.start(host);
        }

        for _ in 0..20 {
            self.step();
        }

        for host in hosts.iter() {
            self.site.stop(*host);
        }
        self.site.disks.extend(copies);
        (self.acknowledged, self.site.restore) = (copied, Some(name.to_string()));
        self.waiting.clear();
        self.site.applied.lock().clear();
        self.site.stalled.clear();
        self.site.partition(&[]);

        for &host in &hosts {
            self.site.start(host);
            assert!(self.site.is_held(host, 1), "a copy runs (H19)");
        }

        self.rescue();
        self.count("restarts from copies", 1);
    }

    /// Repeats the calls, on any host, until one succeeds.
    fn rescue(&mut self) {
        let (hosts, mut faults) = (self.site.hosts(), self.random.u32(..6));
        self.site.network.0.lock().loss_percent = self.random.u32(..3);
        self.splits = 1;

        for _ in 0..20 {
            let caller = self.any(&hosts);
            let outcome = self.site.plan(caller).and_then(|plan| {
                assert_eq!(plan.refused, [], "{}", self.site.describe());
                let call = self.site.host(caller).rescue(&plan, TIMEOUT);
                let mut rival = None;
                let mut fault_at = self.random.u32(..130);

                while !call.is_ready() {
                    self.step();
                    fault_at = fault_at.wrapping_sub(1);
                    if fault_at != 0 || faults == 0 {
                        continue;
                    }

                    faults -= 1;
                    let (host, kind) = (self.any(&hosts), self.random.u8(..4));
                    match kind {
                        0 => rival = Some(self.site.host(host).rescue(&plan, TIMEOUT)),
                        1 => self.site.start(host),
                        _ => self.site.disks[&host].cut_power_after(self.random.u64(..6)),
                    }
                    self.count("power cuts in a rescue", usize::from(kind > 0));
                }

                let done = call.wait();
                while rival.as_ref().is_some_and(|it| !it.is_ready()) {
                    self.step();
                }
                done.map(|done| (plan, done))
            });

            match outcome {
                Ok((plan, done)) => {
                    let is_new = |id| plan.groups.iter().all(|it| it.group != id);
                    for group in &done.groups {
                        self.count("children of a kept tail", is_new(group.group).into());
                        self.count("survivors that rejoined", group.rejoining.len());
                        self.count("uncommitted entries kept", group.uncommitted as usize);
                    }

                    self.site.network.0.lock().loss_percent = 0;
                    self.splits = 0;
                    // The restart also cancels the pending power cuts.
                    for host in hosts.iter() {
                        self.site.start(*host);
                    }
                    return;
                }
                Err(Error::RescueInterrupted | Error::Stopped) => {
                    self.count("calls that were interrupted", 1);
                }
                Err(error) => panic!("{error:?}:\n{}", self.site.describe()),
            }
        }

        panic!("no rescue has succeeded");
    }

    fn groups(&self) -> impl Iterator<Item = u64> + use<> {
        let running =
            self.site.hosts().into_iter().filter(|it| self.site.processes.contains_key(it));
        BTreeSet::from_iter(running.flat_map(|host| self.site.host(host).groups())).into_iter()
    }

    /// Gives each group a voter on each host, of which there are three or five again.
    fn grow(&mut self) {
        let size = if self.site.hosts().len() > 3 || self.random.u8(..4) == 0 { 5 } else { 3 };
        for _ in self.site.hosts().len()..size {
            _ = self.site.add_host();
        }
        // Host by host, so that a parent which lags there catches up before anything waits for its child.
        for host in self.site.hosts() {
            self.until("all groups have grown", |it| {
                let lacking = it.groups().filter(|group| !it.site.voters(*group).contains(&host));
                let add =
                    |group| {
                        let leader =
                            it.site.leader(group).filter(|it| it.cluster().learners().count() == 0);
                        drop(leader.map(|leader| {
                            it.site.host(host_of(leader.id())).add_member(group, host)
                        }));
                    };
                lacking.map(add).count() == 0
            });
        }
    }

    /// Checks that each key has one owner on each host, and that no acknowledged key is missing.
    fn check(&mut self) {
        let (hosts, acknowledged) = (self.site.hosts(), self.acknowledged.clone());
        let shards = |site: &Site, host| site.host(host).machines().shards.lock().clone();
        self.site.until("all hosts agree on all ranges", |it| {
            let first = shards(it, hosts[0]);
            let is_current = |host: &u32, group: &u64| {
                let (node, leader) = (it.node(*host, *group), it.leader(*group));
                node.zip(leader)
                    .is_some_and(|(it, leader)| it.vitals().applied == leader.vitals().commit)
            };
            first.values().map(|it| it.range.end - it.range.start).sum::<u64>() == 2 * WIDTH
                && hosts.iter().all(|host| shards(it, *host) == first)
                && hosts.iter().all(|host| first.keys().all(|group| is_current(host, group)))
        });
        for group in self.groups() {
            self.site.command(hosts[0], group, &[u64::MAX]);
        }
        let keys = self.site.host(hosts[0]).machines().keys();
        let missing: Vec<_> = acknowledged.difference(&keys).collect();
        assert!(missing.is_empty(), "acknowledged keys are lost: {missing:?} (H18)");
        self.site.steps(10); // so that every acknowledged write reaches all hosts
    }

    #[track_caller]
    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..WAIT_TIMEOUT / 4 {
            if holds(self) {
                return;
            }
            self.step();
            self.site.steps(3);
        }
        panic!("waited in vain until {what}:\n{}", self.site.describe());
    }

    /// A client calls any host that is not lost.
    fn step(&mut self) {
        let (host, key) = (self.any(&self.site.hosts()), self.random.u64(..2 * WIDTH));
        let group =
            self.site.processes.get(&host).and_then(|it| it.host().machines().group_of(key));
        if let Some(node) = group.and_then(|group| self.site.node(host, group)) {
            if self.splits > 0 && self.random.u8(..12) == 0 {
                (self.splits, self.next_child) = (self.splits - 1, self.next_child + 1);
                drop(node.propose(encode([key, self.next_child])));
            } else if self.random.bool() {
                self.waiting.push((key, node.propose(encode([key]))));
            }
        }
        self.site.step();
        for (key, put) in self.waiting.extract_if(.., |(_, put)| put.is_ready()) {
            self.acknowledged.extend(put.wait().is_ok_and(|it| it.output).then_some(key));
        }
        for host in self.site.hosts().into_iter().filter(|it| self.site.processes.contains_key(it))
        {
            let failure = self.site.failure(host);
            assert!(failure.is_none(), "host {host} has ended: {failure:?}");
        }
    }
}
