//! Work that the node puts off: routine reports (O35), and snapshots during a replay.

use std::time::Duration;

use oarlock_raftnode::storage::SnapshotStore;

use crate::support::{HOUR, TestCluster, config, wait_for};
use crate::virtual_time::{VirtualCluster, answer};

/// Three members whose first tick comes after the test. Returns the cluster and its leader.
fn without_ticks() -> (TestCluster, u64) {
    let cluster = TestCluster::new(3, config().heartbeat_interval(Duration::from_mins(1)));
    let leader = cluster.ids()[0];
    cluster.elect(leader);
    cluster.handle(leader).propose("first").wait().expect("committed");
    cluster.settle(1);
    (cluster, leader)
}

/// The clock stands still, so a node that sleeps through the report of the apply loop is never woken.
#[test]
fn the_end_of_a_slow_apply_reaches_reads_and_vitals_at_once() {
    let cluster = VirtualCluster::new(&config());
    let leader = &cluster.members[0];
    let hold_up_an_entry = || {
        leader.apply_hangs.set(true);
        drop(leader.node.propose("slow"));
        cluster.run();
        leader.node.vitals().commit
    };
    let finish_the_apply = || {
        leader.apply_hangs.set(false);
        cluster.run();
    };

    let index = hold_up_an_entry();
    let read = leader.node.read_index();
    cluster.run();
    assert!(!read.is_ready());
    finish_the_apply();
    assert!(read.is_ready(), "a read waits for a timer");
    assert_eq!(answer(read), Ok(index));

    let index = hold_up_an_entry();
    let applied = leader.node.until_applied(index, HOUR);
    cluster.run();
    assert!(!applied.is_ready());
    finish_the_apply();
    assert_eq!(answer(applied), Ok(index));

    let index = hold_up_an_entry();
    finish_the_apply();
    let status = leader.node.request_status();
    cluster.run();
    assert_eq!(answer(status).expect("it runs").applied, index);
}

#[test]
fn writes_through_every_member_need_no_heartbeat() {
    let (cluster, _) = without_ticks();
    for (count, id) in (2..50).zip(cluster.ids().into_iter().cycle()) {
        drop(cluster.handle(id).propose("line"));
        cluster.settle(count);
    }
}

#[test]
fn a_replay_ends_before_its_length_causes_a_snapshot() {
    let mut cluster = TestCluster::new(1, config().max_apply_bytes(1));
    let id = cluster.leader();
    let propose = |_| cluster.handle(id).propose("line").wait().expect("committed").index;
    let last = (0..100).map(propose).max().expect("some");
    cluster.stop(id);
    cluster.config = cluster.config.clone().snapshot_count(70);
    cluster.restart(id);
    let newest = || cluster.nodes[&id].snapshots.newest(&|_| true).expect("memory");
    assert!(wait_for("a snapshot", newest).index >= last - 1, "a snapshot within the replay");
}
