//! [`Call`]: a result for which a thread can wait, and which any executor can await.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use oarlock_raftnode::error::Abandoned;
use oarlock_raftnode::{Pending, hosted};

use crate::{Error, Unknown};

/// A call in progress. Block on it with [`wait`](Self::wait), or `.await` it on any executor.
///
/// The call runs whether or not it is waited for, so many can be in progress at once. Dropping a `Call` discards the
/// result, but does not cancel the operation. Only a call that does nothing but wait, such as
/// [`wait_for`](crate::Node::wait_for), ends when it is dropped.
#[must_use = "the call continues, but its result is lost"]
pub struct Call<T>(Pending<T, Error>);

/// The sending side of a [`Call`].
pub(crate) type Resolver<T> = hosted::Resolver<T, Error>;

impl Abandoned for Error {
    /// Only a panic drops a resolver without a result.
    fn abandoned() -> Self {
        Self::Panicked
    }

    fn overdue() -> Self {
        Self::OutcomeUnknown(Unknown::Deadline)
    }
}

impl<T> Call<T> {
    pub(crate) fn new() -> (Resolver<T>, Self) {
        let (resolver, pending) = hosted::pending();
        (resolver, Self(pending))
    }

    pub(crate) fn failed(error: Error) -> Self {
        let (resolver, call) = Self::new();
        resolver.resolve(Err(error));
        call
    }

    /// Runs a rare call that blocks on a thread of its own.
    pub(crate) fn spawn(work: impl FnOnce() -> Result<T, Error> + Send + 'static) -> Self
    where
        T: Send + 'static,
    {
        Self(hosted::spawn(work, Error::Thread))
    }

    /// Blocks until there is a result.
    ///
    /// # Errors
    /// The errors are listed at the method that returned this call.
    pub fn wait(self) -> Result<T, Error> {
        self.0.wait()
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}
