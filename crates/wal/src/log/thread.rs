//! Starts and ends the one thread that maintains a log (W21). It does not know what the work is.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, TryRecvError};
use std::thread::{self, JoinHandle};

use super::Inner;
use crate::Error;

/// The bytes of files that a release removes itself while the thread runs.
pub(crate) const RELEASE_LIMIT: u64 = 256 << 20;

/// A thread that waits for its log, so that a lack of threads is known before a log is created. A drop joins it.
#[derive(Debug)]
pub(crate) struct Thread {
    /// Passes the log to the thread. Closing the channel stops the thread.
    sender: Option<mpsc::Sender<Arc<Inner>>>,
    handle: Option<JoinHandle<()>>,
}

impl Thread {
    /// `run` gets the log, and a function that tells whether to go on.
    pub(crate) fn spawn(dir: &Path, run: fn(&Inner, &dyn Fn() -> bool)) -> Result<Self, Error> {
        let (sender, receiver) = mpsc::channel::<Arc<Inner>>();
        let work = move || {
            let Ok(log) = receiver.recv() else { return };
            run(&log, &|| matches!(receiver.try_recv(), Err(TryRecvError::Empty)));
        };

        let spawned = thread::Builder::new().name("oarlock-wal".into()).spawn(work);
        let handle = spawned.map_err(Error::io("start a thread for", dir))?;
        Ok(Self { sender: Some(sender), handle: Some(handle) })
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.sender = None;
        if let Some(handle) = self.handle.take() {
            let _ = handle.join(); // a panic of the `Vfs` has poisoned the log
        }
    }
}

impl Inner {
    /// Passes this new log to the thread that waits for it.
    pub(super) fn start_thread(self: &Arc<Self>, thread: Thread) {
        self.release_limit.store(RELEASE_LIMIT, Ordering::Relaxed);
        if let Some(sender) = &thread.sender {
            let _ = sender.send(Arc::clone(self)); // the thread waits for it
        }
        *self.thread.lock() = Some(thread);
    }

    /// Returns when the thread has ended, also if another caller ends it.
    pub(crate) fn end_thread(&self) {
        let mut running = self.thread.lock();
        let Some(mut thread) = running.take() else { return };
        self.release_limit.store(u64::MAX, Ordering::Relaxed);
        thread.sender = None;
        self.wakeup.notify();
        drop(thread);
    }
}
