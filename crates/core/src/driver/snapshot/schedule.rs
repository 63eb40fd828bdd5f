//! When an apply loop takes a snapshot, or flushes its own data (O9, O36, O37).

use std::collections::BTreeSet;

use bytes::Bytes;
use oarlock_membership::Cluster;
use oarlock_wire::{SnapshotHead, levels};

use super::growth::has_grown;
use crate::Config;
use crate::bootstrap::Recovered;
use crate::driver::apply::Applier;

/// A snapshot whose file and mark are durable.
#[derive(Clone, Copy, Debug)]
pub struct Written {
    /// The last entry that the snapshot covers.
    pub index: u64,
    /// The size of the snapshot in bytes; 0 if it has no content for followers.
    pub len: u64,
}

impl Written {
    pub(super) fn announced(index: u64, announcement: &Bytes) -> Self {
        Self { index, len: SnapshotHead::announced_len(announcement.clone()).unwrap_or(0) }
    }
}

/// A message of the node's loop to the [`SnapshotSchedule`] of its apply loop.
#[derive(Clone, Copy, Debug)]
pub enum SnapshotNotice {
    /// Take a snapshot, however few entries were applied: a follower needs one.
    Wanted,
    /// A caller asks for a snapshot that covers this index.
    Covering(u64),
    /// The snapshot that was being written is complete, or was given up (`None`). The next one may be due.
    Ended(Option<Written>),
    /// The snapshot could not be written, and the callers that asked for one were told so.
    Failed,
    /// The snapshot at this index is no longer offered to followers, so a head without content may replace it.
    DropContent(u64),
}

/// Whether a member's snapshots are heads without content, at the levels of `cluster` (O36).
pub(super) fn has_bare_heads(keeps_own_data: bool, cluster: &Cluster) -> bool {
    keeps_own_data && cluster.levels().library >= levels::BARE_HEADS
}

/// Decides when the next snapshot is due. Ask it between two batches.
#[derive(Debug)]
pub struct SnapshotSchedule {
    /// The present settings.
    pub settings: Config,
    keeps_own_data: bool,
    /// Whether a follower needs a newer snapshot than the present ones.
    follower_needs_snapshot: bool,
    /// The indexes that callers want a snapshot to cover.
    requested: BTreeSet<u64>,
    /// Whether the newest snapshot has content that no member needs.
    has_spare_content: bool,
    /// The commit index at the start. The length of the log causes no snapshot before that is applied.
    replay_end: u64,
    /// The log's newest mark at the start. The log refuses a lower one, which would end the node.
    marked_index: u64,
    /// The index of the last snapshot that was begun, and the bytes of the entries since.
    snapshot_index: u64,
    bytes_since_snapshot: u64,
    /// Whether a snapshot was begun that followers cannot get yet. Until they can, they request another one.
    writing: bool,
    /// Whether that one was begun for a follower.
    is_for_follower: bool,
    /// The newest complete snapshot; writing a newer one may have failed.
    written: Written,
}

impl SnapshotSchedule {
    /// For an apply loop that continues from the snapshot in `recovered`.
    #[must_use]
    pub fn new(settings: Config, recovered: &Recovered, keeps_own_data: bool) -> Self {
        let len = if recovered.is_bare { 0 } else { recovered.snapshot_len };
        Self {
            settings,
            keeps_own_data,
            follower_needs_snapshot: false,
            requested: BTreeSet::new(),
            has_spare_content: false,
            replay_end: recovered.hard_state.commit,
            marked_index: recovered.marked_index,
            snapshot_index: recovered.applied(),
            bytes_since_snapshot: 0,
            writing: false,
            is_for_follower: false,
            written: Written { index: recovered.applied(), len },
        }
    }

    /// Counts the bytes of applied entries.
    pub const fn applied(&mut self, bytes: u64) {
        self.bytes_since_snapshot += bytes;
    }

    /// A leader's snapshot has replaced the state.
    pub fn restored(&mut self, index: u64, announcement: &Bytes) {
        self.snapshot_index = index;
        self.bytes_since_snapshot = 0;
        self.written = Written::announced(index, announcement);
        self.has_spare_content = false;
    }

    /// Takes note of a message of the node's loop.
    pub fn handle(&mut self, notice: SnapshotNotice) {
        match notice {
            SnapshotNotice::Wanted => self.follower_needs_snapshot = true,
            SnapshotNotice::Covering(index) => _ = self.requested.insert(index),
            SnapshotNotice::Ended(written) => self.ended(written),
            SnapshotNotice::Failed => {
                self.requested.clear();
                self.ended(None);
            }
            SnapshotNotice::DropContent(index) if index == self.written.index => {
                self.written.len = 0;
                self.has_spare_content = true;
            }
            SnapshotNotice::DropContent(_) => {}
        }
    }

    fn ended(&mut self, written: Option<Written>) {
        self.writing = false;
        // Followers that still need a snapshot will ask again. After a head without content, their request stays open.
        self.follower_needs_snapshot &= written.is_some_and(|written| written.len == 0);
        // A newer snapshot may have been installed meanwhile.
        if let Some(written) = written.filter(|new| new.index >= self.written.index) {
            self.written = written;
            self.has_spare_content = false;
        }
        self.requested.retain(|index| *index > self.written.index);
    }

    /// Whether a snapshot with content is due. `state_bytes` is about its size; 0 if that is not known.
    #[must_use]
    pub fn is_content_due(&self, applier: &Applier, state_bytes: u64) -> bool {
        let applied = applier.index();
        // A snapshot in the middle of the replay would slow the start down, and leave the rest to the next start.
        let is_log_due = self.is_log_long(applied)
            && applied >= self.replay_end
            && has_grown(state_bytes, self.written.len, self.bytes_since_snapshot, &self.settings);
        let is_wanted = is_log_due || self.is_requested(applied);
        let compacts = is_wanted && !self.has_bare_heads(applier) && applied != self.written.index;

        let is_due = compacts || self.is_content_awaited(applied);
        is_due && self.may_begin(applier)
    }

    /// Whether a flush of the state machine's own data is due, and after it a head without content. Never at the same
    /// time as content.
    #[must_use]
    pub fn is_flush_due(&self, applier: &Applier) -> bool {
        let applied = applier.index();
        let is_wanted =
            self.is_log_long(applied) || self.is_requested(applied) || self.has_spare_content;
        is_wanted
            && !self.is_content_awaited(applied)
            && self.has_bare_heads(applier)
            && self.may_begin(applier)
    }

    /// Begins a snapshot that [`may_begin`](Self::may_begin), and returns its head.
    pub fn begin(&mut self, applier: &Applier, has_content: bool) -> SnapshotHead {
        self.is_for_follower = self.follower_needs_snapshot;
        self.follower_needs_snapshot &= !has_content;
        self.writing = true;
        self.has_spare_content = false;
        self.snapshot_index = applier.index();
        self.bytes_since_snapshot = 0;
        applier.head()
    }

    /// Whether the snapshot that is being written should hurry: a follower waits for it or for the next one, or the log
    /// grows fast. Until it is complete, the log stays on the disk, and its view keeps overwritten state in memory.
    #[must_use]
    pub fn is_urgent(&self) -> bool {
        self.is_for_follower || self.follower_needs_snapshot || self.has_many_bytes()
    }

    /// Whether only the length of the log has caused the snapshot that was begun: no follower or caller waits for it.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        !self.is_for_follower && !self.is_requested(self.snapshot_index)
    }

    /// Whether the last snapshot has ended, and the state is that of the last entry and not below the log's mark.
    #[must_use]
    pub fn may_begin(&self, applier: &Applier) -> bool {
        applier.may_take_view() && !self.writing && applier.index() >= self.marked_index
    }

    /// Whether a follower waits for content that is still to be written. Heads without content wait meanwhile, or they
    /// could delay the content for ever.
    const fn is_content_awaited(&self, applied: u64) -> bool {
        self.follower_needs_snapshot && (applied != self.written.index || self.written.len == 0)
    }

    fn has_bare_heads(&self, applier: &Applier) -> bool {
        has_bare_heads(self.keeps_own_data, &applier.members().cluster)
    }

    fn is_log_long(&self, applied: u64) -> bool {
        applied - self.snapshot_index >= self.settings.snapshot_count || self.has_many_bytes()
    }

    fn has_many_bytes(&self) -> bool {
        self.bytes_since_snapshot >= self.settings.snapshot_bytes
    }

    fn is_requested(&self, applied: u64) -> bool {
        self.requested.range(self.written.index + 1..).next().is_some_and(|index| *index <= applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_below_level_3_copies_own_data() {
        assert!(!has_bare_heads(true, &Cluster::new(1)), "(O36)");
    }
}
