//! What a member does while it runs: carries out the stages of each Ready, applies, answers.

use std::collections::{BTreeMap, VecDeque};
use std::io::{Read as _, Write as _};
use std::sync::Arc;

use bytes::Bytes;
use oarlock_core::bootstrap::forget_promises;
use oarlock_core::{
    Core, Effects, Event, Fetch, Held, Persist, Restore, StateMachine, StepError, prune_messages,
};
use oarlock_logstore::{LogStore, MemStore, SnapshotId, SnapshotMark, SnapshotStore, WalStore};
use oarlock_membership::{ChangeRequest, EntryKind, Levels, Profile, ProposalId};
use oarlock_transport::{Envelope, Lane};
use oarlock_wal::testing::SimDisk;
use oarlock_wire::{self as wire, Forward, ForwardKind, Inbound, Payload};
use raft::eraftpb::{Entry, Message, MessageType};

use super::clients::Reply;
use super::compaction::{Compaction, Notice};
use super::contacts::Contacts;
use super::coverage::Met;
use super::events::Events;
use super::member::StepContext;
use super::recipients::Recipients;
use super::replica::{Replica, is_compared};
use crate::witness::{Shadow, text};

/// A message in transit. It passes the same encoder and decoder as on a real wire.
#[derive(Clone)]
pub(super) struct Packet {
    pub(super) from: u64,
    pub(super) to: u64,
    pub(super) text: String,
    head: Bytes,
    payloads: Vec<Bytes>,
    /// The content of a snapshot.
    pub(super) content: Option<Bytes>,
    /// Messages of one lane do not overtake each other.
    pub(super) lane: Lane,
    /// The levels that the receiver must be able to read.
    pub(super) levels: Levels,
    /// The life of the receiver to which its connection leads.
    pub(super) life: u64,
}

/// The state of a running process, which a crash destroys.
pub(super) struct Life<M: StateMachine> {
    pub(super) core: Core,
    pub(super) contacts: Contacts,
    pub(super) disk: SimDisk,
    pub(super) compaction: Compaction,
    pub(super) recipients: Recipients,
    pub(super) events: Events,
    /// The profile to publish, in runs with all features.
    pub(super) profile: Option<Profile>,
    pub(super) held: Held,
    pub(super) store: WalStore,
    pub(super) snapshots: Arc<dyn SnapshotStore>,
    pub(super) log: Shadow,
    /// Not written yet.
    pub(super) writes: VecDeque<Write>,
    /// Given to the log, and not durable for certain.
    pub(super) wrote: Vec<Write>,
    /// How many writes in `wrote` were reported to the core without a sync.
    pub(super) reported: usize,
    /// Whether the disk is at work.
    pub(super) disk_busy: bool,
    /// Ticks since its disk was found to hang.
    pub(super) stalled_for: u32,
    /// Ticks until the next attempt to publish the member's attributes.
    pub(super) publishes_in: u32,
    /// Reads of the log that are not scheduled yet.
    pub(super) fetches: Vec<Fetch>,
    /// Not applied yet.
    pub(super) jobs: VecDeque<Job>,
    pub(super) applying: bool,
    pub(super) replica: Replica<M>,
    pub(super) commit: u64,
    pub(super) led: bool,
    pub(super) incarnation: u64,
    pub(super) sequence: u64,
    /// Proposals without an answer.
    pub(super) waiting: BTreeMap<ProposalId, Asked>,
    pub(super) reads: BTreeMap<u64, Read>,
    /// Answers for the clients.
    pub(super) answers: Vec<(Asked, Reply<M::Output>)>,
    /// Calls that are to be answered from the state as it is.
    pub(super) reads_served: Vec<u64>,
    /// Answers to checks of the leadership: the request's number, if a user's service asked, and the confirmed term, or
    /// `None` if the member no longer leads.
    pub(super) confirmed: Vec<(Option<u64>, Option<u64>)>,
}

/// A read without an answer.
pub(super) struct Read {
    /// The client's call.
    pub(super) call: u64,
    /// The highest index that any client could know of when this one asked.
    pub(super) known: u64,
    /// Set if the read is a check of the member's leadership.
    pub(super) leads: Option<Leads>,
    /// The index that was confirmed.
    pub(super) confirmed: Option<u64>,
}

#[derive(Clone, Copy)]
pub(super) struct Leads {
    /// The term in which the member led when it was asked.
    pub(super) term: u64,
    /// The latest term in which any member led then.
    pub(super) led: u64,
    /// The request, if one of the user's services asked.
    pub(super) service: Option<u64>,
}

/// The caller that waits for a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asked {
    Command(u64),
    Change,
    /// A service of the user's own: its request.
    Service(u64),
}

#[derive(Clone)]
pub(super) enum Write {
    /// `since` is when the core gave it, in milliseconds of the run.
    Stage {
        persist: Arc<Persist>,
        since: u64,
    },
    Mark(SnapshotMark, Bytes),
}

pub(super) enum Job {
    Entry(Entry),
    Restore(Restore),
    Snapshot,
    Notice(Notice),
}

impl Packet {
    fn new(from: u64, envelope: Envelope, text: String) -> Self {
        let Envelope { to, lane, head, payloads, .. } = envelope;
        let levels = Levels::ZERO;
        Self { from, to, text, head, payloads, content: None, lane, levels, life: 0 }
    }
}

impl<M: StateMachine> Life<M> {
    /// Polls the core and carries out its effects, until the core is idle.
    pub(super) fn pump(
        &mut self,
        id: u64,
        durable: &MemStore,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        for _ in 0..10_000 {
            self.update_pressure();
            self.recipients.follow(&self.core);
            self.release(id, durable, context);
            let mut idle = true;
            while let Some(stage) = self.core.poll_apply() {
                idle = false;
                self.jobs.extend(stage.entries.into_iter().map(Job::Entry));
            }
            if let Some(effects) = self.core.poll_effects().map_err(|error| error.to_string())? {
                idle = false;
                self.carry_out(id, effects, durable, context);
            }
            while let Some(event) = self.core.poll_event() {
                idle = false;
                self.on_event(id, event, context)?;
            }
            if idle {
                self.fetches.extend(std::iter::from_fn(|| self.core.poll_fetch()));
                self.answer_reads(id, context);
                if context.features.are_on {
                    self.events.publish(&self.core, self.replica.applied.1, context);
                }
                return Ok(());
            }
        }
        Err("never comes to rest".into())
    }

    fn carry_out(
        &mut self,
        id: u64,
        effects: Effects,
        durable: &MemStore,
        context: &mut StepContext<'_>,
    ) {
        self.contacts.follow(&self.core); // before anything is sent
        let Effects { now, persist, after_persist, apply } = effects;
        if let Some(change) = now.role {
            let vitals = change.vitals;
            context.trace.log(id, || {
                let role = text::role(vitals.role);
                format!("{role} of term {}, leader {}", vitals.term, vitals.leader)
            });
        }
        self.log.follow(&persist);
        if now.committed == Some(0) {
            context.witness.violation(format!("{id} publishes commit 0 (O28)"));
        }
        if let Some(confirmed) = now.reads {
            for token in confirmed.tokens {
                if let Some(read) = self.reads.get_mut(&token) {
                    read.confirmed = Some(confirmed.index);
                }
            }
        }
        self.send(id, now.messages, durable, context);
        self.held.hold(after_persist);
        self.jobs.extend(apply.entries.into_iter().map(Job::Entry));
        if persist.is_empty() && self.writes.is_empty() && self.wrote.len() == self.reported {
            self.core.handle_persisted(persist.number);
        } else {
            let (persist, since) = (Arc::new(persist), context.trace.now);
            self.writes.push_back(Write::Stage { persist, since });
        }
    }

    pub(super) fn release(&mut self, id: u64, durable: &MemStore, context: &mut StepContext<'_>) {
        let mut messages = Vec::new();
        for stage in self.held.release(self.core.acknowledged(), self.core.change_applied()) {
            self.jobs.extend(stage.restore.map(Job::Restore));
            messages.extend(stage.messages);
        }
        self.send(id, messages, durable, context);
    }

    pub(super) fn send(
        &mut self,
        id: u64,
        messages: Vec<Message>,
        durable: &MemStore,
        context: &mut StepContext<'_>,
    ) {
        for message in prune_messages(messages, self.core.gone()) {
            if !self.contacts.gate.may_carry(&message) {
                if message.get_msg_type() == MessageType::MsgSnapshot {
                    self.core.handle_snapshot_sent(message.to, false);
                }
                continue;
            }
            context.witness.message(id, &message, durable);
            let description = context.trace.text(|| text::message(&message));
            let packet = if message.get_msg_type() == MessageType::MsgSnapshot {
                self.snapshot_packet(id, &message, description)
            } else {
                wire::encode(&message)
                    .map(|envelope| Packet::new(id, envelope, description))
                    .map_err(|error| error.to_string())
            };
            match packet {
                Ok(mut packet) => {
                    if packet.content.is_some() {
                        let index = message.get_snapshot().get_metadata().index;
                        self.recipients.sending_began(message.to, index);
                    }
                    packet.levels = self.contacts.needed_for(&message);
                    context.sent.push(packet);
                }
                // The snapshot was purged since it was offered. The follower gets the next one.
                Err(_) if message.get_msg_type() == MessageType::MsgSnapshot => {
                    self.core.handle_snapshot_sent(message.to, false);
                }
                Err(error) => context.witness.violation(format!("{id}: {error}")),
            }
        }
    }

    fn snapshot_packet(
        &self,
        from: u64,
        message: &Message,
        text: String,
    ) -> Result<Packet, String> {
        let metadata = message.get_snapshot().get_metadata();
        let id = SnapshotId { index: metadata.index, term: metadata.term };
        let mut source = self.snapshots.open(id).map_err(|error| error.to_string())?;
        let mut content = Vec::new();
        source.content.read_to_end(&mut content).map_err(|error| error.to_string())?;
        let envelope =
            wire::encode_snapshot(message, source.len).map_err(|error| error.to_string())?;
        let (to, head, content) = (message.to, envelope.head, Some(content.into()));
        let (lane, levels) = (Lane::Append, Levels::ZERO);
        Ok(Packet { from, to, text, head, payloads: Vec::new(), content, lane, levels, life: 0 })
    }

    fn on_event(
        &mut self,
        id: u64,
        event: Event,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        match event {
            Event::Refused { id: proposal, error } => {
                if error.is_definite() {
                    context.witness.refused_for_good(id, proposal);
                }
                if let Some(asked) = self.waiting.remove(&proposal) {
                    let is_certain = error.is_definite();
                    let reply = if is_certain { Reply::Refused } else { Reply::Unknown };
                    self.answers.push((asked, reply));
                }
            }
            Event::Forward { to, forward } => {
                let description = context.trace.text(|| text::forward(to, &forward));
                let envelope = wire::encode_forward(to, &forward);
                let envelope = envelope.map_err(|error| error.to_string())?;
                context.sent.push(Packet::new(id, envelope, description));
            }
            Event::ForwardReply { to, reply } => {
                let description = context.trace.text(|| text::forward_reply(to, &reply));
                let envelope = wire::encode_forward_reply(to, &reply);
                let envelope = envelope.map_err(|error| error.to_string())?;
                context.sent.push(Packet::new(id, envelope, description));
            }
            Event::Members { id: proposal, result } => {
                if let Some(asked) = self.waiting.remove(&proposal) {
                    let reply = result.map_or(Reply::Unknown, |_| Reply::Changed);
                    self.answers.push((asked, reply));
                }
            }
            Event::SnapshotWanted(wish) => {
                context.trace.log(id, || format!("needs a snapshot for {}", wish.to));
                self.recipients.wanted_by(wish.to);
                self.jobs.push_back(Job::Snapshot);
            }
            Event::Quarantined(quarantine) => {
                context.trace.log(id, || format!("goes into quarantine: {quarantine:?}"));
            }
            Event::Disagreement { index, reason } => {
                return Err(format!("disagreement at {index}: {reason}"));
            }
            Event::PromisesKept { longest } => {
                forget_promises(&mut self.store, longest).map_err(|error| error.to_string())?;
            }
            Event::Removed => context.trace.log(id, || "is removed".into()),
            _ => {}
        }
        Ok(())
    }

    /// Applies an entry. With all features, the waiting entries up to the next comparison of states join its batch.
    pub(super) fn apply_batch(
        &mut self,
        id: u64,
        first: Entry,
        durable: &MemStore,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        let (mut last, mut batch) = (first.index, vec![first]);
        while context.features.are_on
            && !is_compared(last)
            && let Some(Job::Entry(next)) = self.jobs.front()
        {
            last = next.index;
            batch.push(next.clone());
            self.jobs.pop_front();
        }
        context.features.coverage.count_if(Met::LongBatch, batch.len() > 1);
        batch
            .iter()
            .try_for_each(|entry| self.apply(id, entry, entry.index == last, durable, context))
    }

    fn apply(
        &mut self,
        id: u64,
        entry: &Entry,
        ends_batch: bool,
        durable: &MemStore,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        let waiting = &self.waiting;
        let trace = &mut *context.trace;
        trace.applying =
            trace.is_read().then(|| format!("{id} was applying {}", text::entry(entry)));
        let before = context.features.are_on.then(|| Arc::clone(self.core.cluster()));
        let done = self.replica.apply(entry, &mut self.core, |id| waiting.contains_key(id))?;
        if ends_batch {
            self.replica.end_batch()?;
        }
        if let Some(before) = before {
            self.check_request(id, entry, &before, context);
        }
        if let Some(members) = &self.replica.members {
            context.witness.members(id, entry.index, members);
        }
        context.witness.may_apply(id, entry, durable);
        self.replica.show_state(id, context)?;
        context.trace.applying = None;
        if let Some((proposal, output)) = done {
            context.witness.took_effect(id, proposal);
            if let Some(asked) = self.waiting.remove(&proposal) {
                context.trace.log(id, || format!("answers {}", text::entry(entry)));
                self.answers.push((asked, output.map_or(Reply::Changed, Reply::Applied)));
            }
        }
        self.core.handle_applied(entry.index);
        Ok(())
    }

    pub(super) fn restore(
        &mut self,
        id: u64,
        restore: Restore,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        let Restore { mark, head: announcement } = restore;
        let on_disk = self.store.state().map_err(|error| error.to_string())?.snapshot;
        if on_disk.map(|mark| mark.id()) != Some(mark.id()) {
            return Err(format!("restores {} before its mark is on disk (O5)", mark.index));
        }
        self.gap(Met::CutBeforeRestore, context)?;
        let head = self.replica.restore(&*self.snapshots, mark.id())?;
        context.trace.log(id, || format!("restores snapshot {}", text::head(&head)));
        self.replica.show_state(id, context)?;
        if let Some(members) = &self.replica.members {
            context.witness.members(id, mark.index, members);
        }
        let index = mark.index;
        self.core.handle_restored(mark, head, announcement);
        self.contacts.follow(&self.core);
        self.compaction.restored(index);
        self.store.release(index + 1).map_err(|error| error.to_string())?;
        self.gap(Met::CutAfterRestore, context)
    }

    pub(super) const fn next_id(&mut self, origin: u64) -> ProposalId {
        self.sequence += 1;
        ProposalId { origin, incarnation: self.incarnation, sequence: self.sequence }
    }

    /// Proposes a command of the user's, for one term if that is given, or a change of the members.
    pub(super) fn propose(
        &mut self,
        origin: u64,
        asked: Asked,
        term: Option<u64>,
        what: Result<Bytes, ChangeRequest>,
    ) -> ProposalId {
        let id = self.next_id(origin);
        let (kind, data) = match what {
            Ok(data) => (ForwardKind::Normal, Payload::Application { id, data }.encode()),
            Err(change) => {
                let (kind, data) = change.proposed_by(id).encode();
                let kind = match kind {
                    EntryKind::ConfChange => ForwardKind::ConfChange,
                    EntryKind::ConfChangeV2 | EntryKind::Normal => ForwardKind::ConfChangeV2,
                };
                (kind, data)
            }
        };
        self.waiting.insert(id, asked);
        match term {
            Some(term) => self.core.handle_propose_in_term(Forward { id, kind, data, term }),
            None => self.core.handle_propose([Forward { id, kind, data, term: 0 }]),
        }
        id
    }

    /// Begins a read; `known` is the highest index that any client may know of. Returns whether a lease answers it.
    pub(super) fn read(&mut self, known: u64, call: u64) -> bool {
        self.sequence += 1;
        let by_lease = self.core.lease_read();
        self.reads.insert(self.sequence, Read { call, known, leads: None, confirmed: by_lease });
        if by_lease.is_none() {
            self.core.handle_read(self.sequence);
        }
        by_lease.is_some()
    }

    fn answer_reads(&mut self, id: u64, context: &mut StepContext<'_>) {
        let (applied, state) = (self.core.applied(), self.replica.applied.0);
        let (served, confirmed) = (&mut self.reads_served, &mut self.confirmed);
        let leads_in = self.core.leads_in();
        self.reads.retain(|_, read| {
            if let Some(leads) = read.leads.filter(|leads| leads_in != Some(leads.term)) {
                confirmed.extend(leads.service.map(|number| (Some(number), None)));
                return false;
            }
            let Some(index) = read.confirmed.filter(|index| *index <= applied) else { return true };
            context.witness.read(id, read.known, index, state);
            match read.leads {
                Some(Leads { term, led, service }) => {
                    context.witness.leadership(id, term, led);
                    confirmed.push((service, Some(term)));
                }
                None => served.push(read.call),
            }
            false
        });
    }

    /// Handles a packet. For a snapshot, returns whether the member has accepted it.
    pub(super) fn receive(
        &mut self,
        packet: Packet,
        context: &mut StepContext<'_>,
    ) -> Result<Option<bool>, String> {
        let from = packet.from;
        if let Some(content) = packet.content {
            let message = wire::decode_snapshot(packet.head).map_err(|error| error.to_string())?;
            let metadata = message.get_snapshot().get_metadata();
            let id = SnapshotId { index: metadata.index, term: metadata.term };
            if id.index > self.core.vitals().commit {
                let mut sink = self.snapshots.create(id).map_err(|error| error.to_string())?;
                sink.write_all(&content).map_err(|error| error.to_string())?;
                sink.commit().map_err(|error| error.to_string())?; // before raft hears of it (O25)
                self.gap(Met::CutAfterReceipt, context)?;
            }
            let taken = self.core.handle_snapshot(from, message);
            return Ok(Some(matches!(taken, Ok(()) | Err(StepError::Stale))));
        }
        match wire::decode(packet.head, packet.payloads).map_err(|error| error.to_string())? {
            // No simulated member forges messages, so a refusal is a normal part of the protocol.
            Inbound::Raft(message) => drop(self.core.handle_message(from, *message)),
            Inbound::Forward(forward) => self.core.handle_forward(from, forward),
            Inbound::ForwardReply(reply) => self.core.handle_forward_reply(from, &reply),
            #[allow(unreachable_patterns, reason = "for kinds to come")]
            _ => {}
        }
        Ok(None)
    }
}
