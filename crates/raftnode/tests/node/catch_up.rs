//! The cost of a member that joins or comes back: each snapshot is written, sent and logged once, and the log that is
//! kept for followers has a bound in bytes.

use std::io::{Read, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Change;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::{MemNetwork, Transport};
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};

use crate::support::{self, TestCluster, WAIT_TIMEOUT, config, lines, member, wait_for};

/// The leader's disk is slow, so the snapshot's file is complete long before its mark is durable.
#[test]
fn a_joiner_has_one_snapshot_written_and_one_line_logged() {
    lines::record();
    let mut cluster = TestCluster::new(3, config().snapshot_count(60).snapshot_catchup_entries(5));
    let leader = cluster.leader();
    let (trace, _spy) = cluster.spy_on(leader, false);
    cluster.lead(leader);

    for n in 0..70 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("applied");
    }
    wait_for("the log to be compacted", || {
        (cluster.handle(leader).status().first_index > 1).then_some(())
    });

    let joiner = member(0x7011);
    let before = cluster.handle(leader).stats().snapshots_taken;
    trace.slow(Duration::from_millis(100));
    let added = cluster.handle(leader).change_members(Change::AddLearner(joiner.clone())).wait();
    added.expect("added");

    let node = cluster.handle(leader).clone();
    let load = std::thread::spawn(move || {
        for n in 70..100 {
            drop(node.propose(format!("{n}")));
            std::thread::sleep(Duration::from_millis(20));
        }
    });
    cluster.join(&joiner);
    load.join().expect("it does not panic");
    trace.slow(Duration::ZERO);
    cluster.settle(100);

    let stats = cluster.handle(leader).stats();
    assert_eq!(stats.snapshots_taken - before, 1, "snapshots were written for one joiner");
    assert_eq!((stats.snapshots_sent, stats.snapshots_send_failed), (1, 0));
    let lines = lines::with(&["7011 needs a newer snapshot"]);
    assert_eq!(lines.len(), 1, "{lines:?}");
}

/// O17: the follower cannot install the snapshot yet. It keeps the complete file, which it needs soon.
#[test]
fn a_snapshot_that_comes_while_older_entries_are_applied_is_sent_once() {
    lines::record();
    let cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(2));
    let leader = cluster.leader();
    let slow = cluster.follower();
    cluster.handle(leader).propose("before").wait().expect("applied");
    cluster.settle(1);

    let journal = cluster.nodes[&slow].journal.clone();
    let gate = journal.gate.lock();
    let index = cluster.handle(leader).propose("wait").wait().expect("two of three").index;
    wait_for("the follower to have it to apply", || {
        (cluster.handle(slow).vitals().commit >= index).then_some(())
    });

    cluster.handle(slow).pause();
    for n in 0..60 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("two of three");
    }
    wait_for("the log to be compacted", || {
        (cluster.handle(leader).status().first_index > index + 1).then_some(())
    });

    cluster.handle(slow).resume();
    wait_for("the snapshot to be there", || {
        (cluster.nodes[&slow].snapshots.ids().last()?.index > index).then_some(())
    });
    std::thread::sleep(Duration::from_millis(500)); // many heartbeats, each of which could cause another transfer
    drop(gate);
    cluster.settle(62);

    let stats = cluster.handle(leader).stats();
    assert_eq!((stats.snapshots_sent, stats.snapshots_send_failed), (1, 0), "sent, and in vain");
    let installed = || Some(cluster.handle(slow).stats().snapshots_installed).filter(|it| *it > 0);
    assert_eq!(wait_for("the snapshot to be counted", installed), 1);
}

/// No entry follows, so the new snapshot has the id of the lost one.
#[test]
fn a_snapshot_that_the_leader_cannot_read_is_written_again() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(5));
    let (away, _) = cluster.leave_behind(60);
    for node in cluster.nodes.values().filter(|node| node.id != away) {
        let index = node.handle().read_index().wait().expect("two of three");
        node.handle().compact_log(index, WAIT_TIMEOUT).wait().expect("compacted");
        for id in node.snapshots.ids() {
            node.snapshots.lose(id);
        }
    }
    cluster.restart(away);
    wait_for("a new snapshot to arrive (O48)", || {
        (cluster.nodes[&away].lines().len() == 60).then_some(())
    });
}

/// B2: a member that comes back has old entries to apply first. It can write new ones meanwhile, so each arrives once.
#[test]
fn a_follower_that_comes_back_under_load_is_sent_each_entry_once() {
    lines::record();
    const VALUE: usize = 100 << 10;
    let value = |n: usize| format!("{n} {}", "x".repeat(VALUE));
    let mut cluster = TestCluster::new(3, config().max_apply_backlog(4 * VALUE as u64));
    let leader = cluster.leader();
    let (_trace, spy) = cluster.spy_on(leader, false);
    cluster.lead(leader);
    cluster.handle(leader).propose("hang").wait().expect("applied"); // for three seconds, at each start
    for n in 0..10 {
        cluster.handle(leader).propose(value(n)).wait().expect("applied");
    }
    cluster.settle(11);
    let away = cluster.follower();

    cluster.stop(away);
    for n in 10..30 {
        cluster.handle(leader).propose(value(n)).wait().expect("two of three");
    }
    let sent = || spy.inner.stats().peers.get(&away).map_or(0, |peer| peer.sent_bytes);
    let before = sent();
    cluster.restart(away);

    for n in 30..50 {
        cluster.handle(leader).propose(value(n)).wait().expect("two of three");
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.settle(51);
    let (sent, lacked) = (sent() - before, 40 * VALUE as u64);
    assert!(sent < lacked + lacked / 2, "{sent} bytes were sent to one that lacked {lacked}");
}

/// A state machine that keeps only the last value.
#[derive(Clone, Default)]
struct Register(Arc<Mutex<Bytes>>);

impl StateMachine for Register {
    type Output = ();

    fn apply(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        *self.0.lock().map_err(|_| "poisoned")? = entry.data.clone();
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        struct View(Bytes);
        impl SnapshotView for View {
            fn write_to(&mut self, to: &mut dyn Write) -> std::io::Result<()> {
                to.write_all(&self.0)
            }
        }
        Ok(Box::new(View(self.0.lock().map_err(|_| "poisoned")?.clone())))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        let mut value = Vec::new();
        content.read_to_end(&mut value)?;
        *self.0.lock().map_err(|_| "poisoned")? = value.into();
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

fn lone(config: Config) -> NodeHandle<()> {
    let cluster = support::founders(1);
    let (mut store, snapshots) = (MemStore::new(), Arc::new(MemSnapshots::new()));
    let recovered = boot(&mut store, &*snapshots, &Boot::New { id: 1, cluster }).expect("it boots");
    let transport = Arc::new(MemNetwork::new(1).endpoint(recovered.identity()));
    let node = NodeBuilder::new(config, recovered, Box::new(store), snapshots)
        .start(Register::default(), |_| Ok(transport))
        .expect("it starts");
    node.until_leader(WAIT_TIMEOUT).wait().expect("it leads");
    node
}

#[test]
fn a_log_of_large_values_over_a_small_state_has_a_bound_in_bytes() {
    const VALUE: usize = 100 << 10;
    const LIMIT: u64 = 4 << 20;
    let node = lone(config().snapshot_bytes(LIMIT).snapshot_catchup_bytes(LIMIT));
    let mut most = 0;
    for n in 0..400 {
        node.propose(vec![n as u8; VALUE]).wait().expect("applied");
        // One limit each for the entries since the last snapshot, those kept for followers, and those appended while a
        // snapshot is written. On a busy machine that thread may fall further behind, so the test waits for it.
        let bounded = || Some(node.status().log_bytes).filter(|bytes| *bytes < 3 * LIMIT);
        most = most.max(wait_for("the bytes that the log held to fall within the bound", bounded));
    }
    assert!(most > LIMIT, "followers have nothing to catch up with: {most}");
    assert!(node.stats().snapshots_taken < 20, "{} snapshots", node.stats().snapshots_taken);
    node.shutdown();
}
