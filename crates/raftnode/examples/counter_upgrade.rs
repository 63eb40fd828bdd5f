//! A replicated counter whose second version adds a command. The members are upgraded one by one while they count.
//!
//! Run it with `cargo run -p oarlock-raftnode --example counter_upgrade`. The first version can only add. The second
//! one can also reset the counter, and counts the resets. That needs a new command and a new form of the snapshot, both
//! of machine level 1. In this example one type stands for both versions; normally they are two builds of a program.
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::StartError;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{MemSnapshots, MemStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, ProposeError, RestoreError, SnapshotId,
    SnapshotView, StateMachine,
};

/// The command of machine level 1. Those of level 0 are eight bytes, the number to add.
const RESET: &[u8] = b"reset";

#[derive(Clone, Default)]
struct Counter {
    /// The highest level that this version reads: 0 for the first, 1 for the second.
    reads: u32,
    /// The level in force, in which snapshots are written.
    level: u32,
    count: u64,
    resets: u64,
}

impl StateMachine for Counter {
    type Output = u64;

    fn max_level(&self) -> u32 {
        self.reads
    }

    fn level_changed(&mut self, level: u32) {
        self.level = level;
    }

    fn apply(&mut self, entry: &Committed<'_>) -> Result<u64, ApplyError> {
        // Commands of both levels are valid at any level, because older ones can follow the upgrade in the log.
        if entry.data == RESET {
            self.count = 0;
            self.resets += 1;
        } else {
            let step = <[u8; 8]>::try_from(&entry.data[..]).map_or(0, u64::from_be_bytes);
            self.count = self.count.wrapping_add(step);
        }
        Ok(self.count)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    /// `level_changed` was called before, so the form is known.
    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;

        let (count, resets) = match self.level {
            0 => (bytes.as_slice(), [0; 8]),
            _ => {
                let (count, resets) = bytes.split_at_checked(8).ok_or("cut off")?;
                (count, resets.try_into()?)
            }
        };
        self.count = u64::from_be_bytes(count.try_into()?);
        self.resets = u64::from_be_bytes(resets);
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0 // the state is in memory, so each start builds it anew
    }
}

impl SnapshotView for Counter {
    /// At level 0 the bytes equal those of the first version, which may have to read them.
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        to.write_all(&self.count.to_be_bytes())?;
        if self.level >= 1 { to.write_all(&self.resets.to_be_bytes()) } else { Ok(()) }
    }
}

/// A member: its disk, and its node while it runs.
struct Member {
    log: MemStore,
    snapshots: MemSnapshots,
    node: Option<NodeHandle<u64>>,
}

impl Member {
    /// Starts the member with the version that reads up to this level.
    fn start(
        &mut self,
        reads: u32,
        how: &Boot,
        network: &MemNetwork,
    ) -> Result<(), Box<dyn Error>> {
        let recovered = boot(&mut self.log, &self.snapshots, how)?;
        let transport = Arc::new(network.endpoint(recovered.identity()));
        let config = Config::new().heartbeat_interval(Duration::from_millis(10)).snapshot_count(20);

        let log = Box::new(self.log.clone());
        let snapshots = Arc::new(self.snapshots.clone());
        let counter = Counter { reads, ..Counter::default() };
        let node =
            NodeBuilder::new(config, recovered, log, snapshots).start(counter, |handler| {
                transport.start(handler);
                Ok(transport)
            })?;
        self.node = Some(node);
        Ok(())
    }

    fn node(&self) -> &NodeHandle<u64> {
        self.node.as_ref().expect("it runs")
    }

    /// Adds `step` through this member, and returns the count.
    fn add(&self, step: u64) -> Result<u64, ProposeError> {
        Ok(self.node().propose(step.to_be_bytes().to_vec()).wait()?.output)
    }

    fn restart(&mut self, reads: u32, network: &MemNetwork) -> Result<(), Box<dyn Error>> {
        if let Some(node) = self.node.take() {
            node.shutdown_gracefully(Duration::from_secs(1));
        }
        self.start(reads, &Boot::Restart, network)
    }
}

/// Counts with the first version, upgrades the members, takes one back, and resets the counter when all members can
/// read that.
pub(crate) fn main() -> Result<(), Box<dyn Error>> {
    let urls = [("a", ["http://a:2380"]), ("b", ["http://b:2380"]), ("c", ["http://c:2380"])];
    let cluster = Cluster::from_initial("counters", &urls)?;
    let network = MemNetwork::new(1);

    let mut members = Vec::new();
    for id in cluster.members().map(|member| member.id) {
        let mut member =
            Member { log: MemStore::new(), snapshots: MemSnapshots::new(), node: None };
        member.start(0, &Boot::New { id, cluster: cluster.clone() }, &network)?;
        members.push(member);
    }

    let soon = Duration::from_secs(10);
    assert_eq!(members[0].add(40)?, 40);

    members[0].restart(1, &network)?; // the second version
    assert_eq!(members[0].add(1)?, 41); // which works with the first
    members[0].restart(0, &network)?; // and can be taken back
    members[0].restart(1, &network)?;
    members[1].restart(1, &network)?;
    assert_eq!(members[1].add(1)?, 42);
    let held_back = members[0].node().wait_machine_level(1, soon).expect_err("one is missing");
    println!("two of three are upgraded: {held_back}");

    members[2].restart(1, &network)?;
    members[0].node().read_index().wait()?; // there is a leader
    while members[0].node().wait_machine_level(1, soon).is_err() {} // until the last has connected
    assert_eq!(members[0].node().propose(RESET).wait()?.output, 0);
    for step in 1..=40 {
        assert_eq!(members[1].add(1)?, step); // enough for snapshots of the new form
    }
    println!("all are upgraded: the cluster is at level {}", members[0].node().levels());

    members[2].restart(1, &network)?;
    assert_eq!(members[2].add(2)?, 42);
    let refused = members[2].restart(0, &network).expect_err("the log is at level 1");
    assert!(matches!(refused.downcast_ref(), Some(StartError::Level { .. })), "{refused}");
    println!("the first version does not start any more: {refused}");
    Ok(())
}
