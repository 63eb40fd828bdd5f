//! A member that restores more slowly than the log moves on (O39).

use std::sync::Arc;

use oarlock_raftnode::Config;

use crate::database::{Disk, Service};
use crate::support::{PATIENCE, config, wait_for};

/// How many snapshots a member needs whose restore lasts for 30 compactions of its leader.
fn restores_needed(config: Config) -> usize {
    let mut service = Service::in_memory(config.snapshot_count(10).snapshot_catchup_entries(0));
    let founder = service.found();
    founder.node().compact_log(founder.write(20), PATIENCE).wait().expect("compacted");
    service.config = service.config.max_apply_backlog(1); // so the member takes no entries while it restores
    let disk = Arc::<Disk>::default();
    let restore = disk.restores.lock.lock();
    let joiner = service.join(&founder, &disk);
    disk.restores.wait_for_call();
    wait_for("the end of the transfer", || {
        (founder.node().stats().snapshots_sent > 0).then_some(())
    });
    let first = founder.write(10);
    wait_for("the member to fill up", || (joiner.node().status().apply_backlog > 0).then_some(()));
    founder.write(290);
    founder.node().snapshot_now(PATIENCE).wait().expect("taken");
    let voters = founder.node().cluster().voters().count();
    joiner.node().reconfigure(joiner.node().config().max_apply_backlog(1 << 20)).expect("allowed");
    drop(restore);
    assert_eq!(voters, 1, "promoted while it restores");
    joiner.wait_for_count(320);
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
