//! How a running node ends: on request, by a failure, or with its last handle.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::status::{Observer, PeerStatus, Role};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Identity, MemNetwork, QUERY_MEMBERS};
use oarlock_raftnode::{Bytes, NodeBuilder, NodeEnd, ProposeError, ReadError};

use crate::support::{
    self, HOUR, Journal, TestCluster, WAIT_TIMEOUT, config, config_without_elections, returns,
    wait_for,
};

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
fn dropping_the_last_handle_stops_the_node() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let node = cluster.nodes.get_mut(&id).expect("a member");
    drop(node.handle.take());
    cluster.restart(id);
    cluster.leader();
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
