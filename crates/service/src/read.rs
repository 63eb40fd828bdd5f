//! [`Read`]: a linearizable read in progress.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use oarlock_raftnode::{Pending, ReadError};

use crate::{Error, Node, Service};

/// A read in progress, from [`Node::read`]. Block on it with [`wait`](Self::wait), or `.await` it on any executor. The
/// closure runs on the thread that waits or polls, which blocks until a running `apply` has ended.
///
/// If the disk hangs in a cluster of one member, only `wait` returns at the timeout. To await the read in that
/// situation, use your executor's timeout.
#[must_use = "the closure runs only when the read is waited for or awaited"]
pub struct Read<S: Service, F> {
    pub(crate) node: Node<S>,
    pub(crate) confirmation: Pending<u64, ReadError>,
    /// `None` after the future has completed.
    pub(crate) look: Option<F>,
}

impl<S: Service, T, F: FnOnce(&S) -> T> Read<S, F> {
    /// Blocks until a majority has confirmed the read, and returns the closure's result.
    ///
    /// # Errors
    /// [`Error::Read`], or the reason for which the member has ended.
    pub fn wait(self) -> Result<T, Error> {
        finish(&self.node, self.confirmation.wait(), self.look)
    }
}

// The closure is never pinned.
impl<S: Service, F> Unpin for Read<S, F> {}

impl<S: Service, T, F: FnOnce(&S) -> T> Future for Read<S, F> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmed = ready!(Pin::new(&mut self.confirmation).poll(context));
        let look = self.look.take();
        Poll::Ready(finish(&self.node, confirmed, look))
    }
}

fn finish<S: Service, T>(
    node: &Node<S>,
    confirmed: Result<u64, ReadError>,
    look: Option<impl FnOnce(&S) -> T>,
) -> Result<T, Error> {
    confirmed.map_err(|error| node.or_end(Error::Read(error)))?;
    node.read_stale(look.expect("a confirmation resolves only once"))
}

impl<S: Service, F> fmt::Debug for Read<S, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Read").field("node", &self.node).finish_non_exhaustive()
    }
}
