//! A node that answers members which start: it admits joiners, and tells survivors where its log ends.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use oarlock_admission::setup::{JoinHandler, Sponsor};
use oarlock_core::driver::after;
use oarlock_core::{StartError, StateMachine, Status};
use oarlock_membership::{ChangeRequest, Cluster};
use oarlock_transport::{Handler, Transport};

use crate::driver::WeakHandle;
use crate::{NodeBuilder, NodeHandle};

impl NodeBuilder {
    /// As [`start`](Self::start), with the answers of `joins`. For `NodeSetup` and the server.
    #[doc(hidden)]
    pub fn start_sponsoring<S: StateMachine, T: Transport>(
        self,
        joins: JoinHandler,
        machine: S,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<NodeHandle<S::Output>, StartError> {
        let joins = Arc::new(joins);
        let answering = Arc::clone(&joins);
        let builder = self.answer_first(move |kind, payload| answering.answer(kind, payload));
        let node = builder.ends_at_lost_entries(joins.rules.repairs).start(machine, connect)?;
        joins.serve(Box::new(node.downgrade()));
        Ok(node)
    }
}

/// No handle is kept during a wait, so that the owner's last one stops the node when it is dropped.
fn node<R>(weak: &WeakHandle<R>) -> Result<NodeHandle<R>, String> {
    weak.upgrade().ok_or_else(|| "it does not run".into())
}

impl<R: Send + 'static> Sponsor for WeakHandle<R> {
    fn status(&self) -> Result<Status, String> {
        Ok(node(self)?.status())
    }

    fn cluster(&self) -> Result<Arc<Cluster>, String> {
        Ok(node(self)?.cluster())
    }

    fn max_learners(&self) -> Result<Option<u64>, String> {
        Ok(node(self)?.config().max_learners)
    }

    fn read_index(&self, timeout: Duration) -> Result<(), String> {
        let read = node(self)?.read_index_by(after(timeout));
        read.wait().map(drop).map_err(|error| error.to_string())
    }

    fn change(&self, request: ChangeRequest, timeout: Duration) -> Result<Arc<Cluster>, String> {
        let change = node(self)?.request_change(request);
        let result = change.wait_timeout(timeout).map_err(|_| "a change of members is pending")?;
        result.map_err(|error| error.to_string())
    }
}
