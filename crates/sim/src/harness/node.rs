//! A running member: its start, its events, and the packets that it sends and receives.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write as _;
use std::sync::Arc;

use oarlock_core::bootstrap::{Recovered, forget_promises, record_own_data, record_verdict};
use oarlock_core::driver::apply::{Applier, Machine};
use oarlock_core::driver::snapshot::{Compactor, SnapshotSchedule};
use oarlock_core::driver::{handshake, levels};
use oarlock_core::{
    Config, Core, Event, Fetch, Held, ProposeError, Quarantine, Role, StateMachine, StepError,
    prune_messages,
};
use oarlock_logstore::{LogError, LogStore, SnapshotStore};
use oarlock_membership::{Cluster, Levels, RescueProof};
use oarlock_wire::{self as wire, levels::LevelGate};
use raft::eraftpb::{Entry, Message, MessageType};

use super::model::LogModel;
use super::packet::snapshot_id;
use super::recipients::Recipients;
use super::requests::Read;
use super::{
    Activity, Context, CrashPoint, Error, Job, Packet, Process, Task, Transmission, Write,
};
use crate::witness::Shadow;

/// How a member starts.
pub struct Options<P: Process> {
    pub store: P::Store,
    pub snapshots: Arc<dyn SnapshotStore>,
    pub machine: P::Machine,
    pub process: P,
    pub config: Config,
    /// The levels that the member's program reads.
    pub reads: Levels,
    /// Bytes of entries in memory.
    pub cache_bytes: u64,
    /// The applied index in the machine's own data, if it was opened on such data.
    pub data_index: Option<u64>,
    /// Whether the node compacts as the threads do: after each snapshot, in [`Task`]s that the front end schedules. If
    /// not, the node compacts when it is told to, and does each task at once.
    pub compacts_in_background: bool,
}

/// The state of a running member, which a crash destroys.
pub struct Node<P: Process> {
    pub id: u64,
    pub incarnation: u64,
    pub core: Core,
    pub machine: Machine<P::Machine>,
    pub process: P,
    pub store: P::Store,
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The log as the core sees it, durable or not.
    pub log: Shadow,
    /// The levels that peers have announced, and those that the log needs.
    pub gate: LevelGate,
    pub held: Held,
    /// Not appended yet.
    pub writes: VecDeque<Write>,
    /// Appended, and waiting for the sync.
    pub appended: Vec<Write>,
    /// Synced if they need that, and not reported yet.
    pub synced: Vec<Write>,
    /// The acknowledgements that the writer sends, each with the number of the stage that has to be synced first.
    pub acks: VecDeque<(u64, Message)>,
    /// Reads of the log that wait, if [`Process::defers_fetches`].
    pub fetches: VecDeque<Fetch>,
    /// Reads that were made, and not reported yet.
    pub fetched: VecDeque<(Fetch, Result<Vec<Entry>, LogError>)>,
    /// The queue of the apply loop.
    pub jobs: VecDeque<Job>,
    /// Background work that the front end has not taken yet.
    pub tasks: Vec<Task>,
    /// The commit index when the witness last observed the node.
    pub observed_commit: u64,
    /// Whether the node led then.
    pub observed_leading: bool,
    /// See [`Member::is_intact`](super::Member::is_intact).
    pub(super) is_intact: bool,
    rescue_proof: Option<RescueProof>,
    pub(super) sequence: u64,
    pub(super) reads: BTreeMap<u64, Read>,
    pub(super) applier: Option<Applier>,
    pub(super) schedule: SnapshotSchedule,
    pub(super) compacts_in_background: bool,
    /// Bytes of the largest write since the start.
    pub(super) largest_write: u64,
    pub(super) compactor: Compactor,
    pub(super) recipients: Recipients,
}

/// Whether the sender of a snapshot may count it as delivered after this result of [`Node::receive`].
pub const fn is_accepted(stepped: &Result<(), StepError>) -> bool {
    matches!(stepped, Ok(()) | Err(StepError::Stale))
}

impl<P: Process> Node<P> {
    pub(super) fn start(
        recovered: &Recovered,
        options: Options<P>,
        is_intact: bool,
        cx: &mut Context<'_, P>,
    ) -> Result<Self, Error> {
        let Options { mut store, snapshots, machine, process, config, data_index, .. } = options;
        let gate = handshake::level_gate(options.reads, &config, recovered)?;
        if let Some(applied) = data_index {
            recovered.check_applied(applied)?;
        }
        let has_own_data = data_index.is_some() && machine.keeps_own_data();
        if has_own_data {
            record_own_data(&mut store)?;
        }

        *cx.model = LogModel::of(&store)?;
        let view = recovered.view(store.reader(), options.cache_bytes)?;
        let mut core = Core::new(&config, recovered, view)?;
        core.compare_logs(recovered);
        if has_own_data {
            core.note_own_data();
        }
        if recovered.is_bare() && core.offered_snapshot().is_some() {
            cx.witness.violation(format!("{} offers a head without content (O37)", recovered.id));
        }

        let mut node = Self {
            id: recovered.id,
            incarnation: recovered.incarnation,
            applier: Some(Applier::new(&core, recovered, data_index.unwrap_or(0), gate.own())),
            schedule: SnapshotSchedule::new(config.clone(), recovered, has_own_data),
            compacts_in_background: options.compacts_in_background,
            largest_write: 0,
            compactor: Compactor::new(config, &core, has_own_data).with_exact_sizes(),
            log: Shadow::of(&store),
            core,
            machine: Machine::new(machine, recovered.cluster.levels().machine),
            process,
            store,
            snapshots,
            gate,
            held: Held::default(),
            writes: VecDeque::new(),
            appended: Vec::new(),
            synced: Vec::new(),
            acks: VecDeque::new(),
            fetches: VecDeque::new(),
            fetched: VecDeque::new(),
            jobs: VecDeque::new(),
            tasks: Vec::new(),
            observed_commit: recovered.applied(),
            observed_leading: false,
            is_intact,
            rescue_proof: recovered.rescue_proof(),
            sequence: 0,
            reads: BTreeMap::new(),
            recipients: Recipients::default(),
        };

        if !is_intact && recovered.incarnation > 1 {
            node.begin_sequence_at(cx.witness.committed() * wire::Window::SPAN);
        }
        node.start_machine(recovered.snapshot_id(), cx)?;
        P::notify(&mut node, cx, Activity::Started(recovered));
        Ok(node)
    }

    /// Whether the node leads, and is neither removed nor in quarantine.
    pub fn leads(&self) -> bool {
        self.core.is_participating() && self.core.vitals().role == Role::Leader
    }

    pub fn is_in_quarantine(&self) -> bool {
        !self.core.is_participating() && !self.core.is_removed()
    }

    pub(super) fn on_event(&mut self, event: Event, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let envelope = match &event {
            Event::Forward { to, forward } => Some(wire::encode_forward(*to, forward)?),
            Event::ForwardReply { to, reply } => Some(wire::encode_forward_reply(*to, reply)?),
            _ => None,
        };

        match &event {
            Event::Refused { id, error } if error.is_definite() => {
                cx.witness.refused_for_good(self.id, *id);
            }
            Event::SnapshotWanted(wanted) => self.snapshot_wanted(wanted.to, cx),
            Event::PromisesKept { longest } => forget_promises(&mut self.store, *longest)?,
            Event::Quarantined(Quarantine { verdict: Some(verdict), .. }) => {
                record_verdict(&mut self.store, *verdict)?;
            }
            Event::Disagreement { index, reason } => {
                return Err(Error::Violation(format!("disagreement at {index}: {reason}")));
            }
            _ => {}
        }

        let activity = match envelope {
            Some(envelope) => Activity::Sent(Transmission::decode(self.id, envelope)?),
            None => Activity::Event(event),
        };
        P::notify(self, cx, activity);
        Ok(())
    }

    fn snapshot_wanted(&mut self, by: u64, cx: &mut Context<'_, P>) {
        self.recipients.wanted_by(by);
        let data_index = self.applier.as_ref().map_or(0, Applier::state_applied);
        self.core.commit_state_applied(data_index);

        // A run would hardly ever hang, because all members return at its end.
        if self.leads() && data_index > self.core.vitals().commit {
            cx.witness.violation(format!("a snapshot of {} waits for a commit (O37)", self.id));
        }
    }

    /// Sends messages of the core, except those that their receivers cannot read (L2).
    pub(super) fn send(&mut self, messages: Vec<Message>, is_early: bool, cx: &mut Context<'_, P>) {
        for message in prune_messages(messages, self.core.gone()) {
            match self.encode_message(&message, cx) {
                Ok(Some(sent)) => self.transmit(&message, Transmission { is_early, ..sent }, cx),
                // The file may have been purged since it was offered. The follower gets the next one.
                _ if message.get_msg_type() == MessageType::MsgSnapshot => {
                    self.core.handle_snapshot_sent(message.to, false);
                }
                Err(error) => cx.witness.violation(format!("{}: {error}", self.id)),
                Ok(None) => {}
            }
        }
    }

    /// Shows a message to the witness, and encodes it. `None` if its receiver cannot read it.
    fn encode_message(
        &self,
        message: &Message,
        cx: &mut Context<'_, P>,
    ) -> Result<Option<Transmission>, Error> {
        if !self.gate.may_carry(message) {
            return Ok(None);
        }
        cx.witness.message(self.id, message, &cx.model.durable);

        let sent = if message.get_msg_type() == MessageType::MsgSnapshot {
            Transmission::of_snapshot(self.id, message, &*self.snapshots)?
        } else {
            Transmission::decode(self.id, wire::encode(message)?)?
        };
        Ok(Some(sent))
    }

    /// Notes the levels that `message` needs in its packet, and gives the packet to the front end.
    fn transmit(&mut self, message: &Message, mut sent: Transmission, cx: &mut Context<'_, P>) {
        if let Some(index) = sent.snapshot_index() {
            sent.levels = self.gate.level_upgrades().up_to(index);
            self.recipients.sending_began(sent.to, index);
        } else if message.get_msg_type() == MessageType::MsgAppend
            && let Some(last) = message.entries.last()
        {
            sent.levels = self.gate.level_upgrades().up_to(last.index);
        }
        P::notify(self, cx, Activity::Sent(sent));
    }

    /// A removed leader repeats its commit index with each tick.
    pub fn send_final_heartbeats(&mut self, cx: &mut Context<'_, P>) {
        self.send(self.core.final_heartbeats(), false, cx);
    }

    /// Gives a packet to the core. The inner error is the core's refusal, which is a normal part of the protocol.
    pub fn receive(
        &mut self,
        from: u64,
        packet: Packet,
        cx: &mut Context<'_, P>,
    ) -> Result<Result<(), StepError>, Error> {
        match packet {
            Packet::Raft(message) => return Ok(self.core.handle_message(from, *message)),
            Packet::Forward(forward) => self.core.handle_forward(from, forward),
            Packet::Reply(reply) => self.core.handle_forward_reply(from, &reply),
            Packet::Snapshot(message, content) => {
                let id = snapshot_id(&message);
                if id.index > self.core.vitals().commit {
                    let mut sink = self.snapshots.create(id)?;
                    sink.write_all(&content)?;
                    sink.commit()?; // before raft hears of it (O25)
                    P::crash_point(cx, CrashPoint::AfterReceipt)?;
                }
                return Ok(self.core.handle_snapshot(from, *message));
            }
        }
        Ok(Ok(()))
    }

    /// The transfer of a snapshot has ended. The front end has to report each, also the lost ones.
    pub fn snapshot_sent(&mut self, to: u64, is_accepted: bool) {
        self.recipients.sending_ended(to, is_accepted);
        self.core.handle_snapshot_sent(to, is_accepted);
    }

    pub fn unreachable(&mut self, peer: u64) {
        self.recipients.forget(peer);
        self.core.handle_unreachable(peer);
    }

    /// Updates the gate if the levels of the log or of its applied part have changed.
    pub(super) fn publish_levels(&mut self) {
        if self.gate.level_upgrades() != self.core.level_upgrades() {
            self.gate.follow(self.core.level_upgrades());
        }
    }

    /// Proposes the next levels if all members read them, as the node thread does with each tick.
    pub fn raise_levels(&mut self, is_connected: impl Fn(u64) -> bool) -> Option<Levels> {
        if !levels::may_raise(&self.core) {
            return None;
        }
        let floor = self.floor();
        levels::raise(&mut self.core, &mut self.gate, floor, is_connected)
    }

    /// The levels that every running member reads. Scripts use low levels for short traces, and so have no floor.
    pub fn floor(&self) -> Levels {
        let floor = self.compactor.settings.floor();
        if self.gate.own().covers(floor) { floor } else { Levels::ZERO }
    }

    /// Lets a first leader raise the levels ahead of its proposals, as the node thread does before each poll.
    pub fn begin_history(&mut self, is_connected: impl Fn(u64) -> bool) -> Option<Levels> {
        if !self.core.could_begin_history() {
            return None;
        }
        self.raise_levels(is_connected)
    }

    /// The node's answer to the query for the members.
    pub fn reported_members(&self) -> Cluster {
        Cluster::clone(self.core.cluster())
            .with_directory_ids(self.core.known_directory_ids())
            .with_history(self.core.history().settled())
            .with_secret_digest(self.core.secret().digest())
            .with_rescue_proof(self.rescue_proof.clone())
    }

    /// The last step of an orderly stop: refuses what waits, and finishes the writes in hand. Sends nothing.
    pub fn drain(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        self.core.refuse_waiting(&ProposeError::Stopped);
        while let Some(event) = self.core.poll_event() {
            if matches!(event, Event::Refused { .. }) {
                self.on_event(event, cx)?;
            }
        }
        self.append(usize::MAX, cx)?;
        self.sync(cx)
    }
}
