//! The state machine is asked for an output only on the member where the proposer waits.

use std::sync::Arc;

use crate::support::{TestCluster, config};

#[test]
fn only_where_the_proposer_waits_is_there_an_output() {
    let mut cluster = TestCluster::new(3, config());
    let [leader, follower, third] = cluster.ids()[..] else { panic!("three members") };
    cluster.elect(leader);
    let unheard =
        |cluster: &TestCluster, id: u64| cluster.nodes[&id].journal.unheard.lock().clone();
    for (id, line) in [(leader, "by the leader"), (follower, "by a follower")] {
        cluster.handle(id).propose(line).wait().expect("a majority is there");
    }
    cluster.settle(2);
    assert_eq!(unheard(&cluster, leader), ["by a follower"]);
    assert_eq!(unheard(&cluster, follower), ["by the leader"]);
    assert_eq!(unheard(&cluster, third), ["by the leader", "by a follower"]);

    // A proposer that gave up: the entry is applied all the same.
    let gate = Arc::clone(&cluster.nodes[&leader].journal.gate);
    let held = gate.lock();
    let waits = cluster.handle(leader).propose("wait");
    drop(cluster.handle(leader).propose("given up"));
    drop(held);
    waits.wait().expect("a majority is there");
    cluster.settle(4);
    assert_eq!(unheard(&cluster, leader), ["by a follower", "given up"]);

    // Entries that are applied again after a restart have no outputs.
    cluster.crash(third);
    cluster.restart(third);
    cluster.settle(4);
    assert_eq!(unheard(&cluster, third).len(), 4);
}
