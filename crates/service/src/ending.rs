//! [`Ending`]: the wait for a member's end.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use oarlock_raftnode::error::WaitError;
use oarlock_raftnode::{NodeEnd, Pending};

use crate::Error;

/// The end of a member, from [`Node::stop`](crate::Node::stop) or [`Node::until_end`](crate::Node::until_end). Block on
/// it with [`wait`](Self::wait), or `.await` it on any executor.
#[derive(Debug)]
#[must_use = "the result says why the member has ended"]
pub struct Ending {
    pub(crate) end: Pending<NodeEnd, WaitError>,
    /// Whether this process has asked the member to stop or to leave.
    pub(crate) is_wanted: Arc<AtomicBool>,
}

impl Ending {
    /// Blocks until the member has ended, and its directory is closed.
    ///
    /// # Errors
    /// The reason for a failure, such as a full disk or an entry that this program cannot read. A removal from the
    /// cluster also counts as a failure, unless this process has called `stop` or `leave`.
    pub fn wait(self) -> Result<(), Error> {
        result(self.end.wait(), &self.is_wanted)
    }
}

impl Future for Ending {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.end).poll(context).map(|end| result(end, &self.is_wanted))
    }
}

fn result(end: Result<NodeEnd, WaitError>, is_wanted: &AtomicBool) -> Result<(), Error> {
    match end.map_err(Error::Wait)? {
        NodeEnd::Stopped => Ok(()),
        NodeEnd::Removed if is_wanted.load(Ordering::Relaxed) => Ok(()),
        other => Err(Error::ended(other)),
    }
}
