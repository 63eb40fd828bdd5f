//! [`Call`]: a result for which a thread can wait, and which any executor can await.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::thread;

use parking_lot::{Condvar, Mutex};

use crate::Error;

/// A call in progress. Block on it with [`wait`](Self::wait), or `.await` it on any executor.
///
/// The call runs whether or not it is waited for, so many can be in progress at once. Dropping a `Call` discards the
/// result, but does not cancel the operation. Only a call that does nothing but wait, such as
/// [`wait_for`](crate::Node::wait_for), ends when it is dropped.
#[must_use = "the call continues, but its result is lost"]
pub struct Call<T>(Arc<Slot<T>>);

struct Slot<T> {
    state: Mutex<State<T>>,
    filled: Condvar,
}

struct State<T> {
    result: Option<Result<T, Error>>,
    waker: Option<Waker>,
}

/// The sending side of a [`Call`]. Only a panic drops it without a result.
pub(crate) struct Resolver<T>(Option<Arc<Slot<T>>>);

impl<T> Call<T> {
    pub(crate) fn new() -> (Resolver<T>, Self) {
        let state = Mutex::new(State { result: None, waker: None });
        let slot = Arc::new(Slot { state, filled: Condvar::new() });
        (Resolver(Some(Arc::clone(&slot))), Self(slot))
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
        let (resolver, call) = Self::new();
        let thread = thread::Builder::new().name("oarlock-call".into());
        match thread.spawn(move || resolver.resolve(work())) {
            Ok(_) => call,
            Err(error) => Self::failed(Error::Thread(error)),
        }
    }

    /// Blocks until there is a result.
    ///
    /// # Errors
    /// The errors are listed at the method that returned this call.
    pub fn wait(self) -> Result<T, Error> {
        let mut state = self.0.state.lock();
        loop {
            match state.result.take() {
                Some(result) => return result,
                None => self.0.filled.wait(&mut state),
            }
        }
    }
}

impl<T> Future for Call<T> {
    type Output = Result<T, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut state = self.0.state.lock();
        if let Some(result) = state.result.take() {
            return Poll::Ready(result);
        }
        state.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").finish_non_exhaustive()
    }
}

impl<T> Resolver<T> {
    pub(crate) fn resolve(mut self, result: Result<T, Error>) {
        self.fill(|| result);
    }

    /// Whether the caller still has the call.
    pub(crate) fn is_awaited(&self) -> bool {
        self.0.as_ref().is_some_and(|slot| Arc::strong_count(slot) > 1)
    }

    fn fill(&mut self, result: impl FnOnce() -> Result<T, Error>) {
        let Some(slot) = self.0.take() else { return };
        let mut state = slot.state.lock();
        state.result = Some(result());
        let waker = state.waker.take();
        drop(state);
        slot.filled.notify_one();
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

impl<T> Drop for Resolver<T> {
    fn drop(&mut self) {
        self.fill(|| Err(Error::Panicked));
    }
}
