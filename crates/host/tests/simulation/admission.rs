//! Directed tests of which host may bootstrap a group, and which host must stop.

use std::assert_matches;

use oarlock_host::Error;
use oarlock_host::raftnode::Levels;
use oarlock_host::raftnode::membership::Change;
use oarlock_host::raftnode::transport::Refusal;

use crate::fleet::Fleet;
use crate::ledger::{CHILD, ORIGINAL, encode};

/// Lists three hosts. The given ones have connected, and have bootstrapped group 1.
fn bootstrapped(hosts: &[u32], seed: u64) -> Fleet {
    let mut fleet = Fleet::new(3, seed);
    fleet.start(hosts);
    fleet.meet();
    fleet.bootstrap(1, hosts);
    fleet
}

#[test]
fn one_refusal_stops_an_empty_directory_for_good_even_after_a_crash() {
    let mut fleet = Fleet::new(3, 1);
    fleet.start(&[1, 2]);
    fleet.meet();
    fleet.start(&[1]);
    assert!(fleet.processes[&1].is_probing(), "it still has no member (H11)");
    let reason = "the directory of host 1 is not the one it had: put the right one back, or use a new host id";
    fleet.processes[&1].handler().refused(3, &Refusal::rejected(reason));
    assert!(matches!(fleet.host(1).create(1, [1]), Err(Error::Wiped { by: 3 })), "(H11)");
    assert!(matches!(fleet.try_start(1), Err(Error::Wiped { by: 3 })), "it is not marked (H2)");
}

#[test]
fn an_empty_directory_joins_only_after_all_probes_end_or_time_out() {
    let mut fleet = bootstrapped(&[1], 1);
    fleet.start(&[2]);
    fleet.network.hang_dial((2, 3));
    fleet.add(1, 1, 2);
    fleet.steps(100);
    assert!(fleet.node(2, 1).is_none(), "it joins during its probe (H11)");
    fleet.until("it joins", |it| it.node(2, 1).is_some());
    fleet.start(&[2]);
    assert!(!fleet.processes[&2].is_probing(), "a restart needs no answer");
}

#[test]
fn a_wiped_majority_bootstraps_nothing_once_a_survivor_has_answered() {
    let mut fleet = bootstrapped(&[1, 2, 3], 1);
    fleet.partition(&[3]);
    let _right = [1, 2].map(|host| fleet.wipe(host));
    fleet.start(&[1, 2]);
    fleet.steps(10);
    fleet.partition(&[]);
    fleet.steps(10);
    assert!(matches!(fleet.create(1, 1, &[1, 2, 3]), Err(Error::Wiped { by: 3 })), "(H11)");
    assert!(fleet.failure(3).is_none());
}

#[test]
fn a_wiped_host_that_has_bootstrapped_stops_when_most_others_object() {
    let mut fleet = bootstrapped(&[1, 2, 3], 1);
    fleet.partition(&[1]);
    fleet.wipe(1);
    fleet.start(&[1]);
    fleet.bootstrap(2, &[1]);
    fleet.partition(&[3]);
    fleet.steps(10);
    assert!(fleet.failure(1).is_none());
    assert_matches!(fleet.create(1, 3, &[1]), Err(Error::Wiped { by: 2 }));
    fleet.partition(&[]);
    fleet.until("it ends (H2)", |it| it.failure(1).is_some());
}

#[test]
fn a_foreign_directory_stops_no_other_host_in_any_handshake_order() {
    for cut_off_first in [2, 3] {
        let mut fleet = bootstrapped(&[1, 2], 1);
        fleet.mount(3, bootstrapped(&[1, 2, 3], 2).copy(3));
        fleet.partition(&[cut_off_first]);
        fleet.start(&[1, 3]);
        fleet.steps(10);
        fleet.partition(&[]);
        fleet.steps(10);
        assert!(fleet.failure(1).or_else(|| fleet.failure(2)).is_none(), "(H2)");
        assert_eq!(fleet.host(1).status().linked, [2]);
        fleet.bootstrap(2, &[1, 2]);
    }
}

#[test]
fn hosts_on_wrong_directories_do_not_outvote_one_that_knows_the_right_ones() {
    let (mut fleet, other) = (bootstrapped(&[1, 2, 3], 1), bootstrapped(&[1, 2, 3], 2));
    let _right = [2, 3].map(|host| fleet.mount(host, other.copy(host)));
    fleet.start(&[2, 3]);
    fleet.steps(10);
    assert!(fleet.failure(1).is_none(), "(H2)");
}

/// Restarts host 1 on a stale copy of its directory. Host 3 has seen a later start of host 1, but host 2 has not.
fn with_two_copies() -> Fleet {
    let mut fleet = bootstrapped(&[1, 2, 3], 1);
    let copy = fleet.copy(1);
    fleet.partition(&[2]);
    fleet.start(&[1]);
    fleet.steps(10);
    fleet.mount(1, copy);
    fleet.partition(&[3]);
    fleet.start(&[1]);
    fleet
}

#[test]
fn one_objection_stops_a_starting_old_copy_even_if_it_comes_last() {
    let mut fleet = with_two_copies();
    fleet.network.hang_dial((1, 3));
    fleet.until("it has a majority", |it| it.host(1).status().linked == [2]);
    fleet.partition(&[]);
    fleet.steps(10);
    assert!(matches!(fleet.failure(1).as_deref(), Some(Error::RolledBack { by: 3 })), "(H2)");
}

#[test]
fn one_objection_does_not_stop_a_host_that_runs_with_a_majority() {
    let mut fleet = with_two_copies();
    fleet.steps(10);
    fleet.partition(&[]);
    fleet.steps(10);
    assert!(fleet.failure(1).is_none(), "(H2)");
    assert_eq!(fleet.host(1).status().linked, [2]);
}

#[test]
fn a_removal_in_another_history_destroys_no_member() {
    let mut fleet = bootstrapped(&[1], 1);
    fleet.start(&[2]);
    fleet.add_voter(1, 1, 2);
    fleet.partition(&[2]);
    fleet.wipe(1);
    fleet.start(&[1, 3]);
    fleet.bootstrap(1, &[1]);
    let namesake = fleet.add(1, 1, 2);
    let removed = fleet.node(1, 1).expect("it runs").change_members(Change::Remove(namesake));
    fleet.until("it is removed", |_| removed.is_ready());
    fleet.add_voter(1, 1, 3);
    // Host 3 invites a successor, and answers the original member's removal query.
    fleet.add(1, 1, 2);
    fleet.partition(&[]);
    fleet.steps(500);
    assert!(fleet.node(2, 1).is_some_and(|it| it.id() == namesake && it.end().is_none()), "(H12)");
}

#[test]
fn a_deletion_in_another_history_destroys_no_member() {
    let mut fleet = bootstrapped(&[1], 1);
    fleet.start(&[2]);
    fleet.add_voter(1, 1, 2);
    fleet.partition(&[2]);
    fleet.wipe(1);
    fleet.start(&[1, 3]);
    fleet.bootstrap(1, &[1]);
    fleet.add_voter(1, 1, 3);

    // Group 2 on host 2 has a different cluster id than on host 3, and no history id.
    let namesake = fleet.create(2, 2, &[2, 3]).expect("it is admitted");
    fleet.bootstrap(2, &[3]);
    fleet.ledger.lock().deleted.insert(2);
    let _calls =
        [1, 2].map(|group| fleet.host(3).remove_everywhere(group, std::time::Duration::MAX));
    fleet.partition(&[]);
    fleet.steps(200);
    assert!(fleet.host(3).groups().is_empty());
    assert!(fleet.host(2).groups() == [1, 2] && namesake.end().is_none(), "(H15)");
}

#[test]
fn a_removed_member_does_not_wait_for_a_peer_of_another_history() {
    let mut fleet = Fleet::new(3, 1);
    fleet.start(&[1, 2]);
    fleet.bootstrap(1, &[1]);
    fleet.add_voter(1, 1, 2);
    let [_, earlier] = [1, 2].map(|host| fleet.wipe(host));

    // Host 3 never connects to the wiped host 2, so it later accepts host 2's original directory.
    fleet.network.0.lock().cuts = [(2, 3), (3, 2)].into_iter().collect();
    fleet.start(&[1, 2, 3]);
    fleet.bootstrap(1, &[1]);
    for host in 2..=3 {
        fleet.add_voter(1, 1, host);
    }
    let node = fleet.node(3, 1).expect("it runs");
    let _transfer = fleet.node(1, 1).expect("it runs").transfer_leader(node.id());

    fleet.until("host 3 leads", |it| it.leader(&[3], 1).is_some());
    fleet.stop(1);
    fleet.mount(2, earlier);
    let _uncommitted = node.propose(crate::ledger::encode(crate::ledger::ORIGINAL + 1, 7));
    fleet.steps(2);
    fleet.partition(&[]);
    fleet.start(&[2]);
    fleet.ledger.lock().deleted.insert(1);
    fleet.host(3).remove_host(1);
    fleet.host(3).remove(1).expect("it exists");
    fleet.until("it has left (H13)", |it| it.host(3).status().removals == 0);
    assert_eq!(fleet.host(2).groups(), [1]);
}

#[test]
fn the_members_of_a_child_derive_one_history_from_their_parents() {
    let [one, other] = [1, 2].map(|seed| {
        let mut fleet = bootstrapped(&[1, 2], seed);
        let parent = fleet.node(1, 1).expect("it runs");
        let _split = parent.propose(encode(ORIGINAL, CHILD));
        fleet.until("the child is led", |it| it.leader(&[1, 2], CHILD).is_some());
        let [first, second] = [1, 2].map(|host| fleet.node(host, CHILD)?.cluster().history());
        assert!(first == second && first.is_some_and(|it| it.index == 1), "(H12)");
        assert_ne!(first.map(|it| it.id), parent.cluster().history().map(|it| it.id));
        first
    });
    assert_ne!(one, other, "(H12)");
}

#[test]
fn two_of_three_founders_raise_the_machine_level_and_draw_a_history_id() {
    let mut fleet = Fleet::new(3, 1);
    fleet.start(&[1, 2]);
    let [node, _] = [1, 2].map(|host| fleet.create(host, 1, &[1, 2, 3]).expect("it is admitted"));
    fleet.until("the level is upgraded", |_| node.cluster().levels() == Levels::new(7, 1));
    assert!(node.cluster().history().is_some(), "L1");
    fleet.steps(40);
    fleet.start(&[3]);
    fleet.bootstrap(1, &[1, 2, 3]);
}
