//! Changes of the members, on running nodes.

use std::assert_matches;

use oarlock_raftnode::NodeEnd;
use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::membership::record::ConfChangeTransition;
use oarlock_raftnode::membership::{Change, ChangeEntry, ChangeError};

use crate::support::{TestCluster, config, member, wait_for};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 77;

#[test]
fn members_are_added_promoted_and_removed() {
    let mut cluster = TestCluster::new(1, config());
    let first = cluster.leader();
    for n in 0..5 {
        cluster.handle(first).propose(format!("{n}")).wait().expect("applied");
    }
    let learner = member(JOINER);
    let members = cluster.handle(first).change_members(Change::AddLearner(learner.clone())).wait();
    assert_eq!(members.expect("added").learners().count(), 1);
    cluster.join(&learner);
    cluster.settle(5);
    cluster.promote(first, JOINER);
    cluster.handle(JOINER).propose("from the new one").wait().expect("it forwards");
    cluster.settle(6);

    let twice = cluster.handle(JOINER).change_members(Change::AddVoter(learner)).wait();
    assert!(
        matches!(twice, Err(ChangeMembersError::Refused(ChangeError::Exists { id: JOINER }))),
        "{twice:?}"
    );

    cluster.handle(first).change_members(Change::Remove(JOINER)).wait().expect("removed");
    assert_matches!(cluster.handle(JOINER).until_end().wait().expect("it ends"), NodeEnd::Removed);
    cluster.nodes.remove(&JOINER);
    cluster.handle(first).propose("alone again").wait().expect("a majority of one");
}

#[test]
fn a_leader_removes_itself_and_the_others_go_on() {
    let mut cluster = TestCluster::new(3, config());
    let first = cluster.leader();
    cluster.handle(first).propose("before").wait().expect("applied");
    cluster.handle(first).change_members(Change::Remove(first)).wait().expect("removed");
    assert_matches!(cluster.handle(first).until_end().wait().expect("it ends"), NodeEnd::Removed);
    cluster.nodes.remove(&first);
    let second = cluster.leader();
    cluster.handle(second).propose("after").wait().expect("two of two");
    assert_eq!(cluster.settle(2), ["before", "after"]);
}

#[test]
fn changes_one_after_the_other_from_a_follower_are_never_refused_as_pending() {
    let cluster = TestCluster::new(3, config());
    cluster.leader();
    let follower = cluster.follower();
    for id in 100..110 {
        let handle = cluster.handle(follower);
        handle.change_members(Change::AddLearner(member(id))).wait().expect("added");
        handle.change_members(Change::Remove(id)).wait().expect("removed");
    }
}

#[test]
fn attributes_reach_every_member() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let follower = cluster.follower();
    let url = "http://127.0.0.1:2379".to_string();
    cluster.handle(follower).publish("renamed", vec![url.clone()]).wait().expect("published");
    wait_for("the leader to know the name", || {
        let members = cluster.handle(leader).cluster();
        let member = members.member(follower).expect("a member").clone();
        (member.name == "renamed" && member.client_urls == [url.clone()]).then_some(())
    });
}

/// A member that was removed may later be the only one left. Its log holds its own removal, and the rescue's entries
/// after that must still be applied (etcd #13848).
#[test]
fn a_removed_survivor_can_be_rescued_and_goes_on_alone() {
    use oarlock_raftnode::bootstrap::{Boot, Standalone};
    use oarlock_raftnode::membership::UncommittedTail;

    let mut cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let survivor = cluster.follower();
    cluster.handle(leader).propose("before").wait().expect("applied");
    cluster.settle(1); // otherwise a peer may report the removal before the survivor has this line

    cluster.handle(leader).change_members(Change::Remove(survivor)).wait().expect("removed");
    assert_matches!(
        cluster.handle(survivor).until_end().wait().expect("it ends"),
        NodeEnd::Removed
    );

    for id in cluster.ids() {
        cluster.stop(id);
    }
    let (store, snapshots) =
        (cluster.nodes[&survivor].store.crash(), cluster.nodes[&survivor].snapshots.clone());
    cluster.nodes.clear();
    let rescue = Standalone::new(UncommittedTail::Keep);
    cluster.boot(survivor, store, snapshots, &Boot::Standalone(rescue));

    for _ in 0..2 {
        assert_eq!(cluster.leader(), survivor);
        cluster.handle(survivor).propose("after").wait().expect("applied");
        let members: Vec<u64> =
            cluster.handle(survivor).cluster().members().map(|member| member.id).collect();
        assert_eq!(members, [survivor]);
        cluster.crash(survivor);
        cluster.restart(survivor); // the rescued log still boots
    }

    // A joiner reads in the log that the survivor was removed, and only later that it was added again.
    let joiner = member(0x77);
    cluster.leader();
    let rescued = cluster.handle(survivor).cluster();
    cluster.cluster = oarlock_raftnode::membership::Cluster::clone(&rescued);
    cluster.crash(survivor);
    cluster.restart(survivor); // under the new cluster's id
    cluster.leader();

    cluster
        .handle(survivor)
        .change_members(Change::AddVoter(joiner.clone()))
        .wait()
        .expect("added");
    cluster.join(&joiner);

    let lines = cluster.settle(3);
    assert_eq!(lines, ["before", "after", "after"]);
    cluster.handle(joiner.id).propose("joined").wait().expect("applied");
    assert!(cluster.handle(survivor).end().is_none());
}

/// The ids of a removed member's proposals are no longer needed. Snapshots only record that its window is closed.
#[test]
fn the_window_of_a_removed_member_is_closed() {
    use oarlock_raftnode::membership::ProposalId;
    use oarlock_raftnode::storage::{SnapshotHead, SnapshotStore};
    use oarlock_raftnode::wire::Verdict;
    let cluster = TestCluster::new(3, config().snapshot_count(5));
    let (leader, removed) = (cluster.leader(), cluster.follower());

    cluster.handle(removed).propose("its own").wait().expect("applied");
    cluster.handle(leader).change_members(Change::Remove(removed)).wait().expect("removed");
    for n in 0..20 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
    }
    let change = cluster.handle(leader).vitals().applied - 20;
    let head = wait_for("a snapshot after the change", || {
        let id = cluster.nodes[&leader].snapshots.ids().pop().filter(|id| id.index > change)?;
        let mut source = cluster.nodes[&leader].snapshots.open(id).ok()?;
        SnapshotHead::read_from(&mut source.content).ok()
    });

    let late = |origin| ProposalId { origin, incarnation: 1, sequence: 5000 };
    let mut window = head.window;
    assert_eq!(window.accept(late(removed)), Verdict::Stale);
    assert_eq!(window.accept(late(leader)), Verdict::First);
}

/// Joint changes through the handle. The joint configuration is left automatically, or on the proposer's request.
#[test]
fn members_are_replaced_jointly() {
    let mut cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    cluster.handle(leader).propose("before").wait().expect("applied");
    let (old, new) = (cluster.follower(), member(0x77));
    let changes = vec![Change::AddVoter(new.clone()), Change::Remove(old)];
    let change = cluster.handle(leader).change_members_jointly(changes);
    cluster.join(&new);
    let members = change.wait().expect("accepted");
    assert!(members.member(new.id).is_some(), "{members:?}");
    assert!(members.is_removed(old), "{members:?}");
    let status = cluster.handle(leader).status();
    assert!(status.voters_outgoing.is_empty() && status.voters.contains(&new.id), "{status:?}");
    assert_matches!(cluster.handle(old).until_end().wait().expect("it ends"), NodeEnd::Removed);
    cluster.stop(old);
    cluster.settle(1);

    let leader = cluster.leader();
    let promoted = vec![Change::AddVoter(member(0x88)), Change::Remove(new.id)];
    let enter = ChangeEntry::joint(promoted, ConfChangeTransition::Explicit);
    cluster.handle(leader).request_change(enter).wait().expect("it is in force");
    let status = cluster.handle(leader).status();
    assert!(status.voters_outgoing.contains(&new.id), "until the proposer leaves it: {status:?}");
    cluster.join(&member(0x88));
    cluster.handle(leader).propose("joint").wait().expect("both majorities are there");
    let leave = ChangeEntry::leave_joint();
    cluster.handle(leader).request_change(leave).wait().expect("it can be left");
    let status = cluster.handle(leader).status();
    assert!(status.voters_outgoing.is_empty() && status.voters.contains(&0x88), "{status:?}");
    assert_matches!(cluster.handle(new.id).until_end().wait().expect("it ends"), NodeEnd::Removed);
    cluster.stop(new.id);
    assert_eq!(cluster.settle(2), ["before", "joint"]);
}
