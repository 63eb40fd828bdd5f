//! A stop closes the log, whatever the state machine is doing (O46).
#![cfg(feature = "wal")]

use std::assert_matches;
use std::io::{self, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use oarlock_raftnode::apply::{ApplyQueue, Step};
use oarlock_raftnode::bootstrap::{Boot, boot_or_restart};
use oarlock_raftnode::storage::WalOptions;
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{Config, NodeBuilder, NodeEnd, NodeHandle, SnapshotView};

use crate::support::{WAIT_TIMEOUT, config, founders, take_snapshot, wait_for};

fn start(dir: &Path, config: Config) -> (NodeHandle<()>, ApplyQueue<()>) {
    let mut log = WalOptions::new(dir).segment_size(64 << 10).open_or_create().expect("not locked");
    let snapshots = log.snapshots();
    let first = Boot::New { id: 1, cluster: founders(1) };
    let recovered = boot_or_restart(&mut log, &*snapshots, &first).expect("it boots");
    let transport = Arc::new(MemNetwork::new(7).endpoint(recovered.identity()));
    let builder =
        NodeBuilder::new(config.max_request_bytes(1024), recovered, Box::new(log), snapshots);
    let connect = |handler| {
        transport.start(handler);
        Ok(transport)
    };
    builder.start_handoff(0, connect).expect("it starts")
}

struct Short;

impl SnapshotView for Short {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        to.write_all(b"state")
    }
}

/// Writes slowly until that fails, and reports whether it has.
struct Endless(Sender<bool>);

impl SnapshotView for Endless {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        let (began, mut written) = (Instant::now(), Ok(()));
        while written.is_ok() && began.elapsed() < WAIT_TIMEOUT {
            std::thread::sleep(Duration::from_millis(1));
            written = to.write_all(&[0; 1024]);
        }
        self.0.send(written.is_err()).expect("the test waits");
        written
    }
}

#[test]
fn a_stop_interrupts_a_restore() {
    let dir = tempfile::tempdir().expect("a directory");
    let (node, mut queue) = start(dir.path(), config());
    let taken = node.snapshot_now(WAIT_TIMEOUT);
    take_snapshot(&mut queue, Short);
    taken.wait().expect("taken");
    drop((queue, node));

    let (node, mut queue) = start(dir.path(), config());
    let mut apply = queue.recv().expect("the first steps");
    let Some(Step::Snapshot { mut content, .. }) = apply.step() else { panic!("no restore") };
    content.read_exact(&mut [0; 2]).expect("the node runs");
    let end = node.request_shutdown(Duration::ZERO);
    let error = wait_for("the restore to be interrupted", || content.read(&mut [0]).err());
    apply.fail(error);
    drop(queue);
    assert_matches!(end.wait(), Ok(NodeEnd::Stopped));
    WalOptions::new(dir.path()).open().expect("not locked");
}

#[test]
fn a_stop_interrupts_the_writing_of_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let (node, mut queue) = start(dir.path(), config());
    let (report, is_interrupted) = channel();
    let taken = node.snapshot_now(WAIT_TIMEOUT);
    take_snapshot(&mut queue, Endless(report));
    drop((queue, node));
    assert_eq!(is_interrupted.recv(), Ok(true), "written on after the stop");
    taken.wait().expect_err("half a snapshot");
}

/// A node that gives its state machine the whole timeout is late with any timeout. So one timely stop proves the rule,
/// and a slow machine only needs a longer timeout for it.
#[test]
fn a_state_machine_that_hangs_does_not_keep_the_directory_locked() {
    let mut timeout = Duration::from_millis(500);
    loop {
        let dir = tempfile::tempdir().expect("a directory");
        let (node, _never_pulled) = start(dir.path(), config().stop_timeout(timeout));
        let began = Instant::now();
        node.shutdown();
        if began.elapsed() < timeout && node.end().is_some() {
            WalOptions::new(dir.path()).open().expect("not locked");
            return;
        }
        assert!(timeout < WAIT_TIMEOUT, "locked for longer than `shutdown` waits");
        timeout *= 4;
    }
}
