//! A member that restores more slowly than the log moves on (O39).

use std::sync::Arc;

use oarlock_raftnode::Config;

use crate::services::database::{Disk, Service};
use crate::support::{TestCluster, WAIT_TIMEOUT, config, wait_for};

const SNAPSHOT_COUNT: usize = 10;

const WRITES_BEFORE_JOIN: usize = 2 * SNAPSHOT_COUNT;

const WRITES_DURING_RESTORE: usize = 30 * SNAPSHOT_COUNT;

/// How many snapshots a member needs whose restore lasts for 30 compactions of its leader.
fn restores_needed(config: Config) -> usize {
    let mut service = Service::in_memory(
        config.snapshot_count(SNAPSHOT_COUNT as u64).snapshot_catchup_entries(0),
    );
    let founder = service.bootstrap();
    founder
        .node()
        .compact_log(founder.write(WRITES_BEFORE_JOIN), WAIT_TIMEOUT)
        .wait()
        .expect("compacted");

    service.config = service.config.max_apply_backlog(1); // so the member takes no entries while it restores
    let disk = Arc::<Disk>::default();
    let restore = disk.restores.lock.lock();
    let joiner = service.join(&founder, &disk);
    disk.restores.wait_for_call();
    wait_for("the end of the transfer", || {
        (founder.node().stats().snapshots_sent > 0).then_some(())
    });

    let first = founder.write(SNAPSHOT_COUNT);
    wait_for("the member to fill up", || (joiner.node().status().apply_backlog > 0).then_some(()));
    founder.write(WRITES_DURING_RESTORE - SNAPSHOT_COUNT);
    founder.node().snapshot_now(WAIT_TIMEOUT).wait().expect("taken");
    let voters = founder.node().cluster().voters().count();
    joiner.node().reconfigure(joiner.node().config().max_apply_backlog(1 << 20)).expect("allowed");
    drop(restore);

    assert_eq!(voters, 1, "promoted while it restores");
    joiner.wait_for_count((WRITES_BEFORE_JOIN + WRITES_DURING_RESTORE) as u64);
    wait_for("the kept log to be freed", || {
        (founder.node().status().first_index > first + 200).then_some(())
    });
    disk.restores.calls()
}

#[test]
fn a_slow_restore_needs_one_snapshot() {
    assert_eq!(restores_needed(config()), 1, "snapshot after snapshot");
}

#[test]
fn the_log_is_kept_for_a_restore_only_within_its_budget() {
    assert!(
        restores_needed(config().restore_log_bytes(100)) > 1,
        "the log was kept beyond its budget"
    );
}

#[test]
fn the_bandwidth_for_snapshots_changes_while_one_is_sent() {
    let service = Service::in_memory(config());
    let founder = service.bootstrap();
    founder.node().compact_log(founder.write(3), WAIT_TIMEOUT).wait().expect("compacted");
    assert!(founder.node().set_snapshot_bandwidth(std::num::NonZeroU64::new(1)));
    let joiner = service.join(&founder, &Arc::default());
    std::thread::sleep(std::time::Duration::from_millis(500));
    assert_eq!(joiner.disk.restores.calls(), 0);
    founder.node().set_snapshot_bandwidth(None);
    joiner.wait_for_count(3);
}

#[test]
fn a_slow_snapshot_of_a_former_leader_gives_way_to_the_new_one() {
    const LINES: usize = 50;
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(0));
    cluster.handle(cluster.leader()).propose("x".repeat(1 << 20)).wait().expect("applied");
    let (away, former) = cluster.leave_behind(LINES - 1);
    let next = cluster.follower();
    cluster.settle(LINES);
    cluster.handle(next).compact_log(LINES as u64, WAIT_TIMEOUT).wait().expect("compacted");
    cluster.handle(former).set_snapshot_bandwidth(std::num::NonZeroU64::new(16 << 10)); // a minute
    cluster.restart(away);
    wait_for("the transfer", || {
        cluster.handle(former).status().peers.iter().any(|peer| peer.snapshot > 0).then_some(())
    });
    cluster.lead(next);
    cluster.settle(LINES);
}
