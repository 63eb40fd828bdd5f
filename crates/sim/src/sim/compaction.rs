//! Compaction step by step, for runs with all features: flush, file, mark, release, removal of files (O36, O37, O39).
//!
//! The core makes its own decisions. The order of the calls follows `driver/node/compaction.rs` and
//! `driver/handoff/snapshot.rs`, which need threads: a change there needs the same change here.

use std::ops::Range;

use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::driver::{entry_bytes, flush_checked};
use oarlock_core::{Config, SnapshotView, StateMachine};
use oarlock_logstore::{LogStore, SnapshotMark};
use oarlock_wire::{SnapshotHead, levels};

use super::coverage::Met;
use super::life::{Job, Life, Write};
use super::member::{Member, StepContext};
use super::replica::write_file;
use super::world::{self, SimEvent, World};

/// Milliseconds until another thread has done a task: mostly, and for one task in eight.
const QUICK_TASK: Range<u64> = 1..20;
const SLOW_TASK: Range<u64> = 20..800;

pub(super) struct Compaction {
    /// The present settings of the member.
    pub(super) settings: Config,
    /// Tasks for which no event is planned yet.
    pub(super) tasks: Vec<Task>,
    /// Whether a snapshot is between its flush and its mark.
    is_writing: bool,
    /// Whether a follower waits for content.
    pub(super) is_wanted: bool,
    /// Whether the newest snapshot has content that no member needs.
    has_spare_content: bool,
    newest: Written,
    /// The index up to which the settings allow compaction.
    target: u64,
    /// Files below this index are removed.
    purged: u64,
}

/// A snapshot whose file and mark are durable.
#[derive(Clone, Copy)]
pub(super) struct Written {
    index: u64,
    has_content: bool,
}

/// Work of other threads than the node thread and the apply loop.
pub(super) enum Task {
    /// Without a view, the file is a head without content.
    WriteFile(Box<SnapshotHead>, Option<Box<dyn SnapshotView>>),
    /// Releases the log below this index.
    Release(u64),
    /// Removes the files below this index.
    Purge(u64),
}

/// A message of the node thread to the apply loop.
pub(super) enum Notice {
    /// The snapshot that was being written is complete, or was given up.
    Ended(Option<Written>),
    DropContent(u64),
}

impl Compaction {
    pub(super) fn new(settings: Config, recovered: &Recovered) -> Self {
        let index = recovered.applied();
        Self {
            settings,
            tasks: Vec::new(),
            is_writing: false,
            is_wanted: false,
            has_spare_content: false,
            newest: Written { index, has_content: index > 0 && !recovered.is_bare() },
            target: 0,
            purged: index,
        }
    }

    pub(super) fn take_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Ended(written) => {
                self.is_writing = false;
                self.is_wanted &= written.is_some_and(|written| !written.has_content);
                if let Some(written) = written.filter(|new| new.index >= self.newest.index) {
                    (self.newest, self.has_spare_content) = (written, false);
                }
            }
            Notice::DropContent(index) if index == self.newest.index => {
                (self.newest.has_content, self.has_spare_content) = (false, true);
            }
            Notice::DropContent(_) => {}
        }
    }

    pub(super) const fn restored(&mut self, index: u64) {
        (self.newest, self.has_spare_content) = (Written { index, has_content: true }, false);
    }
}

impl<M: StateMachine> Life<M> {
    pub(super) fn has_bare_heads(&self) -> bool {
        self.replica.has_own_data && self.core.cluster().levels().library >= levels::BARE_HEADS
    }

    /// Begins a snapshot or a head, if one is due. To be called after each job of the apply loop.
    pub(super) fn snapshot_if_due(&mut self, context: &mut StepContext<'_>) -> Result<(), String> {
        let (state, index) = (&self.compaction, self.replica.applied.0);
        if !context.features.are_on || state.is_writing || self.replica.is_data_ahead() {
            return Ok(());
        }
        let is_wanted =
            state.is_wanted && (index != state.newest.index || !state.newest.has_content);
        let is_log_long = index - state.newest.index >= state.settings.snapshot_count;
        let is_due = is_wanted || is_log_long || state.has_spare_content;
        let Some(head) = is_due.then(|| self.replica.head()).flatten() else { return Ok(()) };
        if self.replica.has_own_data {
            self.gap(Met::CutBeforeFlush, context)?;
            flush_checked(&mut self.replica.machine, index).map_err(|error| error.to_string())?;
            self.gap(Met::CutAfterFlush, context)?;
        }
        let view = (is_wanted || !self.has_bare_heads()).then(|| self.replica.machine.snapshot());
        let view = view.transpose().map_err(|error| error.to_string())?;
        let state = &mut self.compaction;
        (state.is_writing, state.has_spare_content) = (true, false);
        state.is_wanted &= view.is_none();
        state.tasks.push(Task::WriteFile(Box::new(head), view));
        Ok(())
    }

    /// The file of a snapshot is durable. `len` is 0 for a head without content.
    fn snapshot_taken(
        &mut self,
        head: SnapshotHead,
        len: u64,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        let announcement = head.announce(len);
        if self.core.has_mark(head.mark.index) {
            self.gap(Met::CutAfterReplacement, context)?;
            return self.snapshot_marked(head.mark, announcement, context);
        }
        self.gap(if len == 0 { Met::CutAfterHead } else { Met::CutAfterContent }, context)?;
        if self.core.takes_mark(head.mark.index) {
            self.writes.push_back(Write::Mark(head.mark, announcement));
        } else {
            self.jobs.push_back(Job::Notice(Notice::Ended(None)));
        }
        Ok(())
    }

    /// The file and the mark of a snapshot are durable.
    pub(super) fn snapshot_marked(
        &mut self,
        mark: SnapshotMark,
        announcement: Bytes,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        let index = mark.index;
        let has_content = SnapshotHead::announced_len(announcement.clone()).unwrap_or(0) > 0;
        let kind = if has_content { "snapshot" } else { "head without content" };
        context.trace.log(self.contacts.identity.id, || format!("has a {kind} at {index}"));
        self.gap(Met::CutAfterMark, context)?;
        if has_content {
            self.core.handle_snapshot_ready(mark, announcement);
        } else {
            self.core.handle_bare_head_ready(index);
            context.features.coverage.count(Met::BareHead);
        }
        self.compaction.target = self.compaction.target.max(self.core.superseded(None));
        self.jobs.push_back(Job::Notice(Notice::Ended(Some(Written { index, has_content }))));
        self.compact(context)
    }

    /// Compacts the log towards its target, and removes the files that are no longer needed.
    pub(super) fn compact(&mut self, context: &mut StepContext<'_>) -> Result<(), String> {
        let target = self.compaction.target.min(self.core.snapshot_index());
        let (first, sent) = (self.core.log_bounds().0, self.recipients.oldest_sent());
        if target >= first {
            let fits = |index: u64| {
                let entries = (index + 1..=self.log.last()).filter_map(|index| self.log.get(index));
                entries.map(entry_bytes).sum::<u64>() <= self.compaction.settings.restore_log_bytes
            };
            let kept = self.core.kept_for_restores(fits);
            context
                .features
                .coverage
                .count_if(Met::LogKept, kept.is_some_and(|kept| kept < target));
            let index = [kept, sent].into_iter().flatten().fold(target, u64::min);
            if index >= first {
                self.recipients.check_compaction(&self.core, index, fits, context.witness);
                let compacted =
                    self.core.handle_compact(index).map_err(|error| error.to_string())?;
                self.compaction.tasks.push(Task::Release(compacted + 1));
            }
        }
        let needed = [self.core.offered_snapshot(), sent];
        let keep_from = needed.into_iter().flatten().fold(self.core.snapshot_index(), u64::min);
        if keep_from > self.compaction.purged {
            self.compaction.purged = keep_from;
            self.compaction.tasks.push(Task::Purge(keep_from));
        }
        Ok(())
    }

    /// Gives up the copy of the state machine's own data once no member needs it (O37).
    pub(super) fn drop_unneeded_content(
        &mut self,
        context: &mut StepContext<'_>,
    ) -> Result<(), String> {
        if self.has_bare_heads()
            && self.recipients.oldest_sent().is_none()
            && let Some(index) = self.core.withdraw_unneeded_content()
        {
            context.trace.log(self.contacts.identity.id, || format!("withdraws snapshot {index}"));
            self.recipients.check_withdrawal(&self.core, index, context.witness);
            self.jobs.push_back(Job::Notice(Notice::DropContent(index)));
            self.gap(Met::CutAfterWithdrawal, context)?;
        }
        Ok(())
    }
}

impl<M: StateMachine> Member<M> {
    fn do_task(&mut self, task: Task, context: &mut StepContext<'_>) -> Result<(), String> {
        let may_fail = self.may_lack_snapshot();
        let Some(life) = &mut self.life else { return Ok(()) };
        match task {
            Task::WriteFile(head, view) => match write_file(&*life.snapshots, &head, view) {
                Ok(len) => life.snapshot_taken(*head, len, context),
                Err(_) if may_fail && !self.disk.is_off() => {
                    life.jobs.push_back(Job::Notice(Notice::Ended(None)));
                    Ok(())
                }
                Err(error) => Err(error),
            },
            Task::Release(first) => {
                // The model first: if the log fails, it may have released a part already.
                self.durable.release(first).map_err(|error| error.to_string())?;
                life.store.release(first).map_err(|error| error.to_string())?;
                life.gap(Met::CutAfterRelease, context)
            }
            Task::Purge(keep_from) => {
                life.snapshots.purge(keep_from).map_err(|error| error.to_string())?;
                life.gap(Met::CutAfterPurge, context)
            }
        }
    }
}

impl<M: StateMachine> World<'_, M> {
    pub(super) fn begin_task(&mut self, life: world::Life, task: Task) {
        let random = &mut self.features.random;
        let time = if random.one_in(8) { SLOW_TASK } else { QUICK_TASK };
        let delay = random.within(time);
        self.after(delay, SimEvent::Compacts(life, task));
    }

    pub(super) fn do_task(&mut self, life: world::Life, task: Task) {
        self.act(life, |member, context| {
            let done = member.do_task(task, context);
            member.finish_step(done, context);
        });
    }
}
