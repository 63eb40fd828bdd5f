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

/// The thread of a log, and how many owners want it: the log itself, and each `Maintainer`.
#[derive(Debug, Default)]
pub(crate) struct SharedThread {
    thread: Option<Thread>,
    owners: usize,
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
    /// Adds an owner of the thread. Calls `spawn` unless the log has a thread, or is being closed.
    pub(crate) fn share_thread(
        self: &Arc<Self>,
        spawn: impl FnOnce() -> Result<Thread, Error>,
    ) -> Result<(), Error> {
        self.check_process()?;
        let mut shared = self.thread.lock();
        if shared.thread.is_none() && !self.pool.is_closing() {
            if let Some(sender) = &shared.thread.insert(spawn()?).sender {
                let _ = sender.send(Arc::clone(self)); // the thread waits for it
            }
            self.release_limit.store(RELEASE_LIMIT, Ordering::Relaxed);
        }
        shared.owners += 1;
        Ok(())
    }

    /// Removes an owner of the thread, and ends the thread with the last one.
    pub(crate) fn unshare_thread(&self) {
        if self.check_process().is_err() {
            return;
        }

        let mut shared = self.thread.lock();
        shared.owners -= 1;
        if shared.owners == 0 {
            self.end_thread(&mut shared);
        }
    }

    /// Returns when the thread has ended. The caller keeps the lock meanwhile, so that no second thread starts.
    pub(super) fn end_thread(&self, shared: &mut SharedThread) {
        let Some(mut thread) = shared.thread.take() else { return };
        self.release_limit.store(u64::MAX, Ordering::Relaxed);
        thread.sender = None;
        self.wakeup.notify();
        drop(thread);
    }
}
