//! A member without a log or other members, for the API's tests.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use oarlock_kv::{Answer, Level, Reply, Shared, Store};
use oarlock_membership::{Change, ChangeError, Cluster, Member};
use parking_lot::Mutex;

use super::{CLUSTER_ID, MEMBER_ID, TERM};
use crate::{
    error::Error,
    leases::answer_member,
    node::{Backend, ReplyQueue, Vitals},
    replica::{KvMachine, LeaseDeadlines, PublishedState, Purger},
    users::UserAccess,
};

/// Member 1 of a one-member cluster. It fails when the test tells it to.
#[derive(Clone)]
pub(crate) struct Fake(pub(super) Arc<Inner>);

pub(super) struct Inner {
    pub(super) machine: Arc<KvMachine>,
    pub(super) published: PublishedState,
    pub(super) cluster: Mutex<Arc<Cluster>>,
    pub(super) vitals: Mutex<Vitals>,
    pub(super) failure: Mutex<Option<Error>>,
    pub(super) reads: AtomicU64,
    /// Locked to keep rounds of reads from ending.
    pub(super) reading: tokio::sync::Mutex<()>,
    pub(super) proposals: AtomicU64,
    /// The number of commands in each call of `propose_many`.
    pub(super) batches: Mutex<Vec<usize>>,
    /// The leader, if it is another member.
    pub(super) other: Mutex<Option<Fake>>,
    /// Locked to keep revocations of leases from the log.
    pub(super) revocations: tokio::sync::Mutex<()>,
    /// The number of revocations that wait for that lock.
    pub(super) revoking: AtomicU64,
    /// Locked while the member is paused in the middle of a round.
    pub(super) confirming: tokio::sync::Mutex<()>,
    /// The number of calls of `confirm_leadership`.
    pub(super) rounds: AtomicU64,
    /// Whether no other member confirms that this one leads.
    pub(super) is_cut_off: AtomicBool,
    /// Whether reads need no round.
    pub(super) is_current: AtomicBool,
}

thread_local! {
    /// The time by which leases age. It stands still until a test advances it, so no lease ends on a slow machine.
    pub(super) static LEASE_CLOCK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

impl Fake {
    pub(super) fn new() -> Self {
        let leases = LeaseDeadlines::with_clock(|| LEASE_CLOCK.get());
        let fake = Self::with(Arc::new(KvMachine::with_leases(leases)));
        fake.kv().raise(Level::History);
        fake
    }

    /// A member with the state machine `machine`.
    pub(super) fn with(machine: Arc<KvMachine>) -> Self {
        let mut cluster = Cluster::new(CLUSTER_ID);
        let own = Member {
            id: MEMBER_ID,
            name: "one".into(),
            peer_urls: vec!["http://h1:1".into()],
            client_urls: vec!["http://h1:2".into()],
            ..Member::default()
        };
        cluster.apply(&Change::AddVoter(own)).expect("the first");

        Self(Arc::new(Inner {
            published: machine.published(),
            machine,
            cluster: Mutex::new(Arc::new(cluster)),
            vitals: Mutex::new(Vitals {
                cluster_id: CLUSTER_ID,
                member_id: MEMBER_ID,
                term: TERM,
                leader: MEMBER_ID,
                ..Vitals::default()
            }),
            failure: Mutex::new(None),
            reads: AtomicU64::new(0),
            proposals: AtomicU64::new(0),
            reading: tokio::sync::Mutex::default(),
            batches: Mutex::default(),
            other: Mutex::default(),
            revocations: tokio::sync::Mutex::default(),
            revoking: AtomicU64::new(0),
            confirming: tokio::sync::Mutex::default(),
            rounds: AtomicU64::new(0),
            is_cut_off: AtomicBool::new(false),
            is_current: AtomicBool::new(false),
        }))
    }

    /// Passwords and tokens for an API on this member.
    pub(super) fn user_access(&self) -> UserAccess {
        UserAccess { tokens: self.0.published.tokens.clone(), ..UserAccess::default() }
    }

    /// Makes another member the leader, which applies the same entries at the same time.
    pub(super) fn follow(&self, term: u64) -> Self {
        let leader = Self::with(Arc::clone(&self.0.machine));
        let vitals = Vitals { member_id: 2, term, leader: 2, ..self.vitals() };
        *leader.0.vitals.lock() = vitals;
        *self.0.vitals.lock() = Vitals { member_id: MEMBER_ID, ..vitals };
        *self.0.other.lock() = Some(leader.clone());
        leader
    }

    /// Makes this member the leader of `term`.
    pub(super) fn lead(&self, term: u64) {
        let mut vitals = self.0.vitals.lock();
        (vitals.leader, vitals.term) = (vitals.member_id, term);
    }

    pub(super) fn forget_leader(&self) {
        self.0.vitals.lock().leader = 0;
    }

    pub(crate) fn fail(&self, error: Error) {
        *self.0.failure.lock() = Some(error);
    }

    /// How many parts of the server hold the backend. Each stream is one.
    pub(crate) fn owners(&self) -> usize {
        Arc::strong_count(&self.0)
    }

    pub(crate) fn proposals(&self) -> u64 {
        self.0.proposals.load(Ordering::Relaxed)
    }

    pub(super) fn outcome(&self) -> Result<(), Error> {
        self.0.failure.lock().take().map_or(Ok(()), Err)
    }

    pub(super) fn change(
        &self,
        change: impl FnOnce(&mut Cluster) -> Result<(), ChangeError>,
    ) -> Result<Arc<Cluster>, Error> {
        self.outcome()?;
        let mut cluster = self.0.cluster.lock();
        let mut next = Cluster::clone(&cluster);
        change(&mut next).map_err(Error::from)?;
        *cluster = Arc::new(next);
        Ok(Arc::clone(&cluster))
    }
}

impl Backend for Fake {
    async fn propose(&self, command: Bytes) -> Result<Reply, Error> {
        self.outcome()?;
        let index = self.0.proposals.fetch_add(1, Ordering::Relaxed) + 1;
        let term = self.vitals().term;
        let outcome =
            self.0.machine.apply_entry(index, term, &command, Answer::Unwanted).expect("a command");
        outcome.map_err(Error::from)
    }

    fn is_state_current(&self) -> bool {
        self.0.is_current.load(Ordering::Relaxed)
    }

    fn propose_many(&self, commands: Vec<(u64, Bytes)>, queue: &Arc<ReplyQueue>) {
        self.0.batches.lock().push(commands.len());
        let (fake, queue) = (self.clone(), Arc::clone(queue));
        tokio::spawn(async move {
            for (number, command) in commands {
                queue.push([(number, fake.propose(command).await)]);
            }
        });
    }

    /// The log takes the entry whatever the term is by then.
    fn propose_in_term(
        &self,
        _: u64,
        command: Bytes,
    ) -> impl Future<Output = Result<Reply, Error>> + Send {
        self.0.revoking.fetch_add(1, Ordering::Relaxed);
        async move {
            let _waits = self.0.revocations.lock().await;
            self.0.revoking.fetch_sub(1, Ordering::Relaxed);
            self.propose(command).await
        }
    }

    async fn confirm_leadership(&self) -> Result<u64, Error> {
        let vitals = self.vitals();
        self.0.rounds.fetch_add(1, Ordering::Relaxed);
        drop(self.0.confirming.lock().await);
        if self.0.is_cut_off.load(Ordering::Relaxed) {
            return Err(Error::LeaderChanged);
        }
        if vitals.is_leader() { Ok(vitals.term) } else { Err(Error::NotLeader) }
    }

    async fn ask_leader(&self, question: Bytes) -> Result<Bytes, Error> {
        let leader = self.0.other.lock().clone().ok_or(Error::NoLeader)?;
        Ok(Box::pin(answer_member(&leader, question)).await)
    }

    async fn read_index(&self) -> Result<(), Error> {
        self.0.reads.fetch_add(1, Ordering::Relaxed);
        drop(self.0.reading.lock().await);
        self.outcome()
    }

    async fn need_machine_level(&self, level: u32) -> Result<(), Error> {
        let now = self.kv().with(Store::level) as u32;
        if now >= level { Ok(()) } else { Err(oarlock_kv::Refusal::LevelTooLow.into()) }
    }

    async fn change_members(&self, change: Change) -> Result<Arc<Cluster>, Error> {
        self.change(|cluster| cluster.apply(&change).map(|_| ()))
    }

    async fn update_member(&self, id: u64, peer_urls: Vec<String>) -> Result<Arc<Cluster>, Error> {
        self.change(|cluster| cluster.update_peer_urls(id, &peer_urls))
    }

    async fn transfer_leader(&self, to: u64) -> Result<(), Error> {
        self.outcome()?;
        self.0.vitals.lock().leader = to;
        Ok(())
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
        Arc::clone(&self.0.cluster.lock())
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
