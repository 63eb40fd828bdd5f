//! Events for subscribers (O41), and a transport without handshakes.

use std::sync::Arc;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::raft::eraftpb::{Message, MessageType};
use oarlock_raftnode::status::{NodeEvent, Subscription};
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{Handler, MemNetwork};
use oarlock_raftnode::{NodeBuilder, NodeHandle, wire};

use crate::services::waits::block_on;
use crate::support::{Journal, TestCluster, WAIT_TIMEOUT, config, founders};

#[track_caller]
fn skip_to(events: &mut Subscription, wanted: &NodeEvent) {
    while events.wait(WAIT_TIMEOUT).expect("an event") != *wanted {}
}

#[test]
fn every_subscriber_hears_of_leadership_peers_members_and_snapshots() {
    let mut cluster = TestCluster::new(3, config());
    let [first, second, third] = cluster.ids()[..] else { panic!("three members") };
    let mut early = cluster.handle(first).subscribe();
    cluster.elect(first);
    let term = cluster.handle(first).confirm_leadership().wait().expect("it leads");
    let mut late = cluster.handle(first).subscribe();
    skip_to(&mut late, &NodeEvent::LeadershipGained { term });
    skip_to(&mut cluster.handle(first).subscribe(), &NodeEvent::PeerSeen { id: third });
    cluster.stop(third);
    skip_to(&mut late, &NodeEvent::PeerLost { id: third });
    let members = cluster.handle(first).publish("renamed", Vec::new()).wait().expect("published");
    skip_to(&mut late, &NodeEvent::MembersChanged(members));
    let index = cluster.handle(first).snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
    skip_to(&mut late, &NodeEvent::SnapshotTaken { index });
    cluster.lead(second);
    skip_to(&mut late, &NodeEvent::LeadershipLost { term });
    cluster.lead(first);
    cluster.handle(first).confirm_leadership().wait().expect("it leads");
    cluster.stop(first);

    let gains = std::iter::from_fn(|| block_on(early.recv())).filter_map(|event| match event {
        NodeEvent::LeadershipGained { .. } => Some(true),
        NodeEvent::LeadershipLost { .. } => Some(false),
        _ => None,
    });
    let gains: Vec<bool> = gains.collect();
    assert!(gains.len() >= 4 && gains.chunks(2).all(|pair| pair == [true, false]), "{gains:?}");
}

#[test]
fn a_subscriber_hears_of_an_installed_snapshot() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let (away, leader) = cluster.leave_behind(100);
    cluster.network.isolate(away);
    cluster.restart(away);
    let mut events = cluster.handle(away).subscribe();
    let first_index = cluster.handle(leader).status().first_index;
    cluster.network.heal();
    let installed =
        std::iter::from_fn(|| events.wait(WAIT_TIMEOUT).ok()).find_map(|event| match event {
            NodeEvent::SnapshotInstalled { index } => Some(index),
            _ => None,
        });
    assert!(installed.expect("the event") + 1 >= first_index);
}

#[test]
fn leadership_is_gained_only_when_earlier_entries_are_applied() {
    let cluster = TestCluster::new(2, config());
    let [first, second] = cluster.ids()[..] else { panic!("two members") };
    cluster.elect(first);
    cluster.handle(second).read_index().wait().expect("the bootstrap entries are applied");
    let gate = cluster.nodes[&second].journal.gate.lock();
    cluster.handle(first).propose("wait").wait().expect("applied");
    cluster.lead(second);
    let term = cluster.handle(second).status().term;
    let mut events = cluster.handle(second).subscribe();
    let gained = NodeEvent::LeadershipGained { term };
    assert!(
        std::iter::from_fn(|| events.try_recv()).all(|event| event != gained),
        "gained with an old state"
    );
    drop(gate);
    skip_to(&mut events, &gained);
}

/// Starts the first of so many founders. Returns its node, and the handler that its transport got.
fn start(count: u64) -> (NodeHandle<usize>, Arc<dyn Handler>) {
    let (mut log, snapshots) = (MemStore::new(), Arc::new(MemSnapshots::new()));
    let recovered = boot(&mut log, &snapshots, &Boot::New { id: 1, cluster: founders(count) })
        .expect("it boots");
    let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));
    let mut given = None;
    let builder = NodeBuilder::new(config(), recovered, Box::new(log), snapshots);
    let node = builder.start(Journal::default(), |handler| {
        given = Some(handler);
        Ok(transport)
    });
    (node.expect("it starts"), given.expect("connected"))
}

#[test]
fn a_transport_without_handshakes_is_refused_at_its_first_message() {
    let (node, handler) = start(2);
    assert!(!node.status().handshake_skipped);
    let mut heartbeat = Message { from: 2, to: 1, term: 5, ..Message::default() };
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    let envelope = wire::encode(&heartbeat).expect("encoded");
    handler.receive(2, envelope.lane, envelope.head, envelope.payloads).expect_err("M1");
    let status = node.request_status().wait().expect("a status");
    assert!(status.handshake_skipped && status.term < 5, "{status:?}");

    let cluster = TestCluster::new(2, config());
    cluster.elect(cluster.ids()[0]);
    assert!(cluster.nodes.values().all(|node| !node.handle().status().handshake_skipped));
}
