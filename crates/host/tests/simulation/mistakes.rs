//! An operator who wipes, swaps and rolls back directories, and repeats or changes the calls that bootstrapped the
//! groups.
//!
//! A run grows a cluster, makes one kind of mistake, lets both sides go on, apart and then together, and puts the right
//! directories back. Clients call every host. Mistakes begin at level 5, since lower levels have no history id.

use std::assert_matches;
use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use oarlock_host::raftnode::membership::Change;
use oarlock_host::raftnode::{Applied, Pending, ProposeError, ReadError};
use oarlock_host::{Error, host_of};

use crate::Seen;
use crate::fleet::{Directory, Fleet, WAIT_TIMEOUT};
use crate::history::{ListCall, check_history};
use crate::ledger::{Labelled, ORIGINAL, Tallies, encode};

const HOSTS: [u32; 5] = [1, 2, 3, 4, 5];
const FOUNDERS: [u32; 3] = [1, 2, 3];
/// Spare hosts. In most runs they start only after the mistake, and so accept a peer with any directory.
const SPARES: [u32; 2] = [4, 5];
/// The group that host 1 bootstraps alone, and the group that all founders share.
const GROWN: u64 = 1;
const SHARED: u64 = 2;

enum Answer {
    Append(Pending<Applied<u64>, ProposeError>),
    Read(Pending<u64, ReadError>, Tallies),
}

struct Run {
    fleet: Fleet,
    random: Rng,
    /// The original directories of the hosts that currently run on a wrong directory.
    set_aside: BTreeMap<u32, Directory>,
    next_call: u64,
    waiting: Vec<(Labelled, ListCall, Answer)>,
    calls: BTreeMap<Labelled, Vec<ListCall>>,
    seen: Seen,
}

pub(crate) fn run(seed: u64) -> Seen {
    let (set_aside, next_call, waiting, calls, seen) = Default::default();
    let (fleet, random) = (Fleet::new(5, seed), Rng::with_seed(!seed));
    let mut run = Run { fleet, random, set_aside, next_call, waiting, calls, seen };
    match run.random.u8(..10) {
        0 => run.swap(),
        1 => run.roll_back(),
        2 | 3 => run.wipe(&HOSTS),
        _ => run.wipe(&FOUNDERS),
    }
    run.mend();
    run.check_histories()
}

impl Run {
    fn count(&mut self, what: &'static str, happened: bool) {
        *self.seen.entry(what).or_default() += u64::from(happened);
    }

    /// Bootstraps the groups. Host 2 then has a voter of each.
    fn grow(&mut self, hosts: &[u32], may_move: bool) {
        self.fleet.start(hosts);
        self.fleet.bootstrap(GROWN, &[1]);
        self.fleet.bootstrap(SHARED, &FOUNDERS);
        self.fleet.meet();
        if may_move && self.random.bool() {
            self.fleet.move_voter(GROWN, 1, 2);
        } else {
            self.fleet.add_voter(1, GROWN, 2);
        }
        if self.random.bool() {
            self.fleet.add_voter(2, GROWN, 3);
        }
        for _ in 0..4 {
            self.step();
        }
    }

    fn swap(&mut self) {
        self.grow(&FOUNDERS, true);
        let pair = self.random.choose_multiple(FOUNDERS, 2);
        for (host, other) in
            [(pair[0], self.fleet.copy(pair[1])), (pair[1], self.fleet.copy(pair[0]))]
        {
            self.set_aside.insert(host, self.fleet.mount(host, other));
            assert_matches!(self.fleet.try_start(host), Err(Error::OtherHost { .. }));
        }
        self.count("swapped disks", true);
        self.go_on(10, &[]);
    }

    /// Restarts a host on a stale copy. No group has a sole voter, whose copy would serve until it reaches a peer.
    fn roll_back(&mut self) {
        self.grow(&HOSTS, false);
        let host = self.random.u32(1..=3);
        let old = self.fleet.copy(host);
        self.fleet.start(&[host]);
        self.until("all have met the later start", |it| {
            it.fleet.host(host).status().linked.len() == 4
        });
        self.go_on(10, &[]);
        self.set_aside.insert(host, self.fleet.mount(host, old));
        if self.random.bool() {
            self.fleet.partition(&[host]);
        }
        self.fleet.start(&[host]);
        self.go_on(15, &[]);
        self.fleet.partition(&[]);
        self.until("the old copy ends (H2)", |it| it.fleet.failure(host).is_some());
        assert_matches!(self.fleet.try_start(host), Err(Error::RolledBack { .. }));
        self.count("old copies that ended", true);
    }

    /// Wipes some founders. Only the `witnesses` have seen the original directories.
    fn wipe(&mut self, witnesses: &[u32]) {
        self.grow(witnesses, true);
        if witnesses == FOUNDERS {
            drop(self.fleet.host(2).add_member(GROWN, self.random.u32(4..=5)));
            for _ in 0..2 {
                self.step();
            }
            for spare in SPARES {
                _ = self.fleet.wipe(spare);
            }
        }

        let wiped =
            [&[1][..], &[1], &[1], &[2], &[1, 3], &[1, 2], &FOUNDERS][self.random.usize(..7)];
        self.count("wiped majorities", wiped.len() > 1);
        let (survivors, new): (Vec<_>, Vec<_>) =
            HOSTS.into_iter().partition(|it| witnesses.contains(it) && !wiped.contains(it));
        let reachable: Vec<_> =
            survivors.iter().copied().filter(|_| self.random.u8(..8) == 0).collect();
        self.fleet.partition(&[&new[..], &reachable].concat());
        self.set_aside.extend(wiped.iter().map(|host| (*host, self.fleet.wipe(*host))));
        self.fleet.start(&new);
        self.go_on(2, &[]);

        let is_changed = self.random.u8(..4) == 0;
        self.count("changed lists of founders", is_changed);
        let founders = if is_changed { &[1, 2, 3, 4][..] } else { &FOUNDERS };
        self.until("all have probed", |it| {
            let has_failed = |host| it.fleet.host(host).wait_failure(Duration::ZERO).is_some();
            new.iter().all(|host| !it.fleet.processes[host].is_probing() || has_failed(*host))
        });
        for (group, founders) in [(GROWN, &[1][..]), (SHARED, founders)] {
            for &host in founders.iter().filter(|it| new.contains(it) || FOUNDERS.contains(it)) {
                let created = self.fleet.host(host).create(group, founders.iter().copied());
                if wiped.contains(&host) {
                    assert_eq!(
                        created.is_ok(),
                        reachable.is_empty(),
                        "beside {reachable:?}: {created:?} (H11)"
                    );
                } else if survivors.contains(&host) && group == SHARED {
                    assert_eq!(matches!(created, Err(Error::OtherFounders { .. })), is_changed);
                }
            }
        }

        let apart = self.random.u32(5..35);
        self.go_on(apart, &new);
        self.fleet.partition(&[]);
        self.go_on(20, &new);

        for &host in wiped.iter().filter(|_| survivors.len() > 2 || !reachable.is_empty()) {
            self.until("the wiped host ends (H2)", |it| it.fleet.failure(host).is_some());
            assert_matches!(self.fleet.try_start(host), Err(Error::Wiped { .. }));
            self.count("wiped hosts that ended", true);
        }
    }

    /// Runs steps with power cuts, while the operator grows the re-bootstrapped groups that the `new` hosts lead.
    fn go_on(&mut self, steps: u32, new: &[u32]) {
        for _ in 0..steps {
            let host = self.random.u32(1..=150);
            if self.fleet.processes.contains_key(&host) && self.fleet.failure(host).is_none() {
                self.fleet.start(&[host]);
            }
            for group in [GROWN, SHARED] {
                self.change_members(new, group);
            }
            self.step();
        }
    }

    fn change_members(&mut self, new: &[u32], group: u64) {
        let Some(leader) = self.fleet.leader(new, group) else { return };
        let (host, cluster) = (self.fleet.host(host_of(leader.id())), leader.cluster());
        if host.machines().state(group).is_some_and(|it| it.label == ORIGINAL) {
            return;
        }
        match cluster.learners().next() {
            None => drop(host.add_member(group, [2, 3, 4, 4, 5, 5][self.random.usize(..6)])),
            Some(stuck) if !new.contains(&host_of(stuck.id)) => {
                drop(leader.change_members(Change::Remove(stuck.id)));
            }
            Some(_) => {}
        }
    }

    /// Puts the right directories back. The original histories must then take writes.
    fn mend(&mut self) {
        while let Some((host, right)) = self.set_aside.pop_first() {
            self.fleet.mount(host, right);
            self.fleet.start(&[host]);
            for _ in 0..3 {
                self.step();
            }
        }
        let mended = self.fleet.now;
        let is_new_write =
            |call: &ListCall| call.called >= mended && call.operation.and(call.answered).is_some();
        for group in [GROWN, SHARED] {
            self.until("the original history takes a write", |it| {
                it.calls.get(&(group, ORIGINAL)).is_some_and(|calls| calls.iter().any(is_new_write))
            });
        }
    }

    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..WAIT_TIMEOUT {
            if holds(self) {
                return;
            }
            self.step();
        }
        panic!("waited in vain until {what}");
    }

    fn step(&mut self) {
        self.call();
        self.fleet.step();
        self.collect_answers();
        for &host in self.fleet.processes.keys().filter(|it| !self.set_aside.contains_key(it)) {
            let failure = self.fleet.failure(host);
            assert!(
                failure.is_none(),
                "host {host} has ended on its own directory: {failure:?} (H2)"
            );
            for end in [GROWN, SHARED].into_iter().filter_map(|it| self.fleet.node(host, it)?.end())
            {
                assert!(end.error().is_none(), "a member on host {host} has failed: {end:?}");
            }
        }
    }

    fn call(&mut self) {
        let (host, group) = (self.random.u32(1..=5), self.random.u64(GROWN..=SHARED));
        let Some(node) = self.fleet.node(host, group) else { return };
        let machines = self.fleet.host(host).machines();
        let Some(state) = machines.state(group) else { return };
        self.next_call += 1;
        let operation = (self.random.u8(..4) > 0).then_some(self.next_call);
        let answer = match operation {
            Some(command) => Answer::Append(node.propose(encode(state.label, command))),
            None => Answer::Read(node.read_index(), machines.clone()),
        };
        let call =
            ListCall { client: self.next_call, operation, called: self.fleet.now, answered: None };
        self.waiting.push(((group, state.label), call, answer));
    }

    fn collect_answers(&mut self) {
        let is_ready = |(.., answer): &mut (_, _, Answer)| match answer {
            Answer::Append(pending) => pending.is_ready(),
            Answer::Read(pending, _) => pending.is_ready(),
        };
        for (history @ (group, _), mut call, answer) in self.waiting.extract_if(.., is_ready) {
            let len = match answer {
                Answer::Append(pending) => match pending.wait() {
                    Err(error) if error.is_definite() => continue,
                    applied => applied.ok().map(|it| it.output),
                },
                Answer::Read(pending, machines) => {
                    pending.wait().ok().and_then(|_| Some(machines.state(group)?.len))
                }
            };
            // Order the answer before the calls of the next step.
            call.answered = len.map(|len| (self.fleet.now - Duration::from_nanos(1), len));
            self.calls.entry(history).or_default().push(call);
        }
    }

    fn check_histories(mut self) -> Seen {
        for (history, call, _) in self.waiting.drain(..) {
            self.calls.entry(history).or_default().push(call);
        }
        for (history @ (group, label), calls) in std::mem::take(&mut self.calls) {
            let commands = self.fleet.ledger.lock().commands.remove(&history).unwrap_or_default();
            check_history(calls, &commands, self.fleet.now)
                .unwrap_or_else(|error| panic!("group {group}, history {label}: {error}"));
            self.count("later histories with writes", label != ORIGINAL && !commands.is_empty());
            *self.seen.entry("commands").or_default() += commands.len() as u64;
        }
        self.seen
    }
}
