//! How the node's loop gives jobs to the apply loop, and runs small ones itself if the state machine
//! [never blocks](crate::StateMachine::never_blocks) (O52).

use std::sync::Arc;
use std::sync::mpsc::Sender;

use oarlock_wire::is_command;

use super::handoff::ApplyJob;
use crate::driver::runtime::Work;
use crate::driver::state::NodeState;

/// The most commands that the node's loop applies inline. A larger batch is worth waking the apply thread.
const MAX_INLINE: usize = 512;

/// The sending end of the apply loop's queue. Dropping it ends that loop.
pub(crate) struct ApplyJobs {
    /// `None` only while this is dropped.
    sender: Option<Sender<ApplyJob>>,
    shared: Arc<NodeState>,
}

impl ApplyJobs {
    pub(crate) const fn new(sender: Sender<ApplyJob>, shared: Arc<NodeState>) -> Self {
        Self { sender: Some(sender), shared }
    }

    /// Sends a job. A failure is ignored: the apply loop has then ended, and has reported why.
    pub(crate) fn send(&self, job: ApplyJob) {
        let inline_loop = self.shared.shared_apply().filter(|_| is_short(&job));
        let Some(sender) = &self.sender else { return };
        let Ok(()) = sender.send(job) else { return };

        let has_applied = inline_loop.is_some_and(|apply| apply.run_if_idle());
        if !has_applied {
            self.wake();
        }
    }

    fn wake(&self) {
        match self.shared.shared_apply() {
            Some(apply) => apply.wake(),
            None => self.shared.runtime.wake(Work::Apply),
        }
    }
}

impl Drop for ApplyJobs {
    fn drop(&mut self) {
        self.sender = None;
        self.wake();
    }
}

/// Whether a job has only a few commands. Any other job may take long, or wait for the node's loop.
fn is_short(job: &ApplyJob) -> bool {
    let ApplyJob::Entries(entries) = job else { return false };
    entries.len() <= MAX_INLINE && entries.iter().all(is_command)
}
