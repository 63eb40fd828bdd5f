//! The cost of a large state: the log beside its snapshots, and the wait for a snapshot.

use std::io::{self, Read, Write};
use std::sync::Arc;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::{Change, Cluster};
use oarlock_raftnode::storage::{MemStore, SnapshotFiles};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};
use oarlock_wal::snapshot;
use oarlock_wal::testing::{Op, SimDisk};
use parking_lot::Mutex;

use crate::support::{self, WAIT_TIMEOUT, config, member, wait_for};

const STATE: u64 = 16 << 20;
const ENTRY: usize = 256 << 10;
/// The most syncs of a snapshot that is written in a hurry. Otherwise it takes 64.
const HURRIED_SYNCS: u64 = 8;

/// A state of [`STATE`] bytes. Its snapshots wait while `gate` is locked.
#[derive(Clone, Default)]
struct Large {
    gate: Arc<Mutex<()>>,
}

impl SnapshotView for Large {
    /// Ignores errors, as a `BufWriter` or a compressor does with what it writes when it is dropped.
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        drop(self.gate.lock());
        drop((0..STATE >> 16).try_for_each(|_| to.write_all(&vec![0; 1 << 16])));
        Ok(())
    }
}

impl StateMachine for Large {
    type Output = ();

    fn apply(&mut self, _: &Committed<'_>) -> Result<(), ApplyError> {
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        Ok(io::copy(content, &mut io::sink()).map(drop)?)
    }

    fn size(&self) -> u64 {
        STATE
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

/// A node, and the disk of its snapshots.
struct Running {
    node: NodeHandle<()>,
    machine: Large,
    disk: SimDisk,
}

impl Running {
    fn start(network: &MemNetwork, how: &Boot, config: Config) -> Self {
        let (mut store, machine, disk) = (MemStore::new(), Large::default(), SimDisk::new());
        let options = snapshot::Options::new().vfs(Arc::new(disk.clone()));
        let snapshots = Arc::new(SnapshotFiles::open_with("/snap", options).expect("it opens"));
        let recovered = boot(&mut store, &*snapshots, how).expect("it boots");
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let node = NodeBuilder::new(config, recovered, Box::new(store), snapshots)
            .start(machine.clone(), |handler| {
                transport.start(handler);
                Ok(transport)
            })
            .expect("it starts");
        Self { node, machine, disk }
    }

    fn founder(network: &MemNetwork, config: Config) -> Self {
        let how = Boot::New { id: 1, cluster: support::founders(1) };
        let founder = Self::start(network, &how, config.small_state_bytes(0));
        founder.node.until_leader(WAIT_TIMEOUT).wait().expect("it leads");
        founder
    }

    fn write(&self) {
        self.node.propose(vec![0; ENTRY]).wait().expect("applied");
    }

    fn wait_for_snapshots(&self, count: u64) {
        wait_for("a snapshot", || (self.node.stats().snapshots_taken >= count).then_some(()));
    }

    fn syncs(&self) -> u64 {
        self.disk.count(Op::Sync)
    }
}

/// Two snapshots and the log are on the disk together, so this keeps a member within three times its state.
#[test]
fn the_log_beside_a_large_state_stays_near_half_of_it() {
    const ROUNDS: u64 = 3;
    let config = config().snapshot_bytes(ENTRY as u64).snapshot_catchup_bytes(ENTRY as u64);
    let founder = Running::founder(&MemNetwork::new(1), config);
    for _ in 0..ROUNDS * STATE / ENTRY as u64 {
        founder.write();
        wait_for("the log to be at most 5/8 of the state", || {
            (founder.node.status().log_bytes <= STATE * 5 / 8).then_some(())
        });
    }
    let taken = founder.node.stats().snapshots_taken;
    assert!(taken <= 2 * ROUNDS + 1, "{taken} snapshots");
    founder.node.shutdown();
}

#[test]
fn a_snapshot_is_written_in_a_hurry_once_the_log_outruns_it() {
    let founder = Running::founder(&MemNetwork::new(1), config().snapshot_bytes(STATE / 8));
    let closed = founder.machine.gate.lock();
    // Half of the state makes the first snapshot due.
    for _ in 0..STATE * 7 / 8 / ENTRY as u64 {
        founder.write();
    }
    drop(closed);
    founder.wait_for_snapshots(1);
    assert!(founder.syncs() <= HURRIED_SYNCS, "{} syncs", founder.syncs());
    founder.node.shutdown();
}

#[test]
fn the_snapshot_for_a_new_member_begins_with_its_addition_and_is_written_in_a_hurry() {
    let network = MemNetwork::new(1);
    let founder = Running::founder(&network, config());
    let index = founder.node.propose("first").wait().expect("applied").index;
    founder.node.compact_log(index, WAIT_TIMEOUT).wait().expect("compacted");
    let paced = founder.syncs();
    assert!(paced > 4 * HURRIED_SYNCS, "{paced} syncs of a snapshot that no member waits for");

    founder.node.change_members(Change::AddLearner(member(2))).wait().expect("added");
    founder.wait_for_snapshots(2);
    let cluster = Cluster::clone(&founder.node.cluster());
    let joiner = Running::start(&network, &Boot::Join { id: 2, cluster }, config());
    wait_for("the restore", || (joiner.node.stats().snapshots_installed == 1).then_some(()));
    assert_eq!(founder.node.stats().snapshots_taken, 2);
    let syncs = [founder.syncs() - paced, joiner.syncs()];
    assert!(syncs.iter().all(|syncs| *syncs <= HURRIED_SYNCS), "{syncs:?} syncs");
    joiner.node.shutdown();
    founder.node.shutdown();
}

/// Otherwise the disk would hold three snapshots.
#[test]
fn a_member_gives_up_its_own_snapshot_for_a_newer_one_of_the_leader() {
    let network = MemNetwork::new(1);
    let founder = Running::founder(&network, config().snapshot_catchup_entries(0));
    founder.node.change_members(Change::AddLearner(member(2))).wait().expect("added");
    let how = Boot::Join { id: 2, cluster: Cluster::clone(&founder.node.cluster()) };
    let learner = Running::start(&network, &how, config().snapshot_bytes(ENTRY as u64));

    let closed = learner.machine.gate.lock();
    founder.write();
    wait_for("the learner to begin a snapshot", || {
        (Arc::strong_count(&learner.machine.gate) > 2).then_some(())
    });

    learner.node.pause();
    let index = founder.node.propose("missed").wait().expect("applied").index;
    founder.node.compact_log(index, WAIT_TIMEOUT).wait().expect("compacted");
    learner.node.resume();
    wait_for("the restore", || (learner.node.stats().snapshots_installed == 1).then_some(()));
    drop(closed);

    // The next snapshot begins only when the first one has ended.
    let index = founder.node.propose("later").wait().expect("applied").index;
    assert!(learner.node.until_applied(index, WAIT_TIMEOUT).wait().is_ok());
    learner.node.compact_log(index, WAIT_TIMEOUT).wait().expect("compacted");
    let stats = learner.node.stats();
    assert_eq!(
        (stats.snapshots_taken, stats.snapshots_failed),
        (1, 0),
        "B2: a truncated snapshot is published"
    );

    learner.node.shutdown();
    founder.node.shutdown();
}
