//! Directed tests of drains, leader balancing, and groups that are short of copies.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::Duration;

use oarlock_host::raftnode::Pending;
use oarlock_host::raftnode::membership::{Change, Profile};
use oarlock_host::{Error, Stayed, host_of};

use crate::fleet::Fleet;
use crate::ledger::{CHILD, ORIGINAL, encode};

const LONG: Duration = Duration::from_secs(90);

/// Starts the hosts, and creates quiesced groups on the hosts up to `founders`.
fn fleet_of(hosts: u32, founders: u32, groups: RangeInclusive<u64>, seed: u64) -> Fleet {
    let (mut fleet, all) = (Fleet::new(hosts, seed), Vec::from_iter(1..=hosts));
    fleet.start(&all);
    fleet.meet();
    let founders = &all[..founders as usize];
    for group in groups {
        for host in founders.iter() {
            drop(fleet.create(*host, group, founders).expect("new"));
        }
    }
    rest(&mut fleet);
    fleet
}

fn rest(fleet: &mut Fleet) {
    fleet.until("all groups sleep", |fleet| {
        let mut all = fleet.processes.values().map(|it| it.host().status());
        all.all(|it| it.asleep + it.down.len() == it.groups && it.leaderless == 0)
    });
}

fn finish(fleet: &mut Fleet, call: Pending<(), Error>) -> Result<(), Error> {
    fleet.until("the call ends", |_| call.is_ready());
    call.wait()
}

fn stayed(fleet: &mut Fleet, call: Pending<(), Error>) -> Vec<(u64, Stayed)> {
    match finish(fleet, call) {
        Err(Error::NotDrained { stayed, .. }) => stayed,
        other => panic!("{other:?} (H22)"),
    }
}

fn leading(fleet: &Fleet) -> Vec<usize> {
    fleet.processes.values().map(|it| it.host().status().leading).collect()
}

/// The term of each group on a host.
fn terms(fleet: &Fleet, host: u32) -> Vec<u64> {
    let nodes = fleet.host(host).groups().into_iter().filter_map(|it| fleet.node(host, it));
    nodes.map(|node| node.vitals().term).collect()
}

fn hand_over(fleet: &mut Fleet, host: u32) {
    let call = fleet.host(host).hand_over(LONG);
    finish(fleet, call).expect("the others run");
    rest(fleet);
}

/// The groups that have four members, as host 1 sees them.
fn moving(fleet: &Fleet) -> usize {
    let nodes = fleet.host(1).groups().into_iter().filter_map(|it| fleet.node(1, it));
    nodes.filter(|node| node.cluster().members().count() > 3).count()
}

#[test]
fn a_drain_limits_concurrent_moves_and_resumes_after_a_crash() {
    let mut fleet = fleet_of(5, 3, 1..=80, 1);
    let _lost = fleet.host(3).drain(3, |_| vec![4], LONG);
    fleet.until("the first moves have begun", |it| moving(it) > 0);
    fleet.partition(&[4]);
    fleet.steps(40);
    let begun = moving(&fleet);
    assert!((1..=32).contains(&begun), "{begun} moves (H22)");

    fleet.start(&[3]);
    let resumed = fleet.host(3).drain(3, |_| vec![5], Duration::from_secs(4));
    let left = stayed(&mut fleet, resumed);
    let waiting = left.iter().filter(|(_, why)| matches!(why, Stayed::Moving { to: 4 })).count();
    assert!(waiting >= begun && moving(&fleet) <= 32, "{left:?} (H22)");

    fleet.partition(&[]);
    let last = fleet.host(3).drain(3, |_| vec![5], LONG);
    fleet.until("it is drained", |it| {
        assert!(moving(it) <= 32, "(H22)");
        last.is_ready()
    });
    last.wait().expect("all run");
    let status = fleet.host(3).status();
    assert_eq!((status.groups, status.removals), (0, 0), "(H22)");
    assert_eq!([4, 5].map(|it| fleet.host(it).groups().len()), [waiting, 80 - waiting]);
}

#[test]
fn a_drain_reports_each_remaining_group_with_a_reason() {
    let mut fleet = fleet_of(5, 3, 1..=6, 2);
    drop(fleet.node(3, 2).expect("it runs").request_shutdown(Duration::ZERO));
    for host in [1, 2] {
        drop(fleet.node(host, 3).expect("it runs").request_shutdown(Duration::ZERO));
    }
    fleet.stop(5);
    fleet.add(1, 4, 5);
    fleet.steps(60);

    let targets = |group| match group {
        1 => vec![1, 3, 9],
        5 => vec![5],
        _ => vec![4],
    };
    let replaced = fleet.host(3).drain(3, |_| Vec::new(), LONG);
    let call = fleet.host(3).drain(3, targets, Duration::from_secs(10));

    assert_eq!(stayed(&mut fleet, replaced).len(), 6);
    let left = stayed(&mut fleet, call);
    assert!(
        matches!(
            left[..],
            [
                (1, Stayed::NoTarget),
                (2, Stayed::Down),
                (3, Stayed::NoLeader),
                (4, Stayed::OtherChange),
                (5, Stayed::TargetsSilent)
            ]
        ),
        "{left:?}"
    );
    assert_eq!(fleet.host(4).groups(), [6]);
}

#[test]
fn a_drain_does_not_begin_a_cancelled_move_again_and_ends_when_waiting_cannot_help() {
    let mut fleet = fleet_of(4, 3, 1..=1, 3);
    let (node, call) =
        (fleet.node(1, 1).expect("it runs"), fleet.host(3).drain(3, |_| vec![4], LONG));
    fleet.stop(4);
    fleet.until("the move has begun", |it| moving(it) == 1);
    let learner = node.cluster().learners().map(|it| it.id).next().expect("it is listed");
    let (_removal, begun) = (node.change_members(Change::Remove(learner)), fleet.now);
    let left = stayed(&mut fleet, call);
    assert!(matches!(left[..], [(1, Stayed::Failed(Error::MoveCancelled { .. }))]), "{left:?}");
    assert!(fleet.now - begun < LONG / 2);
}

#[test]
fn a_drain_also_moves_a_child_that_is_split_off_meanwhile() {
    let mut fleet = fleet_of(4, 3, 1..=1, 4);
    let call = fleet.host(3).drain(3, |_| vec![4], LONG);
    fleet.until("the move has begun", |it| moving(it) == 1);
    let _split = fleet.node(1, 1).expect("it runs").propose(encode(ORIGINAL, CHILD));
    fleet.until("it has split", |it| it.node(3, CHILD).is_some());
    finish(&mut fleet, call).expect("all run");
    assert_eq!([3, 4].map(|it| fleet.host(it).groups()), [vec![], vec![1, CHILD]], "(H22)");
}

#[test]
fn draining_a_lost_host_from_another_host_spreads_its_members_evenly() {
    let mut fleet = fleet_of(5, 3, 1..=10, 5);
    fleet.stop(3);
    let call = fleet.host(1).drain(3, |_| vec![1, 2, 4, 5], LONG);
    finish(&mut fleet, call).expect("a majority runs");
    assert_eq!([4, 5].map(|it| fleet.host(it).groups().len()), [5, 5]);
    rest(&mut fleet);
    assert_eq!(fleet.host(1).status().short_of_copies, [0; 0]);
}

#[test]
fn balancing_from_any_hosts_takes_the_fewest_transfers_and_wakes_no_other_group() {
    for (seed, callers) in [&[1][..], &[4], &[1, 2, 3, 4], &[4, 3, 2, 1]].into_iter().enumerate() {
        let mut fleet = fleet_of(4, 4, 1..=42, seed as u64);
        hand_over(&mut fleet, 3);
        hand_over(&mut fleet, 4);
        let (led, before) = (leading(&fleet), terms(&fleet, 1));
        let (mut calls, mut woken) = (Vec::new(), BTreeSet::new());
        for step in 0..100 {
            // The hosts call either all at once, or each during the others' transfers.
            let is_due = |rank: &usize| step == rank * (seed % 2);
            let due = (0..callers.len()).filter(is_due).map(|rank| fleet.host(callers[rank]));
            calls.extend(due.map(|host| host.balance_leaders(LONG)));
            fleet.step();
            for host in (1..=4).map(|it| fleet.host(it)) {
                woken.extend((1..=42).filter(|it| !host.group_status(*it).expect("up").is_asleep));
            }
        }
        for call in calls {
            finish(&mut fleet, call).expect("all run");
        }
        let (even, after) = (leading(&fleet), terms(&fleet, 1));
        assert!(even.iter().all(|it| matches!(it, 10 | 11)), "{led:?} to {even:?} (H23)");
        let moved: BTreeSet<u64> =
            (1..=42).filter(|it| before[*it as usize - 1] != after[*it as usize - 1]).collect();
        let needed: usize = led.iter().zip(&even).map(|(was, is)| was.saturating_sub(*is)).sum();
        let transfers = after.iter().sum::<u64>() - before.iter().sum::<u64>();
        assert_eq!((moved.len(), transfers), (needed, needed as u64), "{callers:?} (H23)");
        assert!(woken.is_subset(&moved), "{woken:?} (H23)");

        for host in 1..=4 {
            let again = fleet.host(host).balance_leaders(LONG);
            finish(&mut fleet, again).expect("it is even");
        }
        assert_eq!(terms(&fleet, 1), after, "(H23)");
    }
}

#[test]
fn balancing_skips_silent_hosts_stopped_members_and_lower_priorities() {
    let mut fleet = fleet_of(3, 3, 1..=12, 6);
    hand_over(&mut fleet, 3);
    hand_over(&mut fleet, 2);
    fleet.stop(3);
    fleet.steps(60);
    let call = fleet.host(2).balance_leaders(LONG);
    finish(&mut fleet, call).expect("two run");
    assert_eq!(leading(&fleet), [6, 6]);

    // Of the members on host 3, only the last two run.
    fleet.start(&[3]);
    for group in 1..=10 {
        drop(fleet.node(3, group).expect("it runs").request_shutdown(Duration::ZERO));
    }
    fleet.steps(60);
    let call = fleet.host(1).balance_leaders(LONG);
    let Err(Error::NotBalanced { groups }) = finish(&mut fleet, call) else {
        panic!("it is uneven")
    };
    assert!(!groups.is_empty() && groups.iter().all(|it| *it <= 10), "{groups:?}");

    fleet.start(&[3]);
    for group in 1..=12 {
        drop(
            fleet.node(3, group).expect("it runs").publish_profile(Profile::new().with_priority(1)),
        );
    }
    fleet.steps(60);
    let call = fleet.host(1).balance_leaders(LONG);
    finish(&mut fleet, call).expect("all run");
    assert_eq!(leading(&fleet), [0, 0, 12]);
}

#[test]
fn the_status_lists_under_replicated_sleeping_groups_without_waking_them() {
    let mut fleet = fleet_of(3, 3, 1..=6, 7);
    fleet.bootstrap(7, &[1, 2]);
    rest(&mut fleet);
    let short = |fleet: &Fleet, host| fleet.host(host).status().short_of_copies;
    assert!((1..=3).all(|host| short(&fleet, host).is_empty()));

    // If a member stops on a running host, only its leader notices.
    let leader = host_of(fleet.node(1, 2).expect("it runs").leader());
    let other = leader % 3 + 1;
    drop(fleet.node(other, 2).expect("it runs").request_shutdown(Duration::ZERO));
    fleet.steps(20);
    assert_eq!([leader, other].map(|host| short(&fleet, host)), [[2], [2]], "(H24)");
    assert_eq!(fleet.host(leader).group_status(2).expect("it runs").missing, [other]);
    fleet.host(other).restart(2).expect("it has ended");

    fleet.stop(3);
    fleet.steps(60);
    rest(&mut fleet);
    let passes = fleet.host(1).status().passes;
    for host in [1, 2] {
        assert_eq!(short(&fleet, host), [1, 2, 3, 4, 5, 6], "(H24)");
        assert_eq!(fleet.host(host).group_status(1).expect("it runs").missing, [3]);
    }
    fleet.steps(20);
    assert_eq!(fleet.host(1).status().passes, passes, "(H24)");

    fleet.start(&[3]);
    fleet.until("none is short", |it| (1..=3).all(|host| short(it, host).is_empty()));
}

#[test]
fn an_empty_member_without_a_leader_counts_as_under_replicated() {
    let mut fleet = fleet_of(2, 1, 1..=1, 7);
    let _added = fleet.host(1).add_member(1, 2).expect("it runs");
    fleet.until("the new member starts", |it| it.node(2, 1).is_some());
    fleet.stop(1);
    fleet.steps(60);
    assert_eq!(fleet.node(2, 1).expect("it runs").vitals().applied, 0, "its snapshot has come");
    assert_eq!(fleet.host(2).status().short_of_copies, [1], "(H24)");
    fleet.start(&[1]);
    fleet.until("it is filled", |it| it.host(2).status().short_of_copies.is_empty());
}

#[test]
fn the_advice_ends_a_move_whose_new_voter_is_lost() {
    let mut fleet = fleet_of(5, 3, 1..=1, 7);
    let node = fleet.node(1, 1).expect("it runs");
    let _move = fleet.host(1).move_member(1, 3, 4, LONG);
    fleet.until("the new member votes", |_| node.cluster().voters().count() == 4);
    fleet.stop(4);
    let call = fleet.host(1).move_member(1, 4, 5, LONG);
    let refusal = finish(&mut fleet, call).expect_err("the first move is not over");
    assert!(refusal.to_string().contains("remove the new member"), "{refusal}");

    let lost = node.cluster().members().map(|it| it.id).find(|id| host_of(*id) == 4);
    let removed = node.change_members(Change::Remove(lost.expect("it is listed")));
    fleet.until("it is removed", |_| removed.is_ready());
    removed.wait().expect("three of four voters run");
    let call = fleet.host(1).move_member(1, 3, 5, LONG);
    finish(&mut fleet, call).expect("no other move is under way");
}
