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
/// Each method is one turn of one of a host's threads, and returns whether there was work. Any order is correct.
/// Methods of a [`NodeHandle`](crate::NodeHandle) that block have no place on the same thread.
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

    /// The usual interface. Its shutdown does not wait for the nodes.
    #[must_use]
    pub const fn host(&self) -> &Host<M> {
        &self.host
    }

    /// The handler to which the transport delivers.
    #[must_use]
    pub fn handler(&self) -> Arc<dyn Handler> {
        Arc::clone(&self.groups.engine.router) as _
    }

    /// The log, for its sweeps and its maintenance.
    #[must_use]
    pub fn log(&self) -> &oarlock_grouplog::GroupLog {
        &self.groups.engine.log
    }

    /// Whether the directory has no member yet, and the transport has still to admit, refuse or report as unreachable
    /// one of the listed hosts. With threads, [`Host::create`] waits for that. Here it heeds only the answers so far,
    /// so call it afterwards if your simulation wipes directories.
    #[must_use]
    pub fn is_probing(&self) -> bool {
        self.groups.engine.guard.verdicts.lock().is_probing()
    }

    /// Follows the clock. Call it about ten times in a heartbeat interval.
    pub fn tick(&self) {
        self.groups.tick();
    }

    /// Runs some passes of nodes, and sends their messages.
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

    /// Gives a turn to the first waiting state machine whose group `may_run`.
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
