//! Entries that are not in memory are read by another thread, for followers and for the state machine. No other work
//! waits for these reads (O12).

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::Boot;
use oarlock_raftnode::error::NodeError;
use oarlock_raftnode::raft::eraftpb::Entry;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::storage::{LogError, LogReader};
use oarlock_raftnode::{Applied, Config, NodeEnd, Pending, ProposeError};
use parking_lot::{Condvar, Mutex};

use crate::support::read_through::ReadThrough;
use crate::support::{TestCluster, WAIT_TIMEOUT, config, wait_for};

/// Controls a log whose reads can be blocked, or made to fail.
#[derive(Clone, Default)]
struct Cold(Arc<Gate>);

#[derive(Default)]
struct Gate {
    shut: Mutex<bool>,
    opened: Condvar,
    waiting: AtomicU64,
    /// The next read panics, or fails.
    panics: AtomicBool,
    fails: AtomicBool,
}

impl Cold {
    fn shut(&self, shut: bool) {
        *self.0.shut.lock() = shut;
        self.0.opened.notify_all();
    }

    fn waiting(&self) -> Option<()> {
        (self.0.waiting.load(Ordering::Relaxed) > 0).then_some(())
    }
}

impl Gate {
    fn read(
        &self,
        log: &dyn LogReader,
        (low, high, max_bytes): (u64, u64, u64),
    ) -> Result<Vec<Entry>, LogError> {
        assert!(!self.panics.load(Ordering::Relaxed), "asked to panic");
        if self.fails.load(Ordering::Relaxed) {
            return Err(LogError::Corrupt { detail: "asked to fail".into(), place: None });
        }
        if !std::thread::current().name().is_some_and(|name| name.starts_with("oarlock-")) {
            return log.entries(low, high, max_bytes); // a boot
        }
        let mut shut = self.shut.lock();
        self.waiting.fetch_add(1, Ordering::Relaxed);
        while *shut {
            self.opened.wait(&mut shut);
        }
        self.waiting.fetch_sub(1, Ordering::Relaxed);
        drop(shut);
        log.entries(low, high, max_bytes)
    }
}

impl Drop for Cold {
    fn drop(&mut self) {
        self.shut(false); // a test that fails does not hang
    }
}

const LINES: usize = 300;

/// Memory holds about twenty entries. That is too little for the `LINES`, and enough for the writes during their read,
/// even if a busy machine applies those late. Catching up takes many messages. The election timeout is long, because a
/// leader hands over when a read for apply has hung that long, and on a busy machine `ROUNDS` take seconds.
fn cold_config() -> Config {
    let config = config().tail_cache_bytes(8 << 10).max_size_per_msg(1024).election_ticks(500);
    config.stop_timeout(Duration::from_millis(500))
}

fn restart_cold(cluster: &mut TestCluster, id: u64, cold: &Cold) {
    cluster.stop(id);
    let node = &cluster.nodes[&id];
    let (store, snapshots) = (node.store.clone(), node.snapshots.clone());
    let gate = Arc::clone(&cold.0);
    let log = Box::new(ReadThrough::new(store.clone(), move |log, range| gate.read(log, range)));
    cluster.boot_with(id, store, log, snapshots, &Boot::Restart);
    wait_for("it to follow", || (cluster.handle(id).leader() != 0).then_some(())); // earlier messages are lost
}

/// Restarts a member with a `Cold` log, and makes it the leader when it has applied all committed entries. Before that
/// it would ignore the transfer, because it must not campaign with conf changes to apply.
fn lead_cold(cluster: &mut TestCluster, id: u64, cold: &Cold) {
    let commit = cluster.handle(cluster.leader()).vitals().commit;
    restart_cold(cluster, id, cold);
    wait_for("it to apply", || (cluster.handle(id).vitals().applied >= commit).then_some(()));
    cluster.lead(id);
}

/// A cluster, its leader with a `Cold` log, and an isolated follower that lacks most entries.
fn cold_cluster(cold: &Cold) -> (TestCluster, u64, u64) {
    let mut cluster = TestCluster::new(3, cold_config());
    let leader = cluster.ids()[0];
    cluster.elect(cluster.ids()[2]);
    lead_cold(&mut cluster, leader, cold);
    let away = cluster.ids()[1];
    cluster.network.isolate(away);
    write(&cluster, leader, LINES);
    (cluster, leader, away)
}

fn write(cluster: &TestCluster, leader: u64, count: usize) {
    let pending: Vec<_> =
        (0..count).map(|n| cluster.handle(leader).propose(format!("{n}"))).collect();
    for pending in pending {
        pending.wait().expect("two of three");
    }
}

/// Rounds of heartbeats that a leader has to complete while a read hangs.
const ROUNDS: usize = 20;

/// Checks that the leader keeps leading while a read of its log hangs. For each `read_index` of a follower, its node
/// thread has to send heartbeats and handle their answers.
fn assert_keeps_leading(cluster: &TestCluster, leader: u64, cold: &Cold, mut each: impl FnMut()) {
    wait_for("the log to be read", || cold.waiting());
    let before = cluster.handle(leader).vitals().term;
    let follower = cluster.ids()[2]; // this follower has all entries
    for _ in 0..ROUNDS {
        each();
        let read = cluster.handle(follower).read_index_by(Instant::now() + WAIT_TIMEOUT).wait();
        assert!(read.is_ok(), "{read:?}: the node thread waits for the cold log");
    }
    let vitals = cluster.handle(leader).vitals();
    assert_eq!((vitals.role, vitals.term), (Role::Leader, before), "it was deposed");
    assert!(cold.waiting().is_some(), "it was read in the meantime");
}

/// O12: neither heartbeats nor writes wait for the reads for a follower that is far behind.
#[test]
fn heartbeats_and_writes_go_on_while_the_log_is_read() {
    let cold = Cold::default();
    let (cluster, leader, _) = cold_cluster(&cold);
    cold.shut(true);
    cluster.network.heal();
    let mut written = 0;
    assert_keeps_leading(&cluster, leader, &cold, || {
        let pending = cluster.handle(leader).propose(format!("meanwhile {written}"));
        let answer = pending.wait_timeout(WAIT_TIMEOUT);
        assert!(answer.is_ok_and(|answer| answer.is_ok()), "waits for the cold log");
        written += 1;
    });
    cold.shut(false);
    cluster.settle(LINES + written);
}

/// O12: committed entries that are neither applied nor in memory are read for the state machine.
#[test]
fn a_member_that_starts_with_a_long_log_leads_while_it_is_read() {
    let cold = Cold::default();

    // The member needs a snapshot. Otherwise it would have to apply the bootstrap changes before it may campaign.
    let mut cluster = TestCluster::new(3, cold_config().snapshot_count(5));
    let (id, other) = (cluster.ids()[0], cluster.ids()[2]);
    cluster.elect(other);
    write(&cluster, other, 5);
    wait_for("a snapshot", || (cluster.handle(id).status().snapshot_index > 3).then_some(()));

    cluster.config = cold_config();
    cluster.stop(id);
    cluster.restart(id);
    write(&cluster, other, LINES);
    let last = cluster.handle(other).vitals().commit;
    wait_for("it to have them", || (cluster.handle(id).vitals().commit >= last).then_some(()));

    cold.shut(true);
    restart_cold(&mut cluster, id, &cold);
    cluster.lead(id);

    let mut pending = Vec::new();
    assert_keeps_leading(&cluster, id, &cold, || {
        pending.push(cluster.handle(id).propose("meanwhile"));
    });
    wait_for("the writes to be committed, though they cannot be applied here", || {
        let vitals = cluster.handle(id).vitals();
        (vitals.commit >= vitals.applied + (LINES + pending.len()) as u64).then_some(())
    });

    cold.shut(false);
    let written = pending.len();
    assert!(pending.into_iter().all(|pending| pending.wait().is_ok()));
    cluster.settle(5 + LINES + written);
}

/// A leader whose apply loop fell so far behind that its next entries are no longer in memory. Their read is about to
/// hang.
fn left_behind(
    cold: &Cold,
    config: Config,
) -> (TestCluster, u64, Vec<Pending<Applied<usize>, ProposeError>>) {
    let config = config.max_apply_backlog(2000).max_apply_bytes(1000);
    let mut cluster = TestCluster::new(3, config);
    let leader = cluster.ids()[0];
    cluster.elect(cluster.ids()[2]);
    lead_cold(&mut cluster, leader, cold);
    let journal = cluster.nodes[&leader].journal.clone();
    let gate = journal.gate.lock();
    // Proposes all lines before any is committed, because the backlog would make the leader refuse more.
    cluster.network.isolate(leader);
    let lines = std::iter::once("wait".to_owned()).chain((1..LINES).map(|n| format!("{n}")));
    let pending = lines.map(|line| cluster.handle(leader).propose(line)).collect();
    let last = wait_for("the entries", || {
        let status = cluster.handle(leader).status();
        (status.last_index >= status.applied + LINES as u64).then_some(status.last_index)
    });
    cluster.network.heal();
    // Waits for all members, so that nothing is read for followers.
    let all = || cluster.nodes.values().all(|node| node.handle().vitals().commit >= last);
    wait_for("the commit", || all().then_some(()));
    cold.shut(true);
    drop(gate);
    (cluster, leader, pending)
}

#[test]
fn heartbeats_go_on_while_what_apply_left_behind_is_read() {
    let cold = Cold::default();
    let (cluster, leader, pending) = left_behind(&cold, cold_config());
    assert_keeps_leading(&cluster, leader, &cold, || ());
    cold.shut(false);
    assert!(pending.into_iter().all(|pending| pending.wait().is_ok()));
    cluster.settle(LINES);
}

/// O12: a leader that cannot read its entries cannot apply or answer them, but another member can.
#[test]
fn a_leader_that_cannot_read_what_it_is_to_apply_hands_over() {
    let cold = Cold::default();
    let (cluster, leader, pending) = left_behind(&cold, cold_config().election_ticks(30));
    let others: Vec<u64> = cluster.ids().into_iter().filter(|id| *id != leader).collect();
    let leads = |id: &&u64| cluster.handle(**id).vitals().role == Role::Leader;
    let next = *wait_for("another leader", || others.iter().find(leads));
    assert!(cluster.handle(leader).stats().disk_stalls > 0);
    cluster.handle(next).propose("elsewhere").wait().expect("two of three");
    cold.shut(false);
    assert!(pending.into_iter().all(|pending| pending.wait().is_ok()), "they were committed");
    cluster.settle(LINES + 1);
}

#[test]
fn a_node_stops_while_its_log_is_read() {
    let cold = Cold::default();
    let (mut cluster, leader, away) = cold_cluster(&cold);
    cold.shut(true);
    cluster.network.heal();
    wait_for("the log to be read", || cold.waiting());
    assert_matches!(cluster.stop_hanging(leader), NodeEnd::Stopped);
    // The others go on, and the one that was behind gets everything from them.
    cluster.elect(cluster.ids()[2]);
    wait_for("the lines", || (cluster.nodes[&away].lines().len() == LINES).then_some(()));
    cold.shut(false);
}

#[test]
fn a_reader_that_fails_or_panics_ends_the_node() {
    let cases: [fn(&Gate) -> &AtomicBool; 2] = [|gate| &gate.fails, |gate| &gate.panics];
    for (n, how) in cases.into_iter().enumerate() {
        let cold = Cold::default();
        let (cluster, leader, _) = cold_cluster(&cold);
        how(&cold.0).store(true, Ordering::Relaxed);
        cluster.network.heal();
        let end = wait_for("the node to end", || cluster.handle(leader).end());
        let NodeEnd::Failed(error) = end else { panic!("{end:?}") };
        match (n, &*error) {
            (0, NodeError::Log(LogError::Corrupt { .. }))
            | (1, NodeError::Panicked { thread: "oarlock-reader", .. }) => {}
            other => panic!("{other:?}"),
        }
    }
}
