//! The state that the handle, the threads and the transport's callbacks share.
//!
//! Every thread's module depends on this one. This module must not know the threads, the handle or the builder.
//!
//! An older copy of a directory that goes undetected (M1) reuses the start count of an earlier run. So after a restart,
//! the sequence numbers begin at the time of day, or at a random number on a multi-Raft host. An entry of the earlier
//! run is then not mistaken for a new proposal.
//!
//! The window would skip the copy's proposals if it holds a higher id of this member. So a member that applies an id of
//! its own above all that it has issued raises its count of starts beyond that id, syncs the count before it uses it,
//! and warns.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use crossbeam_utils::CachePadded;
use oarlock_admission::DerivedUrl;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::apply::Applier;
use oarlock_core::driver::publish::Attributes;
use oarlock_core::driver::{Counters, HistoryState, SecretState, Subscribers, after};
use oarlock_core::util::hex::Hex;
use oarlock_core::{Comparison, Config, NodeEnd, Observer, StartError, Status, Vitals, WaitError};
use oarlock_logstore::{SnapshotId, SnapshotStore};
use oarlock_membership::{Cluster, Profile, ProposalId, RescueProof};
use oarlock_transport::Transport;
use oarlock_wire::LogSummary;
use oarlock_wire::levels::LevelGate;
use parking_lot::{Condvar, Mutex};

use super::inbox::Inbox;
use super::inbox::input::Control;
use super::runtime::{JobKind, OwnThreads, Runtime, Work};
use super::state::attributes::DesiredAttributes;
use super::state::stalls::InlineWrite;
use super::state::url_overrides::UrlOverrides;
use crate::log;
use crate::waiter::{Pending, Resolver, pending};

pub(super) mod answers;
mod attributes;
mod founding_delay;
#[cfg(feature = "metrics")]
pub(super) mod histograms;
mod kind;
mod lent;
mod levels;
mod links;
mod membership_check;
pub(super) mod questions;
pub(crate) mod service;
pub(super) mod shared_apply;
pub(super) mod stalls;
pub(super) mod url_overrides;
pub(super) mod watchdog;
use answers::IncomingQuestions;
use kind::NodeKind;
use lent::Lent;
use links::Links;
use membership_check::MembershipCheck;
use questions::OutgoingQuestions;
use service::{ServiceState, ServiceWatch};

/// How long an ended node waits for calls of its transport and its queries.
const LENT_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers queries of kinds that the node does not know; see [`NodeBuilder::queries`](crate::NodeBuilder::queries).
pub(crate) type Queries = dyn Fn(&str, Bytes) -> Option<Bytes> + Send + Sync;

/// What the owner has told the builder. The fields of [`NodeState`] with the same names explain them.
#[derive(Default)]
pub(crate) struct NodeOptions {
    pub(crate) keeps_own_data: bool,
    pub(crate) ends_at_lost_entries: bool,
    pub(crate) service: Option<Arc<dyn ServiceState>>,
    pub(crate) attributes: Option<Attributes>,
    pub(crate) profile: Option<Profile>,
    pub(crate) configured_urls: Vec<String>,
    pub(crate) url_overrides: UrlOverrides,
    /// See [`NodeBuilder::data_dir`](crate::NodeBuilder::data_dir).
    pub(crate) data_dir: Option<PathBuf>,
    /// See [`NodeBuilder::derived_url`](crate::NodeBuilder::derived_url).
    pub(crate) derived_url: Option<DerivedUrl>,
}

pub(crate) struct NodeState {
    pub(crate) id: u64,
    /// The process that has started the node.
    pub(crate) process: u32,
    pub(crate) runtime: Arc<dyn Runtime>,
    kind: NodeKind,
    /// The present limit for the bytes of all proposals that wait for their result.
    max_pending_bytes: AtomicU64,
    /// The configuration at the start. Read settings that may change from `settings`, or from a thread's copy of it.
    pub(crate) config: Config,
    pub(crate) settings: Mutex<Config>,
    /// The present limit for proposals of this node's callers.
    pub(crate) max_request_bytes: AtomicUsize,
    /// See [`StateMachine::keeps_own_data`](crate::StateMachine::keeps_own_data).
    pub(crate) keeps_own_data: bool,
    /// Whether a verdict of lost entries ends the node, instead of leaving it in quarantine.
    pub(crate) ends_at_lost_entries: bool,
    /// See [`NodeBuilder::for_service`](crate::NodeBuilder::for_service).
    pub(crate) service: Option<Box<ServiceWatch>>,
    /// See [`StateMachine::session_level`](crate::StateMachine::session_level).
    pub(crate) session_level: AtomicU32,
    pub(crate) subscribers: Subscribers,
    pub(crate) founding_delay: founding_delay::FoundingDelay,
    /// See [`Status::handshake_skipped`].
    pub(crate) handshake_skipped: AtomicBool,
    /// The incarnation in new proposal ids. The writer raises it if the data directory is an older copy (O22).
    pub(crate) incarnation: AtomicU64,
    pub(crate) directory_id: u64,
    /// The commit index that the log had when the node started.
    pub(crate) commit_at_start: u64,
    /// A random number for each start: see
    /// [`Hello::start_nonce`](oarlock_wire::Hello::start_nonce). It admits its bearer, so no query may tell it (M27).
    pub(crate) start_nonce: u64,
    pub(crate) inbox: CachePadded<Inbox>,
    pub(crate) counters: Counters,
    pub(crate) snapshots: Arc<dyn SnapshotStore>,
    pub(crate) observer: Arc<dyn Observer>,
    /// Empty until the owner asks for metrics.
    #[cfg(feature = "metrics")]
    pub(crate) histograms: OnceLock<histograms::Histograms>,
    /// The last entry that the writer has acknowledged to a leader. It may be ahead of the published durable index.
    pub(crate) acknowledged_by_writer: AtomicU64,
    /// The size of the log in bytes, as the writer last reported it.
    pub(crate) log_bytes: AtomicU64,
    /// The number of steps that the apply loop has taken. The node thread uses it to detect a stall.
    pub(crate) apply_steps: CachePadded<AtomicU64>,
    /// Whether the apply loop still has to restore the snapshot from the start.
    pub(crate) begins_with_restore: AtomicBool,
    /// A write in progress on the node thread, for the thread that watches it.
    pub(crate) inline_write: InlineWrite,
    pub(crate) transport: Lent<dyn Transport>,
    pub(crate) queries: Lent<Queries>,
    pub(crate) links: Links,
    /// The peer URLs in this member's configuration; empty if the owner names none.
    pub(super) configured_urls: Vec<String>,
    pub(super) url_overrides: UrlOverrides,
    /// Decides which peers can read the log. Locked only for moments.
    pub(crate) gate: Mutex<LevelGate>,
    /// Whether a thread computes a fingerprint of the state.
    pub(crate) takes_fingerprint: AtomicBool,
    /// A snapshot of a leader that was received and that raft has not accepted yet: its id and its length.
    pub(super) received: Mutex<Option<(SnapshotId, u64)>>,
    /// The index of the last snapshot that began to arrive from a leader; 0 if there is none, or it was not stored.
    pub(super) incoming_snapshot: AtomicU64,
    /// The attributes that this member publishes.
    pub(crate) attributes: DesiredAttributes,
    /// The profile that this member publishes; `None` leaves the published one as it is.
    pub(crate) profile: Mutex<Option<Profile>>,
    /// Questions of this node's service to the leader's service.
    pub(super) questions: OutgoingQuestions,
    /// Questions to this node's service.
    pub(super) answers: IncomingQuestions,
    sequence: CachePadded<AtomicU64>,
    published: Mutex<Published>,
    changed: Condvar,
    /// Wakes the threads that wait only for the end of the node, so that other changes do not wake them.
    ended: Condvar,
    /// Futures that wait for the end of the node. Locked before `published`.
    end_waiters: Mutex<Vec<Resolver<NodeEnd, WaitError>>>,
}

/// Values that the node thread publishes, so that others can read them without asking it.
pub(crate) struct Published {
    pub(crate) vitals: Vitals,
    /// The applied index of the last routine report, which the node thread may not have seen yet (O35).
    pub(crate) applied_by_loop: u64,
    /// On a host, the index and the term of the last applied entry of each recent term. Commands do not update it, but
    /// each term and each change of the members begins with an entry that does.
    pub(crate) term_ends: Box<[(u64, u64)]>,
    /// The last index known to be durable on this member.
    pub(crate) durable: u64,
    /// Whether this node is the only member, leads, and has applied an entry of its term.
    pub(crate) leads_alone: bool,
    /// The highest index known to be durable on each peer of a leader, published once a tick.
    pub(crate) matched: BTreeMap<u64, u64>,
    /// The term in which the peers acknowledged `matched`.
    pub(crate) matched_term: u64,
    /// Followers that answer this leader but accept no entries, and since when.
    pub(crate) stuck: BTreeMap<u64, Instant>,
    pub(crate) history: HistoryState,
    pub(crate) secret: SecretState,
    /// The summary of the log for hellos; `None` on a host.
    pub(crate) summary: Option<Box<LogSummary>>,
    /// The data directory ids in the whole log.
    pub(crate) directory_ids: BTreeMap<u64, u64>,
    rescue_proof: Option<Box<RescueProof>>,
    pub(crate) cluster: Arc<Cluster>,
    /// Removed members, whose connections are refused.
    pub(crate) removed: BTreeSet<u64>,
    /// The last comparison of the members' states.
    pub(crate) comparison: Comparison,
    /// What the last snapshot has found wrong with the state.
    pub(crate) snapshot_fault: Option<String>,
    /// The last complete status that was requested.
    pub(crate) status: Option<Box<Status>>,
    pub(crate) end: Option<NodeEnd>,
}

impl Published {
    /// The members as this node reports them to others.
    pub(crate) fn report(&self) -> Cluster {
        Cluster::clone(&self.cluster)
            .with_directory_ids(self.directory_ids.clone())
            .with_history(self.history.settled())
            .with_secret_digest(self.secret.digest())
            .with_rescue_proof(self.rescue_proof.as_deref().cloned())
    }
}

impl NodeState {
    /// A node without threads has a `host`. One with threads is refused if its directory is marked as a duplicate.
    pub(crate) fn new(
        config: Config,
        recovered: &Recovered,
        snapshots: Arc<dyn SnapshotStore>,
        observer: Arc<dyn Observer>,
        gate: LevelGate,
        options: NodeOptions,
        host: Option<Arc<dyn Runtime>>,
    ) -> Result<Self, StartError> {
        let is_hosted = host.is_some();
        let kind = if is_hosted {
            let dir = options.data_dir;
            NodeKind::Hosted { event_loop: OnceLock::new(), is_asleep: AtomicBool::new(false), dir }
        } else {
            let check = MembershipCheck::new(recovered, options.data_dir, options.derived_url)?;
            let membership_check = Box::new(check);
            NodeKind::Threads { shared_apply: OnceLock::new(), membership_check }
        };
        let inbox = Inbox::new(config.max_waiting_proposals, host.clone());
        let runtime = host.unwrap_or_else(|| Arc::new(OwnThreads));

        let mut vitals = Vitals::default();
        vitals.term = recovered.hard_state.term;
        vitals.commit = recovered.hard_state.commit;
        vitals.applied = recovered.applied();

        let questions = OutgoingQuestions::new(config.election_timeout());
        let start_nonce = runtime.random().max(1);
        let sequence = sequence_base(recovered.incarnation, is_hosted.then_some(start_nonce));

        Ok(Self {
            id: recovered.id,
            kind,
            max_pending_bytes: AtomicU64::new(config.max_uncommitted_bytes),
            inbox: CachePadded::new(inbox),
            settings: Mutex::new(config.clone()),
            max_request_bytes: AtomicUsize::new(config.max_request_bytes),
            keeps_own_data: options.keeps_own_data,
            ends_at_lost_entries: options.ends_at_lost_entries,
            service: options
                .service
                .map(|state| Box::new(ServiceWatch::new(&state, recovered.incarnation == 1))),
            session_level: AtomicU32::new(0),
            subscribers: Subscribers::default(),
            founding_delay: founding_delay::FoundingDelay::new(&config, recovered),
            handshake_skipped: AtomicBool::new(false),
            config,
            incarnation: AtomicU64::new(recovered.incarnation),
            directory_id: recovered.directory_id,
            commit_at_start: recovered.hard_state.commit,
            start_nonce,
            acknowledged_by_writer: AtomicU64::new(0),
            log_bytes: AtomicU64::new(0),
            counters: Counters::default(),
            snapshots,
            observer,
            #[cfg(feature = "metrics")]
            histograms: OnceLock::new(),
            apply_steps: CachePadded::default(),
            begins_with_restore: AtomicBool::new(false),
            inline_write: InlineWrite::default(),
            process: std::process::id(),
            transport: Lent::empty(),
            queries: Lent::empty(),
            links: Links::default(),
            configured_urls: options.configured_urls,
            url_overrides: options.url_overrides,
            gate: Mutex::new(gate),
            takes_fingerprint: AtomicBool::new(false),
            received: Mutex::default(),
            incoming_snapshot: AtomicU64::new(0),
            attributes: DesiredAttributes::new(options.attributes, runtime.now()),
            profile: Mutex::new(options.profile),
            questions,
            answers: IncomingQuestions::default(),
            sequence: CachePadded::new(AtomicU64::new(sequence)),
            published: Mutex::new(Published {
                vitals,
                applied_by_loop: 0,
                term_ends: Box::default(),
                durable: recovered.last_index,
                leads_alone: false,
                matched: BTreeMap::new(),
                matched_term: 0,
                stuck: BTreeMap::new(),
                history: recovered.history(),
                secret: recovered.secret(),
                summary: None,
                directory_ids: recovered.known_directory_ids(),
                rescue_proof: recovered.rescue_proof().map(Box::new),
                cluster: Arc::new(recovered.cluster.clone()),
                removed: BTreeSet::new(), // the node thread knows
                comparison: Comparison::default(),
                snapshot_fault: None,
                status: None,
                end: None,
            }),
            changed: Condvar::new(),
            ended: Condvar::new(),
            end_waiters: Mutex::default(),
            runtime,
        })
    }

    /// Gives up everything that may hold this state in turn (O60).
    pub(crate) fn release_lent(self: &Arc<Self>) {
        self.answers.close();
        let release =
            |node: &Self, timeout| node.queries.release(timeout) && node.transport.release(timeout);
        if release(self, LENT_TIMEOUT) {
            return;
        }

        // A call of the owner's code hangs. Without a thread that waits for it, the node's memory stays.
        let node = Arc::clone(self);
        let thread = std::thread::Builder::new().name("oarlock-release".into());
        drop(thread.spawn(move || while !release(&node, LENT_TIMEOUT) {}));
    }

    /// The state of the service, if this node runs one.
    pub(crate) fn service_state(&self) -> Option<Arc<dyn ServiceState>> {
        self.service.as_ref()?.state()
    }

    pub(crate) fn now(&self) -> Instant {
        self.runtime.now()
    }

    /// The runtime's time after `timeout`, or after a century, which an `Instant` can hold.
    pub(crate) fn after(&self, timeout: Duration) -> Instant {
        self.now() + timeout.min(Duration::from_hours(876_000))
    }

    pub(crate) fn spawn(
        &self,
        kind: JobKind,
        job: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        self.runtime.spawn(kind, Box::new(job))
    }

    /// Sends the node a report that the caller waits for. A hosted node handles it on this thread, because its owner
    /// may have no other thread.
    pub(crate) fn ask_node(&self, control: Control) {
        self.inbox.control(control);
        if let NodeKind::Hosted { event_loop, .. } = &self.kind
            && let Some(event_loop) = event_loop.get().and_then(Weak::upgrade)
        {
            event_loop.run_iteration();
        }
    }

    pub(crate) fn max_pending_bytes(&self) -> usize {
        usize::try_from(self.max_pending_bytes.load(Ordering::Relaxed)).unwrap_or(usize::MAX)
    }

    pub(crate) fn limit_pending_bytes(&self, budget: u64) {
        let limit = budget.min(self.config.max_uncommitted_bytes);
        self.max_pending_bytes.store(limit, Ordering::Relaxed);
    }

    /// An id that no other proposal has ever had (O22): each start has an incarnation, or a base, of its own.
    pub(crate) fn next_id(&self) -> ProposalId {
        self.proposal_id(self.sequence.fetch_add(1, Ordering::Relaxed) + 1)
    }

    /// No proposal of this start has a higher id than this.
    pub(crate) fn last_issued_id(&self) -> ProposalId {
        self.proposal_id(self.sequence.load(Ordering::Relaxed))
    }

    fn proposal_id(&self, sequence: u64) -> ProposalId {
        let incarnation = self.incarnation.load(Ordering::Relaxed);
        ProposalId { origin: self.id, incarnation, sequence }
    }

    /// Whether the state machine still has to restore the snapshot that the core counts as applied. Until then no read
    /// may be answered (O24).
    pub(crate) fn is_to_be_restored(&self) -> bool {
        self.begins_with_restore.load(Ordering::Acquire)
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&Published) -> T) -> T {
        read(&self.published.lock())
    }

    pub(crate) fn publish(&self, write: impl FnOnce(&mut Published)) {
        let end = {
            let mut published = self.published.lock();
            write(&mut published);
            published.vitals.applied = published.vitals.applied.max(published.applied_by_loop);
            published.end.clone()
        };

        self.changed.notify_all();
        if let Some(end) = end {
            self.ended.notify_all();
            self.subscribers.close();
            let waiters = std::mem::take(&mut *self.end_waiters.lock());
            for waiter in waiters {
                waiter.resolve(Ok(end.clone()));
            }
        }
    }

    /// Resolves when the node has ended.
    pub(crate) fn pending_end(&self) -> Pending<NodeEnd, WaitError> {
        let mut waiters = self.end_waiters.lock();
        if let Some(end) = self.read(|published| published.end.clone()) {
            return Pending::ready(Ok(end));
        }

        if waiters.len() == waiters.capacity() {
            waiters.retain(Resolver::is_awaited);
        }
        let (resolver, pending) = pending();
        waiters.push(resolver);
        pending
    }

    /// Sleeps for this long, or until the node has ended.
    fn pause_unless_ended(&self, pause: Duration) {
        let mut published = self.published.lock();
        self.ended.wait_while_for(&mut published, |published| published.end.is_none(), pause);
    }

    /// The name of a member for log lines: its name and id, if they are known.
    pub(crate) fn member_label(&self, id: u64) -> String {
        match self.cluster().member(id) {
            Some(member) if !member.name.is_empty() => format!("{} ({})", member.name, Hex(id)),
            _ => Hex(id).to_string(),
        }
    }

    /// The name of this member for log lines.
    pub(crate) fn own_label(&self) -> String {
        // On a host, only the member's name identifies the group, and the cluster has no name for a new or a removed
        // member.
        match self.attributes.get().0.filter(|_| self.is_hosted()) {
            Some(own) => format!("{} ({})", own.name, Hex(self.id)),
            None => self.member_label(self.id),
        }
    }

    /// The log level for events that deserve a warning on a single node, but are routine among a host's thousands.
    pub(crate) const fn warn_unless_hosted(&self) -> log::Level {
        if self.is_hosted() { log::Level::Info } else { log::Level::Warn }
    }

    pub(crate) fn publish_term_ends(&self, applier: &Applier) {
        if self.is_hosted() {
            let term_ends = applier.term_ends().collect();
            self.publish(|published| published.term_ends = term_ends);
        }
    }

    pub(crate) fn vitals(&self) -> Vitals {
        self.read(|published| published.vitals)
    }

    pub(crate) fn cluster(&self) -> Arc<Cluster> {
        self.read(|published| Arc::clone(&published.cluster))
    }

    /// Waits until `found` returns a value for the published state, or until the timeout.
    pub(crate) fn wait<T>(
        &self,
        timeout: Duration,
        mut found: impl FnMut(&Published) -> Option<T>,
    ) -> Option<T> {
        let deadline = after(timeout);
        if self.is_hosted() && self.vitals().leader == 0 {
            self.runtime.wake(Work::Pass); // its owner may wait for a reason to run it (H26)
        }

        let mut published = self.published.lock();
        loop {
            if let Some(found) = found(&published) {
                return Some(found);
            }
            if self.changed.wait_until(&mut published, deadline).timed_out() {
                return found(&published);
            }
        }
    }
}

/// The first sequence number of this start (O22). A start from an older copy of a directory repeats an incarnation. If
/// it also repeated the sequence numbers, the earlier run's entries would answer its proposals, which would then be
/// skipped as duplicates.
///
/// The base comes from the clock, so that the new numbers are higher and take effect. A hosted node uses its caller's
/// `nonce` instead.
fn sequence_base(incarnation: u64, nonce: Option<u64>) -> u64 {
    if incarnation <= 1 {
        return 0;
    }

    let seed = nonce
        .unwrap_or_else(|| SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64);
    // With a multiple of the span, the deduplication window in snapshots stays as short as with a base of 0.
    seed % (1 << 44) * oarlock_wire::Window::SPAN
}
