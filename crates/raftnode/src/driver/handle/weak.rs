//! A handle that does not keep its node running.

use std::sync::{Arc, Weak};

use super::{NodeHandle, Running};

/// A [`NodeHandle`] for callbacks that the node itself owns.
pub(crate) struct WeakHandle<R>(Weak<Running<R>>);

impl<R> NodeHandle<R> {
    pub(crate) fn downgrade(&self) -> WeakHandle<R> {
        WeakHandle(Arc::downgrade(&self.node))
    }
}

impl<R> WeakHandle<R> {
    pub(crate) fn upgrade(&self) -> Option<NodeHandle<R>> {
        self.0.upgrade().map(|node| NodeHandle { node })
    }
}
