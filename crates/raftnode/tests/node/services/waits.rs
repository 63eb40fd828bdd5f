//! Waits as futures, work on request, and settings that change while a node runs (O42).

use std::assert_matches;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use oarlock_raftnode::error::{Busy, ConfigError, WaitError};
use oarlock_raftnode::membership::Change;
use oarlock_raftnode::{NodeEnd, ProposeError};

use crate::support::{
    TestCluster, WAIT_TIMEOUT, config, config_without_elections, member, wait_for,
};

/// The id of a member that joins.
const JOINER: u64 = 9;

const SHORT: Duration = Duration::from_millis(50);

/// An executor that polls only when it is woken.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    struct Wakes(Sender<()>);
    impl Wake for Wakes {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(()); // the future may be done
        }
    }
    let (sender, wakes) = channel();
    let (waker, mut future) = (Waker::from(Arc::new(Wakes(sender))), std::pin::pin!(future));
    loop {
        if let Poll::Ready(value) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return value;
        }
        wakes.recv_timeout(WAIT_TIMEOUT).expect("a wake");
    }
}

#[test]
fn futures_resolve_at_their_goal_their_deadline_or_the_end() {
    let cluster = TestCluster::new(1, config());
    let node = cluster.handle(cluster.ids()[0]);

    block_on(async {
        assert_eq!(node.until_leader(WAIT_TIMEOUT).await, Ok(node.id()));
        let next = node.request_status().await.expect("a status").last_index + 1;
        let (never, soon, end) = (
            node.until_applied(u64::MAX, Duration::MAX),
            node.until_applied(next, WAIT_TIMEOUT),
            node.until_end(),
        );

        node.propose("next").await.expect("applied");
        assert!(soon.await.expect("applied") >= next);
        assert_eq!(node.until_applied(u64::MAX, SHORT).await, Err(WaitError::TimedOut));
        assert!(!end.is_ready());

        assert_matches!(node.request_shutdown(WAIT_TIMEOUT).await, Ok(NodeEnd::Stopped));
        assert_matches!(end.await, Ok(_));
        assert_matches!(node.until_end().await, Ok(_));
        assert_eq!(never.await, Err(WaitError::Stopped));
        assert_eq!(node.request_status().await, Err(WaitError::Stopped));
    });
}

#[test]
fn waits_are_limited_and_a_dropped_one_frees_its_place() {
    let cluster = TestCluster::new(1, config().max_waiting_proposals(1));
    let node = cluster.handle(cluster.leader());
    let endless = node.until_applied(u64::MAX, Duration::MAX);
    wait_for("the inbox to be empty", || node.request_status().wait().ok());
    assert_eq!(node.until_leader(WAIT_TIMEOUT).wait(), Err(WaitError::Busy(Busy::Requests)));
    drop(endless);
    wait_for("a free place", || node.until_leader(WAIT_TIMEOUT).wait().ok());
}

#[test]
fn a_snapshot_and_a_compaction_are_made_on_request() {
    let cluster = TestCluster::new(1, config());
    let host = &cluster.nodes[&cluster.leader()];
    let node = host.handle();
    let [first, second] = ["a", "b"].map(|line| node.propose(line).wait().expect("applied").index);
    host.snapshots.fail_next_commit();
    assert_eq!(node.snapshot_now(WAIT_TIMEOUT).wait(), Err(WaitError::SnapshotFailed));
    assert!(node.snapshot_now(WAIT_TIMEOUT).wait().expect("taken") >= second);
    assert_eq!(node.status().first_index, 1);
    assert_eq!(node.compact_log(first, WAIT_TIMEOUT).wait(), Ok(first));
    assert_eq!((node.status().first_index, node.stats().snapshots_taken), (first + 1, 1));
    assert_matches!(
        node.compact_log(u64::MAX, WAIT_TIMEOUT).wait(),
        Err(WaitError::NotCommitted { .. })
    );
}

#[test]
fn a_learner_that_was_awaited_can_be_promoted() {
    let mut cluster = TestCluster::new(1, config());
    let leader = cluster.handle(cluster.leader()).clone();
    for line in 0..30 {
        leader.propose(format!("{line}")).wait().expect("applied");
    }
    leader.change_members(Change::AddLearner(member(JOINER))).wait().expect("added");
    assert_eq!(leader.until_caught_up(JOINER, SHORT).wait(), Err(WaitError::TimedOut));

    let caught_up = leader.until_caught_up(JOINER, WAIT_TIMEOUT);
    cluster.join(&member(JOINER));
    caught_up.wait().expect("caught up");
    assert_matches!(
        cluster.handle(JOINER).until_caught_up(JOINER, WAIT_TIMEOUT).wait(),
        Err(WaitError::NotLeader { .. })
    );

    leader.change_members(Change::Promote(JOINER)).wait().expect("promoted");
    leader.change_members(Change::Remove(JOINER)).wait().expect("removed");
    assert_eq!(
        leader.until_voter(JOINER, WAIT_TIMEOUT).wait(),
        Err(WaitError::Removed { id: JOINER })
    );
}

#[test]
fn a_learner_that_was_awaited_is_promoted_although_the_log_has_grown() {
    let mut cluster = TestCluster::new(1, config_without_elections());
    let leader = cluster.handle(cluster.leader()).clone();
    leader.change_members(Change::AddLearner(member(JOINER))).wait().expect("added");
    cluster.join(&member(JOINER));
    leader.until_caught_up(JOINER, WAIT_TIMEOUT).wait().expect("caught up");
    cluster.handle(JOINER).pause(); // the next entries stay in flight
    for line in ["a", "b", "c"] {
        leader.propose(line).wait().expect("applied");
    }
    leader.change_members(Change::Promote(JOINER)).wait().expect("promoted");
}

#[test]
fn a_learner_that_was_awaited_and_is_lost_is_not_promoted() {
    let mut cluster = TestCluster::new(1, config());
    let leader = cluster.handle(cluster.leader()).clone();
    leader.change_members(Change::AddLearner(member(JOINER))).wait().expect("added");
    cluster.join(&member(JOINER));
    leader.until_caught_up(JOINER, WAIT_TIMEOUT).wait().expect("caught up");
    cluster.stop(JOINER);
    for line in ["a", "b", "c"] {
        leader.propose(line).wait().expect("applied");
    }
    leader.advance_ticks(200);
    let refused = leader.change_members(Change::Promote(JOINER)).wait().expect_err("it is behind");
    assert!(refused.to_string().contains("has not caught up"), "{refused}");
}

#[test]
fn snapshot_settings_and_limits_change_while_timeouts_do_not() {
    let cluster = TestCluster::new(1, config().max_request_bytes(100));
    let node = cluster.handle(cluster.leader());
    let [.., last] = ["a", "b", "c"].map(|line| node.propose(line).wait().expect("applied").index);
    let shorter = node.reconfigure(node.config().election_ticks(5));
    assert_eq!(
        shorter,
        Err(ConfigError::Fixed { setting: "election_ticks" }),
        "a timeout has changed"
    );
    assert_matches!(
        node.reconfigure(node.config().max_request_bytes(101)),
        Err(ConfigError::AboveStart { .. })
    );
    assert_eq!(node.reconfigure(node.config().snapshot_count(0)), Err(ConfigError::SnapshotCount));

    node.reconfigure(
        node.config().snapshot_count(2).snapshot_catchup_entries(0).max_request_bytes(3),
    )
    .expect("allowed");
    wait_for("compaction", || (node.status().first_index > last).then_some(()));
    assert_eq!(node.propose("four").wait(), Err(ProposeError::TooLarge { bytes: 4, max: 3 }));
}

#[test]
fn a_proposal_that_is_never_appended_names_its_deadline_and_no_limit() {
    let host = super::database::Service::in_memory(config()).bootstrap();
    host.write(1);

    // The deadline may also be noticed while the proposal is in the inbox, and then its outcome is unknown.
    let refusal = wait_for("a definite refusal", || {
        let late = host.node().propose_by("late", std::time::Instant::now());
        late.wait().err().filter(ProposeError::is_definite)
    });
    assert_eq!(refusal, ProposeError::Busy(Busy::Deadline));
}
