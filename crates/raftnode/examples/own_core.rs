//! A ready loop of your own: three members on one thread, each a `Core` that is driven by hand over a `LogStore`.
//!
//! The core decides, and the loop writes, sends and applies. `Member` works with any log, such as that of the example
//! `own_store`. To keep this crate's threads and replace only the apply loop, see `own_loop` instead.
//!
//! The loop covers elections, replication, forwarded proposals and restarts. It takes no snapshots, so its log grows
//! without a bound; `Core::handle_snapshot_ready` and `Core::handle_compact` are the calls to add. It also lacks the
//! handshake by which a node refuses a member that lost its disk.
//!
//! ```sh
//! cargo run -p oarlock-raftnode --features testing --example own_core
//! ```
#![expect(clippy::print_stdout, reason = "an example prints its result")]

use std::error::Error;

use oarlock_raftnode::Config;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::core::{ApplyStage, Core, Effects, Event, Held, LogView, prune_messages};
use oarlock_raftnode::membership::{Cluster, ProposalId};
use oarlock_raftnode::raft::eraftpb::{EntryType, Message};
use oarlock_raftnode::storage::{LogBatch, LogStore, MemSnapshots, MemStore};
use oarlock_raftnode::transport::Envelope;
use oarlock_raftnode::wire::{self, Forward, ForwardKind, Inbound, Payload, Verdict, Window};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The example gives up after this many ticks without the expected result.
const MAX_TICKS: u32 = 1000;

struct Member<L> {
    id: u64,
    core: Core,
    log: L,
    /// Messages that wait until a write is durable, or a conf change is applied.
    held: Held,
    /// The ids of applied proposals, by which a duplicate entry is recognised.
    window: Window,
    last_proposal: ProposalId,
    /// Encoded messages for the network.
    outbox: Vec<Envelope>,
    /// The state machine: a list of lines.
    lines: Vec<String>,
}

impl<L: LogStore> Member<L> {
    fn start(mut log: L, how: &Boot) -> Result<Self> {
        let config = Config::new().seed(1); // the same elections in every run
        let mut recovered = boot(&mut log, &MemSnapshots::new(), how)?;
        recovered.promise(&mut log, &config)?;
        let view = recovered.view(log.reader(), LogView::DEFAULT_BUDGET)?;

        Ok(Self {
            id: recovered.id,
            core: Core::new(&config, &recovered, view)?,
            log,
            held: Held::default(),
            window: recovered.window.clone(),
            last_proposal: ProposalId::new(recovered.id, recovered.incarnation, 0),
            outbox: Vec::new(),
            lines: Vec::new(),
        })
    }

    /// Proposes a line. The core keeps the proposal until there is a leader, and forwards it if necessary.
    fn propose(&mut self, line: &'static str) {
        self.last_proposal.sequence += 1;
        let id = self.last_proposal;
        let data = Payload::Application { id, data: line.into() }.encode();
        self.core.handle_propose([Forward::new(id, ForwardKind::Normal, data)]);
    }

    fn receive(&mut self, from: u64, envelope: Envelope) -> Result<()> {
        match wire::decode(envelope.head, envelope.payloads)? {
            // A refused message is like a lost one: raft sends it again if it is still needed.
            Inbound::Raft(message) => drop(self.core.handle_message(from, *message)),
            Inbound::Forward(forward) => self.core.handle_forward(from, forward),
            Inbound::ForwardReply(reply) => self.core.handle_forward_reply(from, &reply),
            _ => {} // these members ask no questions
        }
        Ok(())
    }

    /// The ready loop: does the core's work until none is left. After an error the member must stop.
    fn drive(&mut self) -> Result<()> {
        loop {
            if let Some(stage) = self.core.poll_apply() {
                self.apply(stage)?;
            } else if let Some(effects) = self.core.poll_effects()? {
                self.carry_out(effects)?;
            } else if let Some(event) = self.core.poll_event() {
                self.handle_event(event)?;
            } else if !self.core.fetch_inline()? {
                return Ok(());
            }
        }
    }

    fn carry_out(&mut self, effects: Effects) -> Result<()> {
        let Effects { now, persist, after_persist, apply } = effects;
        if persist.install.is_some() {
            return Err("a leader sent a snapshot, which this loop cannot restore".into());
        }

        self.send(now.messages)?; // a leader replicates while it writes
        self.held.hold(after_persist); // votes and acknowledgements wait for the write

        let batch = LogBatch { hard_state: persist.hard_state, ..LogBatch::of(&persist.entries) };
        if !batch.is_empty() {
            self.log.append(&batch)?;
        }
        if persist.must_sync {
            self.log.sync()?;
        }

        self.core.handle_persisted(persist.number);
        self.release_held()?;
        self.apply(apply)
    }

    fn apply(&mut self, stage: ApplyStage) -> Result<()> {
        for entry in stage.entries {
            if entry.get_entry_type() != EntryType::EntryNormal {
                let _members = self.core.handle_change_committed(&entry);
                self.release_held()?;
            } else if let Payload::Application { id, data } = Payload::of(&entry)?
                && self.window.accept(id) == Verdict::First
            {
                self.lines.push(String::from_utf8_lossy(&data).into_owned());
            }
            self.core.handle_applied(entry.index);
        }
        Ok(())
    }

    fn handle_event(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Forward { to, forward } => self.outbox.push(wire::encode_forward(to, &forward)?),
            Event::ForwardReply { to, reply } => {
                self.outbox.push(wire::encode_forward_reply(to, &reply)?);
            }
            Event::Refused { id, error } => println!("proposal {} failed: {error}", id.sequence),
            Event::Removed | Event::Quarantined(_) | Event::Disagreement { .. } => {
                return Err(format!("member {:x} must stop: {event:?}", self.id).into());
            }
            _ => {}
        }
        Ok(())
    }

    fn release_held(&mut self) -> Result<()> {
        let mut messages = Vec::new();
        for stage in self.held.release(self.core.acknowledged(), self.core.change_applied()) {
            messages.extend(stage.messages);
        }
        self.send(messages)
    }

    fn send(&mut self, messages: Vec<Message>) -> Result<()> {
        for message in prune_messages(messages, self.core.gone()) {
            self.outbox.push(wire::encode(&message)?);
        }
        Ok(())
    }
}

/// Stands for the clock and the network: ticks and delivers until every member has applied the `expected` lines.
fn run_until<L: LogStore>(members: &mut [Member<L>], expected: &[&str]) -> Result<()> {
    for _ in 0..MAX_TICKS {
        let mut in_flight = Vec::new();
        for member in members.iter_mut() {
            member.core.handle_tick();
            member.drive()?;
            in_flight.extend(member.outbox.drain(..).map(|envelope| (member.id, envelope)));
        }

        for (from, envelope) in in_flight {
            if let Some(receiver) = members.iter_mut().find(|member| member.id == envelope.to) {
                receiver.receive(from, envelope)?;
            }
        }

        if members.iter().all(|member| member.lines == expected) {
            return Ok(());
        }
    }
    Err(format!("the members have not applied {expected:?} after {MAX_TICKS} ticks").into())
}

/// Writes a line through each member, cuts the power of all three, and continues with two of them.
pub(crate) fn main() -> Result<()> {
    let urls = [("a", ["http://a:2380"]), ("b", ["http://b:2380"]), ("c", ["http://c:2380"])];
    let cluster = Cluster::from_initial("cores", &urls)?;
    let mut members = Vec::new();
    for founder in cluster.members() {
        let first_boot = Boot::New { id: founder.id, cluster: cluster.clone() };
        members.push(Member::start(MemStore::new(), &first_boot)?);
    }

    let mut expected = Vec::new();
    for (proposer, line) in ["one", "two", "three"].into_iter().enumerate() {
        members[proposer].propose(line);
        expected.push(line);
        run_until(&mut members, &expected)?;
    }
    println!("three members have applied {expected:?}");

    members.retain(|member| member.core.leads_in().is_none()); // the leader does not come back
    for member in &mut members {
        *member = Member::start(member.log.crash(), &Boot::Restart)?;
    }
    members[0].propose("four");
    expected.push("four");
    run_until(&mut members, &expected)?;
    println!("after a power cut, {} members have applied {expected:?}", members.len());
    Ok(())
}
