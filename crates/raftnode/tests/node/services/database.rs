//! A counter in a simulated database, and clusters of it.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::error::StartError;
use oarlock_raftnode::levels::LIBRARY;
use oarlock_raftnode::sessions::{Outcome, Record, SessionMachine, SessionStore, Sessions};
use oarlock_raftnode::storage::{MemSnapshots, MemStore, SnapshotHead, SnapshotStore};
use oarlock_raftnode::transport::MemNetwork;
use oarlock_raftnode::{
    ApplyError, Committed, Config, NodeBuilder, NodeHandle, RestoreError, SnapshotId, SnapshotView,
    StateMachine,
};
use parking_lot::Mutex;

use crate::support::{founders, member, wait_for};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rows {
    pub(crate) applied: u64,
    pub(crate) count: u64,
    pub(crate) sessions: BTreeMap<[u8; 16], Vec<u8>>,
}

impl SnapshotView for Rows {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        Ok(serde_json::to_writer(to, &(self.count, Vec::from_iter(&self.sessions)))?)
    }
}

/// Counts calls, and holds them up while its lock is held.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    pub(crate) lock: Mutex<()>,
    calls: AtomicUsize,
}

impl Gate {
    fn pass(&self) {
        self.calls.fetch_add(1, Ordering::SeqCst);
        drop(self.lock.lock());
    }

    pub(crate) fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }

    pub(crate) fn wait_for_call(&self) {
        wait_for("a call of the state machine", || (self.calls() > 0).then_some(()));
    }
}

#[derive(Debug, Default)]
pub(crate) struct Disk {
    pub(crate) committed: Mutex<Rows>,
    /// What a power cut leaves.
    pub(crate) flushed: Mutex<Rows>,
    pub(crate) flushes: Gate,
    pub(crate) copies: Gate,
    pub(crate) restores: Gate,
}

/// Counts its commands. Without `is_durable` it is an ordinary state machine in memory.
#[derive(Debug)]
pub(crate) struct Database {
    disk: Arc<Disk>,
    transaction: Option<Rows>,
    is_durable: bool,
}

impl Database {
    pub(crate) fn open(disk: &Arc<Disk>, is_durable: bool) -> Self {
        Self { disk: Arc::clone(disk), transaction: None, is_durable }
    }

    fn rows(&mut self) -> &mut Rows {
        self.transaction.get_or_insert_with(|| self.disk.committed.lock().clone())
    }
}

impl StateMachine for Database {
    type Output = u64;

    fn apply(&mut self, _: &Committed<'_>) -> Result<u64, ApplyError> {
        self.rows().count += 1;
        Ok(self.rows().count)
    }

    fn applies_in_batches(&self) -> bool {
        true
    }

    fn end_batch(&mut self, applied: u64) -> Result<(), ApplyError> {
        *self.disk.committed.lock() =
            Rows { applied, ..self.transaction.take().ok_or("no transaction is open")? };
        Ok(())
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        self.disk.copies.pass();
        Ok(Box::new(self.disk.committed.lock().clone()))
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.disk.restores.pass();
        let (count, sessions): (u64, Vec<_>) = serde_json::from_reader(content)?;
        *self.disk.committed.lock() =
            Rows { applied: at.index, count, sessions: BTreeMap::from_iter(sessions) };
        Ok(())
    }

    fn applied_index(&self) -> u64 {
        self.disk.flushed.lock().applied
    }

    fn keeps_own_data(&self) -> bool {
        self.is_durable
    }

    fn flush(&mut self, applied: u64) -> Result<(), ApplyError> {
        self.disk.flushes.pass();
        *self.disk.flushed.lock() = Rows { applied, ..self.disk.committed.lock().clone() };
        Ok(())
    }
}

impl SessionMachine for Database {
    fn encode_output(&self, output: &u64) -> Vec<u8> {
        output.to_le_bytes().to_vec()
    }

    fn decode_output(&self, bytes: &[u8]) -> Result<u64, ApplyError> {
        Ok(u64::from_le_bytes(bytes.try_into()?))
    }

    fn session_store(&mut self) -> Option<&mut dyn SessionStore> {
        if self.is_durable { Some(self) } else { None }
    }
}

impl SessionStore for Database {
    fn put(&mut self, key: [u8; 16], value: &[u8]) -> Result<(), ApplyError> {
        self.rows().sessions.insert(key, value.to_vec());
        Ok(())
    }

    fn delete(&mut self, key: [u8; 16]) -> Result<(), ApplyError> {
        self.rows().sessions.remove(&key);
        Ok(())
    }

    fn load(&mut self) -> Result<Vec<Record>, ApplyError> {
        Ok(self
            .disk
            .committed
            .lock()
            .sessions
            .iter()
            .map(|(key, value)| (*key, value.clone().into()))
            .collect())
    }
}

/// One member. Its storage outlives its node.
#[derive(Default)]
pub(crate) struct Host {
    pub(crate) log: MemStore,
    pub(crate) snapshots: MemSnapshots,
    pub(crate) disk: Arc<Disk>,
    node: Option<NodeHandle<Outcome<u64>>>,
}

impl Host {
    pub(crate) fn node(&self) -> &NodeHandle<Outcome<u64>> {
        self.node.as_ref().expect("the node runs")
    }

    /// Proposes `count` commands one by one, and returns the index of the last.
    pub(crate) fn write(&self, count: usize) -> u64 {
        (0..count).fold(0, |_, _| self.node().propose("one more").wait().expect("applied").index)
    }

    pub(crate) fn wait_for_count(&self, count: u64) {
        wait_for("the count", || (self.disk.committed.lock().count == count).then_some(()));
    }

    /// How many stored snapshots have content.
    pub(crate) fn stored_copies(&self) -> usize {
        let sources =
            self.snapshots.ids().into_iter().filter_map(|id| self.snapshots.open(id).ok());
        let has_content = sources
            .map(|mut source| SnapshotHead::read_any(&mut source.content).expect("a head").1);
        has_content.filter(|has| *has).count()
    }

    pub(crate) fn cut_power(&mut self) {
        self.log = self.log.crash();
        self.node = None;
        *self.disk.committed.lock() = self.disk.flushed.lock().clone();
    }
}

/// What the members of one cluster have in common.
pub(crate) struct Service {
    pub(crate) network: MemNetwork,
    pub(crate) config: Config,
    /// The machine level at which sessions begin.
    pub(crate) session_level: u32,
    is_durable: bool,
}

impl Service {
    pub(crate) fn on_disk(config: Config) -> Self {
        crate::support::lines::install();
        Self { network: MemNetwork::new(7), config, session_level: 0, is_durable: true }
    }

    pub(crate) fn in_memory(config: Config) -> Self {
        Self {
            is_durable: false,
            ..Self::on_disk(config.max_levels(oarlock_raftnode::Levels::ALL))
        }
    }

    /// Bootstraps a cluster of member 1, and waits until it has reached the levels that it may.
    pub(crate) fn bootstrap(&self) -> Host {
        let mut host = Host::default();
        self.start(&mut host, &Boot::New { id: 1, cluster: founders(1) }).expect("it starts");
        let level = host.node().level_status().reads.library.min(LIBRARY);
        wait_for("the level", || (host.node().levels().library == level).then_some(()));
        host
    }

    /// Adds member 2 as a future voter, and starts it on `disk`.
    pub(crate) fn join(&self, founder: &Host, disk: &Arc<Disk>) -> Host {
        let cluster = founder.node().add_voter(member(2)).wait().expect("added");
        let mut host = Host { disk: Arc::clone(disk), ..Host::default() };
        self.start(&mut host, &Boot::Join { id: 2, cluster: (*cluster).clone() })
            .expect("it starts");
        host
    }

    pub(crate) fn start(&self, host: &mut Host, how: &Boot) -> Result<(), StartError> {
        let recovered = boot(&mut host.log, &host.snapshots, how).expect("it boots");
        let transport = Arc::new(self.network.endpoint(recovered.identity()));
        let machine =
            Sessions::from_level(Database::open(&host.disk, self.is_durable), self.session_level)
                .expect("loaded");
        let (log, snapshots) = (Box::new(host.log.clone()), Arc::new(host.snapshots.clone()));
        host.node = Some(NodeBuilder::new(self.config.clone(), recovered, log, snapshots).start(
            machine,
            |handler| {
                transport.start(handler);
                Ok(transport)
            },
        )?);
        Ok(())
    }
}
