//! A whole group in one thread, without I/O or encoding: the processor time of the decisions alone.

use std::collections::VecDeque;

use bytes::Bytes;
use oarlock_bench_harness::Result;
use oarlock_raftnode::Config;
use oarlock_raftnode::bootstrap::{Boot, boot};
use oarlock_raftnode::core::{ApplyStage, Core, Effects, Held, LogView};
use oarlock_raftnode::membership::ProposalId;
use oarlock_raftnode::storage::{LogBatch, LogStore, MemSnapshots};
use oarlock_raftnode::wire::{Forward, ForwardKind, Payload};
use raft::eraftpb::{EntryType, Message};

use crate::direct::unlistening;
use crate::memory::MemoryLog;

/// A member that its caller drives.
pub(crate) trait Stepped: Sized {
    /// The voters of a new group.
    fn group(members: usize) -> Result<Vec<Self>>;
    fn id(&self) -> u64;
    fn campaign(&mut self) -> Result<()>;
    fn propose(&mut self, data: Bytes) -> Result<()>;
    fn step(&mut self, message: Message) -> Result<()>;
    /// Writes and applies all that is due. Returns the messages to send.
    fn drive(&mut self) -> Result<&mut Vec<Message>>;
    fn applied(&self) -> u64;
}

/// A group whose first member leads.
pub(crate) struct Group<M> {
    members: Vec<M>,
    in_flight: VecDeque<Message>,
}

impl<M: Stepped> Group<M> {
    pub(crate) fn new(members: usize) -> Result<Self> {
        let mut group = Self { members: M::group(members)?, in_flight: VecDeque::new() };
        group.members.iter_mut().try_for_each(|member| member.drive().map(drop))?;
        group.members[0].campaign()?;
        group.settle()?;
        Ok(group)
    }

    /// Proposes `data`, and returns when every member has applied it.
    pub(crate) fn write(&mut self, data: Bytes) -> Result<()> {
        let index = self.members[0].applied() + 1;
        self.members[0].propose(data)?;
        self.settle()?;
        let is_applied = self.members.iter().all(|member| member.applied() == index);
        if is_applied { Ok(()) } else { Err(format!("entry {index} is not applied").into()) }
    }

    /// Drives the leader, and delivers messages until there are none.
    fn settle(&mut self) -> Result<()> {
        self.in_flight.extend(self.members[0].drive()?.drain(..));
        while let Some(message) = self.in_flight.pop_front() {
            let to = self.members.iter_mut().find(|member| member.id() == message.to);
            let to = to.ok_or("a message to nobody")?;
            to.step(message)?;
            self.in_flight.extend(to.drive()?.drain(..));
        }
        Ok(())
    }
}

/// A [`Core`], driven as its documentation says.
pub(crate) struct Cored {
    core: Core,
    log: MemoryLog,
    held: Held,
    last: ProposalId,
    outbox: Vec<Message>,
}

impl Cored {
    fn apply(&mut self, stage: ApplyStage) {
        for entry in &stage.entries {
            if entry.get_entry_type() != EntryType::EntryNormal {
                let _members = self.core.handle_change_committed(entry);
            }
            self.core.handle_applied(entry.index);
        }
    }

    fn carry_out(&mut self, effects: Effects) -> Result<()> {
        let Effects { now, persist, after_persist, apply } = effects;
        self.outbox.extend(now.messages);
        if !persist.is_empty() {
            let (entries, hard_state) = (&persist.entries[..], persist.hard_state);
            self.log.append(&LogBatch { entries, hard_state, ..LogBatch::default() })?;
        }
        self.held.hold(after_persist);
        self.core.handle_persisted(persist.number);
        self.apply(apply);
        for due in self.held.release(self.core.acknowledged(), self.core.change_applied()) {
            self.outbox.extend(due.messages);
        }
        Ok(())
    }
}

impl Stepped for Cored {
    fn group(members: usize) -> Result<Vec<Self>> {
        let cluster = unlistening(members)?;
        let member = |id| {
            let mut log = MemoryLog::default();
            let new = Boot::New { id, cluster: cluster.clone() };
            let recovered = boot(&mut log, &MemSnapshots::new(), &new)?;
            let view = recovered.view(log.reader(), LogView::DEFAULT_BUDGET)?;
            let core = Core::new(&Config::new(), &recovered, view)?;
            let last = ProposalId { origin: id, incarnation: recovered.incarnation, sequence: 0 };
            Ok(Self { core, log, held: Held::default(), last, outbox: Vec::new() })
        };
        cluster.members().map(|listed| member(listed.id)).collect()
    }

    fn id(&self) -> u64 {
        self.last.origin
    }

    fn campaign(&mut self) -> Result<()> {
        self.core.handle_campaign();
        Ok(())
    }

    fn propose(&mut self, data: Bytes) -> Result<()> {
        self.last.sequence += 1;
        let (id, kind) = (self.last, ForwardKind::Normal);
        let data = Payload::Application { id, data }.encode();
        self.core.handle_propose([Forward { id, kind, data, term: 0 }]);
        Ok(())
    }

    fn step(&mut self, message: Message) -> Result<()> {
        Ok(self.core.handle_message(message.from, message)?)
    }

    fn drive(&mut self) -> Result<&mut Vec<Message>> {
        loop {
            if let Some(stage) = self.core.poll_apply() {
                self.apply(stage);
            } else if let Some(effects) = self.core.poll_effects()? {
                self.carry_out(effects)?;
            } else if !self.core.fetch_inline()? {
                break;
            }
        }
        while self.core.poll_event().is_some() {}
        Ok(&mut self.outbox)
    }

    fn applied(&self) -> u64 {
        self.core.applied()
    }
}
