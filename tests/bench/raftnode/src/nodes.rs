//! Members that oarlock-raftnode drives.

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{LogStore, SnapshotStore, WalOptions};
use oarlock_raftnode::transport::{Identity, TcpOptions, TcpTransport};
use oarlock_raftnode::{Applied, Config, NodeBuilder, NodeHandle, Pending, ProposeError};

use crate::disk::Disk;
use crate::machine::Counter;
use crate::service::Service;
use crate::tasks::Writer;
use crate::watched::{Heartbeats, Watched};

/// How long a cluster may take to find a leader.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// One member.
pub(crate) type Node = NodeHandle<u64>;

impl Service for Node {
    type Answer = Pending<Applied<u64>, ProposeError>;

    fn propose(&self, data: Bytes) -> Self::Answer {
        Self::propose(self, data)
    }

    fn wait(answer: Self::Answer) -> Result<()> {
        answer.wait()?;
        Ok(())
    }
}

impl Writer for Node {
    async fn write(&self, data: &[u8]) -> Result<()> {
        Self::propose(self, Bytes::copy_from_slice(data)).await?;
        Ok(())
    }
}

/// The defaults, without snapshots: their cost is not measured, and the synchronous loop takes none.
pub(crate) const fn without_snapshots() -> Config {
    Config::new().founding_delay(Duration::ZERO).snapshot_count(u64::MAX)
}

/// A member that is alone, over any log; it leads when this returns.
pub(crate) fn alone(
    config: Config,
    mut log: impl LogStore,
    snapshots: Arc<dyn SnapshotStore>,
) -> Result<Node> {
    let cluster = Cluster::from_initial("bench", &[("a", ["http://127.0.0.1:1"])])?;
    let id = cluster.members().next().ok_or("no member")?.id;
    let cluster_id = cluster.id();
    let recovered = boot(&mut log, &*snapshots, &Boot::New { id, cluster })?;
    let node = NodeBuilder::new(config, recovered, Box::new(log), snapshots).start(
        Counter::default(),
        |handler| {
            // Nobody dials it.
            let identity = Identity::new(id, cluster_id);
            let transport = TcpTransport::bind(identity, "127.0.0.1:0", TcpOptions::new())?;
            transport.start(handler)?;
            Ok(Arc::new(transport))
        },
    )?;
    node.until_leader(WAIT_TIMEOUT).wait()?;
    Ok(node)
}

/// A lone member with its files in `dir`.
pub(crate) fn alone_on_disk(config: Config, dir: &Path) -> Result<Node> {
    let log = WalOptions::new(dir).open_or_create()?;
    let snapshots = log.snapshots();
    alone(config, log, snapshots)
}

/// Listeners on the loopback, and the cluster whose members are found there.
pub(crate) fn founders(n: usize) -> Result<(Cluster, Vec<TcpListener>)> {
    let listeners: Vec<TcpListener> =
        (0..n).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    let mut members = Vec::new();
    for (name, listener) in ["a", "b", "c", "d", "e"].iter().zip(&listeners) {
        members.push((*name, [format!("http://{}", listener.local_addr()?)]));
    }
    Ok((Cluster::from_initial("bench", &members)?, listeners))
}

/// Several members in this process: real disks, real sockets.
pub(crate) struct Nodes {
    pub(crate) nodes: Vec<Node>,
    pub(crate) disks: Vec<Disk>,
    pub(crate) heartbeats: Vec<Heartbeats>,
    /// The messages that all members have sent.
    sent: Arc<AtomicU64>,
}

impl Nodes {
    /// Starts `n` members with their files below `dir`, and waits for a leader.
    pub(crate) fn start(config: &Config, dir: &Path, n: usize) -> Result<Self> {
        Self::with_machine(config, dir, n, &Counter::default())
    }

    /// The same, with a copy of `machine` in each member.
    pub(crate) fn with_machine(
        config: &Config,
        dir: &Path,
        n: usize,
        machine: &Counter,
    ) -> Result<Self> {
        let (cluster, listeners) = founders(n)?;
        let mut all = Self {
            nodes: Vec::new(),
            disks: Vec::new(),
            heartbeats: Vec::new(),
            sent: Arc::default(),
        };
        for listener in listeners {
            let url = format!("http://{}", listener.local_addr()?);
            let id = cluster.member_by_peer_url(&url).ok_or("not listed")?.id;
            let (disk, heartbeats) = (Disk::default(), Heartbeats::default());
            let mut log = WalOptions::new(dir.join(format!("{id:x}")))
                .vfs(Arc::new(disk.clone()))
                .open_or_create()?;
            let snapshots = log.snapshots();
            let recovered =
                boot(&mut log, &*snapshots, &Boot::New { id, cluster: cluster.clone() })?;
            let identity = Identity::new(id, cluster.id()).incarnation(recovered.incarnation);
            let beats = heartbeats.clone();
            let builder = NodeBuilder::new(config.clone(), recovered, Box::new(log), snapshots);
            let node = builder.start(machine.clone(), |handler| {
                let transport = TcpTransport::new(identity, vec![listener], TcpOptions::new())?;
                transport.start(handler)?;
                Ok(Arc::new(Watched { transport, heartbeats: beats, sent: all.sent.clone() }))
            })?;
            all.nodes.push(node);
            all.disks.push(disk);
            all.heartbeats.push(heartbeats);
        }
        all.nodes.iter().try_for_each(|node| {
            node.until_leader(WAIT_TIMEOUT).wait().ok().map(drop).ok_or("no leader")
        })?;
        Ok(all)
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            messages: self.sent.load(Relaxed),
            log_reads: self.nodes.iter().map(|node| node.stats().log_reads).sum(),
        }
    }

    /// The position of the leader.
    pub(crate) fn leader(&self) -> Result<usize> {
        let leader = self.nodes[0].leader();
        let place = self.nodes.iter().position(|node| node.id() == leader);
        place.ok_or_else(|| "nobody leads".into())
    }
}
