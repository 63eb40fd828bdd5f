//! What the server runs on a simulated member: the API, the ends of leases, and the answers to other members'
//! questions.
//!
//! All of that is the server's own code. Only the node and the clock are the simulator's.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_kv::{
    Level, Reply, Shared, Store, command,
    pb::{TxnRequest, command::Op},
};
use oarlock_membership::{Change, Cluster, Member};
use oarlock_raftnode::testing::sim::{Moment, Running};
use parking_lot::Mutex;
use tokio::{
    runtime::{Builder, Runtime},
    sync::{oneshot, watch},
    time::{advance, sleep, timeout},
};

use crate::{
    error::Error,
    leases::{answer_member, revoke_when_due},
    limits::RequestLimits,
    node::{Backend, Vitals},
    replica::{KvMachine, LeaseDeadlines, PublishedState, Purger},
    services::{Api, Backups, StreamShutdown, routes::GrpcServices},
};

/// How long a member waits for its node, or for another member.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How often tasks that wake each other have a turn before the time goes on.
const ROUNDS: usize = 8;

const LIMITS: RequestLimits = RequestLimits {
    max_request_bytes: 1 << 20,
    max_txn_ops: 128,
    quota_bytes: None,
    strict_reconfig_check: true,
    members_use_tls: false,
    watch_progress_interval: Duration::from_mins(10),
    min_lease_ttl_secs: 1,
    request_timeout: WAIT_TIMEOUT,
};

/// The server on one member, from one start to the next.
pub(super) struct Server {
    pub(super) start: u64,
    pub(super) node: SimNode,
    pub(super) api: GrpcServices<SimNode>,
    runtime: Runtime,
    /// The time of the last call of `run`.
    last: Moment,
    _running: watch::Sender<bool>,
}

impl Server {
    /// `binds` says whether the node keeps revocations to their term (O32).
    pub(super) fn start(on: &Running<'_, KvMachine>, at: Moment, binds: bool) -> Self {
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime of this thread");
        let (mut cluster, urls) = (Cluster::new(1), vec!["http://h:1".to_owned()]);
        let own =
            Member { id: on.id, peer_urls: urls.clone(), client_urls: urls, ..Member::default() };
        cluster.apply(&Change::AddVoter(own)).expect("the first");
        let node = SimNode(Arc::new(Inner {
            published: on.machine.published(),
            cluster: Arc::new(cluster),
            vitals: Mutex::default(),
            node_calls: Mutex::default(),
            binds,
        }));
        let (running, stopping) = watch::channel(false);
        let entered = runtime.enter();
        let stream_shutdown = StreamShutdown::new(node.clone(), ELECTION_TIMEOUT, stopping);
        let api = Api::new(
            node.clone(),
            LIMITS,
            stream_shutdown,
            Backups::new("/nowhere".into()),
            Default::default(),
        );
        tokio::spawn(revoke_when_due(node.clone(), usize::MAX));
        drop(entered);
        Self { start: on.start, node, api: GrpcServices(api), runtime, last: at, _running: running }
    }

    /// Runs the tasks that are ready. Returns by how much the member's clock has jumped since the last call.
    pub(super) fn run(&mut self, on: &Running<'_, KvMachine>, at: Moment) -> Duration {
        let known = &on.vitals;
        *self.node.0.vitals.lock() = Vitals {
            is_quarantined: false,
            cluster_id: 1,
            member_id: on.id,
            term: known.term,
            leader: known.leader,
            committed: known.commit,
            applied: known.applied,
        };
        let shown = at.clock.saturating_sub(self.last.clock);
        let fastest = (at.now - self.last.now) * 4 / 3 + Duration::from_millis(5);
        self.last = at;
        self.runtime.block_on(async {
            advance(shown).await;
            for _ in 0..ROUNDS {
                tokio::task::yield_now().await;
            }
        });
        shown.saturating_sub(fastest)
    }

    /// Whether the server tracks the deadlines of leases for `term`.
    pub(super) fn ends_leases_in(&self, term: u64) -> bool {
        self.node.vitals().is_leader() && self.node.leases().has_begun(term)
    }

    /// Whether the member led a later term than `term` when it last ran.
    pub(super) fn leads_after(&self, term: u64) -> bool {
        let vitals = self.node.vitals();
        vitals.is_leader() && vitals.term > term
    }

    /// Spawns a client's call.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        call: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<T> {
        self.runtime.spawn(call)
    }

    /// Another member's question arrives.
    pub(super) fn ask(
        &self,
        question: Bytes,
        answer: Option<oneshot::Sender<Result<Bytes, Error>>>,
    ) {
        let node = self.node.clone();
        self.runtime.spawn(async move {
            let answered = answer_member(&node, question).await;
            answer.map(|answer| answer.send(Ok(answered)))
        });
    }

    /// Takes the calls that the server has made to its node.
    pub(super) fn node_calls(&self) -> Vec<NodeCall> {
        std::mem::take(&mut self.node.0.node_calls.lock())
    }
}

/// A call of the server to its node.
pub(super) enum NodeCall {
    Confirmation(ResultSender<u64>),
    Proposal {
        /// Whether the command revokes an expired lease.
        is_end: bool,
        term: Option<u64>,
        command: Bytes,
        outcome: ResultSender<Reply>,
    },
    Answer {
        question: Bytes,
        of: u64,
        outcome: ResultSender<Bytes>,
    },
}

type ResultSender<T> = oneshot::Sender<Result<T, Error>>;

/// A node that the simulator drives.
#[derive(Clone)]
pub(super) struct SimNode(Arc<Inner>);

struct Inner {
    published: PublishedState,
    cluster: Arc<Cluster>,
    vitals: Mutex<Vitals>,
    node_calls: Mutex<Vec<NodeCall>>,
    binds: bool,
}

impl SimNode {
    /// Queues a call to the node, and returns the receiver of its outcome.
    fn node_call<T>(
        &self,
        node_call: impl FnOnce(ResultSender<T>) -> NodeCall,
    ) -> oneshot::Receiver<Result<T, Error>> {
        let (sender, receiver) = oneshot::channel();
        self.0.node_calls.lock().push(node_call(sender));
        receiver
    }

    async fn bounded<T>(&self, answer: oneshot::Receiver<Result<T, Error>>) -> Result<T, Error> {
        match timeout(WAIT_TIMEOUT, answer).await {
            Ok(Ok(answer)) => answer,
            _ => Err(Error::TimedOut),
        }
    }
}

impl Backend for SimNode {
    async fn propose(&self, command: Bytes) -> Result<Reply, Error> {
        let propose = |outcome| NodeCall::Proposal { is_end: false, term: None, command, outcome };
        self.bounded(self.node_call(propose)).await
    }

    fn is_state_current(&self) -> bool {
        false
    }

    fn propose_many(&self, _: Vec<(u64, Bytes)>, _: &Arc<crate::node::ReplyQueue>) {
        unreachable!("simulated clients call the services, without connections");
    }

    fn propose_in_term(
        &self,
        term: u64,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Error>> + Send {
        let only = self.0.binds.then_some(term);
        let propose = |outcome| NodeCall::Proposal { is_end: true, term: only, command, outcome };
        let outcome = self.node_call(propose);
        async move {
            let outcome = outcome.await.unwrap_or(Err(Error::TimedOut));
            // Without O32 only the end of the term makes the outcome known.
            while only.is_none() && outcome == Err(Error::TimedOut) && self.vitals().term == term {
                sleep(Duration::from_millis(50)).await;
            }
            outcome
        }
    }

    async fn confirm_leadership(&self) -> Result<u64, Error> {
        self.bounded(self.node_call(NodeCall::Confirmation)).await
    }

    async fn ask_leader(&self, question: Bytes) -> Result<Bytes, Error> {
        let of = self.vitals().leader;
        if of == 0 {
            return Err(Error::NoLeader);
        }
        self.bounded(self.node_call(|outcome| NodeCall::Answer { question, of, outcome })).await
    }

    /// Proposes an entry that changes nothing. The simulator's own clients test the real read index.
    async fn read_index(&self) -> Result<(), Error> {
        self.propose(command::encode(Op::Txn(TxnRequest::default()))?).await.map(drop)
    }

    async fn need_machine_level(&self, _: u32) -> Result<(), Error> {
        match self.kv().with(Store::level) {
            Level::NoHistory => Err(oarlock_kv::Refusal::LevelTooLow.into()),
            _ => Ok(()),
        }
    }

    async fn change_members(&self, _: Change) -> Result<Arc<Cluster>, Error> {
        Err(Error::Stopped)
    }

    async fn update_member(&self, _: u64, _: Vec<String>) -> Result<Arc<Cluster>, Error> {
        Err(Error::Stopped)
    }

    async fn transfer_leader(&self, _: u64) -> Result<(), Error> {
        Err(Error::Stopped)
    }

    fn active_since(&self, _: u64) -> Option<Instant> {
        None
    }

    fn vitals(&self) -> Vitals {
        *self.0.vitals.lock()
    }

    async fn problems(&self) -> Vec<String> {
        Vec::new()
    }

    fn cluster(&self) -> Arc<Cluster> {
        Arc::clone(&self.0.cluster)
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
