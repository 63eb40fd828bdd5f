//! A stalled disk or apply loop is reported, and holds up as little as possible (O12). A panic ends only the node.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::{Busy, NodeError};
use oarlock_raftnode::status::{Observer, PeerState, Role, Stalled, Vitals};
use oarlock_raftnode::storage::{
    LogError, LogReader, MemSnapshots, MemStore, SnapshotError, SnapshotSink, SnapshotSource,
    SnapshotStore, WriteMode,
};
use oarlock_raftnode::{NodeBuilder, NodeEnd, NodeHandle, Pending, ProposeError, SnapshotId};
use parking_lot::{Condvar, Mutex};

use crate::support::read_through::ReadThrough;
use crate::support::{HOUR, Journal, TestCluster, WAIT_TIMEOUT, config, wait_for};
use crate::virtual_time::{VirtualCluster, answer};

/// A disk whose syncs, or reads, can be held up or made to fail.
#[derive(Clone, Default)]
struct Disk {
    gate: Arc<(Mutex<bool>, Condvar)>,
    unreadable: Arc<Mutex<bool>>,
}

impl Disk {
    fn hang(&self, hang: bool) {
        *self.gate.0.lock() = hang;
        self.gate.1.notify_all();
    }

    fn pass(&self) {
        let mut hangs = self.gate.0.lock();
        while *hangs {
            self.gate.1.wait(&mut hangs);
        }
    }

    /// The log on this disk.
    fn log(&self, store: MemStore) -> ReadThrough {
        let (disk, unreadable) = (self.clone(), Arc::clone(&self.unreadable));
        let read = move |log: &dyn LogReader, (low, high, max_bytes)| {
            if *unreadable.lock() {
                return Err(LogError::Corrupt { detail: "a flipped bit".into(), place: None });
            }
            log.entries(low, high, max_bytes)
        };
        ReadThrough::new(store, read).before_sync(move || disk.pass())
    }
}

/// Records each stall. With `panics`, the next change of role panics.
#[derive(Default)]
struct Watcher {
    stalls: Mutex<Vec<Stalled>>,
    panics: Mutex<bool>,
}

impl Observer for Watcher {
    fn stalled(&self, what: Stalled) {
        self.stalls.lock().push(what);
    }

    fn role_changed(&self, _: &Vitals) {
        assert!(!*self.panics.lock(), "a bug of the observer");
    }
}

/// Restarts a member on a disk that can hang, with a `Watcher` as its observer.
fn watch(cluster: &mut TestCluster, id: u64) -> (Disk, Arc<Watcher>) {
    cluster.stop(id);
    let (disk, watcher) = (Disk::default(), Arc::new(Watcher::default()));
    let (store, snapshots) = {
        let node = &cluster.nodes[&id];
        (node.store.clone(), node.snapshots.clone())
    };
    let handle = start(cluster, id, store, &snapshots, &disk, &watcher);
    cluster.nodes.get_mut(&id).expect("a member").handle = Some(handle);
    (disk, watcher)
}

fn start(
    cluster: &TestCluster,
    id: u64,
    store: MemStore,
    snapshots: &MemSnapshots,
    disk: &Disk,
    watcher: &Arc<Watcher>,
) -> NodeHandle<usize> {
    let mut log = Box::new(disk.log(store));
    let recovered = boot(&mut *log, snapshots, &Boot::Restart).expect("it boots");
    let journal = cluster.nodes[&id].journal.clone();
    journal.lines.lock().clear();
    let observer: Arc<dyn Observer> = Arc::<Watcher>::clone(watcher);
    let (identity, snapshots) = (recovered.identity(), Arc::new(snapshots.clone()));
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, log, snapshots);
    cluster.start(identity, builder.observer(observer), &journal)
}

/// A leader with a disk that stalls: heartbeats on time, leadership handed over and the stall reported within two
/// election timeouts, writes go on elsewhere.
#[test]
fn a_leader_whose_disk_hangs_hands_over_within_two_election_timeouts() {
    let cluster = VirtualCluster::new(&config());
    let [first, others @ ..] = &cluster.members;
    first.disk_hangs.set(true);
    let _stuck = first.node.propose("committed by the others");
    cluster.advance(2 * config().election_timeout());
    let second = others.iter().find(|member| member.leads()).expect("another leader");
    let stats = first.node.stats();
    assert_eq!((stats.disk_stalls, stats.heartbeats_late), (1, 0));
    let write = second.node.propose("goes on");
    cluster.run();
    answer(write).expect("two of three");
}

/// A node thread that waited for the writer thread could not report the stall while the disk still hangs.
#[test]
fn a_leader_whose_disk_hangs_reports_it_and_recovers() {
    let mut cluster = TestCluster::new(3, config());
    let first = cluster.leader();
    let (disk, watcher) = watch(&mut cluster, first);
    wait_for("it to lead again", || {
        let leader = cluster.leader();
        (leader == first).then_some(()).or_else(|| {
            let _ = cluster.handle(leader).transfer_leader(first).wait();
            None
        })
    });

    cluster.handle(first).propose("before").wait().expect("applied");
    disk.hang(true);
    let stuck = cluster.handle(first).propose("committed by the others");
    let second = wait_for("another leader", || {
        let leads = |id: &u64| cluster.handle(*id).vitals().role == Role::Leader;
        cluster.ids().into_iter().filter(|id| *id != first).find(leads)
    });
    let what = *watcher.stalls.lock().first().expect("nobody was told of the disk");
    assert_eq!(what, Stalled::Disk);

    cluster.handle(second).propose("goes on").wait().expect("two of three");
    assert!(cluster.handle(first).status().disk_stalled);
    disk.hang(false);
    drop(stuck);
    cluster.settle(3);
    wait_for("it to be well again", || {
        (!cluster.handle(first).status().disk_stalled).then_some(())
    });
}

/// A lone member has no successor. With inline writes the node thread itself hangs, so another thread reports the
/// stall.
#[test]
fn a_lone_member_whose_disk_hangs_says_so_and_refuses() {
    for mode in [WriteMode::Auto, WriteMode::Pipelined] {
        let config = config().election_ticks(10).write_mode(mode);
        let mut cluster = TestCluster::new(1, config.stop_timeout(Duration::from_secs(2)));
        let id = cluster.leader();
        let (disk, watcher) = watch(&mut cluster, id);
        // Until the history id is committed, proposals wait instead of being written (M11).
        cluster.handle(id).propose("first").wait().expect("applied");

        disk.hang(true);
        let stuck = cluster.handle(id).propose("stuck");

        wait_for("the stall to be told", || {
            watcher.stalls.lock().contains(&Stalled::Disk).then_some(())
        });
        let refused = cluster.handle(id).propose_by("refused", Instant::now() + HOUR);
        let refused =
            refused.wait_timeout(WAIT_TIMEOUT).expect("the refusal waits for no deadline");
        assert_eq!(
            refused.expect_err("the disk hangs"),
            ProposeError::Busy(Busy::DiskStalled),
            "{mode:?}"
        );
        assert!(cluster.handle(id).status().disk_stalled, "{mode:?}");

        disk.hang(false);
        stuck.wait().expect("the disk has answered");
        cluster.handle(id).propose("after").wait().expect("and goes on");
        assert_eq!(cluster.settle(3), ["first", "stuck", "after"], "{mode:?}");
    }
}

/// A disk that hangs also stops a state machine that keeps its state there.
#[test]
fn a_disk_that_hangs_together_with_the_state_machine_is_reported() {
    let mut cluster = TestCluster::new(1, config().election_ticks(10));
    let id = cluster.leader();
    let (disk, watcher) = watch(&mut cluster, id);
    cluster.leader();
    let gate = Arc::clone(&cluster.nodes[&id].journal.gate);
    let closed = gate.lock();
    let held = cluster.handle(id).propose("wait");

    wait_for("it to be committed", || {
        let vitals = cluster.handle(id).vitals();
        (vitals.commit > vitals.applied).then_some(())
    });
    disk.hang(true);
    let stuck = cluster.handle(id).propose("stuck");
    wait_for("the stall to be told", || {
        watcher.stalls.lock().contains(&Stalled::Disk).then_some(())
    });
    disk.hang(false);
    drop(closed);
    held.wait().expect("both go on");
    stuck.wait().expect("both go on");
}

/// O14: a log that does not close does not hold up a stop, in either write mode.
#[test]
fn a_log_that_does_not_close_keeps_nobody_waiting() {
    for mode in [WriteMode::Auto, WriteMode::Pipelined] {
        let config = config().write_mode(mode).stop_timeout(Duration::from_millis(200));
        let mut cluster = TestCluster::new(1, config);
        let id = cluster.leader();
        let (disk, _) = watch(&mut cluster, id);
        cluster.leader();
        wait_for("calm", || (cluster.handle(id).status().durable >= 3).then_some(()));
        disk.hang(true);
        assert_matches!(cluster.stop_hanging(id), NodeEnd::Stopped);
        disk.hang(false);
    }
}

#[test]
fn an_apply_loop_that_stands_still_is_reported() {
    let mut cluster = TestCluster::new(1, config().request_timeout(WAIT_TIMEOUT));
    let id = cluster.leader();
    let (_, watcher) = watch(&mut cluster, id);
    cluster.leader();
    let journal = cluster.nodes[&id].journal.clone();
    let gate = journal.gate.lock();
    let slow = cluster.handle(id).propose("wait");
    wait_for("the stall to be told", || {
        watcher.stalls.lock().contains(&Stalled::Apply).then_some(())
    });
    assert_eq!(cluster.handle(id).vitals().role, Role::Leader, "it keeps its role");
    std::thread::sleep(cluster.config.election_timeout() * 3 / 2); // time for a second report
    drop(gate);
    slow.wait().expect("applied in the end");
    assert_eq!(cluster.handle(id).stats().apply_stalls, 1);
}

/// raft-rs panics when its storage fails. The node ends with the reason; the process, and this test, go on.
#[test]
fn a_panic_of_raft_ends_the_node_with_the_reason() {
    let mut cluster = TestCluster::new(3, config().tail_cache_bytes(1).max_apply_bytes(1 << 10));
    let leader = cluster.leader();
    let away = cluster.ids().into_iter().find(|id| *id != leader).expect("one");
    let (disk, _) = watch(&mut cluster, leader);
    cluster.elect(leader);
    cluster.stop(away);
    for n in 0..20 {
        cluster.handle(leader).propose(format!("{n}")).wait().expect("two of three");
    }
    *disk.unreadable.lock() = true;
    cluster.restart(away); // it needs entries that are not in memory
    let end = cluster.handle(leader).until_end().wait().expect("it ends");
    let log = matches!(end.error(), Some(NodeError::Log(LogError::Corrupt { .. })));
    assert!(log, "{end:?}");
    let stopped = cluster.handle(leader).propose("too late").wait().expect_err("it has ended");
    assert_eq!(stopped, ProposeError::Stopped);
    assert!(cluster.leader() != leader, "the others go on");
}

#[test]
fn a_panic_on_the_node_thread_ends_the_node_with_its_message() {
    let mut cluster = TestCluster::new(1, config());
    let id = cluster.leader();
    let (_, watcher) = watch(&mut cluster, id);
    *watcher.panics.lock() = true;
    let end = cluster.handle(id).until_end().wait().expect("it ends");
    match end.error() {
        Some(NodeError::Panicked { thread, message }) => {
            assert_eq!((*thread, message.as_str()), ("oarlock-node", "a bug of the observer"));
        }
        other => panic!("{other:?}"),
    }
}

/// O12: after a partition, the deadlines of all proposals of a deposed leader pass at once. No pass of the event
/// loop ends more than a part of them, so ticks get their turn.
#[test]
fn many_deadlines_at_once_do_not_stop_the_node_thread() {
    let cluster = VirtualCluster::new(&config());
    let leader = &cluster.members[0];
    leader.is_cut_off.set(true);
    let deadline = cluster.now() + Duration::from_secs(6);
    let mut waiting: Vec<_> = (0..10_000).map(|_| leader.node.propose_by("x", deadline)).collect();
    cluster.advance(Duration::from_secs(5));
    assert!(!leader.leads());
    assert_eq!(waiting.iter().position(Pending::is_ready), None);

    cluster.jump_to(deadline);
    let mut ended_in_pass = Vec::new();
    while !waiting.is_empty() && ended_in_pass.len() < 10 {
        assert!(leader.step(), "the node sleeps while proposals are overdue");
        let ended: Vec<_> = waiting.extract_if(.., |one| one.is_ready()).map(answer).collect();
        assert!(ended.iter().all(Result::is_err));
        ended_in_pass.push(ended.len());
    }
    assert!(
        waiting.is_empty() && ended_in_pass.iter().all(|count| *count <= 4096),
        "{ended_in_pass:?}"
    );
}

#[test]
fn a_restore_that_hangs_is_reported() {
    // A follower that starts late gets a first snapshot, after which the leader would keep its log for it (O39).
    let config = config().snapshot_count(1).snapshot_catchup_entries(0).restore_log_bytes(0);
    let cluster = TestCluster::new(3, config);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let _gate = cluster.nodes[&follower].journal.gate.lock();
    cluster.handle(follower).pause();
    let handle = cluster.handle(leader);
    for n in 0..40 {
        let line = if n == 0 { "wait when restored".to_string() } else { n.to_string() };
        handle.propose(line).wait().expect("applied");
    }
    wait_for("a snapshot", || {
        let status = handle.status();
        (status.snapshot_index == status.commit && status.first_index > status.commit).then_some(())
    });
    cluster.handle(follower).resume();
    wait_for("the report", || (cluster.handle(follower).stats().apply_stalls > 0).then_some(()));
}

/// During the restore with which a node starts, the threads that usually watch it do not run yet.
#[test]
fn a_restore_that_hangs_while_the_node_starts_is_reported() {
    let mut cluster = TestCluster::new(1, config().snapshot_count(1));
    let id = cluster.leader();
    let line = "wait when restored";
    let applied = cluster.handle(id).propose(line).wait().expect("applied");

    wait_for("a snapshot", || {
        (cluster.handle(id).status().snapshot_index >= applied.index).then_some(())
    });
    cluster.stop(id);
    let (node, watcher) = (&cluster.nodes[&id], Arc::<Watcher>::default());
    let handle = std::thread::scope(|scope| {
        let gate = node.journal.gate.lock();
        let starting = scope.spawn(|| {
            start(&cluster, id, node.store.clone(), &node.snapshots, &Disk::default(), &watcher)
        });
        wait_for("the report of the restore", || {
            watcher.stalls.lock().contains(&Stalled::Apply).then_some(())
        });
        drop(gate);
        starting.join().expect("it starts")
    });

    cluster.nodes.get_mut(&id).expect("a member").handle = Some(handle);
    assert_eq!(cluster.handle(id).stats().apply_stalls, 1);
    assert_eq!(cluster.settle(1), [line], "restored in the end");
}

/// O29: an applied command is answered, however long the next command takes.
#[test]
fn a_fast_command_is_not_answered_after_the_slow_one_behind_it() {
    let cluster = TestCluster::new(1, config());
    let handle = cluster.handle(cluster.leader());
    handle.propose("one").wait().expect("applied");
    let gate = cluster.nodes[&handle.id()].journal.gate.lock();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    let fast: Vec<_> = (0..50).map(|n| handle.propose_by(n.to_string(), deadline)).collect();
    let slow = handle.propose_by("wait", deadline);
    for fast in fast {
        fast.wait().expect("it was applied before its deadline");
    }
    assert!(!slow.is_ready(), "the test shows nothing");
    drop(gate);
    slow.wait().expect("applied");
}

/// Snapshots in a directory that can hang.
#[derive(Clone)]
struct HangingSnapshots(MemSnapshots, Disk);

impl SnapshotStore for HangingSnapshots {
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError> {
        self.0.create(id)
    }

    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError> {
        self.1.pass();
        self.0.open(id)
    }

    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError> {
        self.0.newest(vouched)
    }

    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError> {
        self.1.pass();
        self.0.purge(keep_from)
    }
}

/// Removing an old snapshot, or opening one for a follower, may take long. No other work waits for that (O12).
#[test]
fn a_leader_whose_snapshots_hang_goes_on() {
    let mut cluster = TestCluster::new(3, config().snapshot_count(20).snapshot_catchup_entries(1));
    let leader = cluster.leader();
    cluster.stop(leader);
    let (store, snapshots, journal) = {
        let node = &cluster.nodes[&leader];
        (node.store.clone(), node.snapshots.clone(), Journal::default())
    };
    let disk = Disk::default();
    let mut log = Box::new(store);
    let recovered = boot(&mut *log, &snapshots, &Boot::Restart).expect("it boots");
    let hanging = Arc::new(HangingSnapshots(snapshots.clone(), disk.clone()));
    let identity = recovered.identity();
    let builder = NodeBuilder::new(cluster.config.clone(), recovered, log, hanging);
    let handle = cluster.start(identity, builder, &journal);
    let node = cluster.nodes.get_mut(&leader).expect("a member");
    (node.handle, node.journal) = (Some(handle), journal);
    cluster.lead(leader);

    let behind = cluster.follower();
    cluster.stop(behind);
    disk.hang(true);
    fn write(cluster: &TestCluster, leader: u64, from: usize) {
        for n in from..from + 60 {
            cluster.handle(leader).propose(format!("{n}")).wait().expect("two of three");
        }
    }
    write(&cluster, leader, 0);
    wait_for("a snapshot that makes an older one superfluous", || {
        (snapshots.ids().len() > 1).then_some(())
    });
    write(&cluster, leader, 60);
    cluster.restart(behind);
    wait_for("a snapshot that hangs on its way", || {
        let status = cluster.handle(leader).status();
        let peer = status.peers.iter().find(|peer| peer.id == behind)?;
        (peer.state == PeerState::Snapshot).then_some(())
    });
    cluster.handle(leader).propose("goes on").wait().expect("two of three");
    assert_eq!(cluster.handle(leader).vitals().role, Role::Leader);
    disk.hang(false);
    cluster.settle(121);
}

/// Each write of the leader waits for the sync before it and for its own, which is longer than an election timeout.
#[test]
fn a_leader_stays_while_the_disks_of_all_voters_are_as_slow_as_its_own() {
    let config = config().election_ticks(100).request_timeout(3 * WAIT_TIMEOUT);
    let (timeout, mut cluster) = (config.election_timeout(), TestCluster::new(3, config));
    let ids = cluster.ids();
    let traces: Vec<_> = ids.iter().map(|id| cluster.spy_on(*id, false).0).collect();
    cluster.elect(ids[0]);
    let leader = cluster.handle(ids[0]);
    leader.propose("fast").wait().expect("applied");
    let term = leader.vitals().term;
    for trace in &traces {
        trace.slow(timeout * 6 / 10);
    }
    let mut writes = Vec::new();

    wait_for("the leader to notice two slow writes", || {
        writes.push(leader.propose("slow"));
        (leader.stats().disk_stalls >= 2).then_some(())
    });
    traces[0].slow(Duration::ZERO); // followers that were fast first would be a reason to hand over
    let failed = writes.into_iter().filter_map(|write| write.wait().err()).count();
    for trace in &traces {
        trace.slow(Duration::ZERO);
    }
    assert_eq!((leader.vitals().term, failed), (term, 0), "(O49)");
}
