//! Stops a node, and reports its end.

use std::time::{Duration, Instant};

use oarlock_core::util::hex::Hex;
use oarlock_core::{NodeEnd, WaitError};

use super::{NodeHandle, Running};
use crate::driver::inbox::input::Control;
use crate::{Pending, log};

/// # Stopping
impl<R: Send + 'static> NodeHandle<R> {
    /// As [`shutdown`](Self::shutdown), but a leader first transfers leadership to its best
    /// [successor](crate::core::Core::successor), and waits for that for at most `transfer_timeout`. If that voter does
    /// not take over within an election timeout, the leader tries again. The leader stops as soon as the successor has
    /// deposed it, which can be just before the successor has won the election.
    pub fn shutdown_gracefully(&self, transfer_timeout: Duration) -> NodeEnd {
        self.node.shutdown(Some(self.shared().after(transfer_timeout)))
    }

    /// [`shutdown_gracefully`](Self::shutdown_gracefully) as a future. With a `transfer_timeout` of zero, a leader does
    /// not transfer leadership. After this has resolved, dropping the last handle only joins threads that are ending.
    pub fn request_shutdown(&self, transfer_timeout: Duration) -> Pending<NodeEnd, WaitError> {
        let transfer_until =
            (!transfer_timeout.is_zero()).then(|| self.shared().after(transfer_timeout));
        self.shared().inbox.control(Control::Stop { transfer_until });

        self.until_end().by(self.shared().after(self.node.time_to_stop(transfer_timeout)))
    }

    /// Resolves when the node has ended, by itself or by [`shutdown`](Self::shutdown), and its log is closed. It
    /// has no deadline.
    pub fn until_end(&self) -> Pending<NodeEnd, WaitError> {
        self.shared().pending_end()
    }

    /// How the node ended; `None` while it runs.
    #[must_use]
    pub fn end(&self) -> Option<NodeEnd> {
        self.shared().read(|published| published.end.clone())
    }
}

impl<R> Running<R> {
    pub(super) fn shutdown(&self, transfer_until: Option<Instant>) -> NodeEnd {
        self.shared.inbox.control(Control::Stop { transfer_until });

        let transfer_timeout = transfer_until
            .map_or(Duration::ZERO, |until| until.saturating_duration_since(self.shared.now()));
        let timeout = self.time_to_stop(transfer_timeout);
        let end = self.shared.wait(timeout, |published| published.end.clone());
        let Some(end) = end else {
            let me = self.shared.own_label(); // the caller's thread is in no scope
            log::warn!(
                id:% = Hex(self.shared.id);
                "the node did not stop within {timeout:?}, as member {me}; its threads are left behind"
            );
            return NodeEnd::Stopped;
        };

        self.join_threads();
        end
    }

    /// How long a stop may take. Before the transfer of its leadership, a service waits for its last hash (V14).
    fn time_to_stop(&self, transfer_timeout: Duration) -> Duration {
        let config = &self.shared.config;
        let awaits_hash = self.shared.service.is_some() && !transfer_timeout.is_zero();
        let hash_timeout = if awaits_hash { config.election_timeout() } else { Duration::ZERO };
        config.stop_timeout.saturating_add(hash_timeout).saturating_add(transfer_timeout)
    }

    /// Joins the threads of a node that has ended, which are about to end too. This one may be among them, if a
    /// callback stops the node, and a state machine that hangs is left behind.
    fn join_threads(&self) {
        let me = std::thread::current().id();
        let soon = Instant::now() + Duration::from_millis(200);
        for thread in std::mem::take(&mut *self.threads.lock()) {
            while thread.thread().id() != me && !thread.is_finished() && Instant::now() < soon {
                std::thread::sleep(Duration::from_millis(1));
            }
            if thread.is_finished() && thread.join().is_err() {
                log::error!(id:% = Hex(self.shared.id); "a thread of the node panicked while it stopped");
            }
        }
    }
}

impl<R> Drop for Running<R> {
    fn drop(&mut self) {
        if self.shared.process != std::process::id() {
            return; // a forked copy has no threads to stop
        }

        if self.shared.is_hosted() {
            // This may be the only thread that runs the node.
            self.shared.inbox.control(Control::Stop { transfer_until: None });
        } else {
            self.shutdown(None);
        }
    }
}
