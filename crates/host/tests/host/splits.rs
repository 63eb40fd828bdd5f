//! Groups that fork. The simulation has the crashes, and state machines with their own data.

use oarlock_host::raftnode::{NodeEnd, NodeError};
use oarlock_host::{Error, Group};

use crate::support::{
    PATIENCE, Quirk, Sites, add_voter, append, leader, split, wait_asleep, wait_for, wait_until,
};

#[test]
fn a_host_that_lags_behind_several_splits_makes_them_itself_and_nothing_is_sent() {
    let sites = Sites::new(3);
    let mut hosts = sites.found(1..=1, |it| it);
    (1..=3).for_each(|host| {
        (2..=4).for_each(|it| sites.lists(host).set(it, Quirk::RefusesInvitation, true));
    });
    append(&hosts[0], 1, 5);
    hosts.pop();
    for parent in 1..=3 {
        wait_until("it splits", || {
            // Its outcome may be unknown, but a later read on host 1 shows it.
            let _ = leader(&hosts, parent).propose(split(parent + 1)).wait();
            hosts[0].group(parent).expect("it runs").read_index().wait().expect("a majority runs");
            hosts[0].group(parent + 1).is_ok()
        });
        append(&hosts[0], parent + 1, parent);
    }
    hosts.push(sites.start(3));
    wait_until("host 3 has split", || hosts[2].groups() == [1, 2, 3, 4]);
    for _ in 0..2 {
        wait_asleep(&hosts);
        for (host, group) in hosts.iter().flat_map(|host| (1..=4).map(move |group| (host, group))) {
            assert_eq!(host.group_status(group).expect("it runs").stats.snapshots_sent, 0);
            let mut commands = sites.lists(host.id()).commands(group);
            commands.dedup();
            assert_eq!(commands, [5, 1, 2, 3][..group as usize]);
        }
        // The splits are applied again, and change nothing.
        hosts.clear();
        hosts.extend((1..=3).map(|host| sites.start(host)));
    }
}

/// Otherwise the voters could skip the split by a snapshot of the learner, once it leads, and the child would have no
/// voter with its state.
#[test]
fn a_learner_splits_only_after_a_voter_has() {
    let sites = Sites::new(2);
    let hosts = [1, 2].map(|host| sites.start_steady(host));
    let leader = hosts[0].create(1, [1]).expect("it is founded");
    sites.lists(2).set(2, Quirk::RefusesInvitation, true);
    append(&hosts[0], 1, 5);
    let id = add_voter(&hosts[0], 1, 2);
    wait_until("it is demoted", || leader.demote(id).wait().is_ok());
    wait_asleep(&hosts);

    let learner = hosts[1].group(1).expect("it runs");
    let applied = learner.vitals().applied;
    sites.lists(1).set(1, Quirk::HangsInApply, true);
    let _writes = [leader.propose(vec![0; 8]), leader.propose(split(2))];
    wait_until("both are committed", || leader.vitals().commit >= applied + 2);
    let (read, passes) = (learner.read_index(), hosts[1].status().passes);
    wait_until("some heartbeats have come", || {
        hosts[1].status().passes > passes + 20 || read.is_ready()
    });
    assert_eq!((learner.vitals().commit, hosts[1].groups()), (applied, vec![1]), "(H9)");
    sites.lists(1).set(1, Quirk::HangsInApply, false);
    assert!(read.wait().expect("it catches up") >= applied + 2);
    assert_eq!(hosts[1].groups(), [1, 2]);
}

#[test]
fn a_split_into_an_id_that_is_taken_ends_the_parent_and_spares_the_other_group() {
    let sites = Sites::new(1);
    let host = sites.start(1);
    let [parent, _] = [1, 2].map(|group| host.create(group, [1]).expect("it is founded"));
    append(&host, 2, 7);
    parent.propose(split(2)).wait().expect_err("it cannot be applied (H9)");
    let NodeEnd::Failed(error) = parent.wait_end() else { panic!("it has failed") };
    let NodeError::Apply { source, .. } = &*error else { panic!("{error:?}") };
    assert!(matches!(source.downcast_ref(), Some(Error::ChildExists { group: 2 })));
    assert_eq!(append(&host, 2, 8), 2);
    let long =
        host.group_status(2).expect("it runs").group.describe(vec![0; Group::MAX_DESCRIPTOR + 1]);
    assert!(matches!(long, Err(Error::LongDescriptor { group: 2, .. })));
}

#[test]
fn a_first_snapshot_that_is_not_restored_stays_reserved_across_restarts() {
    let sites = Sites::new(2);
    let (first, second, lists) = (sites.start(1), sites.start(2), sites.lists(2));
    first.create(7, [1]).expect("it is founded");
    lists.set(7, Quirk::FailsToRestore, true);
    let moving = first.move_member(7, 1, 2, PATIENCE);
    wait_for("the restore fails", || second.group(7).ok()?.end());
    drop(second);
    lists.take_accepted();
    let second = sites.start(2);
    assert_eq!(
        (second.status().down, lists.take_accepted()),
        (vec![7], vec![b"7".to_vec()]),
        "(H9)"
    );
    lists.set(7, Quirk::FailsToRestore, false);
    second.restart(7).expect("it restores now");
    moving.wait().expect("it has caught up");
}
