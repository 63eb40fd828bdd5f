//! [`NodeHandle`]: the interface of a running node.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use oarlock_core::util::hex::Hex;
use oarlock_core::{
    Applied, Busy, Comparison, NodeEnd, ProposeError, ReadError, Stats, Status, TransferError,
    Vitals,
};
use oarlock_membership::{Cluster, ProposalId};
use oarlock_transport::Transport;
use parking_lot::Mutex;
use raft::eraftpb::Message;

use super::inbox::InboxError;
use super::inbox::input::{Control, Data, ReadKind};
use super::requests::framer::Proposal;
use super::requests::waiters::{Waiter, WaiterTable, Waiters};
use super::state::NodeState;
use crate::waiter::{Pending, pending};

mod leader;
mod levels;
mod maintenance;
mod many;
mod members;
mod waits;

#[cfg(feature = "metrics")]
mod metrics;
#[cfg(feature = "metrics")]
pub use metrics::Metrics;

#[cfg(feature = "wal")]
mod weak;
#[cfg(feature = "wal")]
pub(crate) use weak::WeakHandle;

/// The approximate memory of a proposal beside its data, in bytes, until it is answered.
pub(super) const PROPOSAL_BYTES: usize = 256;

/// A running node. Clones refer to the same node; dropping the last one stops it, and blocks as
/// [`shutdown`](Self::shutdown) does. If the state machine or the observer keeps a clone, only `shutdown` stops the
/// node.
///
/// Requests return a [`Pending`] at once, to be waited for by a thread or awaited by any executor. Each request
/// resolves at the latest when its deadline has passed. Some methods block the calling thread, and must not be called
/// on an async executor. They are `shutdown`, [`shutdown_gracefully`](Self::shutdown_gracefully), those named `wait_*`,
/// and, for up to a second, [`status`](Self::status). Async callers use those named `until_*`,
/// [`request_status`](Self::request_status) and [`request_shutdown`](Self::request_shutdown) instead.
///
/// ```
/// # use oarlock_raftnode::NodeHandle;
/// use std::time::Duration;
/// fn increment(node: &NodeHandle<u64>) -> Result<u64, Box<dyn std::error::Error>> {
///     let applied = match node.propose(vec![1]).wait() {
///         Err(error) if error.is_definite() => node.propose(vec![1]).wait()?, // it had no effect: safe to retry
///         result => result?,
///     };
///     Ok(applied.output)
/// }
/// async fn read<T>(node: &NodeHandle<u64>, look: impl Fn() -> T) -> Result<T, Box<dyn std::error::Error>> {
///     node.read_index().await?; // from now on this member's state shows everything acknowledged before
///     Ok(look())
/// }
/// fn wait_for_leader(node: &NodeHandle<u64>) -> bool {
///     node.wait_leader(Duration::from_secs(10)).is_some()
/// }
/// ```
pub struct NodeHandle<R> {
    node: Arc<Running<R>>,
}

impl<R> Clone for NodeHandle<R> {
    fn clone(&self) -> Self {
        Self { node: Arc::clone(&self.node) }
    }
}

impl<R> fmt::Debug for NodeHandle<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("id", &Hex(self.node.shared.id)).finish_non_exhaustive()
    }
}

pub(crate) struct Running<R> {
    pub(crate) shared: Arc<NodeState>,
    pub(crate) waiters: Arc<Waiters<R>>,
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
}

impl<R: Send + 'static> NodeHandle<R> {
    pub(crate) fn new(running: Running<R>) -> Self {
        Self { node: Arc::new(running) }
    }

    /// Adds a thread that ends with the node, to be joined by `shutdown`.
    pub(crate) fn adopt(&self, thread: JoinHandle<()>) {
        self.node.threads.lock().push(thread);
    }

    pub(super) fn shared(&self) -> &Arc<NodeState> {
        &self.node.shared
    }

    pub(super) fn waiters(&self) -> &Waiters<R> {
        &self.node.waiters
    }

    pub(super) fn deadline(&self) -> Instant {
        self.shared().after(self.shared().config.effective_request_timeout())
    }

    /// This member's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.shared().id
    }

    /// Proposes `data`, with the deadline of [`Config::request_timeout`](crate::Config::request_timeout).
    ///
    /// A follower forwards the proposal to the leader. The node retries it with another leader only when the first
    /// attempt has certainly failed: the leader refused it, or the log of the next leader does not contain it. Without
    /// a leader, the proposal waits for one until the deadline. The result is the output of this node's own state
    /// machine.
    pub fn propose(&self, data: impl Into<Bytes>) -> Pending<Applied<R>, ProposeError> {
        self.propose_by(data, self.deadline())
    }

    /// As [`propose`](Self::propose), with a deadline of its own.
    pub fn propose_by(
        &self,
        data: impl Into<Bytes>,
        deadline: Instant,
    ) -> Pending<Applied<R>, ProposeError> {
        self.propose_as(data.into(), deadline, Proposal::application)
    }

    fn propose_as(
        &self,
        data: Bytes,
        deadline: Instant,
        proposal: impl FnOnce(ProposalId, Bytes) -> Proposal,
    ) -> Pending<Applied<R>, ProposeError> {
        let max = self.shared().max_request_bytes.load(Ordering::Relaxed);
        if data.len() > max {
            return Pending::ready(Err(ProposeError::TooLarge { bytes: data.len(), max }));
        }
        let id = self.shared().next_id();
        let (resolver, pending) = pending();
        self.submit(proposal(id, data), deadline, Waiter::Apply(resolver));
        pending.by(deadline)
    }

    fn submit(&self, proposal: Proposal, deadline: Instant, waiter: Waiter<R>) {
        if self.shared().inline_write.is_stalled() {
            // The node thread itself hangs in a write (O12).
            return waiter.refuse(ProposeError::Busy(Busy::DiskStalled));
        }
        let id = proposal.id();
        // Register first: the answer may come before `Inbox::data` returns.
        let max = self.shared().max_pending_bytes();
        let bytes = proposal.len() + PROPOSAL_BYTES;
        if !self.node.waiters.register(id, deadline, (bytes, max), waiter) {
            return;
        }
        if let Err(reason) = self.shared().inbox.data(Data::Propose { proposal, deadline }) {
            let error = match reason {
                InboxError::Full => ProposeError::Busy(Busy::Requests),
                InboxError::Closed => ProposeError::Stopped,
            };
            self.node.waiters.refuse(id, error);
        }
    }

    /// The first step of a linearizable read. Resolves when this node's state machine contains everything that was
    /// acknowledged before the call. The result is the index that had to be applied for that. Then read the state.
    pub fn read_index(&self) -> Pending<u64, ReadError> {
        self.read_index_by(self.deadline())
    }

    /// As [`read_index`](Self::read_index), with a deadline of its own.
    pub fn read_index_by(&self, deadline: Instant) -> Pending<u64, ReadError> {
        self.read(deadline, ReadKind::Index)
    }

    /// The result of [`read_index`](Self::read_index) without a call to the node thread, if this node is the only
    /// member, is the leader, and has applied an entry of its term and all committed entries. Otherwise `None`, also
    /// while a write hangs or the node stops: call `read_index` then.
    #[must_use]
    pub fn try_read_index(&self) -> Option<u64> {
        let shared = self.shared();
        let (leads_alone, vitals) = shared.read(|it| (it.leads_alone, it.vitals));
        if !leads_alone || vitals.applied < vitals.commit || shared.inline_write.is_stalled() {
            return None;
        }
        shared.counters.reads.add(1);
        Some(vitals.commit)
    }

    /// As [`read_index`](Self::read_index), but a leader with a lease answers at once, without asking the other
    /// members. That is linearizable as long as the assumption of [`Config::lease_reads`](crate::Config::lease_reads)
    /// holds; otherwise the read may be stale. Without a lease it is the same as `read_index`: on followers, if leases
    /// are not configured on this node or on a majority, in a term in which a transfer of leadership was started, and
    /// while the configuration changes.
    #[doc(alias = "ReadOnlyLeaseBased")]
    pub fn read_lease(&self) -> Pending<u64, ReadError> {
        self.read(self.deadline(), ReadKind::Lease)
    }

    /// As [`read_lease`](Self::read_lease), with a deadline of its own.
    pub fn read_lease_by(&self, deadline: Instant) -> Pending<u64, ReadError> {
        self.read(deadline, ReadKind::Lease)
    }

    fn read(&self, deadline: Instant, kind: ReadKind) -> Pending<u64, ReadError> {
        let (resolver, pending) = pending();
        let read = Data::Read { resolver, deadline, kind };
        match self.shared().inbox.with_caller_runs(|inbox| inbox.data(read)) {
            Ok(()) => pending.by(deadline),
            Err(InboxError::Full) => Pending::ready(Err(ReadError::Busy(Busy::Requests))),
            Err(InboxError::Closed) => Pending::ready(Err(ReadError::Stopped)),
        }
    }

    /// Transfers leadership to `to`. Resolves when this node sees `to` as the leader. Call it on the leader.
    #[doc(alias("MoveLeader", "TransferLeadership"))]
    pub fn transfer_leader(&self, to: u64) -> Pending<(), TransferError> {
        self.transfer(Some(to))
    }

    /// Transfers leadership to the voter with the highest [priority](crate::membership::Profile) that could take over
    /// now, if that is higher than this member's. Otherwise resolves at once. Call it on the leader, for example after
    /// a preferred member has come back: a leader never transfers its leadership for that reason by itself.
    /// [`leader`](Self::leader) then names the result.
    pub fn transfer_to_preferred(&self) -> Pending<(), TransferError> {
        self.transfer(None)
    }

    fn transfer(&self, to: Option<u64>) -> Pending<(), TransferError> {
        let (resolver, pending) = pending();
        let deadline = self.shared().now()
            + 2 * self.shared().config.election_timeout().max(Duration::from_millis(500));
        match self.shared().inbox.data(Data::Transfer { to, resolver, deadline }) {
            Ok(()) => pending.by(deadline),
            Err(InboxError::Full) => Pending::ready(Err(TransferError::Busy(Busy::Requests))),
            Err(InboxError::Closed) => Pending::ready(Err(TransferError::Stopped)),
        }
    }

    /// Campaigns now instead of waiting for the election timeout. Does nothing on a leader, or on a node that cannot
    /// lead. With [lease reads](crate::Config::lease_reads), it also does nothing while the leader's lease may be in
    /// force.
    pub fn campaign(&self) {
        let _ = self.shared().inbox.data(Data::Campaign); // best effort: the node is busy, or has ended
    }

    /// Lets `ticks` heartbeat intervals pass at once. With [lease reads](crate::Config::lease_reads), this does nothing
    /// while the leader's lease may be in force, because an early election would break the lease.
    pub fn advance_ticks(&self, ticks: u32) {
        let _ = self.shared().inbox.data(Data::AdvanceTicks(ticks)); // best effort: the node is busy, or has ended
    }

    /// Drops everything sent and received until [`resume`](Self::resume), as an unplugged cable would. For tests.
    pub fn pause(&self) {
        if let Some(transport) = self.shared().transport.get() {
            transport.pause();
        }
    }

    /// Ends [`pause`](Self::pause).
    pub fn resume(&self) {
        if let Some(transport) = self.shared().transport.get() {
            transport.resume();
        }
    }

    /// Passes the node a message from `from` that did not arrive through the transport. The message is validated like
    /// any other, and dropped if too many are waiting.
    pub fn step(&self, from: u64, message: Message) {
        if self.shared().inbox.data(Data::Message { from, message: Box::new(message) }).is_err() {
            self.shared().counters.messages_shed.add(1);
        }
    }

    /// Term, role, leader, commit and applied index, as the node last published them. Never waits.
    #[doc(alias = "SoftState")]
    #[must_use]
    pub fn vitals(&self) -> Vitals {
        self.shared().vitals()
    }

    /// The leader that this node knows; 0 if it knows none.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.vitals().leader
    }

    /// The members, as applied on this node.
    #[must_use]
    pub fn cluster(&self) -> Arc<Cluster> {
        self.shared().cluster()
    }

    /// The last comparison of the members' states: see
    /// [`Config::comparison_interval`](crate::Config::comparison_interval).
    #[must_use]
    pub fn comparison(&self) -> Comparison {
        self.shared().read(|published| published.comparison.clone())
    }

    /// The node's counters since its start, for metrics. Never waits.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared().counters.stats()
    }

    /// Followers that answer this leader's heartbeats but accept no entries, and for how long; see
    /// [`PeerStatus::stuck_ms`](crate::PeerStatus::stuck_ms). Empty on other nodes.
    #[must_use]
    pub fn followers_stuck(&self) -> BTreeMap<u64, Duration> {
        let since = |(id, at): (&u64, &Instant)| (*id, self.shared().now() - *at);
        self.shared().read(|published| published.stuck.iter().map(since).collect())
    }

    /// Proposals of this node that wait for their result (etcd's `proposals_pending`).
    #[must_use]
    pub fn proposals_pending(&self) -> usize {
        self.node.waiters.len()
    }

    /// The complete status of this node. Asks the node thread and waits for its answer. If the node has ended, or does
    /// not answer within a second, returns the last status that was requested, with the present vitals.
    #[must_use]
    pub fn status(&self) -> Status {
        if let Ok(Ok(status)) = self.request_status().wait_timeout(Duration::from_secs(1)) {
            return status;
        }
        let (mut status, vitals) = self.shared().read(|published| {
            (published.status.as_deref().cloned().unwrap_or_default(), published.vitals)
        });
        let Vitals { term, role, leader, commit, applied, .. } = vitals;
        (status.id, status.term, status.role) = (self.id(), term, role);
        (status.leader, status.commit, status.applied) = (leader, commit, applied);
        status.disk_stalled |= self.shared().inline_write.is_stalled();
        status.stats = self.stats();
        status
    }

    /// Waits until this node knows a leader, and returns its id. `None` after `timeout`, or when the node has ended.
    #[must_use]
    pub fn wait_leader(&self, timeout: Duration) -> Option<u64> {
        self.shared()
            .wait(Some(timeout), |published| {
                let leader = published.vitals.leader;
                (leader != 0 || published.end.is_some()).then_some(leader)
            })
            .filter(|leader| *leader != 0)
    }

    /// Waits until this node has applied `index`. Returns whether it has.
    #[must_use]
    pub fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        self.shared()
            .wait(Some(timeout), |published| {
                let applied = published.vitals.applied >= index;
                (applied || published.end.is_some()).then_some(applied)
            })
            .unwrap_or(false)
    }

    /// Stops the node in order: it accepts nothing more, finishes the write in progress, stops the transport, and
    /// closes the log. Returns how the node ended, which may have happened earlier. Can be called repeatedly and from
    /// any thread, and takes no longer than [`Config::stop_timeout`](crate::Config::stop_timeout).
    ///
    /// A restore or a snapshot that is under way is cancelled, and a state machine that hangs is abandoned. Only a disk
    /// that hangs keeps the log open beyond this call, which is logged.
    #[doc(alias = "stop")]
    pub fn shutdown(&self) -> NodeEnd {
        self.node.shutdown(None)
    }

    /// As [`shutdown`](Self::shutdown), but a leader first transfers leadership to its best
    /// [successor](crate::core::Core::successor), and waits for that for at most `patience`. If that voter does not
    /// take over within an election timeout, the leader tries again. The leader stops as soon as the successor has
    /// deposed it, which can be just before the successor has won the election.
    pub fn shutdown_gracefully(&self, patience: Duration) -> NodeEnd {
        self.node.shutdown(Some(self.shared().after(patience)))
    }

    /// Waits until the node has ended, by itself or by [`shutdown`](Self::shutdown), and its log is closed.
    #[must_use]
    pub fn wait_end(&self) -> NodeEnd {
        self.shared().wait_end()
    }

    /// How the node ended; `None` while it runs.
    #[must_use]
    pub fn end(&self) -> Option<NodeEnd> {
        self.shared().read(|published| published.end.clone())
    }
}

impl<R> Running<R> {
    fn shutdown(&self, transfer_until: Option<Instant>) -> NodeEnd {
        self.shared.inbox.control(Control::Stop { transfer_until });
        let patience = transfer_until
            .map_or(Duration::ZERO, |until| until.saturating_duration_since(self.shared.now()));
        let timeout = self.shared.config.stop_timeout.saturating_add(patience);
        let end = self.shared.wait(Some(timeout), |published| published.end.clone());
        let Some(end) = end else {
            let me = self.shared.own_label(); // the caller's thread is in no scope
            log::warn!(
                id:% = Hex(self.shared.id);
                "the node did not stop within {timeout:?}, as member {me}; its threads are left behind"
            );
            return NodeEnd::Stopped;
        };
        // The other threads are about to end. This one may be among them, if a callback stops the node, and a state
        // machine that hangs is left behind.
        let me = std::thread::current().id();
        let soon = Instant::now() + Duration::from_millis(200);
        for thread in std::mem::take(&mut *self.threads.lock()) {
            while thread.thread().id() != me && !thread.is_finished() && Instant::now() < soon {
                std::thread::sleep(Duration::from_millis(1));
            }
            if thread.is_finished() && thread.join().is_err() {
                log::error!(id:% = Hex(self.shared.id); "a thread of the node panicked while it stopped");
            }
        }
        end
    }
}

impl<R> Drop for Running<R> {
    fn drop(&mut self) {
        if self.shared.is_hosted {
            // This may be the only thread that runs the node.
            self.shared.inbox.control(Control::Stop { transfer_until: None });
        } else {
            self.shutdown(None);
        }
    }
}
