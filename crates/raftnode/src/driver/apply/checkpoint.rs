//! The calls by which an apply loop takes snapshots and backups, and flushes its own data.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use oarlock_core::SnapshotView;
use oarlock_core::util::failpoint::fail_point;
#[cfg(feature = "failpoints")]
use oarlock_core::util::failpoint::injected;

use super::handoff::ApplyQueue;
use crate::driver::requests::backup::{Backup, BackupKind, BackupRequest};
use crate::driver::snapshots;

impl<R: Send + 'static> ApplyQueue<R> {
    /// Whether to call [`snapshot`](Self::snapshot) now: enough entries, or bytes of them, were applied since the last
    /// one ([`Config::snapshot_count`](crate::Config::snapshot_count),
    /// [`snapshot_bytes`](crate::Config::snapshot_bytes)), a caller asks for one or for a backup, or a follower needs
    /// one. Check it after every [`Apply`](crate::apply::Apply).
    ///
    /// `state_bytes` is about the size of a snapshot; 0 if that is not known: then the last snapshot's size counts.
    #[must_use]
    pub fn snapshot_due(&self, state_bytes: u64) -> bool {
        let is_content_due =
            self.is_between_batches() && self.schedule.is_content_due(&self.applier, state_bytes);
        (is_content_due && self.may_replace_log()) || self.due_backup().is_some()
    }

    /// A snapshot would make a replay final that has yet to be checked (V14).
    fn may_replace_log(&self) -> bool {
        self.replay_check.as_ref().is_none_or(|check| check.index <= self.applier.index())
            && self.shared.service_state().is_none_or(|state| state.may_snapshot())
    }

    /// Writes a view of the state to a snapshot on another thread, while this loop continues, and then compacts the
    /// log. The view must be that of the last `done`. Ignored while an earlier snapshot is being written, before the
    /// first [`Apply`](crate::apply::Apply) is done, and after one was dropped without being done, because the view
    /// might contain some of its steps.
    ///
    /// A caller that waits for a [backup](crate::NodeHandle::backup) gets the view instead. The next `Apply` then comes
    /// at once, so that the loop checks again whether a snapshot is due.
    pub fn snapshot(&mut self, view: Box<dyn SnapshotView>) {
        if let Some((position, request)) = self.due_backup() {
            self.backups.remove(position);
            self.gave_backup = true;
            let is_service = self.shared.service.is_some();
            let kind = if is_service { BackupKind::Service } else { BackupKind::Node };
            request.resolve(Ok(Backup::new(kind, self.applier.index(), self.machine_level, view)));
        } else if self.may_replace_log() {
            self.write(Some(view));
        }
    }

    /// For a loop that [keeps its own data](crate::NodeBuilder::keeps_own_data): the index up to which to make the data
    /// durable now, as [`StateMachine::flush`](crate::StateMachine::flush) does. Then call [`flushed`](Self::flushed).
    /// Check it after every [`Apply`](crate::apply::Apply) for which no snapshot is due.
    #[must_use]
    pub fn flush_due(&self) -> Option<u64> {
        let is_due = self.is_between_batches() && self.schedule.is_flush_due(&self.applier);
        is_due.then_some(self.applier.index())
    }

    /// The data is durable up to `index`. Writes a head without content, and then compacts the log. Ignored unless
    /// [`flush_due`](Self::flush_due) returns this index.
    pub fn flushed(&mut self, index: u64) {
        if self.flush_due() == Some(index) {
            self.write(None);
        }
    }

    /// The first backup request that the applied state satisfies, with its position in the queue.
    fn due_backup(&self) -> Option<(usize, Arc<BackupRequest>)> {
        for (position, request) in self.backups.iter().enumerate() {
            let Some(request) = request.upgrade() else { continue };
            let is_applied = request.index <= self.applier.index();
            if is_applied && self.is_between_batches() && self.applier.may_take_view() {
                return Some((position, request));
            }
        }
        None
    }

    pub(super) fn publish_urgency(&self) {
        self.is_snapshot_urgent.store(self.schedule.is_urgent(), Ordering::Relaxed);
    }

    fn is_between_batches(&self) -> bool {
        self.upcoming.is_empty() && !self.open && !self.ended
    }

    fn write(&mut self, view: Option<Box<dyn SnapshotView>>) {
        if !self.is_between_batches() || !self.schedule.may_begin(&self.applier) {
            return;
        }

        fail_point!("raftBeforeTakeSnap", self.shared.id, self.fail_at_applied(injected().into()));
        let head = self.schedule.begin(&self.applier, view.is_some());
        fail_point!("raftAfterTakeSnap", self.shared.id);
        self.publish_urgency();

        let is_urgent = &self.is_snapshot_urgent;
        let is_routine = self.schedule.is_routine();
        snapshots::write(&self.shared, &self.stop, is_urgent, is_routine, head, view);
    }
}
