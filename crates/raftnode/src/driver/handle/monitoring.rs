//! What a node reports about itself.

use oarlock_core::{Comparison, Stats, Status, Vitals, WaitError};

use super::NodeHandle;
use crate::driver::inbox::input::Data;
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

    /// [`status`](Self::status) as a future. Fails if the node has ended.
    pub fn request_status(&self) -> Pending<Status, WaitError> {
        let (resolver, pending) = pending();
        self.ask_node(Data::Status(resolver), pending.by(self.deadline()))
    }
}
