//! Passes the tasks of the [`Compactor`] to the other threads.

use std::time::{Duration, Instant};

use oarlock_core::driver::snapshot::{CompactionTask, Compactor, SnapshotNotice, Written};
use oarlock_core::util::hex::Hex;
use oarlock_core::{Core, NodeError, Role, WaitError};

use super::Node;
use crate::driver::apply::handoff::ApplyJob;
use crate::driver::disk::writer::WriteJob;
use crate::driver::requests::conditions::Condition;
use crate::driver::snapshots::{self, SnapshotRequests};
use crate::driver::state::NodeState;
use crate::log;

/// The pause between two compactions on a full disk doubles from the first up to the second.
const FIRST_FULL_DISK_PAUSE: Duration = Duration::from_millis(500);
const MAX_FULL_DISK_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause once further entries were applied, if commands can free space.
const LATER_ENTRY_PAUSE: Duration = Duration::from_secs(4);

/// The state of this member's snapshots and compactions.
pub(super) struct Compaction {
    pub(super) compactor: Compactor,
    /// Whether to try a compaction. One that other members hold back is tried again at each tick.
    is_due: bool,
    /// Followers that need a newer snapshot than the present ones.
    requests: SnapshotRequests,
    /// The index up to which the state machine contained every command at the start.
    state_applied: u64,
    /// Set while the disk is nearly full.
    full_disk: Option<FullDiskCompaction>,
}

impl Compaction {
    pub(super) fn new(shared: &NodeState, core: &Core, state_applied: u64) -> Self {
        let compactor = Compactor::new(shared.config.clone(), core, shared.keeps_own_data);
        Self {
            compactor,
            is_due: false,
            requests: SnapshotRequests::default(),
            state_applied,
            full_disk: None,
        }
    }

    pub(super) const fn request(&mut self) {
        self.is_due = true;
    }
}

/// The last attempt to compact the log on a disk that is nearly full.
#[derive(Clone, Copy, Debug)]
struct FullDiskCompaction {
    at: Instant,
    /// The pause until the next attempt.
    pause: Duration,
    /// The applied index at that time.
    index: u64,
}

impl Node {
    pub(super) fn compact_if_due(&mut self) -> Result<(), NodeError> {
        if !self.compaction.is_due {
            return Ok(());
        }
        self.compaction.is_due = false;

        let compactor = &mut self.compaction.compactor;
        let sent = self.out.snapshots.oldest();
        compactor.drop_unneeded_content(&mut self.core, sent);
        compactor.compact(&mut self.core, sent)?;
        self.begin_compaction_tasks()
    }

    pub(super) fn request_snapshot(&self, index: u64) {
        if index > self.core.snapshot_index() {
            self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Covering(index)));
        }
    }

    /// Requests a new snapshot for a follower that cannot use any existing one.
    pub(super) fn want_snapshot_for(&mut self, follower: u64) {
        self.core.commit_state_applied(self.compaction.state_applied);
        if !self.shared.runtime.may_take_snapshot_for(follower) {
            return;
        }
        let is_new_need = self.compaction.requests.request(follower, self.shared.now());
        if !is_new_need {
            return;
        }

        let to = self.shared.member_label(follower);
        log::info!(
            id:% = Hex(self.shared.id), to:%;
            "member {to} needs a newer snapshot than there is; one is written"
        );
        self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Wanted));
    }

    /// Begins the snapshot that a member that was just added will need, so that it is written while that member is
    /// started. raft-rs accepts no snapshot from before the addition.
    ///
    /// A state machine with its own data (O37) and a hosted node wait until the new member needs the snapshot.
    pub(super) fn prepare_snapshot_for(&mut self, added: u64) {
        let is_compacted = self.core.log_bounds().0 > 1;
        let waits_for_request = self.shared.keeps_own_data || self.shared.is_hosted();
        if self.core.vitals().role == Role::Leader && is_compacted && !waits_for_request {
            self.want_snapshot_for(added);
        }
    }

    pub(super) fn request_compaction(&mut self, index: u64) {
        self.request_snapshot(index);
        self.compaction.compactor.allow(index);
        self.compaction.request();
    }

    /// Compacts the log while the disk is nearly full (O50). A host does that for its longest logs, and warns once.
    ///
    /// One attempt is not enough: the entries that fill the last segment may not be applied yet, or the snapshot may
    /// fail.
    pub(super) fn compact_if_disk_full(&mut self) {
        let space_change = self.core.check_space();
        if let Some(is_full) = space_change
            && !self.shared.is_hosted()
        {
            self.space_changed(is_full);
        }
        let Some(FullDiskCompaction { at, pause, index }) = self.compaction.full_disk else {
            return;
        };

        // A later entry may have made the state small enough for its snapshot.
        let frees_space = self.settings.frees_space.is_some() && self.applied() > index;
        let wait = if frees_space { pause.min(LATER_ENTRY_PAUSE) } else { pause };
        if self.shared.now() < at + wait {
            return;
        }

        let pause = (2 * pause).clamp(FIRST_FULL_DISK_PAUSE, MAX_FULL_DISK_PAUSE);
        self.compaction.full_disk =
            Some(FullDiskCompaction { at: self.shared.now(), pause, index: self.applied() });
        self.request_compaction(self.applied());
    }

    fn space_changed(&mut self, is_full: bool) {
        let id = Hex(self.shared.id);
        let me = self.shared.own_label();
        if is_full {
            log::warn!(
                id:%;
                "the disk of member {me} is nearly full, so it refuses commands: free some space; or file \
                 descriptors have run out: raise their limit"
            );
        } else {
            log::info!(id:%; "the disk of member {me} has room again");
        }

        self.compaction.full_disk = is_full.then(|| FullDiskCompaction {
            at: self.shared.now(),
            pause: Duration::ZERO,
            index: 0,
        });
    }

    pub(super) fn begin_compaction_tasks(&mut self) -> Result<(), NodeError> {
        while let Some(task) = self.compaction.compactor.poll_task() {
            match task {
                CompactionTask::Mark { mark, announcement } => {
                    self.submit(WriteJob::Mark { mark: Box::new(mark), announcement })?;
                }
                CompactionTask::Release(first) => self.submit(WriteJob::Release(first))?,
                CompactionTask::Purge(keep_from) => snapshots::purge(&self.shared, keep_from),
                CompactionTask::Notify(notice) => {
                    self.tell_apply(ApplyJob::Snapshot(notice));
                    if let SnapshotNotice::Ended(written) = notice {
                        self.snapshot_ended(written);
                    }
                }
            }
        }
        Ok(())
    }

    fn snapshot_ended(&mut self, written: Option<Written>) {
        let Some(Written { index, len }) = written else {
            // Followers that waited for this one have to ask again.
            self.compaction.requests = SnapshotRequests::default();
            return;
        };

        let id = Hex(self.shared.id);
        if len == 0 {
            log::info!(id:%, index; "the state machine's own data is durable up to entry {index}");
        } else {
            log::info!(id:%, index, bytes = len; "a snapshot of the state at entry {index} is complete: {len} bytes");
            self.compaction.requests.offered();
        }
        self.shared.subscribers.update(|now| now.snapshot_taken = index);
    }

    pub(super) fn snapshot_abandoned(&mut self) {
        self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Ended(None)));
        self.snapshot_ended(None);
    }

    /// Replaces the snapshot at once, and not when a follower asks again: this member's next start needs it too.
    pub(super) fn snapshot_damaged(&mut self, index: u64) {
        if self.core.handle_snapshot_damaged(index) {
            self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::DropContent(index)));
            self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Wanted));
        }
    }

    /// Replaces a deleted snapshot, which the next start needs (W22). It is reported until that has succeeded.
    pub(super) fn snapshot_lost(&mut self, index: u64) {
        let id = self.shared.id;
        let is_due = index == self.core.snapshot_index()
            && self.compaction.requests.request(id, self.shared.now());
        if !is_due {
            return;
        }

        let me = self.shared.own_label();
        log::warn!(id:% = Hex(id), index; "the snapshot of entry {index} was deleted, so member {me} writes a new one");
        let _ = self.core.handle_snapshot_damaged(index); // a bare head was never on offer
        self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::DropContent(index)));
        self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Wanted));
    }

    pub(super) fn snapshot_failed(&mut self) {
        self.compaction.requests.failed(self.shared.now());
        let covered = self.core.snapshot_index();
        self.callers.conditions.answer(|condition| match condition {
            Condition::Snapshot(index) | Condition::Compacted(index) if index > covered => {
                Some(Err(WaitError::SnapshotFailed))
            }
            _ => None,
        });
        self.tell_apply(ApplyJob::Snapshot(SnapshotNotice::Failed));
    }
}
