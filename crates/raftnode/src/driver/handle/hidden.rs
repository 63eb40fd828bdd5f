//! Hooks for tests and for hosts, which rustdoc does not show.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::Message;

use super::NodeHandle;
use crate::driver::inbox::input::Data;
use crate::driver::requests::waiters::WaiterTable;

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

    /// Followers that answer this leader's heartbeats but accept no entries, and for how long. Empty on other nodes.
    #[doc(hidden)]
    pub fn followers_stuck(&self) -> BTreeMap<u64, Duration> {
        let shared = self.shared();
        shared.read(|published| {
            published.stuck.iter().map(|(id, since)| (*id, shared.now() - *since)).collect()
        })
    }

    /// Proposals of this node that wait for their result.
    #[doc(hidden)]
    pub fn proposals_pending(&self) -> usize {
        self.node.waiters.len()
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
