//! The thread `oarlock-watch`, and the report of a stall (O12).

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;
use std::{io, thread};

use oarlock_core::Stalled;
use oarlock_core::util::hex::Hex;

use super::NodeState;
use crate::driver::inbox::input::Control;
use crate::driver::panicked;
use crate::log;

/// Ends the watching thread when it is dropped.
pub(crate) struct Watcher(Arc<NodeState>);

impl Drop for Watcher {
    fn drop(&mut self) {
        self.0.inline_write.stop_watching();
    }
}

impl NodeState {
    /// Starts a thread that watches the node thread's writes, unless time passes only by ticks.
    pub(crate) fn watch_inline_writes(self: &Arc<Self>) -> io::Result<Watcher> {
        let timeout = self.config.election_timeout();
        if !timeout.is_zero() {
            let shared = Arc::clone(self);
            let thread = thread::Builder::new().name("oarlock-watch".into());
            thread.spawn(move || shared.report_inline_stalls(timeout))?;
        }
        Ok(Watcher(Arc::clone(self)))
    }

    fn report_inline_stalls(&self, timeout: Duration) {
        while self.inline_write.wait_for_stall(timeout) {
            let told = catch_unwind(AssertUnwindSafe(|| self.report_stall(Stalled::Disk, timeout)));
            if let Err(panic) = told {
                let error = panicked("oarlock-watch", &*panic); // a panic of the observer
                self.inbox.control(Control::Failed(error));
            }
        }
    }

    /// Runs the restore with which a node starts, and watches it. Like later restores, it runs on a thread of the node:
    /// the caller's may belong to an async runtime, on which a state machine must not block.
    pub(crate) fn watch_first_restore<T: Send>(
        &self,
        restore: impl FnOnce() -> T + Send,
    ) -> io::Result<T> {
        if self.is_hosted() {
            return Ok(restore());
        }

        let timeout = self.config.election_timeout();
        thread::scope(|scope| {
            let (done, restored) = channel::<()>();
            let thread = thread::Builder::new().name("oarlock-restore".into());
            let restoring = thread.spawn_scoped(scope, move || {
                let _done = done;
                restore()
            })?;

            if !timeout.is_zero()
                && restored.recv_timeout(timeout) == Err(RecvTimeoutError::Timeout)
            {
                // A panic of the observer does not fail the start.
                let _ = catch_unwind(AssertUnwindSafe(|| self.report_long_restore(timeout)));
            }
            Ok(restoring.join().unwrap_or_else(|panic| resume_unwind(panic)))
        })
    }

    /// A large state takes long to restore, so this is no warning. It counts as a stall, since nothing is applied.
    pub(crate) fn report_long_restore(&self, timeout: Duration) {
        self.counters.apply_stalls.add(1);
        let id = Hex(self.id);
        let me = self.own_label();
        log::info!(id:%, timeout:?; "member {me} is still restoring a snapshot after {timeout:?}");
        self.observer.stalled(Stalled::Apply);
    }

    pub(crate) fn report_stall(&self, what: Stalled, timeout: Duration) {
        let (stalls, who) = if what == Stalled::Disk {
            (&self.counters.disk_stalls, "the disk")
        } else {
            (&self.counters.apply_stalls, "the state machine")
        };
        stalls.add(1);

        let id = Hex(self.id);
        let me = self.own_label();
        log::warn!(
            id:%, what:?, timeout:?;
            "{who} of member {me} has made no progress for {timeout:?}, an election timeout"
        );
        self.observer.stalled(what);
    }
}
