//! What a node reports about itself.

use std::collections::BTreeMap;
use std::time::Duration;

use oarlock_core::{Comparison, Stats, Status, Vitals, WaitError};

use super::NodeHandle;
use crate::driver::inbox::input::Data;
use crate::driver::requests::waiters::WaiterTable;
use crate::waiter::{Pending, pending};

/// # Monitoring
impl<R: Send + 'static> NodeHandle<R> {
    /// Term, role, leader, commit and applied index, as the node last published them. Never waits.
    #[doc(alias = "BasicStatus")]
    #[must_use]
    pub fn vitals(&self) -> Vitals {
        self.shared().vitals()
    }

    /// The last comparison of the members' states: see
    /// [`Config::comparison_interval`](crate::Config::comparison_interval).
    #[must_use]
    pub fn comparison(&self) -> Comparison {
        self.shared().read(|published| published.comparison.clone())
    }

    /// The node's counters since its start, for metrics. Never waits.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shared().counters.stats()
    }

    /// Followers that answer this leader's heartbeats but accept no entries, and for how long; see
    /// [`PeerStatus::stuck_ms`](crate::status::PeerStatus::stuck_ms). Empty on other nodes.
    #[must_use]
    pub fn followers_stuck(&self) -> BTreeMap<u64, Duration> {
        let shared = self.shared();
        shared.read(|published| {
            published.stuck.iter().map(|(id, since)| (*id, shared.now() - *since)).collect()
        })
    }

    /// Proposals of this node that wait for their result (etcd's `proposals_pending`).
    #[must_use]
    pub fn proposals_pending(&self) -> usize {
        self.node.waiters.len()
    }

    /// [`status`](Self::status) as a future. Fails if the node has ended.
    pub fn request_status(&self) -> Pending<Status, WaitError> {
        let (resolver, pending) = pending();
        self.ask_node(Data::Status(resolver), pending.by(self.deadline()))
    }
}
