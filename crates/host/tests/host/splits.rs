//! Groups that fork. The simulation has the crashes, and state machines with their own data.

use std::assert_matches;

use oarlock_host::grouplog::{LogBatch, LogStore};
use oarlock_host::raftnode::NodeEnd;
use oarlock_host::raftnode::error::NodeError;
use oarlock_host::{Error, Group, Host};

use crate::support::{
    Lists, Quirk, Sites, WAIT_TIMEOUT, add_voter, append, leader, split, wait_asleep, wait_for,
    wait_until,
};

#[test]
fn a_lagging_host_applies_several_splits_without_a_snapshot() {
    let sites = Sites::new(3);
    let mut hosts = sites.bootstrap(1..=1, |it| it);
    for host in 1..=3 {
        for group in 2..=4 {
            sites.lists(host).set(group, Quirk::RefusesInvitation, true);
        }
    }
    append(&hosts[0], 1, 5);

    hosts.pop();
    for parent in 1..=3 {
        wait_until("it splits", || {
            // The outcome may be unknown, even after the read, so this goes on until host 1 runs the child.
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

/// Otherwise the learner could become leader and send the voters a snapshot that skips the split. No voter of the child
/// would then have the child's state.
#[test]
fn a_learner_splits_only_after_a_voter_has() {
    let sites = Sites::new(2);
    let hosts = [1, 2].map(|host| sites.start_steady(host));
    let leader = hosts[0].create(1, [1]).expect("it is bootstrapped");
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
fn a_split_into_an_id_that_is_taken_pauses_the_parent_and_spares_the_other_group() {
    let sites = Sites::new(1);
    let host = sites.start(1);
    let [parent, _] = [1, 2].map(|group| host.create(group, [1]).expect("it is bootstrapped"));
    append(&host, 2, 7);
    append(&host, 1, 5);
    assert_matches!(host.rename_child(1), Err(Error::NotPaused { group: 1 }));

    parent.propose(split(2)).wait().expect_err("it cannot be applied (H9)");
    let NodeEnd::Failed(error) = parent.until_end().wait().expect("it ends") else {
        panic!("it has failed")
    };
    let NodeError::Apply { source, .. } = &*error else { panic!("{error:?}") };
    assert_matches!(source.downcast_ref(), Some(Error::ChildExists { group: 2 }));
    assert_eq!(append(&host, 2, 8), 2);

    let child = wait_for("it is renamed", || host.rename_child(1).ok());
    wait_until("it has split", || host.group(child).is_ok());
    assert_eq!([1, 2, child].map(|group| append(&host, group, 9)), [2, 3, 2]);

    drop(host);
    let host = sites.start(1);
    assert_eq!([1, 2, child].map(|group| append(&host, group, 9)), [3, 4, 3]);
    let long =
        host.group_status(2).expect("it runs").group.describe(vec![0; Group::MAX_DESCRIPTOR + 1]);
    assert_matches!(long, Err(Error::LongDescriptor { group: 2, .. }));
}

#[test]
fn an_apply_that_ignores_the_error_of_its_fork_fails_unless_the_id_is_zero() {
    let sites = Sites::new(1);
    let host = sites.start(1);
    let [parent, _] = [1, 2].map(|group| host.create(group, [1]).expect("it is bootstrapped"));
    sites.lists(1).set(1, Quirk::IgnoresForkError, true);
    append(&host, 1, 5);
    parent.propose(split(0)).wait().expect("all members refuse it alike");
    parent.propose(split(2)).wait().expect_err("the child's keys would be lost (H9)");

    // Nobody waits for the output when the entry is applied again.
    let again = wait_for("it restarts", || host.restart(1).ok());
    let end = again.until_end();
    wait_until("it fails again (H9)", || end.is_ready());

    let child = wait_for("it is renamed", || host.rename_child(1).ok());
    wait_until("it has split", || host.group(child).is_ok());
    assert_eq!([1, child].map(|group| append(&host, group, 9)), [2, 2]);
}

/// Appends one command to group 1, splits off child 2, and removes the child.
fn host_with_a_removed_child(sites: &Sites) -> Host<Lists> {
    let host = sites.start(1);
    let parent = host.create(1, [1]).expect("it is bootstrapped");
    append(&host, 1, 5);
    parent.propose(split(2)).wait().expect("it splits");
    host.remove(2).expect("it exists");
    wait_until("it is destroyed", || host.status().removals == 0);
    host
}

#[test]
fn a_childs_tombstone_applies_only_to_its_own_split() {
    let sites = Sites::new(1);
    drop(host_with_a_removed_child(&sites));
    let host = sites.start(1);
    assert_eq!((append(&host, 1, 6), host.groups()), (2, vec![1]), "the split is applied again");
    let second = host.group(1).expect("it runs").propose(split(2)).wait();
    second.expect_err("a tombstone has taken the child's data (H14)");
    host.remove(1).expect("it exists");
    drop(host);

    let host = sites.start(1);
    let child = wait_for("the paused parent is kept (H13)", || host.rename_child(1).ok());
    wait_until("the parent splits, and leaves", || sites.lists(1).has_destroyed(1));
    assert_eq!((host.groups(), append(&host, child, 7)), (vec![child], 3));
}

#[test]
fn a_split_of_a_version_without_a_journal_keeps_its_effect() {
    use oarlock_host::raftnode::storage::SnapshotMark;

    let sites = Sites::new(1);
    drop(host_with_a_removed_child(&sites));
    let log = crate::support::log_options().open(sites.path(1).join("log")).expect("it opens");
    let mut journal = log.open_group(0).expect("it exists");
    let mark = SnapshotMark { index: journal.reader().last_index(), term: 1, ..<_>::default() };
    let forget = LogBatch { install: Some(mark), ..LogBatch::default() };
    journal.append(&forget).and_then(|()| journal.sync()).expect("no fault");
    drop((journal, log));
    rewrite_as_without_a_journal(&sites);
    for length in 2..=3 {
        let host = sites.start(1);
        assert_eq!((append(&host, 1, 6), host.groups()), (length, vec![1]));
    }
    let host = sites.start(1);
    append(&host, 1, 6);
    host.group(1).expect("it runs").propose(split(2)).wait().expect_err("a new one collides (H14)");
}

/// The record of host 1, which is stopped.
fn record(sites: &Sites) -> Vec<u8> {
    let log = crate::support::log_options().open(sites.path(1).join("log")).expect("it opens");
    log.open_group(0).expect("it exists").state().expect("no fault").metadata.to_vec()
}

/// Rewrites the record as a release without a journal does: with version 1, and without field 13.
fn rewrite_as_without_a_journal(sites: &Sites) {
    let record = record(sites);
    let version_1 = b"\x08\x01";
    let has_journal = b"\x68\x01";
    let fields = record[version_1.len()..].strip_suffix(has_journal).expect("it has the mark");
    let metadata = Some([version_1, fields].concat().into());
    let log = crate::support::log_options().open(sites.path(1).join("log")).expect("it opens");
    let mut store = log.open_group(0).expect("it exists");
    store
        .append(&LogBatch { metadata, ..LogBatch::default() })
        .and_then(|()| store.sync())
        .expect("no fault");
}

#[test]
fn a_split_that_was_made_during_a_downgrade_keeps_its_effect() {
    let sites = Sites::new(1);
    let host = host_with_a_removed_child(&sites);
    host.group(1).expect("it runs").propose(split(2)).wait().expect_err("it collides");
    drop(host);
    rewrite_as_without_a_journal(&sites);
    let host = sites.start(1);
    assert_eq!((append(&host, 1, 6), host.groups()), (2, vec![1]));
}

/// Creates and removes two groups in turn. By then, the host would have destroyed any member that is free to leave.
fn outlast_removals(sites: &Sites, host: &Host<Lists>) {
    for _ in 0..2 {
        let group = host.new_group_id();
        host.create(group, [host.id()]).and_then(|_| host.remove(group)).expect("it is new");
        wait_until("a later removal is complete", || {
            sites.lists(host.id()).has_destroyed(group)
                && matches!(host.group(group), Err(Error::NotFound { .. }))
        });
    }
}

#[test]
fn versions_without_a_journal_cannot_open_a_directory_with_a_paused_member() {
    let sites = Sites::new(1);
    let host = host_with_a_removed_child(&sites);
    host.group(1).expect("it runs").propose(split(2)).wait().expect_err("it collides");
    drop(host);
    assert_eq!(record(&sites)[..2], [8, 2], "a downgrade would give up the keys (H14)");
    sites.lists(1).set(1, Quirk::FailsToOpen, true);
    drop(sites.start(1));
    assert_eq!(record(&sites)[..2], [8, 2], "a start has forgotten the pause (H14)");
    sites.lists(1).set(1, Quirk::FailsToOpen, false);
    let host = sites.start(1);
    wait_for("it is renamed", || host.rename_child(1).ok());
    append(&host, 1, 6);
    outlast_removals(&sites, &host);
    drop(host);
    assert_eq!(record(&sites)[..2], [8, 1]);
}

#[test]
fn a_member_that_fails_after_its_removal_waits_for_a_restart_or_a_second_removal() {
    let sites = Sites::new(1);
    let (host, lists) = (sites.start(1), sites.lists(1));
    for group in [1, 3] {
        let node = host.create(group, [1]).expect("it is bootstrapped");
        append(&host, group, 5);
        lists.set(group, Quirk::HangsInApply, true);
        let _write = node.propose(vec![0; 8]);
        wait_until("it hangs", || lists.has_shown(group, Quirk::HangsInApply));
        let (commit, _split) = (node.vitals().commit, node.propose(split(group + 1)));
        wait_until("the split is committed", || node.vitals().commit > commit);
        host.remove(group).expect("it exists");
        lists.set(group, Quirk::PanicsInApply, true);
        lists.set(group, Quirk::HangsInApply, false);
        wait_for("it fails", || node.end());
        lists.set(group, Quirk::PanicsInApply, false);
        lists.set(group, Quirk::FailsToOpen, true);
    }
    outlast_removals(&sites, &host);
    drop(host);
    assert!(!lists.has_destroyed(1), "it is destroyed before its split (H13)");
    assert_eq!(record(&sites)[..2], [8, 2], "a downgrade would bring the members back");

    let host = sites.start(1);
    outlast_removals(&sites, &host);
    lists.set(1, Quirk::FailsToOpen, false);
    host.restart(1).expect("it is kept (H13)");
    host.remove(3).expect("it is kept (H13)");
    wait_until("both leave", || host.status().removals == 0);
    assert_eq!((host.groups(), append(&host, 2, 7)), (vec![2], 3));
    drop(host);
    assert_eq!(record(&sites)[..2], [8, 1]);
}

/// Group 1 of three hosts splits onto the id 2, which belongs to another child on host 3. That host pauses its member.
fn collide_on_host_3(sites: &Sites) -> Vec<Host<Lists>> {
    let hosts = sites.bootstrap(1..=1, |it| it);
    let other = hosts[2].create(5, [3]).expect("it is bootstrapped");
    append(&hosts[2], 5, 9);
    other.propose(split(2)).wait().expect("it splits");
    append(&hosts[2], 1, 5);
    let parent = hosts[0].group(1).expect("it runs");
    wait_until("it splits", || {
        let _ = parent.propose_by(split(2), std::time::Instant::now() + WAIT_TIMEOUT / 12).wait();
        parent.read_index().wait().is_ok() && hosts[0].group(2).is_ok()
    });
    wait_for("host 3 pauses", || hosts[2].group(1).ok()?.end());
    hosts
}

#[test]
fn a_paused_member_keeps_its_data_although_it_is_removed_and_all_others_are_gone() {
    let sites = Sites::new(3);
    let host = collide_on_host_3(&sites).remove(2);
    for other in 1..=2 {
        host.remove_host(other);
    }
    for _ in 0..2 {
        host.remove(1).expect("it exists");
    }
    outlast_removals(&sites, &host);
    assert!(!sites.lists(3).has_destroyed(1), "(H14)");
    let child = host.rename_child(1).expect("it is paused");
    wait_until("it splits", || host.group(child).is_ok());
}

#[test]
fn a_renamed_child_that_has_lost_is_removed_although_the_winner_cannot_invite_its_host() {
    let sites = Sites::new(3);
    let hosts = collide_on_host_3(&sites);
    let loser = wait_for("it is renamed", || hosts[2].rename_child(1).ok());
    wait_until("the loser is removed (H14)", || sites.lists(3).has_destroyed(loser));
    append(&hosts[0], 2, 6);
    assert_eq!((sites.lists(1).commands(2)[0], append(&hosts[2], 2, 6)), (5, 2));
}

#[test]
fn new_group_ids_differ_although_the_program_seeds_fastrand() {
    let sites = Sites::new(1);
    let ids = [(); 2].map(|()| {
        fastrand::seed(1);
        sites.start(1).new_group_id()
    });
    assert!(ids[0] != ids[1] && ids.iter().all(|id| id >> 63 == 1), "{ids:?}");
}

/// Host 1 has split the child 2 off group 1. The state machines of the other two hang before that entry.
fn split_on_one_of_three(sites: &Sites) -> Vec<Host<Lists>> {
    let hosts = sites.bootstrap(1..=1, |it| it);
    for host in hosts.iter() {
        _ = append(host, 1, 5);
    }
    for host in 2..=3 {
        sites.lists(host).set(1, Quirk::HangsInApply, true);
    }
    append(&hosts[0], 1, 6);
    let parent = hosts[0].group(1).expect("it runs");
    wait_until("it splits", || {
        let _ = parent.propose(split(2)).wait();
        parent.read_index().wait().is_ok() && hosts[0].group(2).is_ok()
    });
    hosts
}

fn assert_child_outlives_host_1(sites: &Sites, mut hosts: Vec<Host<Lists>>) {
    drop(hosts.remove(0));
    for host in 2..=3 {
        sites.lists(host).set(1, Quirk::HangsInApply, false);
    }
    for host in &hosts {
        wait_until("the others split too (H13)", || host.group(2).is_ok());
        append(host, 2, 7);
        assert!(sites.lists(host.id()).commands(2).contains(&6));
    }
}

#[test]
fn a_child_waits_for_its_parent_although_the_state_machines_accept_all() {
    let sites = Sites::new(3);
    let hosts = split_on_one_of_three(&sites);
    for host in &hosts[1..] {
        wait_until("it is invited", || host.status().deferrals > 0 || host.group(2).is_ok());
        assert_eq!(host.groups(), [1], "the child has begun empty (H13)");
    }
    assert_child_outlives_host_1(&sites, hosts);
}

#[test]
fn a_parent_that_is_removed_on_all_hosts_at_once_splits_first() {
    let sites = Sites::new(3);
    let hosts = split_on_one_of_three(&sites);
    for host in &hosts {
        host.remove(1).expect("it exists");
        assert_matches!(host.group(1), Err(Error::Removed { group: 1 }));
    }
    // Group 9 serves as a timer: its removal takes as long as an unblocked removal of the parent would.
    for host in &hosts {
        host.create(9, [host.id()]).and_then(|_| host.remove(9)).expect("it is new");
    }
    wait_until("a later removal is complete", || {
        (1..=3).all(|it| sites.lists(it).has_destroyed(9))
    });
    assert_child_outlives_host_1(&sites, hosts);
}

#[test]
fn a_first_snapshot_that_is_not_restored_stays_reserved_across_restarts() {
    let sites = Sites::new(2);
    let (first, second, lists) = (sites.start(1), sites.start(2), sites.lists(2));
    first.create(7, [1]).expect("it is bootstrapped");
    lists.set(7, Quirk::FailsToRestore, true);
    let moving = first.move_member(7, 1, 2, WAIT_TIMEOUT);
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
