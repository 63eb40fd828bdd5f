//! Nodes with all their threads, over a network and disks in memory.

use std::sync::Arc;
use std::time::{Duration, Instant};

use assert_matches::assert_matches;
use oarlock_raftnode::bootstrap::{Boot, Unwelcome, boot};
use oarlock_raftnode::error::{ChangeMembersError, NodeError, TransferError};
use oarlock_raftnode::membership::{Change, ChangeError, Cluster};
use oarlock_raftnode::status::{Observer, PeerStatus, Role};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Identity, MemNetwork, QUERY_MEMBERS};
use oarlock_raftnode::{Bytes, NodeBuilder, NodeEnd, ProposeError, ReadError};

use crate::support::{
    self, HOUR, Journal, TestCluster, WAIT_TIMEOUT, config, config_without_elections, member,
    returns, wait_for,
};
use crate::virtual_time::{VirtualCluster, answer};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 77;

#[test]
fn three_nodes_replicate_and_answer() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let applied = cluster.handle(leader).propose("a").wait().expect("a leader takes it");
    assert_eq!(applied.output, 1);
    let follower = cluster.follower();
    let forwarded = cluster.handle(follower).propose("b").wait().expect("forwarded and applied");
    assert_eq!(forwarded.output, 2);
    assert!(forwarded.index > applied.index);
    assert_eq!(cluster.settle(2), ["a", "b"]);
    for id in cluster.ids() {
        assert_eq!(cluster.handle(id).leader(), leader);
        let status = cluster.handle(id).status();
        assert_eq!(status.voters, cluster.ids());
        assert_eq!(status.peers.len(), if id == leader { 3 } else { 0 });
    }
}

#[test]
fn many_proposals_from_everywhere_are_applied_once_and_in_the_same_order() {
    let cluster = TestCluster::new(3, config());
    cluster.leader();
    let pending: Vec<_> = (0..300)
        .map(|n| {
            let id = cluster.ids()[n % 3];
            cluster.handle(id).propose(format!("line {n}"))
        })
        .collect();
    for pending in pending {
        pending.wait().expect("applied");
    }
    let mut lines = cluster.settle(300);
    lines.sort();
    lines.dedup();
    assert_eq!(lines.len(), 300, "each once");
}

#[test]
fn what_was_acknowledged_survives_the_leader_s_power_loss() {
    let mut cluster = TestCluster::new(3, config());
    let first = cluster.leader();
    for n in 0..20 {
        cluster.handle(first).propose(format!("{n}")).wait().expect("applied");
    }
    cluster.crash(first);
    let second = cluster.leader();
    assert_ne!(first, second);
    cluster.handle(second).propose("after").wait().expect("two of three go on");
    cluster.restart(first);
    let lines = cluster.settle(21);
    assert_eq!(lines[20], "after");
}

#[test]
fn all_at_once_lose_power_and_nothing_acknowledged_is_lost() {
    let mut cluster = TestCluster::new(3, config());
    for round in 0..3 {
        let leader = cluster.leader();
        for n in 0..10 {
            cluster.handle(leader).propose(format!("{round}.{n}")).wait().expect("applied");
        }
        for id in cluster.ids() {
            cluster.crash(id);
        }
        for id in cluster.ids() {
            cluster.restart(id);
        }
    }
    let lines = cluster.settle(30);
    let expected: Vec<String> =
        (0..3).flat_map(|round| (0..10).map(move |n| format!("{round}.{n}"))).collect();
    assert_eq!(lines, expected);
}

#[test]
fn a_read_shows_what_was_acknowledged_before_it_on_every_member() {
    let cluster = TestCluster::new(3, config());
    cluster.leader();
    for n in 0..20 {
        let writer = cluster.ids()[n % 3];
        let reader = cluster.ids()[(n + 1) % 3];
        let written = cluster.handle(writer).propose(format!("{n}")).wait().expect("applied");
        let index = cluster.handle(reader).read_index().wait().expect("confirmed");
        assert!(index >= written.index);
        assert_eq!(cluster.nodes[&reader].lines().len(), n + 1, "stale read on {reader:x}");
    }
}

#[test]
fn without_a_majority_requests_end_at_their_deadline() {
    let mut cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    for id in cluster.ids().into_iter().filter(|id| *id != leader) {
        cluster.stop(id);
    }
    wait_for("the leader to step down", || {
        (cluster.handle(leader).vitals().role != Role::Leader).then_some(())
    });
    let deadline = Instant::now() + Duration::from_millis(200);
    let propose = cluster.handle(leader).propose_by("lost", deadline);
    let read = cluster.handle(leader).read_index_by(deadline);
    assert_eq!(propose.wait_timeout(WAIT_TIMEOUT).expect("it ends"), Err(ProposeError::NoLeader));
    assert_matches!(read.wait(), Err(ReadError::NoLeader | ReadError::TimedOut));
}

#[test]
fn writes_go_on_within_three_election_timeouts_of_the_leaders_death() {
    let cluster = VirtualCluster::new(&config());
    let [leader, survivor, _] = &cluster.members;
    leader.is_cut_off.set(true);
    cluster.advance(3 * config().election_timeout());
    let write = survivor.node.propose("after");
    cluster.run();
    answer(write).expect("two of three");
}

#[test]
fn an_isolated_leader_cannot_say_what_became_of_a_proposal() {
    let cluster = VirtualCluster::new(&config());
    let leader = &cluster.members[0];
    leader.is_cut_off.set(true);
    let timeout = Duration::from_millis(200);
    let proposed = leader.node.propose_by("x", cluster.now() + timeout);
    cluster.advance(timeout);
    let error = answer(proposed).expect_err("no majority");
    assert!(!error.is_definite(), "it was appended: {error}");
}

#[test]
fn a_lone_member_starts_answers_and_keeps_what_it_answered() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    for n in 0..10 {
        cluster.handle(id).propose(format!("{n}")).wait().expect("applied");
    }
    cluster.crash(id);
    cluster.restart(id);
    assert_eq!(cluster.leader(), id);
    assert_eq!(cluster.settle(10).len(), 10);
    cluster.handle(id).read_index().wait().expect("confirmed");
}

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

#[test]
fn leadership_is_handed_over() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    let follower = cluster.follower();
    cluster.handle(leader).propose("a").wait().expect("applied");
    cluster.handle(leader).transfer_leader(follower).wait().expect("handed over");
    wait_for("the new leader", || (cluster.leader() == follower).then_some(()));
    let refused = cluster.handle(leader).transfer_leader(leader).wait();
    assert!(matches!(refused, Err(TransferError::NotLeader { .. })), "{refused:?}");
    let unknown = cluster.handle(follower).transfer_leader(999).wait();
    assert_eq!(unknown, Err(TransferError::NotVoter { to: 999 }));
}

#[test]
fn a_graceful_stop_hands_leadership_over_first() {
    let mut cluster = TestCluster::new(3, config_without_elections());
    let leader = cluster.ids()[0];
    cluster.elect(leader);
    cluster.handle(leader).propose("a").wait().expect("applied");
    let node = cluster.nodes.get_mut(&leader).expect("a member");
    let handle = node.handle.take().expect("it runs");
    returns("the stop", move || handle.shutdown_gracefully(HOUR));
    cluster.leader();
}

/// The first successor no longer answers. After an election timeout the leader chooses another.
#[test]
fn a_graceful_stop_hands_over_to_another_if_the_first_does_not_answer() {
    let mut cluster = TestCluster::new(5, config());
    let leader = cluster.ids()[0];
    cluster.elect(leader);
    cluster.handle(leader).propose("a").wait().expect("applied");
    cluster.settle(1);

    // The leader prefers the lowest id only among equal logs, so no entry or acknowledgement may be under way.
    wait_for("all members to publish, and to acknowledge that", || {
        let report = cluster.network.query(leader, QUERY_MEMBERS, Bytes::new())?;
        let report = Cluster::decode(&report).expect("a cluster");
        let status = cluster.handle(leader).status();
        let is_done = |peer: &PeerStatus| {
            report.directory_id(peer.id).is_some() && peer.matched == status.last_index
        };
        status.peers.iter().all(is_done).then_some(())
    });
    let first = cluster.ids()[1];

    cluster.handle(first).pause();
    let (max_wait, began) = (2 * WAIT_TIMEOUT, Instant::now());
    let node = cluster.nodes.get_mut(&leader).expect("a member");
    node.handle.take().expect("it runs").shutdown_gracefully(max_wait);
    assert!(began.elapsed() < WAIT_TIMEOUT, "it waited in vain: {:?}", began.elapsed());
    assert_ne!(cluster.leader(), first);
}

#[test]
fn a_second_stop_returns_at_once() {
    let cluster = TestCluster::new(1, config());
    let handle = cluster.handle(cluster.leader()).clone();
    assert_matches!(handle.shutdown(), NodeEnd::Stopped);
    let (again, ended) = (handle.clone(), std::sync::mpsc::channel());
    std::thread::spawn(move || ended.0.send(again.shutdown()));
    let end = ended.1.recv_timeout(WAIT_TIMEOUT).expect("the second stop hangs");
    assert_matches!(end, NodeEnd::Stopped);
    assert_matches!(handle.until_end().wait(), Ok(NodeEnd::Stopped));
    assert_eq!(handle.propose("late").wait(), Err(ProposeError::Stopped));
    assert_eq!(handle.read_index().wait(), Err(ReadError::Stopped));
}

#[test]
fn a_failed_sync_ends_the_node_with_a_typed_error() {
    for count in [1, 3] {
        let cluster = TestCluster::new(count, config());
        let leader = cluster.leader();
        cluster.handle(leader).propose("fine").wait().expect("applied");
        cluster.nodes[&leader].store.fail_next_sync();
        let lost = cluster.handle(leader).propose("lost").wait_timeout(WAIT_TIMEOUT);
        let lost = lost.expect("it resolves");
        // With three members the others may commit the entry, and the failing member may still learn that.
        assert!(count == 3 || lost.is_err(), "acknowledged without a sync");
        let end = cluster.handle(leader).until_end().wait().expect("it ends");
        assert!(matches!(end.error(), Some(NodeError::Log(_))), "{end:?}");
    }
}

#[test]
fn a_state_machine_that_fails_or_panics_ends_the_node_only() {
    let cluster = TestCluster::new(1, config());
    let error = cluster.handle(cluster.leader()).propose("break").wait().expect_err("it broke");
    assert!(!error.is_definite());
    let end = cluster.handle(cluster.ids()[0]).until_end().wait().expect("it ends");
    assert!(matches!(end.error(), Some(NodeError::Apply { .. })), "{end:?}");

    let cluster = TestCluster::new(1, config());
    cluster.handle(cluster.leader()).propose("panic").wait().expect_err("it panicked");
    let end = cluster.handle(cluster.ids()[0]).until_end().wait().expect("it ends");
    assert!(
        matches!(end.error(), Some(NodeError::Panicked { thread: "oarlock-apply", .. })),
        "{end:?}"
    );
}

/// O14, O29: user code that panics while a node ends, here the observer, leaves no caller waiting.
#[test]
fn a_panic_while_a_node_ends_is_an_end_too() {
    struct Panics;
    impl Observer for Panics {
        fn ended(&self, _: &NodeEnd) {
            panic!("asked to panic");
        }
    }

    let cluster = TestCluster::new(1, config());
    let member = cluster.cluster.members().next().expect("one").clone();
    let mut store = MemStore::new();
    let how = Boot::New { id: member.id, cluster: cluster.cluster.clone() };
    let snapshots = Arc::new(MemSnapshots::new());
    let recovered = boot(&mut store, &*snapshots, &how).expect("it boots");
    let transport = Arc::new(MemNetwork::new(1).endpoint(Identity::new(member.id, 1)));
    let node = NodeBuilder::new(config(), recovered, Box::new(store), snapshots)
        .observer(Arc::new(Panics))
        .start(Journal::default(), |_| Ok(transport))
        .expect("it starts");

    let waiting = node.read_index();
    let end = node.shutdown();
    assert_matches!(end.error(), Some(NodeError::Panicked { thread: "oarlock-node", .. }));
    assert!(waiting.wait_timeout(WAIT_TIMEOUT).is_ok(), "nobody waits for ever");
}

#[test]
fn a_member_that_was_away_catches_up_by_snapshot_and_so_does_a_new_one() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let (away, _) = cluster.leave_behind(100);
    cluster.restart(away);
    cluster.settle(100);
    wait_for("the snapshot to be counted", || {
        (cluster.handle(away).stats().snapshots_installed > 0).then_some(())
    });
    cluster.handle(away).propose("it takes part again").wait().expect("applied");

    let joiner = member(JOINER);
    let leader = cluster.leader();
    cluster
        .handle(leader)
        .change_members(Change::AddLearner(joiner.clone()))
        .wait()
        .expect("added");
    cluster.join(&joiner);
    cluster.settle(101);
    // The counter rises only when the restore has returned. The lines are visible earlier.
    wait_for("the snapshot to be counted", || {
        (cluster.handle(JOINER).stats().snapshots_installed > 0).then_some(())
    });
    cluster.crash(JOINER);
    cluster.restart(JOINER);
    cluster.settle(101);
}

#[test]
fn a_snapshot_that_is_lost_is_reported_and_sent_again() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let (away, _) = cluster.leave_behind(60);
    cluster.nodes[&away].snapshots.fail_next_commit();
    cluster.restart(away);
    cluster.settle(60);
    wait_for("the failure to be counted", || {
        let failed = |node: &support::Node| node.handle().stats().snapshots_send_failed;
        (cluster.nodes.values().map(failed).sum::<u64>() > 0).then_some(())
    });
}

#[test]
fn a_wiped_disk_under_the_old_id_takes_no_part_and_says_so() {
    let mut cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    for n in 0..10 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
    }
    cluster.settle(10);
    let wiped = cluster.follower();

    // The other members recognise this one by its published directory id, under any leader.
    cluster.handle(wiped).publish("m", Vec::new()).wait().expect("published");
    cluster.handle(leader).propose("last").wait().expect("applied");
    cluster.settle(11);
    cluster.stop(wiped);
    let (founders, id) = (cluster.cluster.clone(), wiped);
    let new = oarlock_raftnode::bootstrap::Boot::New { id, cluster: founders };
    let (store, snapshots) = Default::default();
    cluster.boot(wiped, store, snapshots, &new);
    let end = wait_for("the wiped member to end", || cluster.handle(wiped).end());
    let lost = NodeError::Unwelcome(Unwelcome::AlreadyBootstrapped { id });
    assert_eq!(end.error().map(ToString::to_string), Some(lost.to_string()));

    let status = cluster.handle(wiped).status();
    assert!(status.applied <= 3, "it was fed with {} entries", status.applied);
    assert_eq!(cluster.nodes[&wiped].lines().len(), 0);

    cluster.handle(leader).propose("the others go on").wait().expect("applied");
    let status = cluster.handle(leader).status();
    let well = status.links.iter().find(|link| link.id != wiped).expect("the third");
    assert!(well.connected_ms.is_some() && well.refused.is_none(), "{well:?}");
    assert!(well.max_frame > 0, "it has said what it reads");
}

#[test]
fn paused_is_cut_off_and_resumed_is_back() {
    let cluster = TestCluster::new(3, config());
    let leader = cluster.leader();
    cluster.handle(leader).pause();
    let other = wait_for("another leader", || {
        cluster
            .nodes
            .values()
            .find(|node| node.id != leader && node.handle().vitals().role == Role::Leader)
    });
    other.handle().propose("meanwhile").wait().expect("two of three");
    cluster.handle(leader).resume();
    cluster.settle(1);
}

#[test]
fn with_an_inert_ticker_time_passes_only_by_request() {
    let cluster = TestCluster::new(1, config().heartbeat_interval(Duration::ZERO));
    let id = cluster.ids()[0];
    assert_eq!(cluster.handle(id).until_leader(Duration::from_millis(100)).wait().ok(), None);
    wait_for("the founding entries to be applied", || {
        (cluster.handle(id).vitals().applied > 0).then_some(())
    });
    cluster.handle(id).advance_ticks(1);
    assert_eq!(cluster.handle(id).until_leader(WAIT_TIMEOUT).wait(), Ok(id));
    cluster.handle(id).propose("a").wait().expect("applied");
}

#[test]
fn a_state_machine_that_hangs_does_not_hold_up_a_stop() {
    let mut cluster = TestCluster::new(1, config().stop_timeout(Duration::from_millis(100)));
    let id = cluster.leader();
    let node = cluster.handle(id);
    node.publish("m", Vec::new()).wait().expect("no entry of the node's own follows");
    let journal = cluster.nodes[&id].journal.clone();
    let (_gate, before) = (journal.gate.lock(), node.status().commit);
    let stuck = node.propose("wait");
    wait_for("it to be committed", || (node.vitals().commit > before).then_some(()));
    cluster.stop_hanging(id);
    assert!(!stuck.wait().expect_err("it was committed, and nobody knows").is_definite());
}

#[test]
fn what_is_too_much_is_refused_at_once() {
    let config = config().max_waiting_proposals(2).max_request_bytes(10);
    let cluster = VirtualCluster::new(&config);
    let node = &cluster.members[1].node;
    let too_large = answer(node.propose("12345678901"));
    assert_eq!(too_large, Err(ProposeError::TooLarge { bytes: 11, max: 10 }));
    cluster.members[1].is_cut_off.set(true);
    cluster.advance(3 * config.election_timeout());
    assert_eq!(node.leader(), 0);

    let timeout = Duration::from_millis(300);
    let mut pending = Vec::new();
    for _ in 0..20 {
        pending.push(node.propose_by("x", cluster.now() + timeout));
        cluster.run();
    }
    assert!(pending[4..].iter().all(oarlock_raftnode::Pending::is_ready), "a refusal waits");

    cluster.advance(timeout);
    let results: Vec<_> = pending.into_iter().map(answer).collect();
    let busy = |result: &&Result<_, ProposeError>| matches!(result, Err(ProposeError::Busy(_)));
    assert!(results.iter().filter(busy).count() >= 16, "{results:?}");
    assert!(results.iter().all(|result| result.as_ref().is_err_and(ProposeError::is_definite)));
}

#[test]
fn dropping_the_last_handle_stops_the_node() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let node = cluster.nodes.get_mut(&id).expect("a member");
    drop(node.handle.take());
    cluster.restart(id);
    cluster.leader();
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

/// There are no more writes, so only the follower's need can cause another attempt.
#[test]
fn a_snapshot_that_could_not_be_written_is_tried_again_on_an_idle_cluster() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let leader = cluster.leader();
    for n in 0..60 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
    }
    wait_for("a snapshot", || (cluster.handle(leader).status().first_index > 20).then_some(()));
    let joiner = member(JOINER);
    cluster.nodes[&leader].snapshots.fail_next_commit();
    let added = cluster.handle(leader).change_members(Change::AddLearner(joiner.clone())).wait();
    added.expect("added");
    cluster.join(&joiner);
    cluster.settle(60);
    assert_eq!(cluster.handle(leader).stats().snapshots_failed, 1);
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
    cluster.handle(leader).enter_joint(promoted).wait().expect("it is in force");
    let status = cluster.handle(leader).status();
    assert!(status.voters_outgoing.contains(&new.id), "until the proposer leaves it: {status:?}");
    cluster.join(&member(0x88));
    cluster.handle(leader).propose("joint").wait().expect("both majorities are there");
    cluster.handle(leader).leave_joint().wait().expect("it can be left");
    let status = cluster.handle(leader).status();
    assert!(status.voters_outgoing.is_empty() && status.voters.contains(&0x88), "{status:?}");
    assert_matches!(cluster.handle(new.id).until_end().wait().expect("it ends"), NodeEnd::Removed);
    cluster.stop(new.id);
    assert_eq!(cluster.settle(2), ["before", "joint"]);
}

/// O19, also without check-quorum, which would end the leadership by itself.
#[test]
fn a_leader_that_was_removed_while_away_learns_it() {
    for check_quorum in [true, false] {
        let cluster = TestCluster::new(3, config().check_quorum(check_quorum));
        let leader = cluster.leader();
        cluster.handle(leader).pause();
        let second = wait_for("another leader", || {
            let leads = |id: &u64| cluster.handle(*id).vitals().role == Role::Leader;
            cluster.ids().into_iter().filter(|id| *id != leader).find(leads)
        });
        let removed = cluster.handle(second).change_members(Change::Remove(leader)).wait();
        removed.expect("two of three");
        cluster.handle(leader).resume();
        let end = wait_for("the end", || cluster.handle(leader).end());
        assert!(matches!(end, NodeEnd::Removed), "check_quorum {check_quorum}: {end:?}");
    }
}

#[test]
fn a_node_that_has_ended_says_how_it_was_then() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let handle = cluster.handle(id).clone();
    let before = handle.status();
    let applied = handle.propose("later").wait().expect("applied").index;
    handle
        .until_applied(applied, support::WAIT_TIMEOUT)
        .wait()
        .expect("it is reported after the answer");

    cluster.stop(id);
    let after = handle.status();
    assert!(before.last_index < applied, "{before:?}");
    assert_eq!((after.last_index, after.applied, after.durable), (applied, applied, applied));
    assert_eq!((after.role, after.leader), (Role::Follower, 0), "it leads nobody any more");
}

/// Callers pass `Duration::MAX` to wait without a bound.
#[test]
fn an_endless_timeout_is_no_panic() {
    let endless = Duration::MAX;
    let mut cluster = TestCluster::new(1, config().request_timeout(endless).stop_timeout(endless));
    let id = cluster.leader();
    let handle = cluster.handle(id).clone();
    assert_eq!(handle.until_leader(endless).wait(), Ok(id));
    let index = handle.propose("one").wait_timeout(endless).expect("in time").expect("it leads");
    handle.until_applied(index.index, endless).wait().expect("it is applied");
    handle.read_index().wait().expect("it leads");
    assert_matches!(handle.shutdown_gracefully(endless), NodeEnd::Stopped);
    cluster.stop(id);
}
