//! Parts that a node shares with its other threads only while it runs.
//!
//! The transport holds the handler, which holds the [`NodeState`](super::NodeState). So the state must give up the
//! transport, and the owner's callbacks that may hold it, or nothing would ever be freed (O60).

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{MappedRecursiveRwLockReadGuard, RecursiveRwLock, RecursiveRwLockReadGuard};

/// Empty before the node has started, and after it has ended.
pub(crate) struct Lent<T: ?Sized>(RecursiveRwLock<Option<Arc<T>>>);

impl<T: ?Sized> Lent<T> {
    pub(crate) const fn empty() -> Self {
        Self(RecursiveRwLock::new(None))
    }

    pub(crate) fn set(&self, part: Arc<T>) {
        *self.0.write() = Some(part);
    }

    /// The caller never drops the part, so it may be one of the transport's threads.
    pub(crate) fn get(&self) -> Option<MappedRecursiveRwLockReadGuard<'_, T>> {
        RecursiveRwLockReadGuard::try_map(self.0.read(), Option::as_deref).ok()
    }

    /// For the node's own threads, while they wait for peers. The caller may be the last to drop the part.
    pub(crate) fn share(&self) -> Option<Arc<T>> {
        self.0.read().clone()
    }

    /// Drops the part on this thread. Returns `false` if a call of it lasts for longer than `timeout`.
    pub(crate) fn release(&self, timeout: Duration) -> bool {
        let part = self.0.try_write_for(timeout).map(|mut part| part.take());
        part.map(drop).is_some() // without the lock, since it may wait for threads that ask for it
    }
}
