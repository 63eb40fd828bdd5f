//! Delivers the results of proposals that were made together.

use std::fmt;
use std::sync::Arc;

use oarlock_core::{Applied, ProposeError};

use crate::waiter::Abandoned;

/// Where the results of [`NodeHandle::propose_many`](crate::NodeHandle::propose_many) go.
pub trait Results<R>: Send + Sync {
    /// Takes results that are known at the same time, each with the number of its proposal.
    ///
    /// Called on the threads of the node and its transport, which wait meanwhile: store the results, and wake the
    /// thread that handles them. Called during `propose_many` for proposals that are refused at once. With
    /// [`Config::shared_passes`](crate::Config::shared_passes), any thread that runs the node's event loop may call it.
    fn take(&self, results: Vec<(u64, Result<Applied<R>, ProposeError>)>);
}

/// One of many proposals, by its number. Dropped without a result, it reports that the outcome is unknown.
pub(crate) struct Numbered<R> {
    pub(crate) number: u64,
    pub(crate) results: Option<Arc<dyn Results<R>>>,
}

impl<R> fmt::Debug for Numbered<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Numbered").field(&self.number).finish()
    }
}

impl<R> Drop for Numbered<R> {
    fn drop(&mut self) {
        if let Some(results) = self.results.take() {
            results.take(vec![(self.number, Err(ProposeError::abandoned()))]);
        }
    }
}

pub(crate) type NumberedResult<R> = (Numbered<R>, Result<Applied<R>, ProposeError>);

/// Delivers results. Those for the same [`Results`] in a row are delivered together.
pub(crate) fn deliver<R>(results: impl IntoIterator<Item = NumberedResult<R>>) {
    let results = results.into_iter();
    let mut batch = Vec::with_capacity(results.size_hint().0);
    let mut receiver: Option<Arc<dyn Results<R>>> = None;
    for (mut numbered, result) in results {
        let Some(next) = numbered.results.take() else { continue };
        if let Some(last) = receiver.filter(|last| !Arc::ptr_eq(last, &next)) {
            last.take(std::mem::take(&mut batch));
        }
        receiver = Some(next);
        batch.push((numbered.number, result));
    }

    if let Some(receiver) = receiver {
        receiver.take(batch);
    }
}
