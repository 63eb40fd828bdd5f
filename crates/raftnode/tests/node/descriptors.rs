//! A node outlasts a lack of file descriptors (O50).
#![cfg(feature = "wal")]

use std::fs::File;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{env, io, iter, thread};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::Busy;
use oarlock_raftnode::storage::{LogError, MemSnapshots, SnapshotFiles, SnapshotStore, WalOptions};
use oarlock_raftnode::wal::testing::{Fault, Op, SimDisk};
use oarlock_raftnode::wal::{Wal, snapshot};
use oarlock_raftnode::{NodeBuilder, NodeHandle, ProposeError};

use crate::support::read_through::ReadThrough;
use crate::support::{Journal, TestCluster, WAIT_TIMEOUT, config, lines, wait_for};

const CHILD: &str = "OARLOCK_TEST_CHILD";
const ENFILE: i32 = 23;

/// Runs the current test again in a process with few descriptors, because all threads share them.
fn in_child(test: fn()) {
    if env::var_os(CHILD).is_some() {
        return test();
    }
    let mut child = Command::new("sh");
    child.args(["-c", "ulimit -n 128 && exec \"$0\" \"$@\""]);
    child.arg(env::current_exe().expect("this test"));
    child.args(["--exact", thread::current().name().expect("the test's name")]);
    let output = child.env(CHILD, "1").output().expect("starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "O50: {output:?}");
}

/// Takes all descriptors but `free`.
fn leave_free(free: usize) -> Vec<File> {
    let mut taken = Vec::from_iter(iter::from_fn(|| File::open("/dev/null").ok()));
    taken.truncate(taken.len() - free);
    taken
}

/// The only member of a cluster, on a log of small segments. The test prepares those in place of the maintainer.
fn start(
    options: WalOptions,
    snapshots: Option<Arc<dyn SnapshotStore>>,
) -> (NodeHandle<usize>, Wal) {
    let mut cluster = TestCluster::new(1, config().max_request_bytes(4 << 10));
    let id = cluster.leader();
    cluster.stop(id);
    let mut log = options.segment_size(64 << 10).maintainer(false).create().expect("creates");
    let (wal, snapshots) = (log.wal().clone(), snapshots.unwrap_or_else(|| log.snapshots()));
    let how = Boot::New { id, cluster: cluster.cluster.clone() };
    let recovered = boot(&mut log, &*snapshots, &how).expect("boots");
    let identity = recovered.identity();
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, Box::new(log), snapshots);
    (cluster.start(identity, builder, &Journal::default()), wal)
}

fn write(node: &NodeHandle<usize>, wal: &Wal) -> Result<usize, ProposeError> {
    let _ = wal.prepare();
    Ok(node.propose("x".repeat(4000)).wait()?.output)
}

#[test]
fn a_node_without_descriptors_refuses_writes_and_goes_on() {
    in_child(|| {
        for free in 0..=2 {
            let dir = tempfile::tempdir().expect("tempdir");
            let (node, wal) = start(WalOptions::new(&dir), None);
            let first = write(&node, &wal).expect("writes");
            let taken = leave_free(free);
            let refused = (0..1000).find_map(|done| Some((done, write(&node, &wal).err()?)));
            let (done, error) = refused.expect("the log is full");
            assert_eq!(error, ProposeError::Busy(Busy::DiskFull), "{free} free");
            node.read_index().wait().expect("it runs");
            drop(taken);
            assert_eq!(wait_for("a write", || write(&node, &wal).ok()), first + done + 1);
            wait_for("a snapshot", || node.snapshot_now(WAIT_TIMEOUT).wait().ok());
        }
    });
}

#[test]
fn a_node_without_descriptors_releases_its_log() {
    in_child(|| {
        for free in 0..=2 {
            let dir = tempfile::tempdir().expect("tempdir");
            let (node, wal) = start(WalOptions::new(&dir), Some(Arc::new(MemSnapshots::new())));
            for _ in 0..50 {
                write(&node, &wal).expect("writes");
            }
            let taken = leave_free(free);
            node.compact_log(wal.last_index(), WAIT_TIMEOUT).wait().expect("compacts");
            wait_for("the release", || (wal.stats().released >= 3).then_some(()));
            write(&node, &wal).expect("it runs");
            drop(taken);
            assert!(!dir.path().join("wal/00000003.wal").exists(), "{free} free");
        }
    });
}

#[test]
fn a_burst_that_outruns_the_refusal_waits_for_a_descriptor() {
    lines::record();
    let disk = SimDisk::new();
    let (node, _) = start(WalOptions::new("/burst").vfs(Arc::new(disk.clone())), None);
    disk.fail_from(Op::Create, 1, Fault::Descriptors);
    let burst = Vec::from_iter((0..30).map(|_| node.propose("x".repeat(4000))));
    wait_for("the wait (O50)", || lines::with(&["for a file descriptor", "/burst"]).pop());
    disk.heal();
    for proposal in burst {
        proposal.wait().expect("O50");
    }
}

#[test]
fn a_read_of_old_entries_waits_for_a_descriptor() {
    let mut cluster = TestCluster::new(1, config().tail_cache_bytes(8 << 10));
    let (id, reads) = (cluster.leader(), Arc::new(AtomicU32::new(0)));
    for _ in 0..30 {
        cluster.handle(id).propose("x".repeat(1000)).wait().expect("applied");
    }
    cluster.stop(id);
    let (store, counted) = (cluster.nodes[&id].store.clone(), reads.clone());
    let log = ReadThrough::new(store.clone(), move |log, (low, high, max_bytes)| {
        if thread::current().name() == Some("oarlock-reader")
            && counted.fetch_add(1, Ordering::Relaxed) < 2
        {
            return Err(LogError::Io { op: "open", source: io::Error::from_raw_os_error(ENFILE) });
        }
        log.entries(low, high, max_bytes)
    });

    cluster.boot_with(id, store, Box::new(log), MemSnapshots::new(), &Boot::Restart);
    cluster.settle(30);
    assert!(reads.load(Ordering::Relaxed) > 2);
}

#[test]
fn the_restore_of_a_leaders_snapshot_waits_for_a_descriptor() {
    lines::record();
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let ((away, _), disk) = (cluster.leave_behind(60), SimDisk::new());
    let options = snapshot::Options::new().vfs(Arc::new(disk.clone()));
    let snapshots = Arc::new(SnapshotFiles::open_with("/restored", options).expect("opens"));
    let mut log = cluster.nodes[&away].store.clone();
    let recovered = boot(&mut log, &*snapshots, &Boot::Restart).expect("boots");
    let identity = recovered.identity();
    disk.fail_from(Op::Open, 2, Fault::Descriptors); // the first opening checks the received file
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, Box::new(log), snapshots);
    let node = cluster.start(identity, builder, &Journal::default());
    wait_for("the wait (O50)", || lines::with(&["for a file descriptor", "/restored"]).pop());
    disk.heal();
    wait_for("it to catch up", || (node.vitals().applied > 60).then_some(()));
}
