//! One node, one stage at a time: the same core, held messages, log view and boot as the threads have.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use oarlock_raftnode::bootstrap::{Boot, BootError, boot};
use oarlock_raftnode::core::{Core, Held, Persist, Restore, StepError};
use oarlock_raftnode::levels::Gate;
use oarlock_raftnode::membership::{ChangeEntry, EntryKind};
use oarlock_raftnode::testing::witness::{Shadow, Witness, text};
use oarlock_raftnode::wire::{self, Forward, ForwardKind, Inbound};
use oarlock_raftnode::{
    AttributeUpdate, Config, Levels, LogBatch, LogError, LogReader, LogStore, MemSnapshots,
    MemStore, Payload, Role, SnapshotId, SnapshotStore, TransferError,
};

use super::life::{Job, Leads, Life, Read, Report, Write};
use super::machine::Machine;
use super::net::{Net, Packet};
use super::trace::Trace;
use super::twin::Twins;

/// Bytes of entries in memory: few, so that the log itself is read, too.
const CACHE_BYTES: u64 = 512;

/// A core that is not idle after so many polls is in an endless loop.
const MAX_POLLS: usize = 10_000;

/// The parts of the world that a node uses in a step.
pub(super) struct Environment<'a> {
    pub(super) net: &'a mut Net,
    pub(super) witness: &'a mut Witness,
    pub(super) twins: &'a mut Twins,
    pub(super) trace: &'a mut Trace,
    /// Reads wait until they are [made](Node::fetch).
    pub(super) slow_reads: bool,
}

pub(super) struct Node {
    pub(super) id: u64,
    pub(super) store: MemStore,
    pub(super) snapshots: MemSnapshots,
    /// `None` while it is down.
    pub(super) life: Option<Life>,
    /// The highest levels that the node can read after its next start.
    pub(super) reads: Levels,
    /// Whether the node has lost its disk, and with it its votes and acknowledged entries.
    pub(super) wiped: bool,
}

impl Node {
    pub(super) fn new(id: u64) -> Self {
        Self {
            id,
            store: MemStore::new(),
            snapshots: MemSnapshots::new(),
            life: None,
            reads: Levels::ZERO,
            wiped: false,
        }
    }

    /// Boots and starts, as `how` says.
    pub(super) fn start(
        &mut self,
        how: &Boot,
        config: &Config,
        env: &mut Environment<'_>,
    ) -> Result<(), BootError> {
        let recovered = boot(&mut self.store, &self.snapshots, how)?;
        let (needed, reads) = (recovered.levels(), self.reads);
        if !reads.covers(needed) {
            let line = format!("does not start: the log is at level {needed}, it reads {reads}");
            env.trace.say(self.id, line);
            return Ok(());
        }
        let mut machine = Machine::default();
        if let Some(id) = recovered.snapshot_id() {
            match machine.restore(&self.snapshots, id) {
                Ok(_) => env.witness.state(self.id, id.index, machine.digest),
                Err(error) => env.witness.violation(format!("{}: {error}", self.id)),
            }
        }
        let view = recovered.view(self.store.reader(), CACHE_BYTES)?;
        let core = match Core::new(config, &recovered, view) {
            Ok(core) => core,
            Err(error) => {
                env.witness.violation(format!("{} does not start: {error}", self.id));
                return Ok(());
            }
        };
        let (first, last) = (recovered.first_index, recovered.last_index);
        let from = recovered.snapshot_id().map_or_else(String::new, |id| format!(" snapshot {id}"));
        let hard_state = text::hard_state(&recovered.hard_state);
        let line = format!(
            "starts life {}: {hard_state} log {first}..{last}{from}",
            recovered.incarnation
        );
        env.trace.say(self.id, line);
        let life = self.life.insert(Life {
            gate: Gate::new(reads, core.rises().clone()),
            core,
            held: Held::default(),
            writes: VecDeque::new(),
            unreported: VecDeque::new(),
            jobs: VecDeque::new(),
            machine,
            log: Shadow::of(&self.store),
            commit: recovered.snapshot.as_ref().map_or(0, |mark| mark.index),
            led: false,
            incarnation: recovered.incarnation,
            sequence: 0,
            waiting: BTreeMap::new(),
            reads: BTreeMap::new(),
            tokens: 0,
            sent: VecDeque::new(),
            fetches: VecDeque::new(),
        });
        env.twins.started(self.id, life);
        self.pump(env);
        Ok(())
    }

    /// Calls `act` on the core, and carries out the effects.
    pub(super) fn act(&mut self, env: &mut Environment<'_>, act: impl FnOnce(&mut Core)) {
        if let Some(life) = &mut self.life {
            act(&mut life.core);
        }
        self.pump(env);
    }

    /// Ticks the core. With twins only a leader is ticked, because a follower and its twin would time out at different
    /// ticks.
    pub(super) fn tick(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        life.send(self.id, life.core.last_words(), &self.store, &self.snapshots, env);
        if env.twins.are_enabled() {
            if life.core.vitals().role != Role::Leader {
                return;
            }
            env.twins.ticked(self.id);
        }
        self.act(env, Core::handle_tick);
        self.raise_levels(env);
    }

    /// Proposes the next levels, as the node thread does with each tick.
    fn raise_levels(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        if !life.core.could_rise() {
            return;
        }
        let (id, members) = (self.id, life.core.configuration().ids());
        let connected = |peer| env.net.is_connected((id, peer));
        let Some(to) = life.gate.rise(id, &members, connected) else { return };
        if life.core.handle_rise(to) {
            env.trace.say(id, format!("raises the levels to {to}"));
        }
        life.gate.follow(life.core.rises());
        self.pump(env);
    }

    pub(super) fn campaign(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let before = life.core.vitals();
        life.core.handle_campaign();
        env.twins.campaigned(self.id, &before, &life.core.vitals());
        self.pump(env);
    }

    pub(super) fn transfer(
        &mut self,
        to: u64,
        env: &mut Environment<'_>,
    ) -> Result<(), TransferError> {
        let Some(life) = &mut self.life else { return Ok(()) };
        // The core may have begun this transfer by itself, before its removal.
        let is_new = to != self.id && to != life.core.status().transferee;
        let began = life.core.handle_transfer(to);
        if began.is_ok() && is_new {
            env.twins.transfers(self.id, to);
        }
        self.pump(env);
        began
    }

    /// The state machine has come to `index`.
    pub(super) fn applied(&mut self, index: u64, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        life.core.handle_applied(index);
        if !life.core.is_removed() {
            env.twins.applied(self.id, index);
        }
        self.pump(env);
    }

    /// Polls the core until it is idle, as the node thread does between two inputs.
    pub(super) fn pump(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        for _ in 0..MAX_POLLS {
            let mut idle = true;
            while let Some((peer, ok)) = life.sent.pop_front() {
                life.core.handle_snapshot_sent(peer, ok);
                idle = false;
            }
            life.release(self.id, &self.store, &self.snapshots, env);
            while let Some(stage) = life.core.poll_apply() {
                idle = false;
                life.jobs.extend(stage.entries.into_iter().map(Job::Entry));
            }
            match life.core.poll_effects() {
                Ok(None) => {}
                Ok(Some(effects)) => {
                    idle = false;
                    life.carry_out(self.id, effects, &self.store, &self.snapshots, env);
                }
                Err(error) => {
                    return env.witness.violation(format!("{}: the log: {error}", self.id));
                }
            }
            while let Some(event) = life.core.poll_event() {
                idle = false;
                life.on_event(self.id, event, env);
            }
            match life.fetch_all(&self.store, env.slow_reads) {
                Ok(any) => idle &= !any,
                Err(error) => {
                    return env.witness.violation(format!("{}: the log: {error}", self.id));
                }
            }
            if idle {
                life.answer_reads(self.id, env);
                return;
            }
        }
        env.witness.violation(format!("{} never comes to rest", self.id));
    }

    /// Makes one of the reads that wait, or reports it if it was made.
    pub(super) fn fetch(&mut self, place: usize, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        if let Err(error) = life.fetch(place, &self.store) {
            env.witness.violation(format!("{}: the log: {error}", self.id));
        }
        self.pump(env);
    }

    /// Writes the next `count` stages and syncs, without reporting it.
    pub(super) fn sync(&mut self, count: usize, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let (mut must_sync, mut failed) = (false, None);
        let count = count.min(life.writes.len());
        for write in life.writes.drain(..count) {
            let Ok(before) = self.store.state() else { return };
            match append(&mut self.store, &write) {
                Ok(()) => {}
                Err(error @ LogError::Io { .. }) => {
                    failed = Some(error);
                    break;
                }
                Err(error) => {
                    let what = format!("{}: the log refuses: {error}", self.id);
                    return env.witness.violation(what);
                }
            }
            match write {
                Write::Stage(stage) => {
                    if let Some(hard_state) = &stage.hard_state {
                        env.witness.hard_state(self.id, &before.hard_state, hard_state);
                        let old = &before.hard_state;
                        if !stage.must_sync
                            && (old.term, old.vote) != (hard_state.term, hard_state.vote)
                        {
                            env.witness.violation(format!("{}: a vote is not synced", self.id));
                        }
                    }
                    if let Some(first) = stage.entries.first() {
                        let before =
                            self.store.term(first.index - 1).ok().filter(|term| *term != 0);
                        env.witness.entries(self.id, before, &stage.entries);
                        if !stage.must_sync {
                            env.witness.violation(format!("{}: entries are not synced", self.id));
                        }
                    }
                    must_sync |= stage.must_sync;
                    life.unreported.push_back(Report::Stage(stage.number));
                }
                Write::Mark { mark, announcement } => {
                    must_sync = true;
                    life.unreported.push_back(Report::Mark { mark, announcement });
                }
            }
        }
        if must_sync && failed.is_none() {
            failed = self.store.sync().err();
        }
        if let Some(error) = failed {
            // No stage is reported, because the state of the disk is unknown (O13).
            env.trace.say(self.id, format!("ends: {error}"));
            self.end(env);
        }
    }

    /// Reports the synced stages to the core: each of them, or with `together` only the last.
    pub(super) fn report(&mut self, together: bool, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let mut reports: Vec<Report> = life.unreported.drain(..).collect();
        if together {
            let last = reports.iter().rposition(|report| matches!(report, Report::Stage(_)));
            let mut place = 0;
            reports.retain(|report| {
                place += 1;
                matches!(report, Report::Mark { .. }) || Some(place - 1) == last
            });
        }
        for report in reports {
            match report {
                Report::Stage(number) => {
                    life.core.handle_persisted(number);
                    life.release(self.id, &self.store, &self.snapshots, env);
                }
                Report::Mark { mark, announcement } => {
                    env.trace.say(self.id, format!("has a snapshot at {}", mark.index));
                    life.core.handle_snapshot_ready(mark, announcement);
                }
            }
        }
        self.pump(env);
    }

    /// Runs the next job. Returns `None` if there is none, and otherwise the index if the job was an entry.
    pub(super) fn apply_one(&mut self, env: &mut Environment<'_>) -> Option<Option<u64>> {
        let life = self.life.as_mut()?;
        let job = life.jobs.pop_front()?;
        let mut applied = None;
        let done = match job {
            Job::Entry(entry) => {
                applied = Some(entry.index);
                life.apply(self.id, &entry, &self.store, env)
            }
            Job::Restore(restore) => self.restore(restore, env),
            Job::Snapshot => self.snapshot(env),
        };
        if let Err(error) = done {
            env.witness.violation(format!("{}: {error}", self.id));
        }
        self.pump(env);
        Some(applied)
    }

    fn restore(&mut self, restore: Restore, env: &mut Environment<'_>) -> Result<(), String> {
        let Some(life) = &mut self.life else { return Ok(()) };
        let Restore { mark, head: announcement } = restore;
        let on_disk = self.store.state().ok().and_then(|state| state.snapshot);
        if on_disk.map(|mark| mark.id()) != Some(mark.id()) {
            return Err(format!("restores {} before its mark is on disk (O5)", mark.index));
        }
        let head = life.machine.restore(&self.snapshots, mark.id())?;
        let (levels, reads) = (head.cluster.levels(), life.gate.own());
        if !reads.covers(levels) {
            return Err(format!("restores a snapshot of level {levels} and reads {reads} (L2)"));
        }
        env.trace.say(self.id, format!("restores snapshot {}", text::head(&head)));
        env.witness.state(self.id, mark.index, life.machine.digest);
        if let Some(members) = &life.machine.members {
            env.witness.members(self.id, mark.index, members);
        }
        let index = mark.index;
        life.core.handle_restored(mark, head, announcement);
        life.gate.follow(life.core.rises());
        self.store.release(index + 1).map_err(|error| error.to_string())
    }

    /// Takes a snapshot; its mark is written like everything else.
    pub(super) fn snapshot(&mut self, env: &mut Environment<'_>) -> Result<(), String> {
        let Some(life) = &mut self.life else { return Ok(()) };
        if let Some((head, len)) = life.machine.snapshot(&self.snapshots)? {
            env.trace.detail(self.id, || format!("takes a snapshot: {}", text::head(&head)));
            let announcement = head.announce(len);
            life.writes.push_back(Write::Mark { mark: head.mark, announcement });
        }
        Ok(())
    }

    /// Compacts the core up to `index`, and releases the same entries in the log. Without an index it compacts as the
    /// node thread does after a snapshot, given that a snapshot at `sent` is being sent. The index is not clamped here:
    /// the core must stop at the applied index (O18) and at the last mark that was reported durable (O6).
    pub(super) fn compact(&mut self, index: Option<u64>, sent: Option<u64>) -> Result<u64, String> {
        let Some(life) = &mut self.life else { return Ok(0) };
        let index = index.unwrap_or_else(|| life.core.superseded(sent));
        let compacted = life.core.handle_compact(index).map_err(|error| error.to_string())?;
        if compacted > life.core.applied() {
            return Err(format!("compacted {compacted}, applied {} (O18)", life.core.applied()));
        }
        self.store.release(compacted + 1).map_err(|error| error.to_string())?;
        let _ = self.snapshots.purge(compacted);
        Ok(compacted)
    }

    /// Proposes `words` in one batch, bound to `term` if one is given.
    pub(super) fn propose(&mut self, words: &[&str], term: Option<u64>, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let mut forwards = Vec::new();
        let level = life.core.cluster().levels().machine;
        for word in words {
            // The word carries its level, so that a node which holds it and cannot read that level is noticed.
            let word = if level > 0 { format!("{word}@{level}") } else { (*word).to_owned() };
            let id = life.next_id(self.id, format!("{word:?}"));
            let data = Payload::Application { id, data: Bytes::from(word) };
            let (kind, data) = (ForwardKind::Normal, data.encode());
            forwards.push(Forward { id, kind, data, term: term.unwrap_or(0) });
        }
        match term {
            None => life.core.handle_propose(forwards),
            Some(term) => {
                for forward in forwards {
                    env.witness.binds(forward.id, term);
                    life.core.handle_propose_in_term(forward);
                }
            }
        }
        self.pump(env);
    }

    pub(super) fn publish(&mut self, name: &str, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let id = life.next_id(self.id, format!("publish {name}"));
        let update = AttributeUpdate::Publish {
            member: self.id,
            name: name.into(),
            client_urls: vec![format!("http://{name}:2")],
            birth: self.id,
        };
        let data = Payload::Attributes { id, update }.encode();
        life.core.handle_propose(vec![Forward { id, kind: ForwardKind::Normal, data, term: 0 }]);
        self.pump(env);
    }

    pub(super) fn change(&mut self, change: ChangeEntry, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let id = life.next_id(self.id, text::change(&change));
        let (kind, data) = change.proposed_by(id).encode();
        let kind = match kind {
            EntryKind::ConfChange => ForwardKind::ConfChange,
            EntryKind::ConfChangeV2 | EntryKind::Normal => ForwardKind::ConfChangeV2,
        };
        life.core.handle_propose(vec![Forward { id, kind, data, term: 0 }]);
        self.pump(env);
    }

    pub(super) fn read(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        life.tokens += 1;
        let asked_at = env.witness.applied();
        life.reads.insert(life.tokens, Read { asked_at, leads: None, confirmed: None });
        life.core.handle_read(life.tokens);
        self.pump(env);
    }

    /// Asks for a round that confirms that the node leads, as the node thread does it (O31).
    pub(super) fn confirm_leadership(&mut self, env: &mut Environment<'_>) {
        let Some(life) = &mut self.life else { return };
        let Some(term) = life.core.leads_in() else {
            return env.trace.say(self.id, "does not lead");
        };
        life.tokens += 1;
        let (asked_at, led) = (env.witness.applied(), env.witness.latest_led());
        let leads = Some(Leads { term, led });
        life.reads.insert(life.tokens, Read { asked_at, leads, confirmed: None });
        life.core.handle_read(life.tokens);
        self.pump(env);
    }

    /// Receives a packet. For a snapshot, returns the outcome to report to its sender.
    pub(super) fn receive(
        &mut self,
        from: u64,
        packet: Packet,
        env: &mut Environment<'_>,
    ) -> Option<bool> {
        let life = self.life.as_mut()?;
        if let Some((_, content)) = packet.content {
            let message = match wire::decode_snapshot(packet.head) {
                Ok(message) => message,
                Err(error) => {
                    env.witness.violation(format!("{}: {error}", self.id));
                    return Some(false);
                }
            };
            let metadata = message.get_snapshot().get_metadata();
            let id = SnapshotId { index: metadata.index, term: metadata.term };
            if id.index > life.core.vitals().commit {
                let stored = self.snapshots.create(id).and_then(|mut sink| {
                    let written = std::io::Write::write_all(&mut *sink, &content);
                    written.expect("memory takes everything");
                    sink.commit()
                });
                stored.ok()?; // whole and durable before raft hears of it (O25)
            }
            let taken = life.core.handle_snapshot(from, message.clone());
            let stale = matches!(taken, Err(StepError::Stale));
            if stale || matches!(taken, Ok(()) | Err(StepError::NotNamed | StepError::Raft(_))) {
                env.twins.stepped(self.id, life, message);
            }
            if let Err(error) = &taken {
                env.trace.say(self.id, format!("leaves the snapshot of {from}: {error}"));
            }
            self.pump(env);
            return Some(taken.is_ok() || stale);
        }
        match wire::decode(packet.head, packet.payloads) {
            Ok(Inbound::Raft(message)) => {
                let taken = life.core.handle_message(from, (*message).clone());
                if matches!(taken, Ok(()) | Err(StepError::Raft(_))) {
                    env.twins.stepped(self.id, life, *message);
                }
                if let Err(error) = taken {
                    let line = format!("refuses {} of {from}: {error}", packet.label);
                    match error {
                        StepError::Refused(refused) if refused.is_fault() => {
                            env.trace.say(self.id, line);
                        }
                        _ => env.trace.detail(self.id, || line),
                    }
                }
            }
            Ok(Inbound::Forward(forward)) => life.core.handle_forward(from, forward),
            Ok(Inbound::ForwardReply(reply)) => life.core.handle_forward_reply(from, &reply),
            Ok(_) => {}
            Err(error) => env.witness.violation(format!("{}: {error}", self.id)),
        }
        self.pump(env);
        None
    }
}

pub(super) fn append(store: &mut MemStore, write: &Write) -> Result<(), LogError> {
    match write {
        Write::Stage(Persist { install, entries, hard_state, .. }) => {
            let (install, hard_state) = (install.clone(), hard_state.clone());
            let batch = LogBatch { install, entries, hard_state, ..LogBatch::default() };
            if batch.is_empty() { Ok(()) } else { store.append(&batch) }
        }
        Write::Mark { mark, .. } => {
            store.append(&LogBatch { compact: Some(mark.clone()), ..LogBatch::default() })
        }
    }
}
