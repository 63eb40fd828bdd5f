//! Work that the node puts off: routine reports (O35), and snapshots during a replay.

use std::time::Duration;

use oarlock_raftnode::SnapshotStore;

use crate::support::{Machine, PATIENCE, TestCluster, config, wait_for};

/// Three members whose first tick comes after the test. Returns the cluster and its leader.
fn without_ticks() -> (TestCluster, u64) {
    let cluster = TestCluster::new(3, config().heartbeat_interval(Duration::from_secs(60)));
    let leader = cluster.ids()[0];
    cluster.elect(leader);
    cluster.handle(leader).propose("first").wait().expect("committed");
    cluster.settle(1);
    (cluster, leader)
}

/// A node thread that sleeps through a report wakes after a second. So several tries must be far below that. The time
/// for which a busy machine holds up the three threads on the way does not count.
fn assert_prompt(what: &str, mut wait: impl FnMut() -> Duration) {
    let is_prompt = |_: &usize| {
        let machine = Machine::watch();
        wait() < Duration::from_millis(15) + 3 * machine.latest()
    };
    assert_eq!((0..30).filter(is_prompt).take(10).count(), 10, "{what} waits for a timer");
}

fn timed<T>(work: impl FnOnce() -> T) -> Duration {
    let begun = std::time::Instant::now();
    work();
    begun.elapsed()
}

#[test]
#[expect(deprecated, reason = "tests released methods")]
fn the_end_of_a_slow_apply_reaches_reads_and_vitals_at_once() {
    let (cluster, leader) = without_ticks();
    let (node, gate) = (cluster.handle(leader), &cluster.nodes[&leader].journal.gate);
    let hold_up_an_entry = || {
        let (gate, index) = (gate.lock(), node.vitals().commit + 1);
        drop(node.propose("wait"));
        wait_for("the commit", || (node.vitals().commit >= index).then_some(()));
        (gate, index)
    };
    // A message that is still under way would wake the node thread, and hide a report that does not.
    let fall_asleep = || std::thread::sleep(Duration::from_millis(200));
    assert_prompt("a read", || {
        let ((gate, _), read) = (hold_up_an_entry(), node.read_index());
        fall_asleep();
        drop(gate);
        timed(|| read.wait().expect("confirmed"))
    });
    assert_prompt("the applied index", || {
        let (gate, index) = hold_up_an_entry();
        fall_asleep();
        drop(gate);
        let took = timed(|| node.wait_applied(index, PATIENCE));
        assert!(node.status().applied >= index);
        took
    });
    assert_prompt("a future of the applied index", || {
        let (gate, index) = hold_up_an_entry();
        let applied = node.until_applied(index, PATIENCE);
        fall_asleep();
        drop(gate);
        timed(|| applied.wait().expect("applied"))
    });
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
