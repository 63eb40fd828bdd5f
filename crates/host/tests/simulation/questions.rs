//! Questions of many groups over one link between two hosts (O54, O55).

use oarlock_host::NodeHandle;

use crate::fleet::{Fleet, STEP};

const HOSTS: [u32; 2] = [1, 2];

/// Two hosts, of which the first leads all groups, and the members on the second.
fn followers(groups: u64) -> (Fleet, Vec<NodeHandle<u64>>) {
    let mut fleet = Fleet::new(2, 1);
    fleet.start(&HOSTS);
    fleet.meet();
    let mut followers = Vec::new();
    for group in 1..=groups {
        fleet.bootstrap(group, &HOSTS);
        let [first, second] = HOSTS.map(|host| fleet.node(host, group).expect("it runs"));
        let _transfer = second.transfer_leader(first.id());
        fleet.until("the first host leads", |_| second.leader() == first.id());
        followers.push(second);
    }
    fleet.steps(40);
    (fleet, followers)
}

#[test]
fn the_groups_of_a_host_share_one_allowance_for_questions() {
    let (mut fleet, followers) = followers(10);
    fleet.network.0.lock().holds_appends = true;
    for _ in 0..3 {
        let askers = followers.iter().cycle().take(50);
        let calls: Vec<_> = askers.map(|node| node.ask_leader(vec![0; 1000])).collect();
        fleet.steps(4);
        let answered = calls.into_iter().filter(|call| call.is_ready()).count();
        assert!((10..=16).contains(&answered), "{answered} questions overtook the appends (O55)");
        fleet.steps(30);
    }
}

/// Only the leader's connection breaks, so the asker's host is told of no loss.
#[test]
fn a_reconnection_of_hosts_repeats_a_question_despite_a_backoff() {
    let (mut fleet, followers) = followers(1);
    let deadline = *fleet.clock.lock() + 10_000 * STEP;
    let call = followers[0].ask_leader_by("slow", deadline);
    fleet.steps(170);
    fleet.network.0.lock().cuts.insert((1, 2));
    let replies = std::mem::take(&mut fleet.ledger.lock().slow_replies);
    drop(replies);
    fleet.network.0.lock().cuts.clear();
    fleet.network.break_connections(|pair| pair == (1, 2));
    fleet.steps(16);
    assert!(!call.is_ready(), "the first answer was lost");
    assert_eq!(fleet.ledger.lock().slow_replies.len(), 1, "the question was not repeated (O54)");
}

/// Each group asks only once, so it cannot learn from its own questions that answers are late.
#[test]
fn the_groups_of_a_host_back_off_their_questions_together() {
    let (mut fleet, followers) = followers(20);
    let rows_sent = |fleet: &Fleet| fleet.host(2).status().rows_sent;
    let start = rows_sent(&fleet);
    fleet.steps(80);
    let (before, mut calls) = (rows_sent(&fleet), Vec::new());
    for node in &followers {
        calls.push(node.ask_leader("slow"));
        fleet.steps(4);
    }
    let heartbeats = before - start;
    let copies = rows_sent(&fleet) - before - heartbeats;
    assert!((21..=25).contains(&copies), "20 questions were sent {copies} times (O54)");

    // The backoff ends, although the groups sleep meanwhile.
    fleet.steps(240);
    let before = rows_sent(&fleet);
    let _call = followers[0].ask_leader("slow");
    fleet.steps(80);
    assert_eq!(rows_sent(&fleet) - before - heartbeats, 3, "at once, and after 0.5 and 1.5 s");
}
