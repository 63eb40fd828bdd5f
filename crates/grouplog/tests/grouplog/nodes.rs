//! Real nodes whose logs are shared: three machines, each with a member of every group.

use std::{
    error::Error,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use oarlock_grouplog::{
    logstore::SnapshotFiles,
    wal::{
        snapshot,
        testing::{SimDisk, Unsynced},
    },
};
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
    bootstrap::{Boot, boot_or_restart},
    membership::Cluster,
    transport::MemNetwork,
};

use crate::{DIR, options};

const GROUPS: u64 = 4;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// A state machine that counts its entries.
#[derive(Clone, Default)]
struct Counter(u64);

impl StateMachine for Counter {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.0 += 1;
        Ok(self.0)
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        Ok(Box::new(self.clone()))
    }

    fn restore(&mut self, _: SnapshotId, content: &mut dyn io::Read) -> Result<(), RestoreError> {
        self.0 = io::read_to_string(content)?.parse()?;
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        0
    }
}

impl SnapshotView for Counter {
    fn write_to(&mut self, to: &mut dyn io::Write) -> io::Result<()> {
        write!(to, "{}", self.0)
    }
}

/// The nodes of each group.
fn start(disks: &[SimDisk; 3]) -> Outcome<Vec<Vec<NodeHandle<u64>>>> {
    let logs = disks.iter().map(|disk| options(disk).threads(true).open_or_create(DIR));
    let logs = logs.collect::<Result<Vec<_>, _>>()?;
    let start_group = |group: u64| {
        let urls = ["a", "b", "c"].map(|name| (name, [format!("http://{name}:2380")]));
        let (cluster, network) =
            (Cluster::from_initial(&group.to_string(), &urls)?, MemNetwork::new(group));
        let mut nodes = Vec::new();
        for ((member, log), disk) in cluster.members().zip(&logs).zip(disks) {
            let mut store =
                log.open_group(group).or_else(|_| log.create_group(group, member.id))?;
            let files = snapshot::Options::new().vfs(Arc::new(disk.clone()));
            let snapshots = Arc::new(SnapshotFiles::open_with(format!("/snap/{group}"), files)?);
            let first = Boot::New { id: member.id, cluster: cluster.clone() };
            let recovered = boot_or_restart(&mut store, &snapshots, &first)?;
            let transport = Arc::new(network.endpoint(recovered.identity()));
            let config =
                Config::new().heartbeat_interval(Duration::from_millis(30)).max_request_bytes(1024);
            let config = config.snapshot_count(20).snapshot_catchup_entries(5);
            let node = NodeBuilder::new(config, recovered, Box::new(store), snapshots);
            nodes.push(node.start(Counter::default(), |handler| {
                transport.start(handler);
                Ok(transport)
            })?);
        }
        Ok(nodes)
    };
    (1..=GROUPS).map(start_group).collect()
}

#[test]
fn nodes_that_share_a_log_lose_no_write_when_all_machines_lose_power() -> Outcome {
    let mut disks = [(); 3].map(|()| SimDisk::new());
    let (mut counts, deadline) = ([0; GROUPS as usize], Instant::now() + Duration::from_mins(2));
    for _ in 0..3 {
        let groups = start(&disks)?;
        for turn in 0..50 {
            for (nodes, count) in groups.iter().zip(&mut counts) {
                let answer = loop {
                    match nodes[turn % 3].propose(vec![7; 900]).wait() {
                        Ok(answer) => break answer.output,
                        Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
                    }
                };
                assert!(answer > *count, "G1: {answer} after {count}");
                *count = answer;
            }
        }

        disks = disks.map(|disk| disk.reboot(Unsynced::Lost));
        for node in groups.iter().flatten() {
            drop(node.shutdown());
        }
    }
    Ok(())
}
