//! [`NodeHandle`]: the interface of a running node.

use std::fmt;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

use oarlock_core::util::hex::Hex;
use parking_lot::Mutex;

use super::requests::waiters::Waiters;
use super::state::NodeState;

// rustdoc shows the methods in the order of these modules.
mod essentials;

mod operations;
pub use operations::OperationError;

mod requests;

mod many;
mod members;

mod leader;
mod waits;

mod maintenance;

mod levels;
mod monitoring;

#[cfg(feature = "metrics")]
mod metrics;
#[cfg(feature = "metrics")]
pub use metrics::{Metrics, page::Page as MetricsPage};

mod stop;

mod hidden;

#[cfg(feature = "wal")]
mod weak;
#[cfg(feature = "wal")]
pub(crate) use weak::WeakHandle;

/// The approximate memory of a proposal beside its data, in bytes, until it is answered.
pub(super) const PROPOSAL_BYTES: usize = 256;

/// A running node. Clones refer to the same node; dropping the last one stops it, and blocks as
/// [`shutdown`](Self::shutdown) does. If the state machine or the observer keeps a clone, only `shutdown` stops the
/// node.
///
/// Requests return a [`Pending`](crate::Pending) at once: call `.wait()` on a thread, or `.await` it on any executor.
/// Each request resolves at the latest when its deadline has passed. Only [`shutdown`](Self::shutdown),
/// [`shutdown_gracefully`](Self::shutdown_gracefully), [`wait_machine_level`](Self::wait_machine_level) and, for up to
/// a second, [`status`](Self::status) block the calling thread. Async callers use
/// [`request_shutdown`](Self::request_shutdown) and [`request_status`](Self::request_status) instead.
///
/// ```
/// # use oarlock_raftnode::NodeHandle;
/// fn increment(node: &NodeHandle<u64>) -> Result<u64, Box<dyn std::error::Error>> {
///     let applied = match node.propose(vec![1]).wait() {
///         // It had no effect, so a retry is safe.
///         Err(error) if error.is_definite() => node.propose(vec![1]).wait()?,
///         result => result?,
///     };
///     Ok(applied.output)
/// }
/// async fn read<T>(node: &NodeHandle<u64>, look: impl Fn() -> T) -> Result<T, Box<dyn std::error::Error>> {
///     node.read_index().await?; // from now on this member's state shows everything acknowledged before
///     Ok(look())
/// }
/// ```
pub struct NodeHandle<R> {
    node: Arc<Running<R>>,
}

impl<R> Clone for NodeHandle<R> {
    fn clone(&self) -> Self {
        Self { node: Arc::clone(&self.node) }
    }
}

impl<R> fmt::Debug for NodeHandle<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeHandle").field("id", &Hex(self.node.shared.id)).finish_non_exhaustive()
    }
}

pub(crate) struct Running<R> {
    pub(crate) shared: Arc<NodeState>,
    pub(crate) waiters: Arc<Waiters<R>>,
    pub(crate) threads: Mutex<Vec<JoinHandle<()>>>,
}

impl<R: Send + 'static> NodeHandle<R> {
    pub(crate) fn new(running: Running<R>) -> Self {
        Self { node: Arc::new(running) }
    }

    /// Adds a thread that ends with the node, to be joined by `shutdown`.
    pub(crate) fn adopt(&self, thread: JoinHandle<()>) {
        self.node.threads.lock().push(thread);
    }

    pub(super) fn shared(&self) -> &Arc<NodeState> {
        &self.node.shared
    }

    pub(super) fn waiters(&self) -> &Waiters<R> {
        &self.node.waiters
    }

    pub(super) fn deadline(&self) -> Instant {
        self.shared().after(self.shared().config.effective_request_timeout())
    }
}
