//! The cost of a write and failure detection among busy groups (H25), and the order of wakeups after a restart (H26).

use std::collections::BTreeMap;

use oarlock_host::{Error, NodeHandle, host_of};

use crate::fleet::{Fleet, STEP, WAIT_TIMEOUT};
use crate::ledger::{ORIGINAL, encode};

const HOSTS: [u32; 3] = [1, 2, 3];
/// The number of steps in an election timeout, and in a heartbeat interval.
const TIMEOUT: u32 = 20;
const TICK: u32 = 4;

/// Three hosts whose groups all sleep, and the groups' leaders.
fn asleep(groups: u64) -> (Fleet, Vec<NodeHandle<u64>>) {
    let mut fleet = Fleet::new(3, 1);
    fleet.start(&HOSTS);
    fleet.meet();
    for (group, host) in (1..=groups).flat_map(|group| HOSTS.map(|host| (group, host))) {
        fleet.create(host, group, &HOSTS).expect("it is new");
    }
    until_all_sleep(&mut fleet);
    let leaders =
        (1..=groups).map(|group| fleet.leader(&HOSTS, group).expect("it has one")).collect();
    (fleet, leaders)
}

#[track_caller]
fn until_all_sleep(fleet: &mut Fleet) {
    fleet.until("all have a leader, and sleep (H26)", |fleet| {
        let mut hosts = HOSTS.iter().map(|host| fleet.host(*host).status());
        hosts.all(|it| it.asleep == it.groups && it.leaderless == 0)
    });
}

/// Each leader takes one write in each step.
fn write(fleet: &mut Fleet, leaders: &[NodeHandle<u64>], steps: u32) {
    for _ in 0..steps {
        let writes: Vec<_> = leaders.iter().map(|it| it.propose(encode(ORIGINAL, 7))).collect();
        fleet.step();
        assert!(writes.into_iter().all(|it| it.is_ready() && it.wait().is_ok()));
    }
}

fn followers(fleet: &Fleet, leader: &NodeHandle<u64>) -> Vec<NodeHandle<u64>> {
    let others = HOSTS.into_iter().filter(|host| *host != host_of(leader.id()));
    others.map(|host| fleet.node(host, 1).expect("it runs")).collect()
}

#[test]
fn a_write_among_busy_groups_takes_four_messages_and_no_read_of_the_log() {
    let (mut fleet, leaders) = asleep(20);
    let counts = |fleet: &Fleet| {
        let of_host = |host| {
            let reads =
                (1..=20).map(|group| fleet.node(host, group).expect("it runs").stats().log_reads);
            let status = fleet.host(host).status();
            [status.rows_sent, status.passes, reads.sum()]
        };
        [0, 1, 2].map(|count| HOSTS.map(of_host).iter().map(|it| it[count] as f64).sum::<f64>())
    };
    write(&mut fleet, &leaders, 1);
    let before = counts(&fleet);
    write(&mut fleet, &leaders, 100);
    let [messages, passes, reads] = [0, 1, 2].map(|at| (counts(&fleet)[at] - before[at]) / 2000.0);
    assert!(messages <= 4.2, "{messages} messages for a write (H25)");
    assert!(passes <= 7.0, "{passes} passes for a write");
    assert!(reads == 0.0, "{reads} reads of the log for a write");
}

/// Each group has one caller. The slowest workers take several election timeouts for a write.
#[test]
fn slow_workers_do_not_make_a_write_take_more_messages() {
    const GROUPS: u64 = 192;
    let (mut fleet, leaders) = asleep(GROUPS);
    let terms = || leaders.iter().map(|it| it.vitals().term).collect::<Vec<_>>();
    let (first_terms, far) = (terms(), *fleet.clock.lock() + STEP * 100 * WAIT_TIMEOUT);
    let propose = |leader: &NodeHandle<u64>| leader.propose_by(encode(ORIGINAL, 7), far);
    let mut calls: Vec<_> = leaders.iter().map(propose).collect();

    // Runs the given number of writes in each group, and returns the messages per write.
    let mut run = |fleet: &mut Fleet, rounds: u64| {
        let sent = |fleet: &Fleet| HOSTS.map(|it| fleet.host(it).status().rows_sent).iter().sum();
        let (before, mut writes): (u64, u64) = (sent(fleet), 0);
        for _ in 0..WAIT_TIMEOUT {
            fleet.step();
            for (call, leader) in calls.iter_mut().zip(&leaders).filter(|it| it.0.is_ready()) {
                std::mem::replace(call, propose(leader)).wait().expect("no host fails");
                writes += 1;
            }
            if writes >= rounds * GROUPS {
                return (sent(fleet) - before) as f64 / writes as f64;
            }
        }
        panic!("only {writes} writes (H25)");
    };

    for pause in [2, 8] {
        fleet.worker_pause = Some(pause);
        run(&mut fleet, 3);
        let messages = run(&mut fleet, 4);
        assert!(messages <= 5.0, "{messages} messages for a write, with pauses of {pause} (H25)");
    }

    assert_eq!(terms(), first_terms);
    fleet.worker_pause = None;
    until_all_sleep(&mut fleet);
}

/// The leader waits longer only if the round trips stay slow.
#[test]
fn one_slow_round_trip_does_not_delay_the_last_commit_beyond_an_election_timeout() {
    let (mut fleet, leaders) = asleep(1);
    let followers = followers(&fleet, &leaders[0]);
    write(&mut fleet, &leaders, 2);

    // Two entries wait for the followers, which then acknowledge them one after the other.
    let (leader, mut paused) = (host_of(leaders[0].id()), BTreeMap::new());
    let first = leaders[0].propose(encode(ORIGINAL, 7));
    fleet.processes[&leader].pass();
    fleet.network.step(fleet.now, |_| true);
    for process in fleet.processes.values() {
        _ = process.pass();
    }

    let last = leaders[0].propose(encode(ORIGINAL, 7));
    fleet.processes[&leader].pass();
    for process in fleet.processes.values_mut() {
        _ = process.write();
    }

    paused.extend(
        HOSTS.iter().filter(|it| **it != leader).flat_map(|it| fleet.processes.remove_entry(it)),
    );
    for process in fleet.processes.values_mut() {
        _ = process.sync();
    }
    fleet.steps(TIMEOUT - 2 * TICK);

    for process in paused.values_mut() {
        _ = process.sync();
    }
    fleet.step();
    assert_eq!((first.is_ready(), last.is_ready()), (true, false));

    fleet.processes.append(&mut paused);
    fleet.steps(TIMEOUT);
    let index = last.wait().expect("all have it").index;
    assert!(followers.iter().all(|it| it.vitals().applied == index), "(H25)");
}

#[test]
fn a_follower_stays_awake_until_it_knows_its_entries_to_be_committed() {
    let (mut fleet, leaders) = asleep(1);
    let followers = followers(&fleet, &leaders[0]);
    let reads = || followers.iter().map(|it| it.stats().log_reads).sum::<u64>();
    let reads_before = reads();
    let leader = host_of(leaders[0].id());
    let written = leaders[0].propose(encode(ORIGINAL, 7));
    fleet.processes[&leader].pass();
    let paused = fleet.processes.remove(&leader).expect("it runs");
    fleet.steps(3 * TICK); // shorter than the link timeout, and longer than any tick's delay
    assert!(fleet.processes.values().all(|it| it.host().status().asleep == 0));
    fleet.processes.insert(leader, paused);
    until_all_sleep(&mut fleet);
    let index = written.wait().expect("all have it").index;
    assert!(followers.iter().all(|it| it.vitals().applied == index));
    assert_eq!(reads(), reads_before);
}

#[test]
fn followers_apply_the_last_write_of_a_busy_group_within_a_tick() {
    for steps in 1..=3 * TICK {
        let (mut fleet, leaders) = asleep(1);
        write(&mut fleet, &leaders, steps);
        fleet.steps(TICK);
        let applied = followers(&fleet, &leaders[0]).into_iter().map(|it| it.vitals().applied);
        assert_eq!(applied.min(), Some(leaders[0].vitals().commit), "after {steps} writes (H25)");
    }
}

#[test]
fn a_busy_follower_forgets_a_stopped_leader_within_one_heartbeat() {
    for steps in 1..=3 * TICK {
        let (mut fleet, leaders) = asleep(1);
        write(&mut fleet, &leaders, steps);
        drop(leaders[0].request_shutdown(std::time::Duration::ZERO));
        fleet.steps(TICK + 1);
        let is_followed =
            followers(&fleet, &leaders[0]).iter().any(|it| it.leader() == leaders[0].id());
        assert!(!is_followed, "after {steps} writes (H25)");
    }
}

#[test]
fn a_busy_leader_learns_which_follower_could_not_lead() {
    for hung in 0..2 {
        let (mut fleet, leaders) = asleep(1);
        let followers = followers(&fleet, &leaders[0]);
        write(&mut fleet, &leaders, TICK);
        fleet.held.insert(host_of(followers[hung].id()));
        write(&mut fleet, &leaders, 2 * TIMEOUT);
        let stopped = leaders[0].request_shutdown(STEP * TIMEOUT);
        fleet.until("it has handed over", |_| stopped.is_ready());
        let healthy = &followers[1 - hung];
        assert_eq!(healthy.leader(), healthy.id(), "(H25)");
    }
}

/// This also holds if one host has run alone for so long that it has woken all its members.
#[test]
fn after_a_restart_a_group_with_a_caller_goes_first_and_all_others_follow() {
    const GROUPS: u64 = 360;
    let (mut fleet, _) = asleep(GROUPS);
    for head_start in [0, 3 * TIMEOUT] {
        for host in HOSTS {
            fleet.stop(host);
        }
        fleet.start(&[1]);
        fleet.steps(head_start);
        fleet.start(&[2, 3]);
        let (read, begun) = (fleet.node(2, GROUPS).expect("it runs").read_index(), fleet.now);
        fleet.until("it is answered", |_| read.is_ready());
        assert!(read.wait().is_ok() && fleet.now - begun <= STEP * 2 * TIMEOUT, "(H26)");
        let leaderless = fleet.host(2).status().leaderless as u64;
        assert!(leaderless > GROUPS / 2, "only {leaderless} groups have waited (H26)");
        until_all_sleep(&mut fleet);
    }
}

#[test]
fn a_drain_right_after_a_restart_waits_for_the_members_that_are_dormant() {
    let (mut fleet, _) = asleep(60);
    fleet.start(&HOSTS);
    let drained = fleet.host(1).drain(3, |_| Vec::new(), STEP * 10 * TIMEOUT);
    fleet.until("it ends", |_| drained.is_ready());
    let outcome = drained.wait();
    assert!(
        matches!(&outcome, Err(Error::NotDrained { stayed, .. }) if stayed.len() == 60),
        "{outcome:?} (H26)"
    );
}
