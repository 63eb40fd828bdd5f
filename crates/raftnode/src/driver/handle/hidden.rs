//! Hooks for tests, which rustdoc does not show.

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
}
