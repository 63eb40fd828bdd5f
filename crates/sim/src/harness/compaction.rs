//! A node's snapshots and compactions: the shipped schedule and [`Compactor`] decide, and the tasks are steps.

use std::sync::Arc;

use bytes::Bytes;
use oarlock_core::driver::snapshot::{CompactionTask, Compactor, SnapshotNotice, write_snapshot};
use oarlock_core::{Config, Core, SnapshotView, StateMachine};
use oarlock_logstore::{LogError, LogStore, SnapshotMark};
use oarlock_wire::SnapshotHead;

use super::{Activity, Context, CrashPoint, Error, Job, Node, Process, Write};

/// Work of other threads than the node thread and the apply loop.
pub enum Task {
    /// Without a view, the file is a head without content.
    WriteFile(Box<SnapshotHead>, Option<Box<dyn SnapshotView>>),
    /// Releases the log below this index.
    Release(u64),
    /// Removes the files below this index.
    Purge(u64),
}

impl<P: Process> Node<P> {
    /// Changes the settings of the running member.
    pub fn reconfigure(&mut self, settings: &Config) {
        self.core.reconfigure(settings);
        self.schedule.settings = settings.clone();
        self.compactor.settings = settings.clone();
    }

    pub(super) fn snapshot_if_due(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let has_content = self.schedule.is_content_due(self.applier(), self.machine.state.size());
        if has_content || self.schedule.is_flush_due(self.applier()) {
            self.begin_snapshot(has_content, cx)?;
        }
        Ok(())
    }

    /// Begins a snapshot although none is due. Returns `false` if there is nothing new, or the last one has not ended.
    pub fn take_snapshot(&mut self, cx: &mut Context<'_, P>) -> Result<bool, Error> {
        let may_begin = self.schedule.may_begin(self.applier())
            && self.applied().index > self.core.snapshot_index();
        if may_begin {
            self.begin_snapshot(true, cx)?;
        }
        Ok(may_begin)
    }

    fn begin_snapshot(&mut self, has_content: bool, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let flushes = self.machine.state.keeps_own_data();
        if flushes {
            P::crash_point(cx, CrashPoint::BeforeFlush)?;
        }
        let view = self.machine.checkpoint(self.applied().index, has_content)?;
        if flushes {
            P::crash_point(cx, CrashPoint::AfterFlush)?;
        }

        let Some(applier) = &self.applier else { return Ok(()) };
        let head = self.schedule.begin(applier, has_content);
        self.spawn(Task::WriteFile(Box::new(head), view), cx)
    }

    fn spawn(&mut self, task: Task, cx: &mut Context<'_, P>) -> Result<(), Error> {
        if !self.compacts_in_background {
            return self.run_task(task, cx);
        }
        self.tasks.push(task);
        Ok(())
    }

    pub fn run_task(&mut self, task: Task, cx: &mut Context<'_, P>) -> Result<(), Error> {
        match task {
            Task::WriteFile(head, view) => self.write_file(*head, view, cx),
            Task::Release(first) => {
                cx.model.durable.release(first)?; // first, for a log that fails may have released a part already
                self.store.release(first)?;
                P::crash_point(cx, CrashPoint::AfterRelease)
            }
            Task::Purge(keep_from) => {
                self.snapshots.purge(keep_from)?;
                P::crash_point(cx, CrashPoint::AfterPurge)
            }
        }
    }

    fn write_file(
        &mut self,
        head: SnapshotHead,
        mut view: Option<Box<dyn SnapshotView>>,
        cx: &mut Context<'_, P>,
    ) -> Result<(), Error> {
        // A restore has replaced the state, so its view may fail.
        let is_superseded = self.core.snapshot_index() > head.mark.index;
        let written = write_snapshot(
            self.id,
            &*self.snapshots,
            &head,
            view.as_mut(),
            &Arc::default(),
            &false.into(),
        );
        let announcement = match written {
            Err(_) if is_superseded || P::excuses_snapshot(cx) => {
                self.tell_apply(SnapshotNotice::Failed);
                return Ok(());
            }
            written => written?,
        };
        P::notify(self, cx, Activity::SnapshotWritten(&head));

        let point = if self.core.has_mark(head.mark.index) {
            CrashPoint::AfterReplacement
        } else if view.is_some() {
            CrashPoint::AfterContent
        } else {
            CrashPoint::AfterHead
        };
        P::crash_point(cx, point)?;

        self.with_compactor(cx, |compactor, core, sent| {
            compactor.snapshot_written(core, head.mark, announcement, sent)
        })
    }

    pub(super) fn snapshot_marked(
        &mut self,
        mark: SnapshotMark,
        announcement: Bytes,
        cx: &mut Context<'_, P>,
    ) -> Result<(), Error> {
        P::crash_point(cx, CrashPoint::AfterMark)?;
        self.with_compactor(cx, |compactor, core, sent| {
            compactor.snapshot_marked(core, mark, announcement, sent)
        })
    }

    /// Compacts as the node thread does after each tick.
    pub fn compact(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        let sent = self.recipients.oldest_sent();
        self.with_compactor(cx, |compactor, core, _| {
            compactor.drop_unneeded_content(core, sent);
            compactor.compact(core, sent)
        })
    }

    /// Asks the core for a compaction up to any index, and releases what it allows, files too. Returns that index.
    pub fn compact_to(&mut self, index: u64, cx: &mut Context<'_, P>) -> Result<u64, Error> {
        let compacted = self.core.handle_compact(index)?;
        let applied = self.core.applied();
        if compacted > applied {
            return Err(Error::Violation(format!(
                "compacted {compacted}, applied {applied} (O18)"
            )));
        }

        self.spawn(Task::Release(compacted + 1), cx)?;
        self.spawn(Task::Purge(compacted), cx)?;
        Ok(compacted)
    }

    /// Calls the compactor, with the oldest snapshot that is being sent. Checks its decisions, and begins its tasks.
    pub(super) fn with_compactor(
        &mut self,
        cx: &mut Context<'_, P>,
        call: impl FnOnce(&mut Compactor, &mut Core, Option<u64>) -> Result<(), LogError>,
    ) -> Result<(), Error> {
        // A transfer at index 0 holds every compaction back.
        let sent =
            if self.compacts_in_background { self.recipients.oldest_sent() } else { Some(0) };
        let before = self.core.log_bounds().0 - 1;
        call(&mut self.compactor, &mut self.core, sent)?;

        let compacted = self.core.log_bounds().0 - 1;
        let superseded = self.core.compaction_index(None);
        let fits = |index| self.fits_restore_budget(index);
        self.recipients.check_compaction(&self.core, before..compacted, fits, cx.witness);
        if compacted < superseded
            && self.core.kept_for_restores(fits).is_some_and(|kept| kept < superseded)
        {
            P::notify(self, cx, Activity::LogKept);
        }

        self.begin_compaction_tasks(cx)
    }

    /// Whether the log after `index` is small enough to be kept for a member that restores.
    fn fits_restore_budget(&self, index: u64) -> bool {
        let entries = (index + 1..=self.log.last()).filter_map(|index| self.log.get(index));
        let bytes = entries.map(|entry| entry.data.len() as u64 + 32).sum::<u64>();
        // The compactor counts whole writes, so it may count up to one more than the entries after `index`.
        bytes + self.largest_write <= self.compactor.settings.restore_log_bytes
    }

    fn begin_compaction_tasks(&mut self, cx: &mut Context<'_, P>) -> Result<(), Error> {
        while let Some(task) = self.compactor.poll_task() {
            match task {
                CompactionTask::Mark { mark, announcement } => {
                    self.writes.push_back(Write::Mark(mark, announcement));
                }
                CompactionTask::Release(first) => self.spawn(Task::Release(first), cx)?,
                CompactionTask::Purge(keep_from) => self.spawn(Task::Purge(keep_from), cx)?,
                CompactionTask::Notify(notice) => {
                    P::notify(self, cx, Activity::Notice(notice));
                    self.tell_apply(notice);
                    if let SnapshotNotice::DropContent(index) = notice {
                        self.recipients.check_withdrawal(&self.core, index, cx.witness);
                        P::crash_point(cx, CrashPoint::AfterWithdrawal)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn tell_apply(&mut self, notice: SnapshotNotice) {
        if self.compacts_in_background {
            self.jobs.push_back(Job::Notice(notice));
        } else {
            self.schedule.handle(notice);
        }
    }
}
