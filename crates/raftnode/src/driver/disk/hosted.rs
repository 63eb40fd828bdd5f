//! The writer of a hosted node. Its owner calls `write` to append, and then `sync` to sync and report.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use oarlock_logstore::{LogError, LogStore};
use parking_lot::Mutex;

use super::writer::{self, Unsynced, WriteJob, Writer, WriterHandle};
use crate::driver::inbox::input::Control;
use crate::driver::inbox::{TURN_BYTES, Urgency};
use crate::driver::panicked;
use crate::driver::runtime::Work;
use crate::driver::state::NodeState;

pub(crate) struct HostedWriter {
    /// `None` after a failure.
    writer: Option<Writer>,
    shared: Arc<NodeState>,
    /// The node holds the only other reference, until it stops.
    queue: Arc<Mutex<VecDeque<WriteJob>>>,
    /// What was appended and not reported, with the urgency of its reports.
    written: Option<(Unsynced, Urgency)>,
    /// Whether the node is stopping, and all its jobs were taken.
    is_drained: bool,
}

impl HostedWriter {
    pub(crate) fn new(store: Box<dyn LogStore>, shared: Arc<NodeState>) -> (Self, WriterHandle) {
        let queue = Arc::default();
        let jobs = Arc::clone(&queue);
        let writer = Some(Writer::new(store, Arc::clone(&shared)));
        let hosted = Self { writer, shared, queue, written: None, is_drained: false };
        (hosted, WriterHandle::Hosted(jobs))
    }

    /// Appends one turn's jobs, and returns their bytes.
    pub(crate) fn write(&mut self) -> u64 {
        if self.written.is_some() {
            self.shared.runtime.wake(Work::Write); // for the jobs that this call leaves
            return 0;
        }

        let Self { writer, shared, queue, is_drained, .. } = self;
        let (mut next, mut has_more) = pop_job(queue, is_drained);
        if next.is_none() {
            return 0;
        }

        // Jobs are popped one by one, so that the node does not wait for the queue's lock during an append.
        let mut bytes = 0;
        let mut urgency = Urgency::Routine;
        let jobs = std::iter::from_fn(|| {
            if next.is_none() && has_more && bytes < TURN_BYTES as u64 {
                (next, has_more) = pop_job(queue, is_drained);
            }
            let job = next.take()?;
            bytes += job.bytes();
            urgency = urgency.max(job.urgency());
            Some(job)
        });
        let written = guarded(writer, shared, |writer| writer.write(jobs));
        self.written = written.map(|written| (written, urgency));

        if bytes >= TURN_BYTES as u64 {
            shared.runtime.wake(Work::Write);
        }
        bytes
    }

    pub(crate) fn needs_sync(&self) -> bool {
        self.written.as_ref().is_some_and(|(written, _)| written.must_sync)
    }

    /// Syncs and reports. Returns `false` when the log has failed, or is closed.
    pub(crate) fn sync(&mut self) -> bool {
        if let Some((written, urgency)) = self.written.take() {
            guarded(&mut self.writer, &self.shared, |writer| {
                let reports = writer.sync(written)?;
                reports.deliver(&self.shared, urgency);
                Ok(())
            });
        }

        if let Some(writer) = self.writer.take_if(|_| self.is_drained) {
            let _ = catch_unwind(AssertUnwindSafe(|| writer::close(writer))); // the node is stopping anyway
        }
        self.writer.is_some()
    }
}

/// Takes the next job, and returns whether more wait. Updates [`HostedWriter::is_drained`].
fn pop_job(
    queue: &Arc<Mutex<VecDeque<WriteJob>>>,
    is_drained: &mut bool,
) -> (Option<WriteJob>, bool) {
    let mut jobs = queue.lock();
    let job = jobs.pop_front();
    *is_drained = jobs.is_empty() && Arc::strong_count(queue) == 1;
    (job, !jobs.is_empty())
}

/// Calls `work`. An error or a panic drops the writer, and ends the node (O13).
fn guarded<T>(
    slot: &mut Option<Writer>,
    shared: &NodeState,
    work: impl FnOnce(&mut Writer) -> Result<T, LogError>,
) -> Option<T> {
    let writer = slot.as_mut()?;
    let failure = match catch_unwind(AssertUnwindSafe(|| work(writer))) {
        Ok(Ok(done)) => return Some(done),
        Ok(Err(error)) => Control::WriteFailed(error),
        Err(panic) => Control::Failed(panicked("oarlock-writer", &*panic)),
    };
    shared.inbox.control(failure);
    *slot = None;
    None
}
