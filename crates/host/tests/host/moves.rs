//! Moving members and leaderships to other hosts.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host::raftnode::membership::Change;
use oarlock_host::raftnode::raft::eraftpb::{Message, MessageType};
use oarlock_host::raftnode::transport::MemNetwork;
use oarlock_host::{Error, Host, NodeHandle, host_of};
use parking_lot::Mutex;

use crate::support::{
    Lists, Quirk, Sites, WAIT_TIMEOUT, add_voter, append, steady, wait_asleep, wait_for, wait_until,
};

fn hosts_of(node: &NodeHandle<u64>) -> Vec<u32> {
    let mut hosts: Vec<_> = node.cluster().members().map(|it| host_of(it.id)).collect();
    hosts.sort_unstable();
    hosts
}

fn leading(hosts: &[Host<Lists>]) -> Vec<usize> {
    hosts.iter().map(|host| host.status().leading).collect()
}

#[test]
fn any_member_can_move_a_voter_and_invalid_moves_get_typed_errors() {
    let sites = Sites::new(5);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    hosts.push(sites.start(4));
    append(&hosts[0], 1, 5);
    let moved = |on: usize, group, from, to| {
        hosts[on - 1].move_member(group, from, to, WAIT_TIMEOUT).wait()
    };
    assert_matches!(moved(1, 2, 3, 4), Err(Error::NotFound { group: 2 }));
    assert_matches!(moved(1, 1, 3, 6), Err(Error::UnknownHost { host: 6 }));
    assert_matches!(moved(1, 1, 3, 2), Err(Error::HasMember { host: 2, .. }));
    assert_matches!(moved(1, 1, 5, 4), Err(Error::NoVoter { host: 5, .. }));
    assert_matches!(moved(1, 1, 99, 2), Err(Error::NoVoter { host: 99, .. }));
    moved(3, 1, 3, 4).expect("the old member's own host may ask");
    moved(1, 1, 3, 4).expect("a repetition");
    wait_until("the old data is destroyed", || sites.lists(3).has_destroyed(1));
    assert_eq!(sites.lists(4).commands(1)[0], 5);

    // Host 5 never starts.
    let stuck = hosts[0].move_member(1, 2, 5, Duration::ZERO).wait();
    assert_matches!(stuck, Err(Error::MoveTimedOut { group: 1 }));
    let (node, stuck) =
        (hosts[0].group(1).expect("it runs"), hosts[0].move_member(1, 2, 5, WAIT_TIMEOUT));
    let learner = wait_for("it is added", || node.cluster().learners().map(|it| it.id).next());
    assert!(
        matches!(moved(1, 1, 1, 3), Err(Error::MoveUnderWay { group: 1 })),
        "one move at a time"
    );
    wait_until("it is removed", || {
        node.change_members(Change::Remove(learner)).wait().is_ok()
            || node.cluster().is_removed(learner)
    });
    assert_matches!(stuck.wait(), Err(Error::MoveCancelled { group: 1 }));
    assert_eq!(hosts_of(&node), [1, 2, 4]);
}

#[test]
fn a_move_whose_learner_is_removed_between_two_ticks_is_cancelled() {
    let (sites, now) = (Sites::new(2), Arc::new(Mutex::new(Instant::now())));
    let (clock, connect) = (Arc::clone(&now), |own| Arc::new(MemNetwork::new(1).endpoint(own)));
    let mut manual =
        (sites.builder(1).start_manual(sites.lists(1), move || *clock.lock(), connect))
            .expect("it starts");
    let node = manual.host().create(1, [1]).expect("it is bootstrapped");
    let moving = manual.host().move_member(1, 1, 2, WAIT_TIMEOUT);

    for _ in 0..20 {
        *now.lock() += Duration::from_millis(50);
        manual.tick();
        for _ in 0..2 {
            let _removal = node
                .cluster()
                .learners()
                .next()
                .map(|it| node.change_members(Change::Remove(it.id)));
            while manual.pass()
                | manual.write()
                | manual.sync()
                | manual.job()
                | manual.apply(|_| true)
            {}
        }
    }

    assert_eq!(node.cluster().removed().len(), 1, "it has added another learner (H10)");
    assert!(moving.is_ready());
    assert_matches!(moving.wait(), Err(Error::MoveCancelled { group: 1 }));
}

#[test]
fn a_move_survives_its_caller_and_the_old_host_learns_of_it_from_new_members() {
    let sites = Sites::new(6);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    append(&hosts[0], 1, 5);
    let moving = hosts[0].move_member(1, 1, 4, WAIT_TIMEOUT);
    let node = hosts[1].group(1).expect("it runs");
    wait_until("the learner is added", || hosts_of(&node).contains(&4));
    drop(hosts.remove(0));
    assert_matches!(moving.wait(), Err(Error::Stopped));
    let new = [4, 5, 6].map(|host| sites.start(host));
    wait_until("the move is complete (H10)", || hosts_of(&node) == [2, 3, 4]);
    for (from, to) in [(2, 5), (3, 6)] {
        new[0].move_member(1, from, to, WAIT_TIMEOUT).wait().expect("a majority runs");
    }
    new[1].move_member(1, 4, 2, WAIT_TIMEOUT).wait().expect("as a new member");
    let _old = sites.start(1);
    wait_until("the first member is destroyed (H4)", || sites.lists(1).has_destroyed(1));
    assert!(append(&new[2], 1, 6) >= 2);
}

#[test]
fn leaders_take_no_more_snapshots_for_a_host_than_it_has_slots() {
    let sites = Sites::new(2);
    let (hosts, lists) = ([1, 2].map(|host| sites.start_steady(host)), sites.lists(1));
    let begin = |group| {
        hosts[0].create(group, [1]).expect("it is bootstrapped");
        lists.set(group, Quirk::HangsInSnapshot, true);
        hosts[0].move_member(group, 1, 2, WAIT_TIMEOUT)
    };

    let moves: Vec<_> = (1..=24).map(begin).collect();
    wait_until("all ask for a snapshot", || {
        let follows = |group| hosts[1].group(group).is_ok_and(|node| node.leader() != 0);
        (1..=24).all(follows) && lists.viewed() >= 12
    });
    let passes = hosts[0].status().passes;
    wait_until("they ask again", || hosts[0].status().passes > passes + 500);
    assert_eq!(lists.viewed(), 12, "(H10)");

    for group in 1..=24 {
        lists.set(group, Quirk::HangsInSnapshot, false);
    }
    for moving in moves {
        moving.wait().expect("it gets a slot");
    }
    wait_until("host 1 is empty", || hosts[0].groups().is_empty());
}

#[test]
fn an_acknowledgement_ends_a_new_members_request_for_a_snapshot() {
    let sites = Sites::new(2);
    let hosts = [1, 2].map(|host| sites.start_steady(host));
    let node = hosts[0].create(1, [1]).expect("it is bootstrapped");
    append(&hosts[0], 1, 5);
    let from = add_voter(&hosts[0], 1, 2);
    wait_asleep(&hosts);

    // The leader has no snapshot at the requested index, and hangs when it takes a new one.
    sites.lists(1).set(1, Quirk::HangsInSnapshot, true);
    let (term, index) = (node.vitals().term, node.vitals().commit);

    for (reject, request_snapshot) in [(true, index), (false, 0)] {
        let mut answer =
            Message { from, to: 1, term, index, reject, request_snapshot, ..Message::default() };
        answer.set_msg_type(MessageType::MsgAppendResponse);
        // This field carries the sender's history id.
        answer.deprecated_priority = node.cluster().history().expect("it is at level 5").id;
        node.step(from, answer);
    }

    let write = node.propose(vec![0; 8]);
    wait_until("the member gets entries (O37)", || write.is_ready());
    write.wait().expect("both have it");
    sites.lists(1).set(1, Quirk::HangsInSnapshot, false);
}

#[test]
fn hand_over_transfers_all_leaderships_and_reports_failed_transfers() {
    let sites = Sites::new(3);
    let hosts = sites.bootstrap(1..=60, steady);
    hosts[0].create(61, [1]).expect("it is bootstrapped");
    wait_asleep(&hosts);
    hosts[0].hand_over(WAIT_TIMEOUT).wait().expect("the others run");
    let led = wait_for("all are led", || {
        Some(leading(&hosts)).filter(|it| it.iter().sum::<usize>() == 61)
    });
    assert!(led[0] == 1 && led[1] > 10 && led[2] > 10, "{led:?}");
    wait_asleep(&hosts);
    let Err(Error::StillLeads { groups }) = hosts[1].hand_over(Duration::ZERO).wait() else {
        panic!("it has had no time");
    };
    assert!(!groups.is_empty());
    assert!(!groups.contains(&61), "{groups:?}");
}
