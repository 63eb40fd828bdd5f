//! The steps after a snapshot's file is written: its mark, the compaction of the log, and the removal of older files.

use std::collections::VecDeque;

use bytes::Bytes;
use oarlock_logstore::{LogError, SnapshotMark};
use oarlock_wire::SnapshotHead;

use super::growth::{log_beside, short_log};
use super::log_sizes::LogSizes;
use super::schedule::has_bare_heads;
use super::{SnapshotNotice, Written};
use crate::{Config, Core, Persist};

/// Work that a [`Compactor`] leaves to its driver, to be begun in order.
#[derive(Debug)]
pub enum CompactionTask {
    /// Write and sync this mark, behind all earlier writes. Then call [`Compactor::snapshot_marked`].
    Mark {
        /// The record for the log.
        mark: SnapshotMark,
        /// The head and the length of the snapshot, to be passed back unchanged.
        announcement: Bytes,
    },
    /// Release the log below this index, behind all earlier writes.
    Release(u64),
    /// Remove the snapshots below this index.
    Purge(u64),
    /// Pass this to the apply loop.
    Notify(SnapshotNotice),
}

/// Decides how far the log is compacted, and which snapshots stay.
///
/// Carry out what [`poll_task`](Self::poll_task) returns after each call. `oldest_sent` is the index of the oldest
/// snapshot that is being sent to a follower.
#[derive(Debug)]
pub struct Compactor {
    /// The present settings.
    pub settings: Config,
    keeps_own_data: bool,
    /// The index that the settings allow after the newest snapshot, or that a caller has asked for.
    target: u64,
    /// Snapshots below this index are removed.
    purged: u64,
    /// The size of the newest snapshot, if it was written or received since the start.
    snapshot_len: Option<u64>,
    log_sizes: LogSizes,
    tasks: VecDeque<CompactionTask>,
}

impl Compactor {
    /// For a `core` that has just been made. Files older than its snapshot stay until the next one.
    #[must_use]
    pub fn new(settings: Config, core: &Core, keeps_own_data: bool) -> Self {
        Self {
            settings,
            keeps_own_data,
            target: 0,
            purged: core.snapshot_index(),
            snapshot_len: None,
            log_sizes: LogSizes::default(),
            tasks: VecDeque::new(),
        }
    }

    /// The next task to begin; `None` if there is none for now.
    pub fn poll_task(&mut self) -> Option<CompactionTask> {
        self.tasks.pop_front()
    }

    /// Counts the log's bytes by writes, not by mebibytes, so that a simulator's small logs meet the limits in bytes.
    #[must_use]
    pub const fn with_exact_sizes(mut self) -> Self {
        self.log_sizes.is_exact = true;
        self
    }

    /// Counts the entries of a write.
    pub fn appended(&mut self, persist: &Persist) {
        if let (Some(first), Some(last)) = (persist.entries.first(), persist.entries.last()) {
            self.log_sizes.add(first.index, last.index, persist.bytes());
        }
    }

    /// About how many bytes of the entries that were written since the start follow `index`.
    #[must_use]
    pub fn bytes_after(&self, index: u64) -> u64 {
        self.log_sizes.after(index)
    }

    /// Lets [`compact`](Self::compact) go up to `index`, once a snapshot covers it.
    pub fn allow(&mut self, index: u64) {
        self.target = self.target.max(index);
    }

    /// The file of a snapshot is durable.
    ///
    /// # Errors
    /// The log could not be read.
    pub fn snapshot_written(
        &mut self,
        core: &mut Core,
        mark: SnapshotMark,
        announcement: Bytes,
        oldest_sent: Option<u64>,
    ) -> Result<(), LogError> {
        if core.has_mark(mark.index) {
            return self.snapshot_marked(core, mark, announcement, oldest_sent);
        }
        self.tasks.push_back(if core.takes_mark(mark.index) {
            CompactionTask::Mark { mark, announcement }
        } else {
            CompactionTask::Notify(SnapshotNotice::Ended(None))
        });
        Ok(())
    }

    /// The file and the mark of a snapshot are durable. A head without content announces a length of 0.
    ///
    /// # Errors
    /// The log could not be read.
    pub fn snapshot_marked(
        &mut self,
        core: &mut Core,
        mark: SnapshotMark,
        announcement: Bytes,
        oldest_sent: Option<u64>,
    ) -> Result<(), LogError> {
        let written @ Written { index, len } = Written::announced(mark.index, &announcement);
        if len == 0 {
            core.handle_bare_head_ready(index); // the machine's own data is durable (O36)
        } else {
            core.handle_snapshot_ready(mark, announcement); // the snapshot is of a durable state (O9)
        }

        self.snapshot_len = Some(len);
        let most = self.catch_up_bytes(len);
        self.allow(core.compaction_index(None).max(self.log_sizes.beyond(index, most)));
        self.compact(core, oldest_sent)?;
        self.tasks.push_back(CompactionTask::Notify(SnapshotNotice::Ended(Some(written))));
        Ok(())
    }

    /// The state machine has restored a leader's snapshot.
    pub fn restored(
        &mut self,
        core: &mut Core,
        mark: SnapshotMark,
        head: SnapshotHead,
        announcement: Bytes,
        oldest_sent: Option<u64>,
    ) {
        let index = mark.index;
        self.snapshot_len = Some(Written::announced(index, &announcement).len);
        core.handle_restored(mark, head, announcement);
        self.release(index);
        self.purge(core, oldest_sent);
    }

    /// Compacts the log as far as allowed. Keeps everything after the oldest snapshot that is being sent, and what
    /// members need after their restores; so call it again at each tick.
    ///
    /// # Errors
    /// The log could not be read.
    pub fn compact(&mut self, core: &mut Core, oldest_sent: Option<u64>) -> Result<(), LogError> {
        if let Some(len) = self.snapshot_len {
            // In a long log, the entries after the snapshot also count against the catch-up limit.
            let most = self.catch_up_bytes(len).max(short_log(&self.settings));
            self.allow(self.log_sizes.beyond(core.applied(), most));
        }

        // The next snapshot of a large state comes early, and must not cut off a member that receives the previous one.
        let large = self.snapshot_len.filter(|len| *len > short_log(&self.settings)).unwrap_or(0);
        let budget = self.settings.restore_log_bytes;
        let index = self.target.min(core.snapshot_index());
        // Keep the log for a member that restores (O39).
        let kept = core.kept_for_restores(|index| self.log_sizes.after(index) <= budget.max(large));
        let index = kept.map_or(index, |kept| index.min(kept));
        // Keep what follows a snapshot in transfer (O26).
        let index = oldest_sent.map_or(index, |sent| index.min(sent));

        if index >= core.log_bounds().0 {
            let compacted = core.handle_compact(index)?;
            self.release(compacted);
        }
        self.purge(core, oldest_sent);
        Ok(())
    }

    /// Gives up the copy of a state machine's own data once no member needs it. Call it at each tick.
    pub fn drop_unneeded_content(&mut self, core: &mut Core, oldest_sent: Option<u64>) {
        if has_bare_heads(self.keeps_own_data, core.cluster())
            && oldest_sent.is_none()
            && let Some(index) = core.withdraw_unneeded_content()
        {
            // No follower needs this copy of the machine's own data (O37).
            self.tasks.push_back(CompactionTask::Notify(SnapshotNotice::DropContent(index)));
        }
    }

    /// The limit of the entries that are kept for followers beside a snapshot of `len` bytes. For a follower that lacks
    /// more, the snapshot is about as fast (O26).
    fn catch_up_bytes(&self, len: u64) -> u64 {
        self.settings.snapshot_catchup_bytes.max(log_beside(len, &self.settings))
    }

    fn release(&mut self, through: u64) {
        self.log_sizes.forget(through);
        self.tasks.push_back(CompactionTask::Release(through + 1));
    }

    /// Removes the snapshots that are neither the newest, nor offered to followers, nor being sent.
    fn purge(&mut self, core: &Core, oldest_sent: Option<u64>) {
        let needed = [core.offered_snapshot(), oldest_sent];
        let keep_from = needed.into_iter().flatten().fold(core.snapshot_index(), u64::min);
        if keep_from > self.purged {
            self.purged = keep_from;
            self.tasks.push_back(CompactionTask::Purge(keep_from));
        }
    }
}
