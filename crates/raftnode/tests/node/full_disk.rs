//! A node whose disk is nearly full refuses commands, and goes on when there is room (O50).
#![cfg(feature = "wal")]

use std::sync::Arc;

use oarlock_raftnode::ProposeError;
use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::error::Busy;
use oarlock_raftnode::storage::{MemSnapshots, MemStore, WalOptions};
use oarlock_raftnode::wal::testing::SimDisk;

use crate::support::{TestCluster, config, wait_for};

#[test]
fn a_node_on_a_full_disk_refuses_by_name_reads_and_goes_on_after_its_compaction() {
    fill_and_recover(1);
}

/// The disk then becomes full while the last entries of a segment are not applied.
#[test]
fn a_node_that_pipelined_writes_have_filled_goes_on_too() {
    fill_and_recover(6);
}

fn fill_and_recover(in_flight: usize) {
    let mut cluster = TestCluster::new(1, config().max_request_bytes(4 << 10));
    let (id, disk) = (cluster.leader(), SimDisk::new());
    cluster.stop(id);
    let options = WalOptions::new("/data").vfs(Arc::new(disk.clone())).segment_size(64 << 10);
    let log = options.maintainer(false).create().expect("a new disk takes a log");
    let (wal, how) = (log.wal().clone(), Boot::New { id, cluster: cluster.cluster.clone() });
    cluster.boot_with(id, MemStore::new(), Box::new(log), MemSnapshots::new(), &how);
    wal.prepare().expect("it has room");
    disk.set_capacity(Some(disk.used()));
    let node = cluster.handle(id);
    let write = || {
        let _ = wal.prepare(); // as the maintainer does
        let pending: Vec<_> = (0..in_flight).map(|_| node.propose("x".repeat(2000))).collect();
        pending.into_iter().try_for_each(|it| it.wait().map(drop))
    };
    let error = (0..200).find_map(|_| write().err());
    assert_eq!(error, Some(ProposeError::Busy(Busy::DiskFull)), "(O50)");
    node.read_index().wait().expect("it runs");
    wait_for("the compaction to make room (O50)", || write().ok());
}
