//! When an apply loop takes a snapshot or flushes its own data, and the head that goes with either (O9, O36, O37).

use std::sync::Arc;

use oarlock_core::util::failpoint::fail_point;

use super::due::has_grown;
use super::{ApplyQueue, Written};
use crate::driver::backup::{Backup, BackupRequest};
use crate::driver::snapshots;
use oarlock_core::SnapshotView;
#[cfg(feature = "failpoints")]
use oarlock_core::util::failpoint::injected;
use oarlock_logstore::SnapshotMark;
use oarlock_wire::SnapshotHead;

impl<R: Send + 'static> ApplyQueue<R> {
    /// Whether to call [`snapshot`](Self::snapshot) now: enough entries, or bytes of them, were applied since the last
    /// one ([`Config::snapshot_count`](crate::Config::snapshot_count),
    /// [`snapshot_bytes`](crate::Config::snapshot_bytes)), a caller asks for one or for a backup, or a follower needs
    /// one. Check it after every [`Apply`](super::Apply).
    ///
    /// `state_bytes` is about the size of a snapshot; 0 if that is not known: then the last snapshot's size counts.
    #[must_use]
    pub fn snapshot_due(&self, state_bytes: u64) -> bool {
        let (last, since) = (self.written.len, self.bytes_since_snapshot);
        // A snapshot in the middle of the replay would slow the start down, and leave the rest to the next start.
        let enough = self.is_log_long()
            && self.applied.0 >= self.replay_end
            && has_grown(state_bytes, last, since, self.settings.small_state_bytes);
        let compacts = (enough || self.is_requested()) && !self.has_bare_heads();
        let is_due = compacts && self.applied.0 != self.written.index || self.is_content_awaited();
        is_due && self.may_write() || self.due_backup().is_some()
    }

    /// Writes a view of the state to a snapshot on another thread, while this loop continues, and then compacts the
    /// log. The view must be that of the last `done`. Ignored while an earlier snapshot is being written, before the
    /// first [`Apply`](super::Apply) is done, and after one was dropped without being done, because the view might
    /// contain some of its steps.
    ///
    /// A caller that waits for a [backup](crate::NodeHandle::backup) gets the view instead. The next `Apply` then comes
    /// at once, so that the loop checks again whether a snapshot is due.
    pub fn snapshot(&mut self, view: Box<dyn SnapshotView>) {
        if let Some((place, request)) = self.due_backup() {
            self.backups.remove(place);
            self.gave_backup = true;
            let (index, machine_level) = (self.applied.0, self.machine_level);
            request.resolve(Ok(Backup { index, machine_level, view }));
        } else if self.may_write() {
            self.follower_needs_snapshot = false;
            self.write(Some(view));
        }
    }

    /// For a loop that [keeps its own data](crate::NodeBuilder::keeps_own_data): the index up to which to make the
    /// data durable now, as [`StateMachine::flush`](crate::StateMachine::flush) does. Then call
    /// [`flushed`](Self::flushed). Check it after every [`Apply`](super::Apply) for which no snapshot is due.
    #[must_use]
    pub fn flush_due(&self) -> Option<u64> {
        let is_due = self.is_log_long() || self.is_requested() || self.has_spare_content;
        (is_due && !self.is_content_awaited() && self.has_bare_heads() && self.may_write())
            .then_some(self.applied.0)
    }

    /// The data is durable up to `index`. Writes a head without content, and then compacts the log. Ignored unless
    /// [`flush_due`](Self::flush_due) returns this index.
    pub fn flushed(&mut self, index: u64) {
        if self.flush_due() == Some(index) {
            self.write(None);
        }
    }

    /// Whether a follower waits for content that is still to be written. Heads without content wait meanwhile, or they
    /// could delay the content for ever.
    const fn is_content_awaited(&self) -> bool {
        self.follower_needs_snapshot
            && (self.applied.0 != self.written.index || self.written.len == 0)
    }

    fn has_bare_heads(&self) -> bool {
        self.shared.has_bare_heads(&self.members.cluster)
    }

    fn is_log_long(&self) -> bool {
        self.applied.0 - self.snapshot_index >= self.settings.snapshot_count
            || self.bytes_since_snapshot >= self.settings.snapshot_bytes
    }

    fn is_requested(&self) -> bool {
        self.requested
            .range(self.written.index + 1..)
            .next()
            .is_some_and(|index| *index <= self.applied.0)
    }

    /// The first request for a backup that the present state satisfies, with its place.
    fn due_backup(&self) -> Option<(usize, Arc<BackupRequest>)> {
        let waiting = self.backups.iter().enumerate();
        let mut waiting = waiting.filter_map(|(place, request)| Some((place, request.upgrade()?)));
        waiting.find(|(_, request)| request.index <= self.applied.0 && self.may_take_view())
    }

    fn may_write(&self) -> bool {
        self.may_take_view() && !self.writing
    }

    fn may_take_view(&self) -> bool {
        let index = self.applied.0;
        let is_within_batch = !self.upcoming.is_empty() || self.open || self.ended;
        index > 0
            && index >= self.state_applied // a state that is ahead of the log is not this index's (O9)
            && !self.members.conf_state.get_voters().is_empty()
            && !is_within_batch
    }

    fn write(&mut self, view: Option<Box<dyn SnapshotView>>) {
        let (index, term) = self.applied;
        (self.writing, self.has_spare_content) = (true, false);
        fail_point!("raftBeforeTakeSnap", self.shared.id, self.fail_at_applied(injected().into()));
        let head = SnapshotHead {
            mark: SnapshotMark { index, term, conf_state: self.members.conf_state.clone() },
            cluster: (*self.members.cluster).clone(),
            window: self.window.clone(),
            births: self.members.births.clone(),
        };
        (self.snapshot_index, self.bytes_since_snapshot) = (index, 0);
        fail_point!("raftAfterTakeSnap", self.shared.id);
        snapshots::write(&self.shared, &self.stop, head, view);
    }

    pub(super) fn snapshot_ended(&mut self, written: Option<Written>) {
        self.writing = false;
        // Followers that still need a snapshot will ask again, except after a head, which was not for them.
        self.follower_needs_snapshot &= written.is_some_and(|written| written.len == 0);
        // A newer snapshot may have been installed meanwhile.
        if let Some(written) = written.filter(|new| new.index >= self.written.index) {
            (self.written, self.has_spare_content) = (written, false);
        }
        self.requested.retain(|index| *index > self.written.index);
    }

    pub(super) const fn drop_content(&mut self, index: u64) {
        if self.written.index == index {
            (self.written.len, self.has_spare_content) = (0, true);
        }
    }
}
