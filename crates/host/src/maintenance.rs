//! The calls that drain a host and balance leadership.

use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::Pending;

use crate::{Error, Host, Machines};

impl<M: Machines> Host<M> {
    /// [Moves](Self::move_member) every member off the host `from`, at most 32 at a time, including the members of
    /// groups that are split off meanwhile.
    ///
    /// Call it on `from` itself. The call then resolves when no member and no data is left there. If `from` is lost, or
    /// has members that it could not start, call it on each other host in turn, for the groups that the two share.
    ///
    /// `targets` returns the hosts to which a group's member may go, such as `|_| vec![4, 5]`. Among the targets that
    /// answer and have no member of the group, the member goes to the one that has received the fewest members in this
    /// call. The function runs on a thread of the host, and may be called for a group more than once.
    ///
    /// Retry the call to resume after an error or a crash. The new call first waits for the moves that are under way,
    /// whatever their targets. If an earlier call on this host is still draining the same host, that call ends as if it
    /// had timed out.
    ///
    /// # Errors
    /// [`Error::NotDrained`] names each group that has stayed, and why. It is returned after `timeout`, or as soon as
    /// waiting cannot help any of the remaining groups. [`Error::Stopped`]. Moves that have begun continue after either
    /// error.
    #[doc(alias = "decommission")]
    pub fn drain(
        &self,
        from: u32,
        targets: impl Fn(u64) -> Vec<u32> + Send + Sync + 'static,
        timeout: Duration,
    ) -> Pending<(), Error> {
        self.inner().drain(from, Arc::new(targets), timeout)
    }

    /// Distributes the leadership of the groups that have a voter on this host evenly, whichever hosts lead them now.
    /// Call it after a rolling restart, on one host or on all, even concurrently. A quiesced group is woken only if its
    /// leader moves.
    ///
    /// Among the groups that have the same set of hosts, each host then leads as many as any other, or one more. Hosts
    /// that do not answer get no leaders. If a group's voters have different
    /// [priorities](oarlock_raftnode::membership::Profile), only the voters with the highest priority are considered.
    /// Do not call it while a host [hands over](Self::hand_over).
    ///
    /// # Errors
    /// [`Error::NotBalanced`] after `timeout`, or when no group is left to try; [`Error::Stopped`].
    #[doc(alias = "rebalance")]
    pub fn balance_leaders(&self, timeout: Duration) -> Pending<(), Error> {
        self.inner().balance_leaders(timeout)
    }
}
