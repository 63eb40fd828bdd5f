//! The thread that reads old entries from the log, for followers or a state machine far behind. It also notices
//! snapshots that were deleted.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use oarlock_core::Fetch;
use oarlock_logstore::{LogError, LogReader};

use crate::driver::inbox::input::Control;
use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;
use crate::driver::{panicked, snapshots};

/// The time between two looks for deleted snapshots.
const SNAPSHOT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Reads old entries, one read at a time, so that the node thread does not wait for the disk (O12). A hosted node runs
/// each read as a job.
pub(crate) struct Reader {
    context: Context,
    thread: Option<(Sender<Fetch>, Receiver<()>)>,
}

/// What a read needs.
#[derive(Clone)]
struct Context {
    log: Arc<dyn LogReader>,
    shared: Arc<NodeState>,
    stop: Arc<AtomicBool>,
}

impl Reader {
    /// Starts the thread, unless the node is hosted. So a running node never lacks it (O59). Once `stop` is set, no
    /// further read is started.
    pub(crate) fn start(
        log: Arc<dyn LogReader>,
        shared: Arc<NodeState>,
        stop: Arc<AtomicBool>,
    ) -> io::Result<Self> {
        let context = Context { log, shared, stop };
        if context.shared.is_hosted() {
            return Ok(Self { context, thread: None });
        }

        let (fetches, queue) = channel();
        let (finished, done) = channel();
        context.spawn(move |context| context.serve(&queue), Some(finished))?;
        Ok(Self { context, thread: Some((fetches, done)) })
    }

    /// Submits a read, whose result is reported through the inbox. The core limits how many are in flight.
    pub(crate) fn submit(&mut self, fetch: Fetch) -> Result<(), LogError> {
        self.context.shared.counters.log_reads.add(1);
        let Some((fetches, _)) = &self.thread else {
            let spawned = self.context.spawn(move |context| context.read(fetch), None);
            return spawned.map_err(|source| LogError::Io { op: "queue a read of", source });
        };

        let _ = fetches.send(fetch); // if the thread has ended, it has reported why
        Ok(())
    }

    /// Waits for the read in progress; returns whether it ended in time. A disk that hangs must not make stopping the
    /// node hang (O14).
    pub(crate) fn close(&mut self, timeout: Duration) -> bool {
        let Some((fetches, done)) = self.thread.take() else { return true };
        drop(fetches);
        done.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}

impl Context {
    /// Runs `work` in a job, which drops `finished` at its end.
    fn spawn(
        &self,
        work: impl FnOnce(&Self) + Send + 'static,
        finished: Option<Sender<()>>,
    ) -> io::Result<()> {
        let context = self.clone();
        self.shared.spawn(JobKind::Read, move || {
            let work = std::panic::AssertUnwindSafe(|| work(&context));
            if let Err(panic) = std::panic::catch_unwind(work) {
                context.shared.inbox.control(Control::Failed(panicked("oarlock-reader", &*panic)));
            }

            drop(context); // before the end of the thread is announced
            drop(finished);
        })
    }

    fn serve(&self, queue: &Receiver<Fetch>) {
        let mut checked = Instant::now();
        loop {
            match queue.recv_timeout(SNAPSHOT_CHECK_INTERVAL) {
                Ok(fetch) => self.read(fetch),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }

            if checked.elapsed() >= SNAPSHOT_CHECK_INTERVAL {
                snapshots::replace_lost(&self.shared);
                checked = Instant::now();
            }
        }
    }

    fn read(&self, fetch: Fetch) {
        if !self.stop.load(Ordering::Relaxed) {
            let entries = self.shared.retry_without_descriptors(|| fetch.read(&*self.log));
            self.shared.inbox.control(Control::Fetched { fetch, entries });
        }
    }
}
