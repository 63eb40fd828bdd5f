//! Fails an `apply` that ignores the error of its fork, because no group would have the child's keys (H9).

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use oarlock_raftnode::apply::Fingerprint;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::{
    ApplyError, Committed, RestoreError, SnapshotId, SnapshotView, StateMachine,
};

use crate::group::Attachment;

/// A group's state machine, whose `Ok` counts only while none of its forks has failed.
pub(super) struct ForkChecked<S> {
    pub(super) machine: S,
    pub(super) attachment: Arc<Attachment>,
}

impl<S> ForkChecked<S> {
    fn check<T>(&self, output: T) -> Result<T, ApplyError> {
        let Some(error) = self.attachment.fork_error.get() else { return Ok(output) };
        Err(format!("the state machine has ignored an error of `Group::fork`: {error}").into())
    }
}

#[deny(clippy::missing_trait_methods)] // a default would hide the method of the user's state machine
impl<S: StateMachine> StateMachine for ForkChecked<S> {
    type Output = S::Output;

    fn apply(&mut self, entry: &Committed<'_>) -> Result<S::Output, ApplyError> {
        self.machine.apply(entry).and_then(|output| self.check(output))
    }

    fn apply_without_output(&mut self, entry: &Committed<'_>) -> Result<(), ApplyError> {
        self.machine.apply_without_output(entry).and_then(|()| self.check(()))
    }

    fn end_batch(&mut self, index: u64) -> Result<(), ApplyError> {
        self.machine.end_batch(index).and_then(|()| self.check(()))
    }

    fn applies_in_batches(&self) -> bool {
        self.machine.applies_in_batches()
    }

    fn never_blocks(&self) -> bool {
        self.machine.never_blocks()
    }

    fn snapshot(&mut self) -> Result<Box<dyn SnapshotView>, ApplyError> {
        self.machine.snapshot()
    }

    fn restore(&mut self, at: SnapshotId, content: &mut dyn Read) -> Result<(), RestoreError> {
        self.machine.restore(at, content)
    }

    fn preloads_snapshot(&self) -> bool {
        self.machine.preloads_snapshot()
    }

    fn prefetch(&mut self, upcoming: &mut dyn Iterator<Item = Bytes>) {
        self.machine.prefetch(upcoming);
    }

    fn applied_index(&self) -> u64 {
        self.machine.applied_index()
    }

    fn keeps_own_data(&self) -> bool {
        self.machine.keeps_own_data()
    }

    fn flush(&mut self, index: u64) -> Result<(), ApplyError> {
        self.machine.flush(index)
    }

    fn size(&self) -> u64 {
        self.machine.size()
    }

    fn fingerprint(&mut self) -> Option<Fingerprint> {
        self.machine.fingerprint()
    }

    fn max_level(&self) -> u32 {
        self.machine.max_level()
    }

    fn session_level(&self) -> u32 {
        self.machine.session_level()
    }

    fn level_changed(&mut self, level: u32) {
        self.machine.level_changed(level);
    }

    fn members_changed(&mut self, cluster: &Cluster) {
        self.machine.members_changed(cluster);
    }
}
