//! The node thread: passes everything that arrives to the core, and carries out the effects.
//!
//! `event_loop` waits for input, and `control`, `data` and `events` handle its three kinds. `ready_io` does the I/O of
//! each Ready. Each group of fields has a type in the module that is named after it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Instant;

use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::peer_discovery::PeerDiscovery;
use oarlock_core::driver::ticker::Ticker;
use oarlock_core::{Busy, Config, Core, Held, NodeError, ProposeError, Role, Status};
use oarlock_transport::Transport;
use oarlock_wire::Framer;

use super::apply::handoff::ApplyJob;
use super::apply::jobs::ApplyJobs;
use super::disk::reader::Reader;
use super::disk::writer::{WriteJob, WriterHandle};
use super::inbox::Urgency;
use super::peers::outbox::Outbox;
use super::requests::waiters::WaiterTable;
use super::runtime::Work;
use super::state::NodeState;
use super::state::watchdog::Watcher;
use crate::log;

mod backlog;
mod busy;
mod callers;
mod compaction;
mod comparison;
mod conditions;
mod control;
mod data;
mod ending;
mod event_loop;
mod events;
mod hosted;
mod last_published;
mod levels;
mod own_urls;
mod peer_discovery;
mod publish;
mod ready_io;
mod sleep;
mod slowness;
mod stalls;
mod stop;
mod timers;
mod wakeups;
pub(super) use hosted::HostedLoop;
use publish::Publisher;
use slowness::ApplyWatch;
use timers::EARLY_ELECTION;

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
    /// This thread's copy of the settings that may change.
    settings: Config,
    threads: Threads,
    backlog: backlog::Backlog,
    last_published: last_published::LastPublished,
    ending: ending::Ending,

    waiters: Arc<dyn WaiterTable>,
    /// Always empty between two batches from the inbox; kept for its capacity.
    proposals: Framer,
    callers: callers::Callers,
    /// When to send or expire the waiting questions next.
    next_questions: Instant,
    /// The leader's count of [connections](NodeState::connections), when it was checked last.
    leader_connections: u64,

    out: Outbox,
    held: Held,
    delayed_ack: wakeups::DelayedAck,
    peer_discovery: PeerDiscovery,
    /// When a refused message was logged last.
    refused_logged: Option<Instant>,

    started: Instant,
    /// When the current iteration began. It is cached, because reading the clock costs as much as a small step.
    now: Instant,
    ticker: Ticker,
    /// Until when the node tries to shorten its first election.
    early_election: Option<Instant>,
    /// Until when a sole founder listens for members of an earlier cluster (M9).
    listens_until: Option<Instant>,
    sleep: sleep::Sleep,
    flow: busy::Flow,

    disks: stalls::DiskWatch,
    apply_watch: ApplyWatch,
    compaction: compaction::Compaction,
    comparisons: comparison::Comparisons,
    publisher: Publisher,
    /// When to look next whether the peer port is open to outsiders.
    checks_port_at: Instant,
}

impl Node {
    pub(super) fn new(
        mut core: Core,
        shared: Arc<NodeState>,
        waiters: Arc<dyn WaiterTable>,
        transport: Arc<dyn Transport>,
        threads: Threads,
        recovered: &Recovered,
        state_applied: u64,
    ) -> Self {
        let now = shared.now();
        let interval = shared.config.heartbeat_interval;
        let has_others = recovered.contacts.iter().any(|member| member.id != shared.id);
        let elects_early = has_others && shared.config.initial_tick_advance && !interval.is_zero();

        let is_listening = shared.founding_delay.is_listening();
        core.hold_campaigns(is_listening);
        if is_listening {
            let delay = shared.config.founding_delay;
            log::info!(
                "listening for {delay:?} before a new cluster begins, in case an existing one expects a member here"
            );
        }

        let mut out = Outbox::new(Arc::clone(&shared), transport);
        let own = shared.id;
        let transport = Arc::clone(out.transport());
        if shared.is_hosted() {
            out.peers.add(own, &*transport, recovered.contacts.iter().cloned()); // a host dials no member's URL
        } else {
            out.peers.begin_replay(&*transport, recovered);
        }

        let mut node = Self {
            settings: shared.config.clone(),
            backlog: backlog::Backlog::default(),
            last_published: last_published::LastPublished::new(&core),
            ending: ending::Ending::default(),
            proposals: Framer::default(),
            callers: callers::Callers::new(shared.config.max_waiting_proposals),
            next_questions: now,
            leader_connections: 0,
            held: Held::default(),
            delayed_ack: wakeups::DelayedAck::default(),
            peer_discovery: PeerDiscovery::default(),
            refused_logged: None,
            started: now,
            now,
            ticker: Ticker::new(interval, now),
            early_election: elects_early.then_some(now + EARLY_ELECTION),
            listens_until: is_listening.then(|| shared.after(shared.config.founding_delay)),
            sleep: sleep::Sleep::default(),
            flow: busy::Flow::default(),
            disks: stalls::DiskWatch::default(),
            apply_watch: ApplyWatch::new(now),
            compaction: compaction::Compaction::new(&shared, &core, state_applied),
            comparisons: comparison::Comparisons::new(&shared),
            publisher: Publisher::new(now),
            checks_port_at: now + levels::OPEN_PORT_GRACE,
            core,
            shared,
            waiters,
            out,
            threads,
        };
        node.publish_members();
        node
    }

    /// The work that follows one or more ticks.
    pub(super) fn after_ticks(&mut self) {
        if self.backlog.is_writing() {
            self.shared.runtime.wake(Work::Write);
        }
        self.flow.awaits_tick = false;
        self.publish_counters();
        self.raise_levels();

        if self.out.peers.is_replaying() {
            self.update_peers();
        }
        self.reconnect_disputed_peers();
        self.start_missing_threads();

        self.core.propose_awaited_promotion(|| self.shared.next_id()); // once it has caught up (M4)
        self.compaction.request();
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
        // On a host, a write of only a commit index is deferred until the next write, whose record it shares, or until
        // the next tick (O35).
        let is_routine = matches!(job, WriteJob::Write { urgency: Urgency::Routine, .. });
        if let Some(mut reports) = self.threads.writer.submit(job)? {
            let ack = reports.ack.take();
            for report in reports.in_order() {
                self.on_control(report)?;
            }
            if let Some(ack) = ack {
                ack.send(&self.shared);
            }
        }

        if !is_routine || self.ticker.is_inert() {
            self.shared.runtime.wake(Work::Write);
        }
        Ok(())
    }

    pub(super) fn refuse(&self, id: oarlock_membership::ProposalId, error: ProposeError) {
        let was_waiting = self.waiters.refuse(id, error);
        if was_waiting {
            self.shared.counters.proposals_failed.add(1);
        }
    }

    fn answer_reads(&mut self) {
        // A majority confirms a leader's term (O31).
        self.callers.reads.note_leadership(self.core.leads_in(), self.core.vitals().leader);
        let answered = self.callers.reads.answer(self.applied());
        self.shared.counters.reads.add(answered);
    }

    /// The index up to which the state machine has applied entries. While the apply loop still has to restore the
    /// snapshot from the start, that is 0, although the core counts the snapshot as applied (O24).
    fn applied(&self) -> u64 {
        if self.shared.is_to_be_restored() { 0 } else { self.core.applied() }
    }

    fn backpressure(&mut self) -> Option<Busy> {
        let Self { core, backlog, settings, compaction, .. } = self;
        if backlog.is_apply_full(settings) {
            if core.vitals().role == Role::Leader {
                return Some(Busy::ApplyLag);
            }
            let unapplied_log = compaction.compactor.bytes_after(core.applied());
            backlog.note_unapplied_log(unapplied_log, settings);
            if backlog.is_far_behind() {
                return Some(Busy::ApplyLag);
            }
        }

        backlog.is_sync_behind(settings).then_some(Busy::Unsynced)
    }

    pub(super) fn unsent_proposal_error(&self) -> ProposeError {
        if self.core.vitals().leader == 0 {
            ProposeError::NoLeader
        } else {
            ProposeError::Busy(Busy::Deadline)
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
