//! The node thread: passes everything that arrives to the core, and carries out the effects.
//!
//! The stages of a Ready are here, and the loop is in `passes`. `control`, `data` and `events` handle the three kinds
//! of input.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender};
use std::time::Instant;

use oarlock_core::driver::after;
use oarlock_core::driver::search::Search;
use oarlock_core::driver::ticker::Ticker;
use oarlock_core::util::failpoint::fail_point;
use oarlock_core::{
    Busy, Config, Core, Effects, Held, NodeEnd, NodeError, ProposeError, Role, Status, Vitals,
};
use oarlock_membership::Member;
use oarlock_transport::Transport;
use oarlock_wire::Forward;
use oarlock_wire::levels::Rises;
use raft::eraftpb::Entry;

use super::backup::BackupRequest;
use super::conditions::Conditions;
use super::framer::Framer;
use super::handoff;
use super::log_sizes::LogSizes;
use super::outbox::Outbox;
use super::reader::Reader;
use super::requests::{Reads, Transfers};
use super::shared::Shared;
use super::shared::watch::Watcher;
use super::snapshots::SnapshotRequests;
use super::waiters::WaiterTable;
use super::watch::ApplyWatch;
use super::writer::{Job, WriterHandle};

mod clock;
mod compaction;
mod compare;
mod control;
mod data;
mod events;
mod goals;
mod levels;
mod own_urls;
mod passes;
mod publish;
mod routine;
mod search;
mod stop;
mod watch;
use clock::EARLY_ELECTION;
use publish::Publisher;

/// The approximate memory of a persist stage beside its entries, and of each message that waits for it, in bytes.
const STAGE_BYTES: u64 = 256;

/// A follower's log may grow by this many times [`Config::max_apply_backlog`](crate::Config::max_apply_backlog) beyond
/// the applied index, which is a gigabyte by default. A state machine that is further behind is permanently too slow,
/// and a snapshot helps it more. The follower then accepts no entries until half of that is applied.
const UNAPPLIED_LOG: u64 = 16;

/// The other threads of the node.
pub(super) struct Threads {
    pub(super) writer: WriterHandle,
    pub(super) reader: Reader,
    pub(super) apply: Sender<handoff::Job>,
    pub(super) apply_done: Receiver<()>,
    pub(super) stop: Arc<AtomicBool>,
    /// Watches writes of the node thread.
    pub(super) _watcher: Option<Watcher>,
}

pub(super) struct Node {
    core: Core,
    shared: Arc<Shared>,
    waiters: Arc<dyn WaiterTable>,
    out: Outbox,
    held: Held,
    repeats: routine::Repeats,
    threads: Threads,
    reads: Reads,
    transfers: Transfers,
    conditions: Conditions,
    backups: Vec<Arc<BackupRequest>>,
    /// This thread's copy of the settings that may change.
    settings: Config,
    compaction: compaction::Compaction,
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
    /// Whether the apply loop has a snapshot that is not restored yet.
    restoring: bool,

    started: Instant,
    ticker: Ticker,
    apply_watch: ApplyWatch,
    early_election: Option<Instant>,
    /// Followers that need a newer snapshot than the present ones.
    snapshot_requests: SnapshotRequests,
    log_sizes: LogSizes,
    far_behind: bool,
    publisher: Publisher,
    own_urls_compared: bool,
    /// When this node, if it leads then, begins the next comparison of states.
    next_comparison: Instant,
    /// When to send or expire the waiting questions next.
    next_questions: Instant,
    /// Set while the node stops with a transfer of leadership: stop when that is done, or at this time.
    leaving: Option<Instant>,
    /// Set when this member was removed: end when everything is sent, or at this time.
    removed_until: Option<Instant>,
    refused_logged: Option<Instant>,
    ending: Option<NodeEnd>,
    /// The values that were published last.
    shown: Option<(Vitals, u64, bool)>,
    search: Search,
    /// The published entries that raise the levels.
    rises: Rises,
    /// The core's counts when they were last added to the counters.
    counted: (u64, u64, u64),
}

impl Node {
    pub(super) fn new(
        core: Core,
        shared: Arc<Shared>,
        waiters: Arc<dyn WaiterTable>,
        transport: Arc<dyn Transport>,
        threads: Threads,
        contacts: Vec<Member>,
    ) -> Self {
        let now = Instant::now();
        let interval = shared.config.heartbeat_interval;
        let mut out = Outbox::new(Arc::clone(&shared), transport);
        let others = contacts.iter().any(|member| member.id != shared.id);
        let shorten = others && shared.config.initial_tick_advance && !interval.is_zero();
        let (own, transport) = (shared.id, Arc::clone(out.transport()));
        out.peers.add(own, &*transport, contacts.into_iter());
        let mut node = Self {
            reads: Reads::new(shared.config.max_waiting_proposals),
            transfers: Transfers::new(shared.config.max_waiting_proposals),
            conditions: Conditions::default(),
            backups: Vec::new(),
            settings: shared.config.clone(),
            compaction: compaction::Compaction::after(core.snapshot_index()),
            awaiting_level: Vec::new(),
            leadership: (None, 0),
            held: Held::default(),
            repeats: routine::Repeats::default(),
            proposals: Framer::default(),
            writes: VecDeque::new(),
            unsynced: 0,
            reading: None,
            unapplied: 0,
            restoring: false,
            started: now,
            ticker: Ticker::new(interval, now),
            apply_watch: ApplyWatch::new(now),
            early_election: shorten.then_some(now + EARLY_ELECTION),
            snapshot_requests: SnapshotRequests::default(),
            log_sizes: LogSizes::default(),
            far_behind: false,
            publisher: Publisher::new(now),
            own_urls_compared: false,
            next_comparison: after(shared.config.comparison_interval),
            next_questions: now,
            leaving: None,
            removed_until: None,
            refused_logged: None,
            ending: None,
            shown: None,
            search: Search::default(),
            rises: core.rises().clone(),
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

    /// Carries out the core's effects until there are none.
    fn poll(&mut self) -> Result<(), NodeError> {
        let pressure = self.pressure();
        self.core.set_pressure(pressure);
        loop {
            self.core.hold_apply(self.is_apply_full());
            if let Some(stage) = self.core.poll_apply() {
                self.publish(); // no entry is answered before its commit index is published (O24)
                self.hand_to_apply(stage.entries);
            } else if let Some(effects) = self.core.poll_effects()? {
                self.carry_out(effects)?;
                self.on_events()?;
            } else {
                break;
            }
        }
        while let Some(fetch) = self.core.poll_fetch() {
            if fetch.is_to_apply() {
                self.reading = Some(Instant::now());
            }
            self.threads.reader.submit(fetch)?; // O12
        }
        if self.compaction.is_due {
            self.compact()?;
        }
        self.on_events()?;
        self.publish();
        self.answer_goals();
        Ok(())
    }

    /// The work that follows one or more ticks.
    pub(super) fn after_ticks(&mut self) {
        self.publish_counters();
        self.raise_levels();
        self.core.propose_awaited_promotion(|| self.shared.next_id()); // M4
        self.drop_unneeded_content();
        self.compaction.is_due = true;
        let peers = self.shared.connected(&self.out.peers.ids().collect());
        self.shared.subscribers.update(|now| now.peers = peers);
    }

    /// Sends a job to the apply loop. If the loop has ended, it has reported why.
    fn tell_apply(&self, job: handoff::Job) {
        let _ = self.threads.apply.send(job);
    }

    /// Carries out the stages of one Ready, in order.
    fn carry_out(&mut self, mut effects: Effects) -> Result<(), NodeError> {
        self.follow_levels(); // before anything is sent
        if !self.ticker.is_inert() {
            self.repeats.withhold(&mut effects);
        }
        let urgency = routine::urgency_of_write(&effects);
        let Effects { now, persist, after_persist, apply } = effects;
        if let Some(role) = now.role {
            fail_point!("raftBeforePublishRole", self.shared.id);
            self.role_changed(role); // O1
            fail_point!("raftAfterPublishRole", self.shared.id);
        }
        self.publish(); // O28
        if let Some(reads) = now.reads {
            self.reads.confirm(reads.tokens, reads.index);
            self.answer_reads();
        }
        self.hand_to_apply(apply.entries); // before the messages, because callers wait for these entries
        if !now.messages.is_empty() {
            fail_point!("raftBeforeLeaderSend", self.shared.id);
            while let Some((to, reply)) = self.core.poll_accepted() {
                self.out.forward_reply(to, &reply, &now.messages);
            }
            self.out.send(now.messages, self.core.gone()); // O4
            fail_point!("raftAfterLeaderSend", self.shared.id);
        }
        // No other member waits for a leader's own write, because the followers already have the entries (O4).
        let awaited = self.core.vitals().role != Role::Leader || !after_persist.messages.is_empty();
        let waiting = STAGE_BYTES * (1 + after_persist.messages.len() as u64);
        self.held.hold(after_persist); // O7

        let number = persist.number;
        if persist.is_empty() && self.writes.is_empty() {
            return self.persisted(number);
        }
        if let (Some(first), Some(last)) = (persist.entries.first(), persist.entries.last()) {
            self.log_sizes.add(first.index, last.index, persist.bytes());
        }
        let bytes = persist.bytes() + waiting;
        self.unsynced += bytes;
        self.writes.push_back((number, Instant::now(), bytes));
        self.submit(Job::Write { persist, awaited, urgency })
    }

    fn hand_to_apply(&mut self, entries: Vec<Entry>) {
        if !entries.is_empty() {
            fail_point!("raftBeforeApply", self.shared.id);
            self.unapplied += entries.iter().map(oarlock_core::driver::entry_bytes).sum::<u64>();
            self.tell_apply(handoff::Job::Entries(entries));
            fail_point!("raftAfterApply", self.shared.id);
        }
    }

    /// Whether the apply loop is too far behind for more entries. It gets whole batches, so one batch may exceed the
    /// limit.
    fn is_apply_full(&self) -> bool {
        self.unapplied > self.settings.max_apply_backlog
    }

    fn submit(&mut self, job: Job) -> Result<(), NodeError> {
        for report in self.threads.writer.submit(job)? {
            self.on_control(report)?;
        }
        Ok(())
    }

    /// Tells raft-rs what is durable, and only then releases what waited for it (O16).
    fn persisted(&mut self, number: u64) -> Result<(), NodeError> {
        while let Some(&(first, _, bytes)) = self.writes.front()
            && first <= number
        {
            self.writes.pop_front();
            self.unsynced -= bytes;
        }
        fail_point!("raftBeforeAdvance", self.shared.id);
        self.core.handle_persisted(number);
        fail_point!("raftAfterAdvance", self.shared.id);
        self.release();
        Ok(())
    }

    fn release(&mut self) {
        let mut messages = Vec::new();
        for stage in self.held.release(self.core.acknowledged(), self.core.change_applied()) {
            if let Some(restore) = stage.restore {
                self.restoring = true;
                self.tell_apply(handoff::Job::Restore(restore));
            }
            messages.extend(stage.messages);
        }
        if !messages.is_empty() {
            fail_point!("raftBeforeFollowerSend", self.shared.id);
            self.out.send(messages, self.core.gone());
            fail_point!("raftAfterFollowerSend", self.shared.id);
        }
    }

    pub(super) fn refuse(&self, id: oarlock_membership::ProposalId, error: ProposeError) {
        self.shared.counters.proposals_failed.add(1);
        self.waiters.refuse(id, error);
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

    /// Publishes the vitals, if they have changed.
    fn publish(&mut self) {
        let mut vitals = self.core.vitals();
        vitals.applied = self.applied();
        let established = self.leadership.0.filter(|term| self.core.leads_in() == Some(*term));
        let leadership = (established.or_else(|| self.core.established_in()), vitals.leader);
        let leads_alone = leadership.0.is_some() && self.core.is_alone();
        let shown = (vitals, self.core.durable_index(), leads_alone);
        if self.shown != Some(shown) {
            self.shown = Some(shown);
            self.waiters.note_progress(&vitals);
            self.shared.publish(|it| (it.vitals, it.durable, it.leads_alone) = shown);
        }
        if std::mem::replace(&mut self.leadership, leadership) != leadership {
            self.shared.subscribers.update(|now| (now.leads_in, now.leader) = leadership); // O41
        }
    }

    fn pressure(&mut self) -> Option<Busy> {
        let leads = self.core.vitals().role == Role::Leader;
        if self.is_apply_full() && (leads || self.is_far_behind()) {
            return Some(Busy::ApplyLag);
        }
        let config = &self.settings;
        if self.unsynced > config.max_unsynced_bytes { Some(Busy::Unsynced) } else { None }
    }

    /// Whether this follower's log has too many entries that its state machine has not applied. Until then, entries are
    /// written although they cannot be applied yet. If they were dropped, the leader would send them again and again
    /// (B2).
    fn is_far_behind(&mut self) -> bool {
        let most = self.settings.max_apply_backlog.saturating_mul(UNAPPLIED_LOG);
        let most = if self.far_behind { most / 2 } else { most };
        self.far_behind = self.log_sizes.after(self.core.applied()) > most;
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
pub(super) fn status(core: &Core, shared: &Shared, out: &Outbox, unapplied: u64) -> Status {
    let mut status = core.status();
    if shared.is_to_be_restored() {
        status.applied = 0;
    }
    status.log_bytes = shared.log_bytes.load(Ordering::Relaxed);
    status.apply_backlog = unapplied;
    status.handshake_skipped = shared.handshake_skipped.load(Ordering::Relaxed);
    status.links = shared.links.status(out.peers.ids(), &**out.transport());
    status.stats = shared.counters.stats();
    status.levels = shared.level_status();
    status.comparison = shared.read(|published| published.comparison.clone());
    status
}
