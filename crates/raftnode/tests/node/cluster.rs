//! Nodes with all their threads, over a network and disks in memory.

use std::assert_matches;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::Unwelcome;
use oarlock_raftnode::error::{NodeError, TransferError};
use oarlock_raftnode::membership::Change;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::{NodeEnd, ProposeError, ReadError};

use crate::support::{self, TestCluster, WAIT_TIMEOUT, config, member, wait_for};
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
    wait_for("the bootstrap entries to be applied", || {
        (cluster.handle(id).vitals().applied > 0).then_some(())
    });
    cluster.handle(id).advance_ticks(1);
    assert_eq!(cluster.handle(id).until_leader(WAIT_TIMEOUT).wait(), Ok(id));
    cluster.handle(id).propose("a").wait().expect("applied");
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
