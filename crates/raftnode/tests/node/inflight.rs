//! The appends that a node gives to a stalled network are bounded in bytes.

use std::time::Duration;

use oarlock_raftnode::status::PeerState;

use crate::support::{TestCluster, config_without_elections, wait_for};

/// Real nodes, and a network that delivers only heartbeats to one follower. The bytes that it queues for that follower
/// stay within the budget, however much is written.
#[test]
fn a_network_that_takes_nothing_holds_no_more_than_the_budget() {
    let (budget, message, entry) = (1 << 18, 1 << 16, 1 << 14);
    let config = config_without_elections().max_size_per_msg(message).max_inflight_bytes(budget);
    let mut cluster = TestCluster::new(3, config);
    let leader = cluster.ids()[0];
    let (_, spy) = cluster.spy_on(leader, false);
    cluster.elect(leader);
    let slow = cluster.follower();
    cluster.handle(leader).propose("first").wait().expect("applied");
    cluster.settle(1);

    spy.block(slow);
    for n in 0..200 {
        let line = format!("{n:0entry$}");
        cluster.handle(leader).propose(line).wait().expect("two of three");
        let (_, held) = spy.blocked();
        assert!(held <= budget + message, "after {n}: {held} bytes");
    }

    let (messages, _) = spy.blocked();
    std::thread::sleep(Duration::from_millis(400)); // 20 heartbeats that are answered
    let (later, held) = spy.blocked();
    assert!(later <= messages + 1, "it goes on asking: {messages} messages, and then {later}");
    assert!((budget - 1024..=budget + message).contains(&held), "{held} bytes");

    let status = cluster.handle(leader).status();
    let peer = status.peers.iter().find(|peer| peer.id == slow).expect("a follower");
    assert!(peer.inflight_bytes >= held && peer.inflight > 0, "{peer:?}, {held} bytes");
    assert_eq!((status.stats.inflight_pauses, peer.state), (1, PeerState::Replicate));

    spy.unblock();
    cluster.settle(201);
    wait_for("its answers", || {
        let status = cluster.handle(leader).status();
        status.peers.iter().all(|peer| peer.inflight_bytes == 0).then_some(())
    });
}
