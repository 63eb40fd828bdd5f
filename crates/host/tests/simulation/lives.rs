//! Splits whose parent is deleted at once, splits after a restore, and splits whose child's id is taken on some hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use oarlock_host::raftnode::status::Role;
use oarlock_host::{Error, host_of};

use crate::Seen;
use crate::fleet::{Fleet, STEP, WAIT_TIMEOUT};
use crate::ledger::{CHILD, ORIGINAL, encode};

pub(crate) const PARENT: u64 = 1;

pub(crate) fn bootstrapped(hosts: &[u32], seed: u64) -> Fleet {
    let mut fleet = Fleet::new(hosts.len() as u32, seed);
    fleet.start(hosts);
    fleet.bootstrap(PARENT, hosts);
    fleet.meet();
    fleet.until("it is led", |it| it.leader(hosts, PARENT).is_some());
    fleet
}

#[track_caller]
pub(crate) fn write(fleet: &mut Fleet, host: u32, group: u64, what: &str) {
    for _ in 0..WAIT_TIMEOUT / 20 {
        let written = fleet.node(host, group).map(|it| it.propose(encode(ORIGINAL, 7)));
        for _ in 0..20 {
            if written.as_ref().is_none_or(|it| !it.is_ready()) {
                fleet.step();
            }
        }
        if written.is_some_and(|it| it.is_ready() && it.wait().is_ok()) {
            return;
        }
    }
    panic!("waited in vain until {what}");
}

/// Holds the state machines of the followers of a parent that will be deleted. Returns the leader's host and theirs.
pub(crate) fn hold_followers(fleet: &mut Fleet, hosts: &[u32]) -> (u32, Vec<u32>) {
    fleet.ledger.lock().deleted.insert(PARENT);
    let leader = fleet.leader(hosts, PARENT).expect("it is led");
    let first = host_of(leader.id());
    let others: Vec<_> = hosts.iter().copied().filter(|host| *host != first).collect();
    fleet.until("all have applied their logs", |it| {
        hosts.iter().all(|host| it.host(*host).status().asleep == 1)
    });
    fleet.held.extend(&others);
    (first, others)
}

/// Lets the leader on host `first` split. If it `is_cut_off`, it cannot tell the others of the commit.
fn split(fleet: &mut Fleet, first: u32, is_cut_off: bool) {
    let leader = fleet.node(first, PARENT).expect("it runs");
    let (commit, split) = (leader.vitals().commit, leader.propose(encode(ORIGINAL, CHILD)));
    if is_cut_off {
        fleet.held.insert(first);
        fleet.until("it is committed", |_| leader.vitals().commit > commit);
        fleet.partition(&[first]);
        fleet.held.remove(&first);
    }
    fleet.until("it splits", |_| split.is_ready());
    split.wait().expect("a majority runs");
}

/// Lets the `others` apply again. They must complete the split without host `first`, and then delete the parent.
fn assert_child_outlives(fleet: &mut Fleet, first: u32, others: &[u32]) {
    assert!(fleet.node(others[0], CHILD).is_none(), "the child has begun empty (H13)");
    fleet.held.clear();
    for &host in others {
        fleet.host(host).remove_host(first);
    }
    for host in others {
        write(fleet, *host, CHILD, "the child serves (H13)");
    }
    fleet.until("the parent is gone (H15)", |it| {
        let is_done =
            |host| it.host(host).groups() == [CHILD] && it.host(host).status().removals == 0;
        others.iter().copied().all(is_done)
    });
}

/// One host splits, the parent is deleted, and that host is lost. The others have not applied the split by then.
pub(crate) fn delete_parent(seed: u64) -> Seen {
    let (hosts, mut random) = ([1, 2, 3], Rng::with_seed(!seed));
    let (mut fleet, mut seen) = (bootstrapped(&hosts, seed), Seen::new());
    let (first, mut others) = hold_followers(&mut fleet, &hosts);
    random.shuffle(&mut others);

    if random.bool() {
        fleet.partition(&others[1..]);
        seen.insert("hosts that lack the split", 1);
    }
    let is_cut_off = random.bool();
    split(&mut fleet, first, is_cut_off);

    if is_cut_off || random.bool() {
        for host in hosts.iter() {
            fleet.host(*host).remove(PARENT).expect("it exists");
        }
        seen.insert("deletions on each host", 1);
    } else {
        let caller = [first, others[0]][random.usize(..2)];
        let removed = fleet.host(caller).remove_everywhere(PARENT, Duration::MAX);
        fleet.until("it is deleted", |_| removed.is_ready());
        removed.wait().expect("no host fails");
        seen.insert("deletions by one call", 1);
    }

    fleet.partition(&[]);
    let lost_at = if random.bool() { 0 } else { random.u32(..100) };
    for step in 0..120 {
        if step == lost_at {
            fleet.stop(first);
        }
        if random.u8(..60) == 0 {
            fleet.start(&[others[random.usize(..2)]]);
        }
        fleet.step();
    }

    assert_child_outlives(&mut fleet, first, &others);
    seen
}

/// One survivor has the split, and needs the vote of the other to commit it. Both restart, and apply nothing for some
/// seconds afterwards.
#[test]
fn a_removed_member_that_is_slow_to_apply_its_log_still_asks_its_peers() {
    // A host checks its removed members once a second. One check must run before the survivors elect a leader.
    for held_steps in (120..140).step_by(3) {
        restart_and_hold(held_steps);
    }
}

fn restart_and_hold(held_steps: u32) {
    let hosts = [1, 2, 3];
    let mut fleet = bootstrapped(&hosts, 0);
    let (first, others) = hold_followers(&mut fleet, &hosts);
    fleet.partition(&others[1..]);
    split(&mut fleet, first, true);
    for host in hosts {
        fleet.host(host).remove(PARENT).expect("it exists");
    }
    fleet.stop(first);
    fleet.partition(&[]);
    fleet.start(&others);
    fleet.steps(held_steps);
    for &host in &others {
        assert_eq!(fleet.host(host).status().removals, 1, "host {host} has not waited (H13)");
    }
    assert_child_outlives(&mut fleet, first, &others);
}

/// A split reads the child's members from the node, and may be applied before the node's next pass.
#[test]
fn a_host_that_applies_an_entry_just_after_a_restore_knows_the_snapshots_members() {
    let mut fleet = Fleet::new(4, 0);
    fleet.start(&[1, 2, 3, 4]);
    fleet.bootstrap(PARENT, &[1, 2, 3]);
    write(&mut fleet, 3, PARENT, "the group serves");
    fleet.partition(&[3]);
    fleet.held.insert(3);
    write(&mut fleet, 1, PARENT, "the majority serves");
    let added = fleet.add(1, PARENT, 4);
    // A membership change after the snapshot would make the node publish its members anyway.
    fleet.until("it votes", |it| {
        it.node(1, PARENT).is_some_and(|node| node.cluster().voters().any(|it| it.id == added))
    });
    fleet.steps(100);
    for host in [1, 2] {
        write(&mut fleet, host, PARENT, "the addition is applied");
        let node = fleet.node(host, PARENT).expect("it runs");
        let compacted = node.compact_log(node.vitals().commit, STEP * WAIT_TIMEOUT);
        fleet.until("the log is compacted", |_| compacted.is_ready());
        compacted.wait().expect("its disk works");
    }
    fleet.partition(&[]);
    fleet.steps(100);

    let late = fleet.node(3, PARENT).expect("it runs");
    assert!(late.cluster().member(added).is_none(), "its state machine was not held");
    while fleet.processes[&3].apply(|_| true) {}
    let members = late.cluster();
    assert_eq!(late.stats().snapshots_installed, 1);
    assert!(
        members.member(added).is_some(),
        "a fork here would get other members than those at its entry (H9)"
    );
}

/// Occupies the child's id on a host with another group or its tombstone. Returns the cluster id if the group `stays`.
fn take_id(fleet: &mut Fleet, host: u32, stays: bool) -> Option<u64> {
    if stays {
        return Some(fleet.create(host, CHILD, &[host]).expect("it is new").cluster().id());
    }
    let parent = u64::from(host) + PARENT;
    let _split =
        fleet.create(host, parent, &[host]).expect("it is new").propose(encode(ORIGINAL, CHILD));
    fleet.until("it splits", |it| it.node(host, CHILD).is_some());
    fleet.host(host).remove(CHILD).expect("it exists");
    fleet.until("it is destroyed", |it| it.host(host).status().removals == 0);
    None
}

/// The operator resumes the paused members at random times, among power cuts and partitions.
pub(crate) fn collide(seed: u64) -> Seen {
    let mut random = Rng::with_seed(!seed);
    let hosts: Vec<u32> = (1..=[3, 3, 5][random.usize(..3)]).collect();
    let (mut fleet, mut seen) = (bootstrapped(&hosts, seed), Seen::new());
    fleet.ledger.lock().deleted.insert(CHILD);
    let count = random.usize(1..=hosts.len());
    let taken = random.choose_multiple(hosts.iter().copied(), count);
    let mut namesakes = Vec::new();
    for &host in &taken {
        let stays = random.bool();
        *seen.entry(if stays { "live ids" } else { "tombstones" }).or_default() += 1;
        namesakes.extend(take_id(&mut fleet, host, stays).map(|cluster| (host, cluster)));
    }
    let leader = fleet.leader(&hosts, PARENT).expect("it is led");
    let split = leader.propose(encode(ORIGINAL, CHILD));
    fleet.until("it is applied", |_| split.is_ready());

    let (mut paused, mut renamed, mut led) = (BTreeSet::from_iter(taken), None, BTreeSet::new());
    for step in 0.. {
        assert!(step < WAIT_TIMEOUT, "the hosts {paused:?} have dropped the child's data (H14)");
        let (host, is_faulty) = (hosts[random.usize(..hosts.len())], step < 120);
        match random.u8(..40) {
            0 if is_faulty => fleet.start(&[host]),
            1 if is_faulty => fleet.partition(&[host]),
            2 => fleet.partition(&[]),
            3..=8 => match fleet.host(host).rename_child(PARENT) {
                Ok(id) => {
                    assert_eq!(*renamed.get_or_insert(id), id, "the hosts derive different ids");
                    fleet.ledger.lock().deleted.insert(id);
                    paused.remove(&host);
                }
                Err(Error::NotPaused { .. }) => {}
                Err(error) => panic!("{error:?}"),
            },
            _ => {}
        }
        fleet.step();
        for id in renamed.into_iter().chain([CHILD]) {
            let mut nodes = hosts.iter().filter_map(|host| fleet.node(*host, id));
            let leads = nodes.any(|it| it.vitals().role == Role::Leader && it.id() >> 32 > 0);
            led.extend(leads.then_some(id));
        }
        assert!(led.len() < 2, "the child serves under both its ids (H14)");
        if !is_faulty && paused.is_empty() {
            break;
        }
    }

    fleet.partition(&[]);
    let renamed = renamed.expect("one host has collided");
    let is_first = 2 * count < hosts.len();
    seen.insert(if is_first { "first ids that won" } else { "new ids that won" }, 1);
    let (winner, loser) = if is_first { (CHILD, renamed) } else { (renamed, CHILD) };
    let has = |it: &Fleet, host, id| it.node(host, id).is_some_and(|node| node.id() >> 32 > 0);
    fleet.until("one id is left (H14)", |it| {
        let holders = hosts.iter().filter(|host| has(it, **host, winner)).count();
        holders == hosts.len() - if is_first { count } else { 0 }
            && hosts.iter().all(|host| !has(it, *host, loser))
    });
    for &host in &hosts {
        write(&mut fleet, host, PARENT, "the parent serves");
        if has(&fleet, host, winner) {
            write(&mut fleet, host, winner, "the child serves");
        }
    }
    for (host, cluster) in namesakes {
        let node = fleet.node(host, CHILD).filter(|it| it.end().is_none());
        assert_eq!(node.map(|it| it.cluster().id()), Some(cluster), "the other group is harmed");
    }
    seen
}
