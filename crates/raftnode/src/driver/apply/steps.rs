//! Pulls the steps of one [`Apply`](crate::apply::Apply), and reports it to the node thread when it is done.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::driver::apply::{Action, Command, MembersEntry, Step};
use oarlock_core::driver::snapshot::{Content, open_snapshot};
use oarlock_core::util::failpoint::fail_point;
#[cfg(feature = "failpoints")]
use oarlock_core::util::failpoint::injected;
use oarlock_core::{MembersApplied, NodeError, ProposeError, Restore, Unknown};
use oarlock_logstore::SnapshotMark;
use oarlock_membership::ProposalId;
use oarlock_wire::{SnapshotHead, is_command};
use raft::eraftpb::Entry;

use super::handoff::ApplyQueue;
use crate::driver::inbox::Urgency;
use crate::driver::inbox::input::Control;
use crate::driver::requests::waiters::WaiterTable;
use crate::driver::state::NodeState;

/// How often a thread that waits for the node thread's answer checks whether the node is stopping.
const STOP_POLL: Duration = Duration::from_millis(50);

/// The content of the present [`Apply`](crate::apply::Apply).
#[derive(Debug)]
pub(super) enum Work {
    Nothing,
    Entries { rest: std::vec::IntoIter<Entry>, bytes: u64, count: u64 },
    Restore(Box<Restore>),
    Restored { mark: Box<SnapshotMark>, head: Box<SnapshotHead>, announcement: Bytes },
}

/// Why no more steps can be pulled.
pub(super) enum End {
    Stopping,
    Failed(NodeError),
}

impl From<NodeError> for End {
    fn from(error: NodeError) -> Self {
        Self::Failed(error)
    }
}

impl<R: Send + 'static> ApplyQueue<R> {
    /// The entries of the present batch that were not pulled yet.
    pub(super) fn rest(&self) -> &[Entry] {
        match &self.work {
            Work::Entries { rest, .. } if !self.ended => rest.as_slice(),
            _ => &[],
        }
    }

    pub(super) fn is_at_command(&self) -> bool {
        self.rest().first().is_some_and(is_command)
    }

    /// Pulls the next entry, which must be a command. `None` if it takes no effect, or the queue has ended.
    #[inline(always)]
    pub(super) fn pull_command(&mut self) -> Option<Command> {
        self.try_pull_command().unwrap_or_else(|end| self.end(end))
    }

    /// Pulls the next step that is no command. `None` at a command, and at the end of the batch or of the queue.
    pub(super) fn pull_other(&mut self) -> Option<Step> {
        if self.ended {
            return None;
        }
        self.try_pull_other().unwrap_or_else(|end| self.end(end))
    }

    #[cold]
    fn end<T>(&mut self, end: End) -> Option<T> {
        match end {
            End::Stopping => self.ended = true,
            End::Failed(error) => self.fail(Arc::new(error)),
        }
        None
    }

    /// Shows the node that the loop makes progress.
    #[inline(always)]
    fn begin_step(&self) -> Result<(), End> {
        let steps = &self.shared.apply_steps; // only the owner of the queue writes it
        steps.store(steps.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        if self.stop.load(Ordering::Relaxed) { Err(End::Stopping) } else { Ok(()) }
    }

    #[inline(always)]
    fn try_pull_command(&mut self) -> Result<Option<Command>, End> {
        self.begin_step()?;
        let Work::Entries { rest, .. } = &mut self.work else { return Ok(None) };
        let Some(entry) = rest.next() else { return Ok(None) };

        match self.applier.take_command(entry)? {
            Action::Command(command) => {
                fail_point!(
                    "beforeApplyOneEntryNormal",
                    self.shared.id,
                    Err(NodeError::Apply { index: command.index, source: injected().into() }.into())
                );
                self.commands += 1;
                return Ok(Some(command));
            }
            Action::Stale(id) => self.refuse_stale(id),
            _ => {}
        }
        Ok(None)
    }

    fn try_pull_other(&mut self) -> Result<Option<Step>, End> {
        loop {
            self.begin_step()?;
            if let Some(step) = self.upcoming.pop_front() {
                return Ok(Some(step));
            }
            if self.is_at_command() {
                return Ok(None);
            }

            match &mut self.work {
                Work::Nothing | Work::Restored { .. } => return Ok(None),
                Work::Entries { rest, .. } => {
                    let Some(entry) = rest.next() else { return Ok(None) };
                    if let Some(step) = self.entry(entry)? {
                        return Ok(Some(step));
                    }
                }
                Work::Restore(_) => {
                    if let Work::Restore(restore) = std::mem::replace(&mut self.work, Work::Nothing)
                    {
                        self.restore(*restore)?;
                    }
                }
            }
        }
    }

    fn entry(&mut self, entry: Entry) -> Result<Option<Step>, End> {
        self.shared.publish_term_ends(&self.applier); // first, because the entry may remove a member
        match self.applier.take(entry, |entry| ask_node(&self.shared, &self.stop, entry))? {
            Action::Skip | Action::Contained(_) => {}
            Action::Stale(id) => self.refuse_stale(id),
            Action::Command(_) => unreachable!("`pull_command` takes the commands"),
            Action::Members { changed } => {
                let cluster = &self.applier.members().cluster;
                self.machine_level = cluster.levels().machine;
                return Ok(changed.then(|| Step::Members(Arc::clone(cluster))));
            }
            Action::Comparison { origin, step } => self.compare(origin, step),
        }
        Ok(None)
    }

    fn refuse_stale(&self, id: ProposalId) {
        if self.waiters.refuse(id, ProposeError::OutcomeUnknown(Unknown::Stale)) {
            self.shared.counters.proposals_failed.add(1);
        }
    }

    fn restore(&mut self, restore: Restore) -> Result<(), NodeError> {
        let Restore { mark, head: announcement } = restore;
        let index = mark.index;
        let id = mark.id();

        let (head, content) = self.applier.begin_restore(index, || {
            fail_point!(
                "raftBeforeApplySnap",
                self.shared.id,
                Err(NodeError::Restore { index, source: injected().into() })
            );
            self.shared
                .retry_without_descriptors(|| Ok(open_snapshot(&*self.shared.snapshots, id)?))
        })?;

        self.machine_level = head.cluster.levels().machine;
        self.push_snapshot(content);
        self.upcoming.push_back(Step::Members(Arc::new(head.cluster.clone())));
        self.work = Work::Restored { mark: Box::new(mark), head: Box::new(head), announcement };
        Ok(())
    }

    /// Adds the step that restores `content`.
    pub(crate) fn push_snapshot(&mut self, content: Content) {
        let id = self.reading.insert(content.reading()).id();
        let content = Box::new(content.until(&self.stop)); // a stop ends the restore (O46)
        self.upcoming.push_back(Step::Snapshot { id, content });
    }

    fn check_incarnation(&self) {
        if let Some(needed) = self.applier.needed_incarnation(self.shared.last_issued_id()) {
            self.shared.inbox.control(Control::LowIncarnation { needed });
        }
    }

    pub(super) fn finish(&mut self) -> Result<(), NodeError> {
        self.open = false;
        let work = std::mem::replace(&mut self.work, Work::Nothing);
        if self.ended {
            return Ok(());
        }

        if let Some(reading) = self.reading.take().filter(|_| self.upcoming.is_empty()) {
            let index = reading.id().index;
            reading.finish().map_err(|error| NodeError::Restore { index, source: error.into() })?; // O58
        }

        match work {
            Work::Entries { rest, bytes, count } if rest.len() == 0 => {
                self.finish_entries(bytes, count);
            }
            Work::Restored { mark, head, announcement } if self.upcoming.is_empty() => {
                self.finish_restore(mark, head, announcement);
            }
            Work::Nothing if self.upcoming.is_empty() => self.finish_first_restore(),
            _ => return Err(NodeError::ApplyLoopGone),
        }
        Ok(())
    }

    fn finish_entries(&mut self, bytes: u64, count: u64) {
        self.shared.counters.applied.add(count);
        self.schedule.applied(bytes);
        self.publish_urgency();
        self.check_incarnation();

        let index = self.applier.index();
        let report = Control::Applied { index, bytes };
        if self.commands == count {
            // In this order, so that a caller that has seen the index finds it in the status too.
            self.shared.inbox.reports([report], Urgency::Routine);
            self.shared.publish(|published| published.applied_by_loop = index);
        } else {
            self.shared.inbox.control(report);
        }
    }

    fn finish_restore(
        &mut self,
        mark: Box<SnapshotMark>,
        head: Box<SnapshotHead>,
        announcement: Bytes,
    ) {
        fail_point!("raftAfterApplySnap", self.shared.id);
        self.applier.restored(&mark, &head);
        self.shared.publish_term_ends(&self.applier);
        self.check_incarnation();
        self.schedule.restored(mark.index, &announcement);
        self.forget_comparison();
        self.shared.counters.snapshots_installed.add(1);

        // On a host, the node publishes the snapshot's members before the next entry is applied (H9).
        self.shared.ask_node(Control::Restored { mark, head, announcement });
    }

    /// Reports the end of the restore with which the node started, unless there was none or that is reported already.
    fn finish_first_restore(&mut self) {
        if self.ends_first_restore {
            self.ends_first_restore = false;
            let index = self.applier.index();
            self.shared.inbox.control(Control::FirstRestoreEnded { index });
        }

        let has_restored = self.shared.begins_with_restore.swap(false, Ordering::Release);
        if has_restored {
            let index = self.applier.index(); // reads wait for it (O24)
            self.shared.inbox.control(Control::Applied { index, bytes: 0 });
        }
    }
}

/// Lets the node thread apply a change of the members. It answers at once, unless it has ended, because it never waits
/// for the apply loop.
fn ask_node(
    shared: &NodeState,
    stop: &AtomicBool,
    entry: MembersEntry,
) -> Result<MembersApplied, End> {
    fail_point!("beforeApplyOneConfChange", shared.id);
    let (reply, answer) = sync_channel(1);
    shared.ask_node(Control::Members { entry: Box::new(entry), reply });

    let members = loop {
        match answer.recv_timeout(STOP_POLL) {
            Ok(members) => break members,
            Err(RecvTimeoutError::Timeout) if !stop.load(Ordering::Relaxed) => {}
            Err(_) => return Err(End::Stopping),
        }
    };
    fail_point!("afterApplyOneConfChange", shared.id);
    Ok(members)
}
