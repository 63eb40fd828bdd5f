//! The running node, for the API and the HTTP endpoints.

mod backend;
pub(crate) use backend::{Backend, Observed, Vitals};

mod members;

mod replies;
pub(crate) use replies::ReplyQueue;

use std::{
    fmt,
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_grpc::RefusalCounters;
use oarlock_kv::{Reply, Shared};
use oarlock_membership::{Change, Cluster};
use oarlock_raftnode::requests::{Question, Results};
use oarlock_raftnode::status::{LinkStatus, Status};
use oarlock_raftnode::{NodeHandle, ProposeError, bootstrap::Remedy};
use oarlock_transport::Transport;
use oarlock_wal::Wal;
use serde::Serialize;
use tokio::sync::{mpsc::UnboundedReceiver, watch};

use crate::{
    error::Error,
    metrics::{ClientCounts, Conditions, Metrics, Reading},
    replica::{CommandResult, LeaseDeadlines, PublishedState, Purger, quota},
};

/// The additional time after which a request fails here. Normally the node ends every request by its deadline. Only in
/// a cluster of one, where the node thread writes to disk itself, can it be blocked.
const GRACE: Duration = Duration::from_millis(500);

/// The pause before a write is proposed again that a leader refused because it hands over.
const HAND_OVER_PAUSE: Duration = Duration::from_millis(10);

/// How long a task waits for the status, before it leaves that to a thread that may block.
const STATUS_WAIT: Duration = Duration::from_millis(10);

/// The deadline of proposals that wait for their outcome: it is known at the latest when the next term has an entry.
const LONGEST_TERM: Duration = Duration::from_hours(87_600);

/// A started node that runs a [`KvMachine`](crate::KvMachine), and what the API reports about.
pub struct NodeParts {
    /// The node.
    pub handle: NodeHandle<CommandResult>,
    /// Its connections to the other members.
    pub transport: Arc<dyn Transport>,
    /// Its log, for the metrics.
    pub wal: Wal,
    /// The state of its machine.
    pub published: PublishedState,
    /// The observer of its log.
    pub metrics: Metrics,
    /// The time after which the node ends a request.
    pub request_timeout: Duration,
    /// The questions that other members ask it while it leads.
    pub questions: UnboundedReceiver<Question>,
}

impl fmt::Debug for NodeParts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeParts").field("id", &self.handle.id()).finish_non_exhaustive()
    }
}

/// The running node. Clones are handles to the same node.
#[derive(Clone)]
pub(crate) struct Node(Arc<Inner>);

struct Inner {
    handle: NodeHandle<CommandResult>,
    transport: Arc<dyn Transport>,
    wal: Wal,
    published: PublishedState,
    metrics: Metrics,
    node_metrics: oarlock_raftnode::status::Metrics,
    clients: Arc<ClientCounts>,
    /// The upper limit for waiting for the node.
    timeout: Duration,
    shedding: watch::Sender<bool>,
    /// See [`Backend::is_last_copy`].
    ///
    /// Once set, it is never cleared. The node may have ended by then, so the member must serve reads without it (S11).
    /// `check_writable` refuses every change, `read_index` and `is_state_current` need no round of heartbeats, and
    /// `vitals` names this member as the leader.
    is_last_copy: AtomicBool,
}

impl Node {
    /// Also returns the questions that other members ask this one while it leads.
    pub(crate) fn new(
        parts: NodeParts,
        clients: Arc<ClientCounts>,
    ) -> (Self, UnboundedReceiver<Question>) {
        let NodeParts { handle, transport, wal, published, metrics, request_timeout, questions } =
            parts;
        let timeout = request_timeout.saturating_add(GRACE);
        let node_metrics = handle.metrics();
        let shedding = watch::Sender::new(false);
        let inner = Inner {
            handle,
            transport,
            wal,
            published,
            metrics,
            node_metrics,
            clients,
            timeout,
            shedding,
            is_last_copy: AtomicBool::new(false),
        };
        (Self(Arc::new(inner)), questions)
    }

    /// The handle of the library.
    pub(crate) fn handle(&self) -> &NodeHandle<CommandResult> {
        &self.0.handle
    }

    /// Set while this member sends its clients to the others.
    pub(crate) fn shedding(&self) -> watch::Receiver<bool> {
        self.0.shedding.subscribe()
    }

    /// The connections to the other members, and the sender of [`shedding`](Self::shedding).
    pub(crate) fn shedding_parts(&self) -> (Arc<dyn Transport>, watch::Sender<bool>) {
        (Arc::clone(&self.0.transport), self.0.shedding.clone())
    }

    /// Makes this member the [last copy](Backend::is_last_copy), whether or not its node still runs.
    pub(crate) fn keep_last_copy(&self) {
        self.0.is_last_copy.store(true, Ordering::Release);
    }

    fn check_writable(&self) -> Result<(), Error> {
        if self.is_last_copy() { Err(Error::DataDeleted) } else { Ok(()) }
    }

    /// Counts the clients that are refused.
    pub(crate) fn refused_clients(&self) -> &RefusalCounters {
        self.0.metrics.refused_clients()
    }

    /// Waits for the node's answer. If none arrives long after the deadline, the outcome of the request is unknown
    /// (O29).
    async fn bounded<T, E>(
        &self,
        answer: impl Future<Output = Result<T, E>> + Send,
    ) -> Result<T, Error>
    where
        Error: From<E>,
    {
        match tokio::time::timeout(self.0.timeout, answer).await {
            Ok(answer) => Ok(answer?),
            Err(_) => Err(Error::TimedOut),
        }
    }

    async fn conditions(&self) -> Conditions {
        let is_disk_stalled = self.status().await.is_some_and(|status| status.disk_stalled);
        let id = self.0.handle.id();
        let vitals = self.0.handle.vitals();
        let cluster = self.cluster();
        let peers = cluster.members().filter(|member| member.id != id);
        Conditions {
            alarms: quota::alarms(self.kv()),
            is_disk_full: vitals.is_disk_full,
            is_disk_stalled,
            is_quarantined: vitals.is_quarantined,
            peers: peers.map(|peer| (peer.id, self.active_since(peer.id).is_some())).collect(),
        }
    }

    /// The complete status. Asks the node's thread.
    async fn status(&self) -> Option<Status> {
        let asked = self.0.handle.request_status();
        if let Ok(Ok(status)) = tokio::time::timeout(STATUS_WAIT, asked).await {
            return Some(status);
        }

        // Only the blocking call falls back on the last status, if the node hangs or has ended.
        let handle = self.0.handle.clone();
        oarlock_grpc::run_job(move || handle.status()).await.ok()
    }
}

impl Backend for Node {
    async fn propose(&self, command: Bytes) -> Result<Reply, Error> {
        self.check_writable()?;
        let outcome = async {
            loop {
                match self.0.handle.propose(command.clone()).await {
                    Err(ProposeError::Transferring | ProposeError::NotLeader { .. }) => {
                        tokio::time::sleep(HAND_OVER_PAUSE).await; // it had no effect (S3)
                    }
                    outcome => break outcome,
                }
            }
        };
        Ok(self.bounded(outcome).await?.output?)
    }

    fn propose_many(&self, commands: Vec<(u64, Bytes)>, replies: &Arc<ReplyQueue>) {
        if let Err(error) = self.check_writable() {
            return replies.push(commands.iter().map(|(number, _)| (*number, Err(error.clone()))));
        }

        let results: Arc<dyn Results<CommandResult>> = Arc::clone(replies) as _;
        self.0.handle.propose_many(commands, &results);
    }

    fn propose_in_term(
        &self,
        term: u64,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Error>> + Send {
        let deadline = Instant::now() + LONGEST_TERM;
        let outcome = self
            .check_writable()
            .map(|()| self.0.handle.propose_in_term_by(term, command, deadline));
        async move { Ok(outcome?.await?.output?) }
    }

    async fn confirm_leadership(&self) -> Result<u64, Error> {
        // A sole member is its own majority (T3). Terms only rise, so it led in the one that it had before and after.
        let term = self.0.handle.vitals().term;
        if self.is_state_current() && self.0.handle.vitals().term == term {
            return Ok(term);
        }

        self.bounded(self.0.handle.confirm_leadership()).await
    }

    async fn ask_leader(&self, question: Bytes) -> Result<Bytes, Error> {
        self.bounded(self.0.handle.ask_leader(question)).await
    }

    async fn read_index(&self) -> Result<(), Error> {
        // A last copy accepts no write, and no other voter exists, so its state cannot be stale (S11).
        if self.is_last_copy() {
            return Ok(());
        }
        self.bounded(self.0.handle.read_index()).await.map(|_| ())
    }

    fn is_state_current(&self) -> bool {
        self.is_last_copy() || self.0.handle.try_read_index().is_some()
    }

    async fn has_leader(&self) -> bool {
        let Vitals { leader, member_id, .. } = self.vitals();
        if leader == 0 || self.cluster().voters().any(|voter| voter.id == member_id) {
            return leader != 0;
        }
        let is_connected = |link: &LinkStatus| link.id == leader && link.connected_ms.is_some();
        self.status().await.is_none_or(|status| status.links.iter().any(is_connected))
    }

    fn is_last_copy(&self) -> bool {
        self.0.is_last_copy.load(Ordering::Acquire)
    }

    async fn need_machine_level(&self, level: u32) -> Result<(), Error> {
        if self.0.handle.levels().machine >= level {
            return Ok(());
        }
        let handle = self.0.handle.clone();
        let timeout = self.0.timeout;
        let upgraded = oarlock_grpc::run_job(move || handle.wait_machine_level(level, timeout));
        upgraded.await?.map_err(Error::Level)
    }

    async fn change_members(&self, change: Change) -> Result<Arc<Cluster>, Error> {
        self.check_writable()?;
        self.bounded(self.0.handle.change_members(change)).await
    }

    async fn update_member(&self, id: u64, peer_urls: Vec<String>) -> Result<Arc<Cluster>, Error> {
        self.check_writable()?;
        self.bounded(self.0.handle.update_member(id, peer_urls)).await
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.bounded(self.0.handle.transfer_leader(to)).await
    }

    fn active_since(&self, id: u64) -> Option<Instant> {
        self.0.transport.active_since(id)
    }

    fn vitals(&self) -> Vitals {
        // A last copy names itself as the leader, so that calls which require a leader are still served (S11).
        let vitals = self.0.handle.vitals();
        Vitals {
            cluster_id: self.0.handle.cluster().id(),
            member_id: self.0.handle.id(),
            term: vitals.term,
            leader: if self.is_last_copy() { self.0.handle.id() } else { vitals.leader },
            committed: vitals.commit,
            applied: vitals.applied,
            is_quarantined: vitals.is_quarantined,
        }
    }

    fn sheds_clients(&self) -> bool {
        *self.0.shedding.borrow()
    }

    async fn is_disk_full(&self) -> bool {
        self.status().await.is_some_and(|status| status.disk_full)
    }

    async fn problems(&self) -> Vec<String> {
        let Some(status) = self.status().await else { return Vec::new() };
        let lost = status.quarantined.map(|lost| match lost.verdict {
            Some(verdict) if verdict.remedy() == Remedy::SaveAndReplace => {
                format!("oarlock: this member {verdict}: {}", verdict.remedy())
            }
            _ => format!(
                "oarlock: this member's log ends at {} and it once acknowledged {}: remove it and add it as a new one",
                lost.last_index, lost.commit
            ),
        });

        let stalled = status.disk_stalled.then(|| "oarlock: the disk has stalled".to_owned());
        // With a leader, refusals do not matter: they may be old ones, of a peer that is gone.
        let refused = status.links.iter().filter(|_| status.leader == 0).filter_map(refusal);
        let cluster = self.cluster();
        let stuck = status.peers.iter().filter(|peer| peer.stuck_ms > 0).map(|peer| {
            let name = cluster.member(peer.id).map_or("", |member| &member.name);
            let id = peer.id;
            let seconds = peer.stuck_ms / 1000;
            format!("oarlock: member {name} ({id:x}) has taken no entries for {seconds} s")
        });

        let full = status.disk_full.then(|| Error::DiskFull.to_string());
        let deleted = self.check_writable().err().map(|error| error.to_string());
        deleted
            .into_iter()
            .chain(lost)
            .chain(stalled)
            .chain(full)
            .chain(refused)
            .chain(stuck)
            .collect()
    }

    fn cluster(&self) -> Arc<Cluster> {
        self.0.handle.cluster()
    }

    fn kv(&self) -> &Shared {
        &self.0.published.store
    }

    fn purger(&self) -> &Purger {
        &self.0.published.purger
    }

    fn leases(&self) -> &LeaseDeadlines {
        &self.0.published.leases
    }
}

/// Why this member is not connected to a peer, if either of them refused.
fn refusal(link: &LinkStatus) -> Option<String> {
    let refused = link.refused.as_ref()?;
    let id = link.id;
    let reason = &refused.reason;
    Some(if refused.by_peer {
        format!("oarlock: member {id:x} refuses this one: {reason}")
    } else {
        format!("oarlock: this member refuses member {id:x}: {reason}")
    })
}

impl Observed for Node {
    async fn metrics(&self) -> String {
        let conditions = self.conditions().await;
        let (used, keys, lease_count, revision, compacted) = self.0.published.store.with(|store| {
            let used = quota::used_bytes(store);
            let leases = store.lease_count() as u64;
            (used, store.size().keys, leases, store.revision(), store.compacted())
        });

        let reading = Reading {
            id: self.0.handle.id(),
            node: &self.0.node_metrics,
            log_bytes: self.0.wal.size(),
            log_written: self.0.wal.stats().bytes,
            state_bytes: used,
            keys,
            revision,
            compacted,
            applied: &self.0.published.counts,
            clients: &self.0.clients,
            lease_count,
            leases: self.leases().stats(),
            auth_revision: self.kv().users().revision(),
            conditions,
        };
        self.0.metrics.text(&reading).unwrap_or_else(|error| format!("# {error}\n"))
    }

    fn count_health_check(&self, is_healthy: bool) {
        self.0.clients.add_health_check(is_healthy);
    }

    async fn debug_status(&self, may_see_digests: impl FnOnce() -> bool + Send) -> String {
        #[derive(Serialize)]
        struct Debug {
            members: Vec<members::MemberStatus>,
            raft: Option<Status>,
            kv: KvStatus,
            transport: oarlock_transport::Stats,
        }
        /// Equal on all members at equal indexes, except for the history.
        #[derive(Serialize)]
        struct KvStatus {
            index: u64,
            revision: i64,
            /// The first revision that can be read.
            compacted: i64,
            keys: u64,
            bytes: u64,
            /// The bytes of the history. Members free it at different times.
            history_bytes: u64,
            #[serde(flatten)]
            digests: Option<Digests>,
        }
        #[derive(Serialize)]
        struct Digests {
            /// The digest of the applied entries.
            digest: String,
            /// The digest of the resulting state.
            state_digest: String,
        }

        let mut kv = self.0.published.look(|store, applied| KvStatus {
            index: applied.index,
            revision: store.revision(),
            compacted: store.compacted(),
            keys: store.size().keys,
            bytes: store.size().live_bytes,
            history_bytes: store.size().history_bytes,
            digests: Some(Digests {
                digest: format!("{:016x}", applied.digest),
                state_digest: format!("{:016x}", store.digest()),
            }),
        });
        if !may_see_digests() {
            kv.digests = None;
        }

        let Inner { handle, transport, .. } = &*self.0;
        let members = members::status(handle.id(), &handle.cluster(), &**transport);
        let debug = Debug { members, raft: self.status().await, kv, transport: transport.stats() };
        serde_json::to_string_pretty(&debug)
            .unwrap_or_else(|error| format!("{{\"error\":{:?}}}", error.to_string()))
    }
}

#[cfg(test)]
mod tests;
