//! The thread that reads old entries from the log, for followers or a state machine far behind.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use oarlock_core::Fetch;
use oarlock_logstore::{LogError, LogReader};

use crate::driver::inbox::input::Control;
use crate::driver::panicked;
use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;

/// Reads old entries, one read at a time, so that the node thread does not wait for the disk (O12). The first read
/// starts the thread. A hosted node runs each read as a job.
pub(crate) struct Reader {
    log: Arc<dyn LogReader>,
    shared: Arc<NodeState>,
    stop: Arc<AtomicBool>,
    thread: Option<(Sender<Fetch>, Receiver<()>)>,
}

impl Reader {
    /// Once `stop` is set, no further read is started.
    pub(crate) fn new(
        log: Arc<dyn LogReader>,
        shared: Arc<NodeState>,
        stop: Arc<AtomicBool>,
    ) -> Self {
        Self { log, shared, stop, thread: None }
    }

    /// Submits a read, whose result is reported through the inbox. The core limits how many are in flight.
    pub(crate) fn submit(&mut self, fetch: Fetch) -> Result<(), LogError> {
        self.shared.counters.log_reads.add(1);
        if self.shared.is_hosted() {
            return self.spawn([fetch], None).map_err(start_error);
        }

        if self.thread.is_none() {
            let (fetches, queue) = channel();
            let (finished, done) = channel();
            self.spawn(queue, Some(finished)).map_err(start_error)?;
            self.thread = Some((fetches, done));
        }
        if let Some((fetches, _)) = &self.thread {
            let _ = fetches.send(fetch); // if the thread has ended, it has reported why
        }
        Ok(())
    }

    /// Makes these reads in one job, which drops `finished` at its end.
    fn spawn(
        &self,
        fetches: impl IntoIterator<Item = Fetch> + Send + 'static,
        finished: Option<Sender<()>>,
    ) -> std::io::Result<()> {
        let log = Arc::clone(&self.log);
        let shared = Arc::clone(&self.shared);
        let stop = Arc::clone(&self.stop);

        self.shared.spawn(JobKind::Read, move || {
            let serve = std::panic::AssertUnwindSafe(|| {
                for fetch in fetches {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let entries = shared.retry_without_descriptors(|| fetch.read(&*log));
                    shared.inbox.control(Control::Fetched { fetch, entries });
                }
            });
            if let Err(panic) = std::panic::catch_unwind(serve) {
                shared.inbox.control(Control::Failed(panicked("oarlock-reader", &*panic)));
            }

            drop(log); // before the end of the thread is announced
            drop(finished);
        })
    }

    /// Waits for the read in progress; returns whether it ended in time. A disk that hangs must not make stopping the
    /// node hang (O14).
    pub(crate) fn close(&mut self, timeout: Duration) -> bool {
        let Some((fetches, done)) = self.thread.take() else { return true };
        drop(fetches);
        done.recv_timeout(timeout) == Err(RecvTimeoutError::Disconnected)
    }
}

fn start_error(source: std::io::Error) -> LogError {
    LogError::Io { op: "start the reader thread", source }
}
