//! [`ManualHost`]: a host without threads.

use std::fmt;
use std::sync::Arc;

use oarlock_raftnode::transport::Handler;

use crate::engine::{Round, run_job};
use crate::groups::Groups;
use crate::{Host, Machines};

/// A host whose work the caller schedules, for deterministic simulations: see
/// [`HostBuilder::start_manual`](crate::HostBuilder::start_manual).
///
/// Each method does one bounded piece of the work of one of a host's threads, and returns whether there was work. The
/// methods may be called in any order. Do not call blocking methods of a [`NodeHandle`](crate::NodeHandle) on the same
/// thread.
#[must_use = "the host shuts down when it is dropped"]
pub struct ManualHost<M: Machines> {
    host: Host<M>,
    groups: Arc<Groups<M>>,
    round: Round,
}

impl<M: Machines> fmt::Debug for ManualHost<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ManualHost").field("host", &self.host).finish_non_exhaustive()
    }
}

impl<M: Machines> ManualHost<M> {
    pub(crate) fn new(groups: Arc<Groups<M>>) -> Self {
        Self { host: Host::new(Arc::clone(&groups), None), groups, round: Round::default() }
    }

    /// The host's usual interface. Its shutdown does not wait for the nodes.
    pub const fn host(&self) -> &Host<M> {
        &self.host
    }

    /// The handler to which the transport delivers.
    #[must_use]
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::clone(&self.groups.engine.router) as _
    }

    /// The log, so that you can run its garbage collection (sweeps) and its maintenance.
    #[must_use]
    pub fn log(&self) -> &oarlock_grouplog::GroupLog {
        &self.groups.engine.log
    }

    /// Whether the directory has no member yet, and the transport has still to admit, refuse or report as unreachable
    /// one of the listed hosts. With threads, [`Host::create`] waits until the probing is over. On a manual host,
    /// `create` considers only the answers that have arrived so far. So if your simulation wipes directories, call
    /// `create` only once this returns `false`.
    #[must_use]
    pub fn is_probing(&self) -> bool {
        self.groups.engine.guard.handshakes.lock().is_probing()
    }

    /// Does the work that is due at the present time. Call it about ten times in a heartbeat interval.
    pub fn tick(&self) {
        self.groups.tick();
    }

    /// Runs one iteration of the ready loop for some nodes, and sends their messages.
    pub fn pass(&self) -> bool {
        self.groups.engine.pass()
    }

    /// Appends the waiting batches of some groups to the log.
    pub fn write(&mut self) -> bool {
        self.groups.engine.write(&mut self.round)
    }

    /// Syncs what was written, and tells the nodes.
    pub fn sync(&mut self) -> bool {
        self.groups.engine.sync(&mut self.round)
    }

    /// Lets the first waiting state machine for whose group `may_run` returns `true` do one bounded piece of work.
    pub fn apply(&self, may_run: impl Fn(u64) -> bool) -> bool {
        self.groups.engine.apply(may_run)
    }

    /// Runs a background job that is short, such as a read of old entries.
    pub fn job(&self) -> bool {
        run_job(&self.groups.engine.jobs.short)
    }

    /// Runs a job that may take long: a snapshot, a fingerprint, the start of an added member, or a removal.
    pub fn long_job(&self) -> bool {
        run_job(&self.groups.engine.jobs.long)
    }
}
