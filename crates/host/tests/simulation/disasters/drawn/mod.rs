//! Disasters after a random history: chains of splits, moves, deletions, groups on some hosts only, hosts that were
//! away, copies of different ages, and damaged members. The operator follows the remedy of each refusal.
//!
//! After each call of a rescue, no key has two owners. After one that succeeds, each group takes writes, and has the
//! keys that its survivors had.

mod past;
mod remedies;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use fastrand::Rng;
use oarlock_host::raftnode::wal::testing::SimDisk;
use oarlock_host::{Error, RescuePlan, host_of};

use super::shards::{Shard, encode};
use super::site::{Site, TIMEOUT};
use crate::Seen;

const SEEDS: u64 = 40;
/// Each call but the last ends in a remedy, or in a restart of its host.
const MAX_CALLS: u32 = 24;

/// The states on one host, by group.
type States = BTreeMap<u64, Shard>;

struct Run {
    site: Site,
    random: Rng,
    /// The groups that were not deleted, oldest first, each with the range that it has now.
    groups: Vec<(u64, Range<u64>)>,
    next_child: u64,
    /// The states that each stopped host has had.
    states: BTreeMap<u32, States>,
    /// A cold copy of some hosts, with its states.
    copies: BTreeMap<u32, (SimDisk, States)>,
    /// By host and group, the members that the operator has moved away or removed. Their keys may go with them.
    given_up: BTreeSet<(u32, u64)>,
    seen: Seen,
}

#[test]
fn each_key_has_one_owner_and_each_group_serves_after_any_disaster() {
    let expected = [
        "deletions",
        "groups that were created everywhere",
        "lost hosts",
        "members that were down",
        "moves",
        "restarts from copies",
        "splits that a survivor lacks",
    ];
    crate::assert_covers(SEEDS, &[58, 151, 200, 4798], run, &expected);
}

fn run(seed: u64) -> Seen {
    let mut random = Rng::with_seed(seed ^ 0x5eed);
    let site = Site::new(random.u32(4..=5), seed);
    let (groups, states, copies, given_up, seen) = Default::default();
    let mut run = Run { site, random, groups, next_child: 10, states, copies, given_up, seen };
    run.draw_past();
    run.strike();
    let done = run.rescue();
    run.check_groups(&done);
    run.check_keys();
    run.seen
}

impl Run {
    fn count(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
    }

    fn any(&mut self, hosts: impl IntoIterator<Item = u32>) -> Option<u32> {
        self.random.choice(Vec::from_iter(hosts))
    }

    fn running(&self) -> Vec<u32> {
        self.site.processes.keys().copied().collect()
    }

    /// The states of the members that the program sees.
    fn states_on(&self, host: u32) -> States {
        let (host, mut states) = (self.site.host(host), States::new());
        states.clone_from(&host.machines().shards.lock());
        states.retain(|group, _| host.group(*group).is_ok());
        states
    }

    fn stop(&mut self, host: u32) {
        self.states.insert(host, self.states_on(host));
        self.site.stop(host);
    }

    fn strike(&mut self) {
        let away = Vec::from_iter(self.states.keys().copied());
        for host in self.running() {
            self.stop(host);
        }

        let (mut hosts, has_copies) = (self.site.hosts(), self.random.u8(..5) < 2);
        self.random.shuffle(&mut hosts);
        if self.random.u8(..4) > 0 {
            hosts.sort_by_key(|host| away.contains(host)); // the most outdated hosts survive
        }
        let lost = self.random.usize(if has_copies { 0..2 } else { 1..4 });
        self.site.lose(&hosts[..lost]);
        self.states.retain(|host, _| hosts[lost..].contains(host));

        if has_copies {
            self.site.restore = Some("first".into());
            for &host in &hosts[lost..] {
                let empty = (self.random.u8(..6) == 0).then(|| (SimDisk::new(), States::new()));
                if let Some((disk, states)) = empty.or_else(|| self.copies.remove(&host)) {
                    self.site.disks.insert(host, disk);
                    self.states.insert(host, states);
                }
            }
        }
        self.count(if has_copies { "restarts from copies" } else { "lost hosts" });

        for (host, states) in &self.states {
            let damaged = states.keys().filter(|_| self.random.u8(..10) == 0);
            self.site.damage.lock().extend(damaged.map(|group| (*host, *group)));
        }

        self.site.applied.lock().clear();
        for host in &hosts[lost..] {
            self.site.start(*host);
        }
    }

    /// Calls the rescue until it succeeds.
    fn rescue(&mut self) -> RescuePlan {
        let mut restart_at = (self.random.u8(..3) == 0).then(|| self.random.u32(..100));
        for _ in 0..MAX_CALLS {
            let caller = self.any(self.site.hosts()).expect("one survives");
            let plan = self.site.plan(caller);
            let plan = plan.unwrap_or_else(|it| panic!("{it:?}:\n{}", self.site.describe()));
            let call = self.site.host(caller).rescue(&plan, TIMEOUT);
            if restart_at.take().is_some_and(|steps| !self.site.within(steps, |_| call.is_ready()))
            {
                self.site.start(caller);
                self.count("calls that were interrupted");
                continue;
            }
            match self.site.wait(call) {
                Ok(done) => return done,
                Err(Error::NotRescued { groups }) => {
                    self.owners();
                    self.follow_remedies(&groups);
                }
                Err(error) => panic!("{error:?} (H19):\n{}", self.site.describe()),
            }
        }
        panic!("the remedies do not help (M21):\n{}", self.site.describe());
    }

    fn surviving_groups(&self) -> BTreeSet<u64> {
        self.site.hosts().into_iter().flat_map(|host| self.site.host(host).groups()).collect()
    }

    /// The groups that acknowledge a write, with their states. No two of them own the same key.
    fn owners(&mut self) -> States {
        let leaders = self.surviving_groups().into_iter().filter_map(|group| {
            let leader = self.site.leader(group)?;
            Some((group, host_of(leader.id()), leader.propose(encode([u64::MAX]))))
        });
        let writes = Vec::from_iter(leaders);
        self.site.until("the writes end", |_| writes.iter().all(|(.., write)| write.is_ready()));
        let owners: States = (writes.into_iter())
            .filter_map(|(group, host, write)| {
                write.wait().ok()?;
                Some((group, self.site.host(host).machines().shards.lock().get(&group)?.clone()))
            })
            .collect();
        let mut ranges = Vec::from_iter(owners.iter().map(|(group, it)| (&it.range, group)));
        ranges.sort_by_key(|(range, _)| range.start);
        for pair in ranges.windows(2) {
            let is_apart = pair[0].0.end <= pair[1].0.start;
            assert!(is_apart, "keys have two owners: {pair:x?} (H9)\n{}", self.site.describe());
        }
        owners
    }

    /// Each group takes writes, and its other survivors vote again.
    fn check_groups(&mut self, done: &RescuePlan) {
        for it in done.groups.iter().filter(|it| self.site.leader(it.group).is_some()) {
            let voters = self.site.voters(it.group);
            let is_missing = |host| !voters.contains(host);
            assert!(!it.rejoining.iter().any(is_missing), "{it:?} has {voters:?} (H18)");
        }
        let mut silent = self.surviving_groups();
        // A leader may change at any time, and a group may be deleted after the call.
        for _ in 0..3 {
            let (owners, groups) = (self.owners(), self.surviving_groups());
            silent.retain(|group| groups.contains(group) && !owners.contains_key(group));
            if silent.is_empty() {
                return;
            }
            self.site.steps(40);
        }
        panic!("the rescue has passed over {silent:?} (H17):\n{}", self.site.describe());
    }

    /// A survivor's keys are lost only with a group that was deleted, or with a child of which nothing has survived.
    fn check_keys(&mut self) {
        let mut wanted = BTreeSet::new();
        for (host, states) in &self.states {
            for (group, range) in &self.groups {
                let state = states.get(group).filter(|_| !self.given_up.contains(&(*host, *group)));
                wanted.extend(state.iter().flat_map(|it| it.keys.range(range.clone())).copied());
            }
        }
        for _ in 0..3 {
            for key in self.owners().values().flat_map(|it| &it.keys) {
                wanted.remove(key);
            }
            if wanted.is_empty() {
                return;
            }
            self.site.steps(40);
        }
        panic!("acknowledged keys are lost: {wanted:x?} (H18)\n{}", self.site.describe());
    }
}
