//! Every queue is bounded, and every call that waits ends. There is one test for each line of the table of limits in
//! `docs/guide/node.md` that no other test covers.

use std::time::{Duration, Instant};

use oarlock_raftnode::error::{Busy, ChangeMembersError, TransferError, Unknown};
use oarlock_raftnode::membership::Change;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::WriteMode;
use oarlock_raftnode::{Config, NodeEnd, NodeHandle, ProposeError, ReadError};

use crate::support::{
    TestCluster, WAIT_TIMEOUT, config, config_without_elections, member, returns, wait_for,
};
use crate::virtual_time::{VirtualCluster, answer};

/// The id of a member that is added to the running cluster.
const JOINER: u64 = 9;

fn busy(reason: Busy) -> ProposeError {
    ProposeError::Busy(reason)
}

/// Proposes until a proposal is refused with `error`.
fn propose_until(cluster: &TestCluster, at: u64, error: &ProposeError) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let mut waiting = Vec::new();
    wait_for(&format!("{error}"), || {
        waiting.push(cluster.handle(at).propose_by("x".repeat(600), deadline));
        std::thread::sleep(Duration::from_millis(5)); // keeps the batches small
        waiting.extract_if(.., |one| one.is_ready()).find_map(|one| {
            let refused = one.wait().err()?;
            assert!(refused.is_definite(), "{refused}");
            (refused == *error).then_some(())
        })
    });
}

/// A leader whose state machine lags refuses proposals, and tells the followers that forward them.
#[test]
fn a_leader_with_too_much_to_apply_is_busy() {
    let mut cluster = TestCluster::new(3, config_without_elections().max_apply_backlog(2_000));
    let leader = cluster.ids()[0];
    cluster.elect(leader);
    let follower = cluster.follower();
    let journal = cluster.nodes[&leader].journal.clone();
    let gate = journal.gate.lock();
    let _hangs = cluster.handle(leader).propose("wait");
    propose_until(&cluster, leader, &busy(Busy::ApplyLag));
    let backlog = cluster.handle(leader).status().apply_backlog;
    assert!(backlog > 2_000 && backlog < 4 << 20, "{backlog}");
    propose_until(&cluster, follower, &busy(Busy::Leader));
    drop(gate);
    wait_for("it to go on", || cluster.handle(leader).propose("y").wait().ok());
    cluster.stop(follower);
}

#[test]
fn a_leader_with_too_much_to_sync_is_busy() {
    // The long election timeout keeps the leader from handing over before the limit is reached.
    let config = config().max_unsynced_bytes(5_000).election_ticks(500);
    let mut cluster = TestCluster::new(1, config.write_mode(WriteMode::Pipelined));
    let leader = cluster.leader();
    let (trace, _) = cluster.spy_on(leader, false);
    // Until the history id is committed, proposals wait instead of being written (M11).
    cluster.handle(leader).propose("first").wait().expect("applied");

    trace.shut(true);
    propose_until(&cluster, leader, &busy(Busy::Unsynced));
    trace.shut(false);
    wait_for("it to go on", || cluster.handle(leader).propose("y").wait().ok());
}

/// The follower drops appends first, and finally all messages that would only wait for the disk.
#[test]
fn a_follower_with_too_much_to_sync_lets_messages_go() {
    let mut cluster = TestCluster::new(3, config().max_unsynced_bytes(5_000));
    let follower = cluster.follower();
    let (trace, _) = cluster.spy_on(follower, false);
    wait_for("it to follow", || {
        (![0, follower].contains(&cluster.handle(follower).leader())).then_some(())
    });

    // A follower that is still being probed would get no further entries once its disk hangs.
    wait_for("the leader to replicate to it", || {
        let leader = cluster.handle(cluster.leader());
        leader.publish("leader", Vec::new()).wait().ok()?;
        let peer = leader.status().peers.into_iter().find(|peer| peer.id == follower)?;
        (peer.state == oarlock_raftnode::status::PeerState::Replicate).then_some(())
    });

    trace.shut(true);
    // On a busy machine leaders may change, so each write goes to the present one.
    let mut written = 0;
    wait_for("messages to be let go", || {
        let write = cluster.handle(cluster.leader()).propose("x".repeat(600));
        written += usize::from(write.wait().is_ok());
        (cluster.handle(follower).stats().messages_shed > 0).then_some(())
    });
    wait_for("it to hear nobody", || (cluster.handle(follower).status().leader == 0).then_some(()));

    trace.shut(false);
    wait_for("the same lines everywhere", || {
        let lines = cluster.nodes[&follower].lines();
        let same = cluster.nodes.values().all(|node| node.lines() == lines);
        (lines.len() >= written && same).then_some(())
    });
}

/// Without a majority, every request ends by its deadline, with an error that says whether its outcome is known.
#[test]
fn requests_end_by_their_deadlines_without_a_majority() {
    let timeout = Duration::from_millis(400);
    let config = config().request_timeout(timeout).check_quorum(false);
    let cluster = VirtualCluster::new(&config);
    let (handle, other) = (&cluster.members[0].node, cluster.members[1].node.id());
    cluster.members[0].is_cut_off.set(true);
    let unknown = ProposeError::OutcomeUnknown(Unknown::Deadline);
    let (propose, change) =
        (handle.propose("a"), handle.change_members(Change::AddLearner(member(JOINER))));
    let publish = handle.publish("m", Vec::new());
    let update = handle.update_member(other, vec!["http://moved:1".into()]);
    let (read, lease) = (handle.read_index(), handle.read_lease());
    cluster.advance(timeout);
    assert_eq!(answer(propose).err(), Some(unknown.clone()));

    for pending in [change, publish, update] {
        let error = answer(pending).expect_err("no majority");
        assert!(matches!(&error, ChangeMembersError::Propose(e) if *e == unknown), "{error}");
    }
    assert_eq!(answer(read), Err(ReadError::TimedOut));
    assert_eq!(answer(lease), Err(ReadError::TimedOut));

    // Handing over has a bound of its own: two election timeouts.
    let transfer = handle.transfer_leader(other);
    cluster.advance(2 * config.election_timeout());
    assert_eq!(answer(transfer), Err(TransferError::TimedOut));
    assert_eq!(handle.vitals().role, Role::Leader);
}

/// The node thread itself hangs in a sync. Every call returns while it still hangs.
#[test]
fn a_node_thread_that_hangs_holds_up_no_call() {
    let config: Config = config()
        .write_mode(WriteMode::Auto)
        .election_ticks(5)
        .request_timeout(Duration::from_millis(200))
        .stop_timeout(Duration::from_millis(200));
    let mut cluster = TestCluster::new(1, config);
    let id = cluster.leader();
    // The writer's thread would sync the entry of a level upgrade.
    wait_for("the level upgrade", || cluster.handle(id).cluster().history());
    let (trace, _) = cluster.spy_on(id, false);
    cluster.leader();

    trace.shut(true);
    let handle = cluster.handle(id).clone();
    let stuck = handle.propose("stuck");

    let ends = |what: &str, as_expected: fn(&NodeHandle<usize>) -> bool| {
        let handle = handle.clone();
        assert!(returns(what, move || as_expected(&handle)), "{what}");
    };
    fn change() -> Change {
        Change::AddLearner(member(JOINER))
    }

    ends("propose", |handle| handle.propose("a").wait().is_err());
    ends("change_members", |handle| handle.change_members(change()).wait().is_err());
    ends("joint", |handle| handle.change_members_jointly(vec![change()]).wait().is_err());
    ends("publish", |handle| handle.publish("m", Vec::new()).wait().is_err());
    ends("read_index", |handle| handle.read_index().wait().is_err());
    ends("read_lease", |handle| handle.read_lease().wait().is_err());
    ends("transfer_leader", |handle| handle.transfer_leader(7).wait().is_err());
    ends("status", |handle| handle.status().id == handle.id());
    ends("until_applied", |handle| {
        handle.until_applied(99, Duration::from_millis(50)).wait().is_err()
    });
    ends("until_voter", |handle| handle.until_voter(99, Duration::from_millis(50)).wait().is_err());
    handle.campaign(); // these wait for nothing
    handle.advance_ticks(1);

    ends("shutdown", |handle| matches!(handle.shutdown(), NodeEnd::Stopped));
    assert!(!stuck.wait().expect_err("nobody knows").is_definite());
    trace.shut(false);
}

/// The leader's inbox drops proposals beyond its limit. A follower forwards no more than fit, so it gets every answer
/// in time.
#[test]
fn many_proposals_at_once_on_a_follower_are_all_answered() {
    let cluster = TestCluster::new(3, config().request_timeout(WAIT_TIMEOUT));
    cluster.elect(cluster.ids()[0]);
    let follower = cluster.follower();
    cluster.handle(follower).propose("first").wait().expect("applied");
    // Several rounds, because an idle leader may keep up even with too many proposals.
    for _ in 0..4 {
        let many: Vec<_> =
            (0..16_000).map(|n| cluster.handle(follower).propose(n.to_string())).collect();
        let unknown: Vec<_> = many.into_iter().filter_map(|pending| pending.wait().err()).collect();
        assert_eq!(unknown, [], "of all that a node lets wait");
    }
}
