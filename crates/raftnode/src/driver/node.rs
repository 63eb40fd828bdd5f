//! The node thread: passes everything that arrives to the core, and carries out the effects.
//!
//! The stages of a Ready are in `ready_loop`, and the loop around them in `event_loop`. `control`, `data` and `events`
//! handle the three kinds of input.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use oarlock_core::driver::HistoryState;
use oarlock_core::driver::peer_discovery::PeerDiscovery;
use oarlock_core::driver::ready_loop::Driver;
use oarlock_core::driver::snapshot::Compactor;
use oarlock_core::driver::stall::ApplyWatch;
use oarlock_core::driver::ticker::Ticker;
use oarlock_core::{
    Busy, Config, Core, Held, NodeEnd, NodeError, ProposeError, Role, Status, Vitals,
};
use oarlock_membership::Member;
use oarlock_transport::Transport;
use oarlock_wire::Forward;
use oarlock_wire::levels::Rises;

use super::apply::handoff::ApplyJob;
use super::apply::jobs::ApplyJobs;
use super::disk::reader::Reader;
use super::disk::writer::{WriteJob, WriterHandle};
use super::inbox::Urgency;
use super::peers::outbox::Outbox;
use super::requests::backup::BackupRequest;
use super::requests::conditions::ConditionWaiters;
use super::requests::framer::Framer;
use super::requests::reads::{Reads, Transfers};
use super::requests::waiters::WaiterTable;
use super::runtime::Work;
use super::snapshots::SnapshotRequests;
use super::state::NodeState;
use super::state::watchdog::Watcher;

mod busy;
mod compaction;
mod comparison;
mod conditions;
mod control;
mod data;
mod event_loop;
mod events;
mod hosted;
mod levels;
mod own_urls;
mod peer_discovery;
mod publish;
mod ready_loop;
mod sleep;
mod stalls;
mod stop;
mod timers;
mod wakeups;
pub(super) use hosted::HostedLoop;
use publish::Publisher;
use timers::EARLY_ELECTION;

/// A follower's log may grow by this many times [`Config::max_apply_backlog`](crate::Config::max_apply_backlog) beyond
/// the applied index, which is a gigabyte by default. A state machine that is further behind is permanently too slow,
/// and a snapshot helps it more. The follower then accepts no entries until half of that is applied.
const UNAPPLIED_LOG: u64 = 16;

/// The other threads of the node.
pub(super) struct Threads {
    pub(super) writer: WriterHandle,
    pub(super) reader: Reader,
    /// `None` once the node is stopping.
    pub(super) apply: Option<ApplyJobs>,
    /// Disconnects when the apply loop has ended. `None` for a node without threads, which never waits for that.
    pub(super) apply_done: Option<Receiver<()>>,
    pub(super) stop: Arc<AtomicBool>,
    /// Watches writes of the node thread.
    pub(super) _watcher: Option<Watcher>,
}

pub(super) struct Node {
    core: Core,
    shared: Arc<NodeState>,
    waiters: Arc<dyn WaiterTable>,
    out: Outbox,
    held: Held,
    delayed_ack: wakeups::DelayedAck,
    threads: Threads,
    reads: Reads,
    transfers: Transfers,
    conditions: ConditionWaiters,
    backups: Vec<Arc<BackupRequest>>,
    /// This thread's copy of the settings that may change.
    settings: Config,
    compactor: Compactor,
    /// Whether to try a compaction. One that other members hold back is tried again at each tick.
    is_compaction_due: bool,
    /// Requests about members that wait for a library level, with that level and their deadlines.
    awaiting_level: Vec<(Forward, u32, Instant)>,
    /// The term in which this node leads and the leader, as subscribers were told last.
    leadership: (Option<u64>, u64),

    /// Writes in flight: number, when it was submitted, bytes.
    writes: VecDeque<(u64, Instant, u64)>,
    unsynced: u64,
    /// When the read of entries to apply was submitted, if one is in flight.
    reading: Option<Instant>,
    /// Always empty between two batches from the inbox; kept for its capacity.
    proposals: Framer,
    /// The size of the entries that were given to the apply loop and are not applied yet.
    unapplied: u64,
    /// The runtime's limit for `unsynced`, and for `unapplied`.
    backlog_budget: u64,
    /// Whether the apply loop has a snapshot that is not restored yet.
    restoring: bool,

    started: Instant,
    /// When the present iteration began. Reading the clock costs as much as a small step.
    now: Instant,
    ticker: Ticker,
    sleep: sleep::Sleep,
    flow: busy::Flow,
    disks: stalls::DiskWatch,
    apply_watch: ApplyWatch,
    early_election: Option<Instant>,
    /// Followers that need a newer snapshot than the present ones.
    snapshot_requests: SnapshotRequests,
    far_behind: bool,
    publisher: Publisher,
    own_urls_compared: bool,
    /// When this node, if it leads then, begins the next comparison of states.
    next_comparison: Instant,
    /// Set while the disk is nearly full.
    full_disk_compaction: Option<compaction::FullDiskCompaction>,
    fingerprint: Option<comparison::OwnFingerprint>,
    /// When to send or expire the waiting questions next.
    next_questions: Instant,
    /// Set while the node stops with a transfer of leadership: stop when that is done, or at this time.
    leaving: Option<Instant>,
    /// Set when this member was removed: end when everything is sent, or at this time.
    removed_until: Option<Instant>,
    refused_logged: Option<Instant>,
    ending: Option<NodeEnd>,
    /// The values that were published last.
    last_published: Option<(Vitals, u64, bool, HistoryState)>,
    peer_discovery: PeerDiscovery,
    /// The published entries that raise the levels.
    rises: Rises,
    /// The published data directory ids whose entries are not applied.
    unapplied_births: Vec<(u64, u64)>,
    /// The core's counts when they were last added to the counters.
    counted: (u64, u64, u64),
}

impl Node {
    pub(super) fn new(
        core: Core,
        shared: Arc<NodeState>,
        waiters: Arc<dyn WaiterTable>,
        transport: Arc<dyn Transport>,
        threads: Threads,
        contacts: Vec<Member>,
    ) -> Self {
        let now = shared.now();
        let interval = shared.config.heartbeat_interval;
        let mut out = Outbox::new(Arc::clone(&shared), transport);
        let others = contacts.iter().any(|member| member.id != shared.id);
        let shorten = others && shared.config.initial_tick_advance && !interval.is_zero();
        let (own, transport) = (shared.id, Arc::clone(out.transport()));
        out.peers.add(own, &*transport, contacts.into_iter());
        let mut node = Self {
            reads: Reads::new(shared.config.max_waiting_proposals),
            transfers: Transfers::new(shared.config.max_waiting_proposals),
            conditions: ConditionWaiters::default(),
            backups: Vec::new(),
            settings: shared.config.clone(),
            compactor: Compactor::new(shared.config.clone(), &core, shared.keeps_own_data),
            is_compaction_due: false,
            awaiting_level: Vec::new(),
            leadership: (None, 0),
            held: Held::default(),
            delayed_ack: wakeups::DelayedAck::default(),
            proposals: Framer::default(),
            writes: VecDeque::new(),
            unsynced: 0,
            reading: None,
            unapplied: 0,
            backlog_budget: u64::MAX,
            restoring: false,
            started: now,
            now,
            ticker: Ticker::new(interval, now),
            sleep: sleep::Sleep::default(),
            flow: busy::Flow::default(),
            disks: stalls::DiskWatch::default(),
            apply_watch: ApplyWatch::new(now),
            early_election: shorten.then_some(now + EARLY_ELECTION),
            snapshot_requests: SnapshotRequests::default(),
            far_behind: false,
            publisher: Publisher::new(now),
            own_urls_compared: false,
            next_comparison: shared.after(shared.config.comparison_interval),
            full_disk_compaction: None,
            fingerprint: None,
            next_questions: now,
            leaving: None,
            removed_until: None,
            refused_logged: None,
            ending: None,
            last_published: None,
            peer_discovery: PeerDiscovery::default(),
            rises: core.rises().clone(),
            unapplied_births: Vec::new(),
            counted: (0, 0, 0),
            core,
            shared,
            waiters,
            out,
            threads,
        };
        node.follow_members();
        node
    }

    /// The work that follows one or more ticks.
    pub(super) fn after_ticks(&mut self) {
        if !self.writes.is_empty() {
            self.shared.runtime.wake(Work::Write);
        }
        self.flow.awaits_tick = false;
        self.publish_counters();
        self.raise_levels();
        self.core.propose_awaited_promotion(|| self.shared.next_id()); // M4
        self.is_compaction_due = true;
        let peers = self.shared.connected(&self.out.peers.ids().collect());
        self.shared.subscribers.update(|now| now.peers = peers);
    }

    /// Sends a job to the apply loop. If the loop has ended, it has reported why.
    fn tell_apply(&self, job: ApplyJob) {
        if let Some(apply) = &self.threads.apply {
            apply.send(job);
        }
    }

    fn submit(&mut self, job: WriteJob) -> Result<(), NodeError> {
        // On a host, a commit index alone waits for the next write, and shares its record, or for the next tick (O35).
        let is_routine = matches!(job, WriteJob::Write { urgency: Urgency::Routine, .. });
        let mut reports = self.threads.writer.submit(job)?;
        let ack = reports.ack.take();
        for report in reports.in_order() {
            self.on_control(report)?;
        }
        ack.into_iter().for_each(|ack| ack.send(&self.shared));
        if !is_routine || self.ticker.is_inert() {
            self.shared.runtime.wake(Work::Write);
        }
        Ok(())
    }

    pub(super) fn refuse(&self, id: oarlock_membership::ProposalId, error: ProposeError) {
        if self.waiters.refuse(id, error) {
            self.shared.counters.proposals_failed.add(1);
        }
    }

    fn answer_reads(&mut self) {
        self.reads.note_leadership(self.core.leads_in(), self.core.vitals().leader); // O31
        let answered = self.reads.answer(self.applied());
        self.shared.counters.reads.add(answered);
    }

    /// The index up to which the state machine has applied entries. While the apply loop still has to restore the
    /// snapshot from the start, that is 0, although the core counts the snapshot as applied (O24).
    fn applied(&self) -> u64 {
        if self.shared.is_to_be_restored() { 0 } else { self.core.applied() }
    }

    fn backpressure(&mut self) -> Option<Busy> {
        let leads = self.core.vitals().role == Role::Leader;
        if self.is_apply_full() && (leads || self.is_far_behind()) {
            return Some(Busy::ApplyLag);
        }
        self.is_sync_behind().then_some(Busy::Unsynced)
    }

    fn is_sync_behind(&self) -> bool {
        self.unsynced > self.settings.max_unsynced_bytes.min(self.backlog_budget)
    }

    /// Whether this follower's log has too many entries that its state machine has not applied. Until then, entries are
    /// written although they cannot be applied yet. If they were dropped, the leader would send them again and again
    /// (B2).
    fn is_far_behind(&mut self) -> bool {
        let most = self.settings.max_apply_backlog.saturating_mul(UNAPPLIED_LOG);
        let most = if self.far_behind { most / 2 } else { most };
        self.far_behind = self.compactor.bytes_after(self.core.applied()) > most;
        self.far_behind
    }

    /// Whether to drop all messages of peers. Even a message without entries leads to a persist stage, and these pile
    /// up while the disk hangs.
    fn is_flooded(&self) -> bool {
        self.unsynced / 2 > self.settings.max_unsynced_bytes
    }

    pub(super) fn unsent_proposal_error(&self) -> ProposeError {
        if self.core.vitals().leader == 0 {
            ProposeError::NoLeader
        } else {
            ProposeError::Busy(Busy::Requests)
        }
    }
}

/// The core's status, with the values that only the driver has.
pub(super) fn status(core: &Core, shared: &NodeState, out: &Outbox, unapplied: u64) -> Status {
    let mut status = core.status();
    if shared.is_to_be_restored() {
        status.applied = 0;
    }
    status.log_bytes = shared.log_bytes.load(Ordering::Relaxed);
    status.apply_backlog = unapplied;
    status.handshake_skipped = shared.handshake_skipped.load(Ordering::Relaxed);
    status.links = shared.links.status(out.peers.ids(), &**out.transport(), shared.now());
    status.stats = shared.counters.stats();
    status.levels = shared.level_status();
    status.comparison = shared.read(|published| published.comparison.clone());
    status.snapshot_fault = shared.read(|published| published.snapshot_fault.clone());
    status
}
