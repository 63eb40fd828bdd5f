//! A node that answers members which start: it admits joiners, and tells survivors where its log ends.

use std::error::Error;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use oarlock_admission::network::BoxFuture;
use oarlock_admission::setup::{AdmittingNode, JoinHandler};
use oarlock_admission::tcp::{TcpNetwork, block_on};
use oarlock_core::driver::after;
use oarlock_core::{StartError, StateMachine, Status};
use oarlock_membership::{ChangeRequest, Cluster};
use oarlock_transport::{Handler, Transport};

use crate::driver::WeakHandle;
use crate::{NodeBuilder, NodeHandle};

impl NodeBuilder {
    /// As [`start`](Self::start), with the answers of `joins`. For `NodeSetup` and the server.
    #[doc(hidden)]
    pub fn start_admitting<S: StateMachine, T: Transport>(
        self,
        joins: JoinHandler,
        network: TcpNetwork,
        machine: S,
        connect: impl FnOnce(Arc<dyn Handler>) -> Result<Arc<T>, Box<dyn Error + Send + Sync>>,
    ) -> Result<NodeHandle<S::Output>, StartError> {
        let admitting = Arc::new(WeakNode(OnceLock::new()));
        let answering = Arc::clone(&admitting);
        let node = self
            .ends_at_lost_entries(joins.rules.repairs)
            .answer_first(move |kind, payload| {
                block_on(joins.answer(&*answering, &network, kind, payload))
            })
            .start(machine, connect)?;
        admitting.0.get_or_init(|| node.downgrade());
        Ok(node)
    }
}

/// The node, once it has started. It owns its handler, so the handler must not keep it running.
struct WeakNode<R>(OnceLock<WeakHandle<R>>);

impl<R> WeakNode<R> {
    /// No handle is kept during a wait, so that the owner's last one stops the node when it is dropped.
    fn node(&self) -> Result<NodeHandle<R>, String> {
        self.0.get().and_then(WeakHandle::upgrade).ok_or_else(|| "it does not run".into())
    }
}

/// The waits block, since each query has a thread of the transport.
impl<R: Send + 'static> AdmittingNode for WeakNode<R> {
    fn status(&self) -> Result<Status, String> {
        Ok(self.node()?.status())
    }

    fn connected(&self) -> Result<Vec<u64>, String> {
        let links = self.status()?.links;
        Ok(links.iter().filter(|link| link.connected_ms.is_some()).map(|link| link.id).collect())
    }

    fn cluster(&self) -> Result<Arc<Cluster>, String> {
        Ok(self.node()?.cluster())
    }

    fn max_learners(&self) -> Result<Option<u64>, String> {
        Ok(self.node()?.config().max_learners)
    }

    fn read_index(&self, timeout: Duration) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let read = self.node()?.read_index_by(after(timeout));
            read.wait().map(drop).map_err(|error| error.to_string())
        })
    }

    fn change(
        &self,
        request: ChangeRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Arc<Cluster>, String>> {
        Box::pin(async move {
            let change = self.node()?.request_change(request);
            let result =
                change.wait_timeout(timeout).map_err(|_| "a change of members is pending")?;
            result.map_err(|error| error.to_string())
        })
    }
}
