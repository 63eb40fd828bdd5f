//! Members whose network is function calls, like that of openraft's benchmark. Messages are still encoded and checked.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use oarlock_bench_harness::Result;
use oarlock_bench_harness::costs::Traffic;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::storage::{LogStore, MemSnapshots, SnapshotStore, WalOptions};
use oarlock_raftnode::transport::{
    Envelope, Handler, PeerError, PeerInfo, SnapshotDone, SnapshotEnvelope, SnapshotSendError,
    Stats, Transport,
};
use oarlock_raftnode::{Config, NodeBuilder};

use crate::machine::Counter;
use crate::memory::MemoryLog;
use crate::nodes::{Node, WAIT_TIMEOUT};

type Handlers = BTreeMap<u64, Arc<dyn Handler>>;

/// Calls the receiver's handler on the sender's thread.
struct Direct {
    id: u64,
    /// Set once all members run and have admitted each other.
    handlers: Arc<OnceLock<Handlers>>,
    since: Instant,
    sent: Arc<AtomicU64>,
}

impl Direct {
    fn handler(&self, id: u64) -> Option<&Arc<dyn Handler>> {
        self.handlers.get()?.get(&id)
    }
}

impl Transport for Direct {
    fn send(&self, envelopes: Vec<Envelope>) {
        self.sent.fetch_add(envelopes.len() as u64, Relaxed);
        for Envelope { to, lane, head, payloads, .. } in envelopes {
            if let Some(handler) = self.handler(to) {
                handler.receive(self.id, lane, head, payloads).expect("a peer's message decodes");
            }
        }
    }

    fn send_snapshot(
        &self,
        envelope: SnapshotEnvelope,
        mut content: Box<dyn Read + Send>,
        done: SnapshotDone,
    ) {
        let SnapshotEnvelope { to, head, len } = envelope;
        let Some(handler) = self.handler(to).cloned() else {
            return done(Err(SnapshotSendError::UnknownPeer { id: to }));
        };
        let from = self.id;
        std::thread::spawn(move || {
            let received = handler.receive_snapshot(from, head, len, &mut content);
            done(received.map_err(SnapshotSendError::Refused));
        });
    }

    fn add_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn update_peer(&self, _: u64, _: &[String]) -> Result<(), PeerError> {
        Ok(())
    }

    fn remove_peer(&self, _: u64) {}

    fn active_since(&self, id: u64) -> Option<Instant> {
        self.handler(id).map(|_| self.since)
    }

    fn pause(&self) {}

    fn resume(&self) {}

    fn stop(&self) {}

    fn stats(&self) -> Stats {
        Stats::default()
    }
}

/// A cluster of up to three members, whose URLs nobody dials.
pub(crate) fn unlistening(members: usize) -> Result<Cluster> {
    let listed = [("a", ["http://a:1"]), ("b", ["http://b:1"]), ("c", ["http://c:1"])];
    Ok(Cluster::from_initial("bench", &listed[..members])?)
}

/// Three members.
pub(crate) struct DirectNodes {
    pub(crate) leader: Node,
    /// Each with the number of messages that it has sent.
    all: Vec<(Node, Arc<AtomicU64>)>,
}

impl DirectNodes {
    /// Starts the members, with their files below `dir` or in memory, and waits for a leader. Logs in memory run
    /// inline, as openraft's do.
    pub(crate) fn start(config: &Config, dir: Option<&Path>, machine: &Counter) -> Result<Self> {
        let cluster = unlistening(3)?;
        let (connected, mut handlers) = (Arc::new(OnceLock::new()), Handlers::new());
        let mut all = Vec::new();
        for id in cluster.members().map(|member| member.id) {
            let (mut log, snapshots): (Box<dyn LogStore>, Arc<dyn SnapshotStore>) = match dir {
                Some(dir) => {
                    let log = WalOptions::new(dir.join(format!("{id:x}"))).open_or_create()?;
                    let snapshots = log.snapshots();
                    (Box::new(log), snapshots)
                }
                None => (Box::new(MemoryLog::inline()), Arc::new(MemSnapshots::new())),
            };
            let recovered =
                boot(&mut *log, &*snapshots, &Boot::New { id, cluster: cluster.clone() })?;
            let builder = NodeBuilder::new(config.clone(), recovered, log, snapshots);
            let sent = Arc::<AtomicU64>::default();
            let node = builder.start(machine.clone(), |handler| {
                handlers.insert(id, handler);
                let (handlers, sent) = (connected.clone(), sent.clone());
                Ok(Arc::new(Direct { id, handlers, since: Instant::now(), sent }))
            })?;
            all.push((node, sent));
        }
        for (&from, dialler) in &handlers {
            for (&to, acceptor) in handlers.iter().filter(|(to, _)| **to != from) {
                let mut peer = PeerInfo::new(from, cluster.id());
                peer.hello = dialler.hello(to);
                acceptor.admit(&peer)?;
            }
        }
        connected.get_or_init(|| handlers);
        let leader = all[0].0.until_leader(WAIT_TIMEOUT).wait()?;
        let (leader, _) =
            all.iter().find(|(node, _)| node.id() == leader).ok_or("an unknown leader")?;
        Ok(Self { leader: leader.clone(), all })
    }

    pub(crate) fn traffic(&self) -> Traffic {
        Traffic {
            messages: self.all.iter().map(|(_, sent)| sent.load(Relaxed)).sum(),
            log_reads: self.all.iter().map(|(node, _)| node.stats().log_reads).sum(),
        }
    }
}
