//! What follows a snapshot of this node's own state: its mark, the compaction of the log, and the removal of files.

use std::time::Instant;

use bytes::Bytes;
use oarlock_core::util::hex::Hex;
use oarlock_core::{NodeError, WaitError};
use oarlock_logstore::SnapshotMark;
use oarlock_wire::SnapshotHead;

use super::Node;
use crate::driver::conditions::Goal;
use crate::driver::handoff::{self, Written};
use crate::driver::snapshots;
use crate::driver::writer::Job;

/// How far the log is to be compacted.
#[derive(Debug, Default)]
pub(super) struct Compaction {
    /// The index that the settings allow after the newest snapshot, or that a caller has asked for.
    target: u64,
    /// Whether to try now. A compaction that other members hold back is tried again at each tick.
    pub(super) is_due: bool,
    /// Snapshots below this index are removed.
    purged: u64,
}

impl Node {
    pub(super) fn request_snapshot(&self, index: u64) {
        if index > self.core.snapshot_index() {
            self.tell_apply(handoff::Job::SnapshotCovering(index));
        }
    }

    pub(super) fn request_compaction(&mut self, index: u64) {
        self.request_snapshot(index);
        self.compact_to(index);
    }

    fn compact_to(&mut self, index: u64) {
        self.compaction.target = self.compaction.target.max(index);
        self.compaction.is_due = true;
    }

    /// The file of a snapshot is durable.
    pub(super) fn snapshot_taken(
        &mut self,
        mark: SnapshotMark,
        announcement: Bytes,
    ) -> Result<(), NodeError> {
        if self.core.has_mark(mark.index) {
            self.snapshot_marked(mark, announcement)?;
        } else if self.core.takes_mark(mark.index) {
            self.submit(Job::Mark { mark, announcement })?;
        } else {
            // Followers that waited for this one have to ask again.
            self.snapshot_requests = snapshots::SnapshotRequests::default();
            self.tell_apply(handoff::Job::SnapshotEnded(None));
        }
        Ok(())
    }

    pub(super) fn snapshot_failed(&mut self) {
        self.snapshot_requests.failed(Instant::now());
        let covered = self.core.snapshot_index();
        self.conditions.answer(|goal| match goal {
            Goal::Snapshot(index) | Goal::Compacted(index) if index > covered => {
                Some(Err(WaitError::SnapshotFailed))
            }
            _ => None,
        });
        self.tell_apply(handoff::Job::SnapshotFailed);
    }

    /// The file and the mark of a snapshot are durable. A head without content announces a length of 0.
    pub(super) fn snapshot_marked(
        &mut self,
        mark: SnapshotMark,
        announcement: Bytes,
    ) -> Result<(), NodeError> {
        let (id, index) = (Hex(self.shared.id), mark.index);
        let len = SnapshotHead::announced_len(announcement.clone()).unwrap_or(0);
        if len == 0 {
            log::info!(id:%, index; "the state machine's own data is durable up to entry {index}");
            self.core.handle_bare_head_ready(index); // O36
        } else {
            log::info!(id:%, index, bytes = len; "a snapshot of the state at entry {index} is complete: {len} bytes");
            self.core.handle_snapshot_ready(mark, announcement); // O9
            self.snapshot_requests.offered();
        }
        // For a follower that lacks more than the snapshot's size, the snapshot is faster (O26).
        let most = self.settings.snapshot_catchup_bytes.max(len);
        self.compact_to(self.core.superseded(None).max(self.log_sizes.beyond(index, most)));
        self.compact()?;
        self.tell_apply(handoff::Job::SnapshotEnded(Some(Written { index, len })));
        self.shared.subscribers.update(|now| now.snapshot_taken = index);
        Ok(())
    }

    /// Compacts the log towards its target. Keeps everything after the oldest snapshot that is being sent (O26), and
    /// what members need after their restores (O39).
    pub(super) fn compact(&mut self) -> Result<(), NodeError> {
        self.compaction.is_due = false;
        let fits = |index| self.log_sizes.after(index) <= self.settings.restore_log_bytes;
        let index = self.compaction.target.min(self.core.snapshot_index());
        let index = self.core.kept_for_restores(fits).map_or(index, |kept| index.min(kept));
        let index = self.out.sending.oldest().map_or(index, |sent| index.min(sent));
        let (first, _) = self.core.log_bounds();
        if index >= first {
            let compacted = self.core.handle_compact(index)?;
            self.log_sizes.forget(compacted);
            self.submit(Job::Release(compacted + 1))?;
        }
        self.purge_snapshots();
        Ok(())
    }

    /// Gives up the copy of a state machine's own data once no member needs it (O37).
    pub(super) fn drop_unneeded_content(&mut self) {
        if self.shared.has_bare_heads(self.core.cluster())
            && self.out.sending.oldest().is_none()
            && let Some(index) = self.core.withdraw_unneeded_content()
        {
            self.tell_apply(handoff::Job::DropContent(index));
        }
    }

    /// Removes the snapshots that are neither the newest, nor offered to followers, nor being sent.
    pub(super) fn purge_snapshots(&mut self) {
        let needed = [self.core.offered_snapshot(), self.out.sending.oldest()];
        let keep_from = needed.into_iter().flatten().fold(self.core.snapshot_index(), u64::min);
        if keep_from > self.compaction.purged {
            self.compaction.purged = keep_from;
            snapshots::purge(&self.shared, keep_from);
        }
    }
}

impl Compaction {
    /// For a node that starts from the snapshot at `index`. Older files stay until the next snapshot.
    pub(super) fn after(index: u64) -> Self {
        Self { purged: index, ..Self::default() }
    }
}
