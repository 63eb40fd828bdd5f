//! Compaction: decides which entries the log no longer needs.

use bytes::Bytes;
use oarlock_logstore::{LogError, SnapshotMark};

use super::Core;

/// # Snapshots, compaction and followers
impl Core {
    /// A snapshot of this node's own state and its mark in the log are durable, so followers can get it. `head` is sent
    /// in the message; see [`SnapshotHead::announce`](oarlock_wire::SnapshotHead::announce).
    pub fn handle_snapshot_ready(&mut self, mark: SnapshotMark, head: Bytes) {
        assert!(
            mark.index <= self.pipeline.durable_index(),
            "a snapshot of what is not durable (O9)"
        );
        self.raw.mut_store().set_snapshot(mark, head);
    }

    /// A head without content and its mark are durable, and so is the state machine up to `index`. The log may be
    /// compacted. Followers are never offered such a head: one that needs the state causes an
    /// [`Event::SnapshotWanted`](crate::Event::SnapshotWanted).
    pub fn handle_bare_head_ready(&mut self, index: u64) {
        assert!(index <= self.pipeline.durable_index(), "a head of what is not durable (O9)");
        self.raw.mut_store().set_bare_head(index);
    }

    /// The file of the snapshot at `index` cannot be read. Followers are no longer offered it, so one that needs the
    /// state causes an [`Event::SnapshotWanted`](crate::Event::SnapshotWanted). Returns whether it was on offer.
    pub fn handle_snapshot_damaged(&mut self, index: u64) -> bool {
        self.raw.mut_store().set_damaged(index)
    }

    /// Whether the log's newest mark is at `index` already. A snapshot that replaces the file of that mark, to add or
    /// to drop the content, needs no second mark.
    #[must_use]
    pub fn has_mark(&self, index: u64) -> bool {
        index == self.snapshot_index() && index + 1 >= self.log_bounds().0
    }

    /// Whether the log still accepts the mark of a local snapshot at `index`. A leader's newer snapshot may have
    /// replaced the log while the local one was written.
    #[must_use]
    pub fn takes_mark(&self, index: u64) -> bool {
        index >= self.log_bounds().0
    }

    /// The index up to which entries are no longer needed, because the newest snapshot covers them. Of the covered
    /// entries, it keeps [`Config::snapshot_catchup_entries`](crate::Config::snapshot_catchup_entries), and everything
    /// after `sent`, the oldest snapshot that is being sent. 0 if all are needed.
    #[must_use]
    pub fn compaction_index(&self, sent: Option<u64>) -> u64 {
        let index = self.snapshot_index().saturating_sub(self.catch_up);
        sent.map_or(index, |sent| index.min(sent))
    }

    /// Compacts raft's view of the log up to `index`, but not beyond what is applied nor beyond the newest snapshot
    /// whose mark is reported durable. Returns the index that it was compacted to, for the log to release as much.
    ///
    /// # Errors
    /// The log could not be read.
    pub fn handle_compact(&mut self, index: u64) -> Result<u64, LogError> {
        let applied = self.applied.min(self.raw.raft.raft_log.applied);
        let index = index.min(self.snapshot_index()).min(applied);
        self.raw.mut_store().compact_to(index)?;
        Ok(index)
    }

    /// The index of the newest snapshot whose mark is durable, with or without content; 0 for none.
    #[must_use]
    pub fn snapshot_index(&self) -> u64 {
        self.raw.store().bare_head().max(self.offered_snapshot().unwrap_or(0))
    }

    /// The index of the snapshot with content that followers can be sent. Its file must stay.
    #[must_use]
    pub fn offered_snapshot(&self) -> Option<u64> {
        self.raw.store().snapshot_offered().map(|mark| mark.index)
    }
}
