//! The I/O of a Ready: passes each stage to the writer, the apply loop or the transport.
//!
//! [`oarlock_core::driver::ready_loop`] calls these methods in the order that Raft demands, for the simulator too.

use std::sync::atomic::Ordering;

use oarlock_core::driver::entry_bytes;
use oarlock_core::driver::ready_loop::{self, Driver};
use oarlock_core::{
    Core, Effects, Fetch, Held, NodeError, Persist, ReadsConfirmed, Restore, Role, RoleChange,
};
use raft::eraftpb::{Entry, Message};

use super::{Node, wakeups};
use crate::driver::apply::handoff::ApplyJob;
use crate::driver::disk::ack::Ack;
use crate::driver::disk::writer::{Stage, WriteJob};
use crate::driver::inbox::Urgency;

/// The approximate memory of a persist stage beside its entries, and of each message that waits for it, in bytes.
const STAGE_BYTES: u64 = 256;

/// How the writer thread treats a persist stage.
pub(crate) struct WriteHint {
    urgency: Urgency,
    /// The memory that the stage holds beside its entries, in bytes.
    overhead: u64,
    ack: Option<Ack>,
}

impl Node {
    /// Does all work that the core has, after an input.
    pub(super) fn poll(&mut self) -> Result<(), NodeError> {
        let backpressure = self.backpressure();
        self.core.set_backpressure(backpressure);
        // A host shares its syncs among groups, and a sole member's loop takes no proposals while it syncs.
        self.core.set_group_commit(self.threads.writer.has_thread() && !self.ending.is_due());
        if self.core.could_begin_history() && !self.ticker.is_inert() {
            self.raise_levels(); // before the first proposal (M11)
        }

        ready_loop::drain(self)?;
        self.compact_if_due()?;
        self.on_events()?;
        self.publish();
        self.answer_conditions();
        Ok(())
    }

    /// The writer has made the persist stages up to `number` durable.
    pub(super) fn persisted(&mut self, number: u64) {
        self.backlog.end_writes(number);
        ready_loop::persisted(self, number);

        let by_writer = &self.shared.acknowledged_by_writer;
        if !self.backlog.is_writing()
            && by_writer.load(Ordering::Relaxed) > self.core.durable_index()
        {
            by_writer.store(0, Ordering::Relaxed); // a later leader has replaced these entries
        }
    }
}

impl Driver for Node {
    type Error = NodeError;
    type WriteHint = WriteHint;

    fn parts(&mut self) -> (&mut Core, &mut Held) {
        (&mut self.core, &mut self.held)
    }

    fn prepare(&mut self, effects: &mut Effects) -> WriteHint {
        self.publish_levels(); // before anything is sent
        let have_directory_ids_changed =
            self.last_published.update_directory_ids(self.core.unapplied_directory_ids());
        if have_directory_ids_changed {
            self.publish_directory_ids();
        }
        if !self.ticker.is_inert() {
            self.delayed_ack.withhold(effects);
        }

        let held = &effects.after_persist.messages;
        let leads = self.core.vitals().role == Role::Leader;
        WriteHint {
            urgency: wakeups::urgency_of_write(effects, leads),
            overhead: STAGE_BYTES * (1 + held.len() as u64),
            ack: None,
        }
    }

    fn role_changed(&mut self, change: RoleChange) {
        self.on_role_change(change);
    }

    fn publish(&mut self) {
        let mut vitals = self.core.vitals();
        vitals.applied = self.applied();
        let established =
            self.last_published.leads_in().filter(|term| self.core.leads_in() == Some(*term));
        let leadership = (established.or_else(|| self.core.established_in()), vitals.leader);
        let leads_alone = leadership.0.is_some() && self.core.is_alone();

        let durable = self.core.durable_index();
        let history = self.core.history();
        let secret = self.core.secret();
        let has_progress =
            self.last_published.update_progress((vitals, durable, leads_alone, history, secret));
        if has_progress {
            self.shared.publish(|published| {
                published.vitals = vitals;
                published.durable = durable;
                published.leads_alone = leads_alone;
                published.history = history;
                published.secret = secret;
                if let Some(summary) = self.core.log_summary()
                    && let Some(copy) = &mut published.summary
                {
                    summary.update_copy(copy);
                }
            });
        }

        let has_new_leadership = self.last_published.update_leadership(leadership);
        if has_new_leadership {
            // Gains and losses of the leadership alternate (O41).
            self.shared.subscribers.update(|now| (now.leads_in, now.leader) = leadership);
        }
    }

    fn reads_confirmed(&mut self, reads: ReadsConfirmed) {
        self.callers.reads.confirm(reads.tokens, reads.index);
        self.answer_reads();
    }

    fn is_apply_full(&self) -> bool {
        self.backlog.is_apply_full(&self.settings)
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        self.backlog.add_unapplied(entries.iter().map(entry_bytes).sum());
        self.tell_apply(ApplyJob::Entries(entries));
    }

    fn restore(&mut self, restore: Restore) {
        self.backlog.is_restoring = true;
        self.tell_apply(ApplyJob::Restore(Box::new(restore)));
    }

    fn send_early(&mut self, messages: Vec<Message>) {
        while let Some((to, reply)) = self.core.poll_accepted() {
            self.out.forward_reply(to, &reply, &messages);
        }
        self.send(messages);
    }

    fn send(&mut self, messages: Vec<Message>) {
        self.out.send(messages, self.core.gone());
    }

    fn is_writing(&self) -> bool {
        self.backlog.is_writing()
    }

    fn write(&mut self, persist: Persist, hint: WriteHint) -> Result<(), NodeError> {
        let WriteHint { urgency, overhead, ack } = hint;
        self.compaction.compactor.appended(&persist);
        if !persist.entries.is_empty() {
            self.measure_disks(self.now);
        }

        let number = persist.number;
        let persist = Stage::from(persist);
        self.backlog.add_write(number, self.now, persist.bytes + overhead);
        self.submit(WriteJob::Write { persist, urgency, ack })
    }

    fn write_and_acknowledge(
        &mut self,
        persist: Persist,
        hint: WriteHint,
        ack: Message,
    ) -> Result<(), NodeError> {
        let ack = Some(Ack::new(ack));
        self.write(persist, WriteHint { urgency: Urgency::OwnWrite, ack, ..hint })
    }

    fn fetch(&mut self, fetch: Fetch) -> Result<(), NodeError> {
        if fetch.is_to_apply() {
            self.backlog.reading = Some(self.now);
        }
        Ok(self.threads.reader.submit(fetch)?)
    }

    fn handle_events(&mut self) -> Result<(), NodeError> {
        self.on_events()
    }
}
