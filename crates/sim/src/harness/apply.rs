//! The apply loop of a node: the shipped [`Applier`], with the witness after each entry.

use std::sync::Arc;

use oarlock_core::driver::apply::{Action, Applier, Step};
use oarlock_core::driver::snapshot::{SnapshotNotice, open_snapshot};
use oarlock_core::driver::{entry_bytes, ready_loop};
use oarlock_core::{ApplyError, NodeError, Restore, StartError};
use oarlock_logstore::{LogStore, SnapshotId};
use oarlock_wire::Payload;
use raft::eraftpb::{Entry, EntryType};

use super::ready::Io;
use super::{Activity, Context, CrashPoint, Error, Node, Process};

pub enum Job {
    Entry(Entry),
    Restore(Restore),
    Notice(SnapshotNotice),
}

const APPLIER: &str = "the applier is lent out only while the core applies a change";

impl<P: Process> Node<P> {
    pub(super) fn applier(&self) -> &Applier {
        self.applier.as_ref().expect(APPLIER)
    }

    /// The last entry in the state.
    pub fn applied(&self) -> SnapshotId {
        SnapshotId { index: self.applier().index(), term: self.applier().term() }
    }

    /// Whether the machine's own data contains entries that the node has not reached yet.
    pub(crate) fn is_data_ahead(&self) -> bool {
        self.applier().state_applied() > self.applier().index()
    }

    /// Restores the snapshot with which the log begins, unless the machine's own data covers it.
    pub(super) fn start_machine(
        &mut self,
        snapshot: Option<SnapshotId>,
        cx: &mut Context<'_, P>,
    ) -> Result<(), Error> {
        if let Some(id) = snapshot
            && id.index > self.applier().state_applied()
        {
            let (_, content) = open_snapshot(&*self.snapshots, id).map_err(StartError::from)?;
            content.restore(&mut self.machine.state)?;
        }

        self.show_members()?;
        if snapshot.is_some() {
            self.show_state(cx)?;
        }
        Ok(())
    }

    /// Does the next job, and begins a snapshot if one is due. After an entry, the waiting ones up to the index `last`
    /// join its batch. Returns the end of the batch, which the caller passes to `Core::handle_applied` sooner or later.
    pub fn apply(&mut self, last: u64, cx: &mut Context<'_, P>) -> Result<Option<u64>, Error> {
        let applied = self.next_job(last, cx)?;
        self.check_incarnation()?;
        self.snapshot_if_due(cx)?;
        Ok(applied)
    }

    /// Does the next job, or a batch of entries up to the index `last`. Returns the end of that batch.
    fn next_job(&mut self, last: u64, cx: &mut Context<'_, P>) -> Result<Option<u64>, Error> {
        while let Some(job) = self.jobs.pop_front() {
            match job {
                Job::Entry(entry) => {
                    let ends_batch =
                        entry.index >= last || !matches!(self.jobs.front(), Some(Job::Entry(_)));
                    self.apply_entry(&entry, ends_batch, cx)?;
                    if ends_batch {
                        return Ok(Some(entry.index));
                    }
                }
                Job::Restore(restore) => {
                    self.restore(restore, cx)?;
                    break;
                }
                Job::Notice(notice) => {
                    self.schedule.handle(notice);
                    break;
                }
            }
        }
        Ok(None)
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        ends_batch: bool,
        cx: &mut Context<'_, P>,
    ) -> Result<(), Error> {
        let index = entry.index;
        let last = self.applier().index();
        P::notify(self, cx, Activity::Applying(entry));
        if index != last + 1 {
            // The applier would skip a repetition, but the core must not hand one over.
            let what = format!(
                "{index} is applied after {last}: the sequence has a gap or a repetition (O23)"
            );
            return Err(Error::Violation(what));
        }

        let before = Arc::clone(self.core.cluster());
        let action = self.take_entry(entry, cx)?;

        self.schedule.applied(entry_bytes(entry));
        self.call_machine(&action, ends_batch, cx)
            .map_err(|source| Error::Apply { index, source })?;

        let proposal = match &action {
            Action::Command(command) => Some(command.id),
            Action::Contained(id) => Some(*id),
            Action::Members { .. } if entry.get_entry_type() == EntryType::EntryNormal => {
                Payload::of(entry).ok().and_then(|payload| payload.id())
            }
            _ => None,
        };
        cx.witness.members(self.id, index, self.applier().members());
        cx.witness.may_apply(self.id, entry, &cx.model.durable);
        self.show_state(cx)?;
        if let Some(proposal) = proposal {
            cx.witness.took_effect(self.id, proposal);
        }
        P::notify(self, cx, Activity::Applied { entry, before: &before, action, proposal });
        Ok(())
    }

    /// Gives an entry to the applier, which lets the core apply a change of the members.
    fn take_entry(&mut self, entry: &Entry, cx: &mut Context<'_, P>) -> Result<Action, Error> {
        let mut applier = self.applier.take().expect(APPLIER);
        let action = applier.take(entry.clone(), |entry| {
            let mut members = None;
            ready_loop::apply_members(&mut Io::new(self, cx), entry, |io, applied| {
                io.node.publish_levels();
                members = Some(applied);
            })?;
            members
                .ok_or_else(|| Error::Violation("the node does not answer its apply loop".into()))
        });
        self.applier = Some(applier);
        action
    }

    fn call_machine(
        &mut self,
        action: &Action,
        ends_batch: bool,
        cx: &mut Context<'_, P>,
    ) -> Result<(), ApplyError> {
        let mut answers = Vec::new();
        match action {
            Action::Command(command) => {
                let is_awaited = self.process.awaits(&command.id);
                answers.extend(self.machine.step(Step::Command(command.clone()), is_awaited)?);
            }
            Action::Members { changed: true } => self.show_members()?,
            _ => {}
        }

        self.machine.set_level(self.applier().members().cluster.levels().machine);
        if ends_batch {
            answers.extend(self.machine.end_batch()?.into_iter().flatten());
        }
        for (command, output) in answers {
            P::notify(self, cx, Activity::Answered(command, output));
        }
        Ok(())
    }

    fn restore(&mut self, restore: Restore, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let Restore { mark, head: announcement } = restore;
        let id = mark.id();
        if self.store.state()?.snapshot.map(|mark| mark.id()) != Some(id) {
            return Err(Error::Violation(format!(
                "restores {} before its mark is on disk (O5)",
                id.index
            )));
        }
        P::crash_point(cx, CrashPoint::BeforeRestore)?;

        let open = || open_snapshot(&*self.snapshots, id).map_err(NodeError::from);
        let (head, content) = self.applier().begin_restore(id.index, open)?;
        self.machine.set_level(head.cluster.levels().machine);
        content.restore(&mut self.machine.state)?;
        self.applier.as_mut().expect(APPLIER).restored(&mark, &head);
        self.schedule.restored(id.index, &announcement);

        self.show_members()?;
        P::notify(self, cx, Activity::Restored(&head));
        self.show_state(cx)?;
        cx.witness.members(self.id, id.index, self.applier().members());

        self.with_compactor(cx, |compactor, core, sent| {
            compactor.restored(core, mark, head, announcement, sent);
            Ok(())
        })?;
        self.publish_levels();
        P::crash_point(cx, CrashPoint::AfterRestore)
    }

    fn show_members(&mut self) -> Result<(), ApplyError> {
        let cluster = Arc::clone(&self.applier().members().cluster);
        self.machine.set_level(cluster.levels().machine);
        self.machine.step(Step::Members(cluster), false).map(drop)
    }

    fn show_state(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        if !self.is_data_ahead() {
            let digest = P::digest(self, cx.env)?;
            cx.witness.state(self.id, self.applier().index(), digest);
        }
        Ok(())
    }
}
