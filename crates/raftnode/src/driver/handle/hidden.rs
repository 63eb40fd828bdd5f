//! Hooks for tests, and deprecated methods. They are released, so they stay although rustdoc does not show them.

use std::time::Duration;

use oarlock_core::NodeEnd;
use raft::eraftpb::Message;

use super::NodeHandle;
use crate::driver::inbox::input::Data;

impl<R: Send + 'static> NodeHandle<R> {
    /// Lets `ticks` heartbeat intervals pass at once. With [lease reads](crate::Config::lease_reads), this does nothing
    /// while the leader's lease may be in force, because an early election would break the lease.
    #[doc(hidden)]
    pub fn advance_ticks(&self, ticks: u32) {
        let _ = self.shared().inbox.data(Data::AdvanceTicks(ticks)); // best effort: the node is busy, or has ended
    }

    /// Drops everything sent and received until [`resume`](Self::resume), as an unplugged cable would. For tests.
    #[doc(hidden)]
    pub fn pause(&self) {
        if let Some(transport) = self.shared().transport.get() {
            transport.pause();
        }
    }

    /// Ends [`pause`](Self::pause).
    #[doc(hidden)]
    pub fn resume(&self) {
        if let Some(transport) = self.shared().transport.get() {
            transport.resume();
        }
    }

    /// Passes the node a message from `from` that did not arrive through the transport. The message is validated like
    /// any other, and dropped if too many are waiting.
    #[doc(hidden)]
    pub fn step(&self, from: u64, message: Message) {
        let queued = self.shared().inbox.data(Data::Message { from, message });
        if queued.is_err() {
            self.shared().counters.messages_shed.add(1);
        }
    }

    /// Waits until this node knows a leader, and returns its id. `None` after `timeout`, or when the node has ended.
    #[must_use]
    #[doc(hidden)]
    #[deprecated(note = "use `until_leader(timeout).wait()`")]
    pub fn wait_leader(&self, timeout: Duration) -> Option<u64> {
        self.shared()
            .wait(timeout, |published| {
                let leader = published.vitals.leader;
                (leader != 0 || published.end.is_some()).then_some(leader)
            })
            .filter(|leader| *leader != 0)
    }

    /// Waits until this node has applied `index`. Returns whether it has.
    #[must_use]
    #[doc(hidden)]
    #[deprecated(note = "use `until_applied(index, timeout).wait()`")]
    pub fn wait_applied(&self, index: u64, timeout: Duration) -> bool {
        self.shared()
            .wait(timeout, |published| {
                let applied = published.vitals.applied >= index;
                (applied || published.end.is_some()).then_some(applied)
            })
            .unwrap_or(false)
    }

    /// Waits until the node has ended, by itself or by [`shutdown`](Self::shutdown), and its log is closed.
    #[must_use]
    #[doc(hidden)]
    #[deprecated(note = "use `until_end().wait()`")]
    pub fn wait_end(&self) -> NodeEnd {
        self.shared()
            .wait(Duration::MAX, |published| published.end.clone())
            .unwrap_or(NodeEnd::Stopped)
    }
}
