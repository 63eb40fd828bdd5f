//! The calls that drain a host, and even out the leaders.

use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::Pending;

use crate::{Error, Host, Machines};

impl<M: Machines> Host<M> {
    /// [Moves](Self::move_member) every member off the host `from`, at most 32 at a time, also those of groups that
    /// are split off meanwhile.
    ///
    /// Call it on `from` itself: it resolves when no member and no data is left there. If `from` is lost, or has
    /// members that it could not start, call it on each other host in turn, for the groups that the two share.
    ///
    /// `targets` gives the hosts to which a group's member may go, such as `|_| vec![4, 5]`. Of those that answer and
    /// have no member of the group, it goes to the one that has got the fewest in this call. The function runs on a
    /// thread of the host, and may be asked about a group more than once.
    ///
    /// Repeat the call to resume after an error or a crash. It first waits for the moves that are under way, whatever
    /// their targets. An earlier call for the same host on this one ends then, as if its time were over.
    ///
    /// # Errors
    /// [`Error::NotDrained`] names each group that has stayed, and why: after `timeout`, or as soon as only such groups
    /// are left that waiting cannot help. [`Error::Stopped`]. Moves that have begun go on after both.
    #[doc(alias = "decommission")]
    pub fn drain(
        &self,
        from: u32,
        targets: impl Fn(u64) -> Vec<u32> + Send + Sync + 'static,
        timeout: Duration,
    ) -> Pending<(), Error> {
        self.inner().drain(from, Arc::new(targets), timeout)
    }

    /// Evens out the leaders of the groups that have a voter here, whichever hosts lead them. Call it after a rolling
    /// restart, on one host or on all, also at once. Only the groups whose leader moves are woken.
    ///
    /// Of the groups with the same hosts, each host then leads as many as any other, or one more. Hosts that do not
    /// answer get none. If a group's voters have different [priorities](oarlock_raftnode::membership::Profile), only
    /// those with the highest are considered. Do not call it while a host [hands over](Self::hand_over).
    ///
    /// # Errors
    /// [`Error::NotBalanced`] after `timeout`, or when no group is left to try; [`Error::Stopped`].
    #[doc(alias = "rebalance")]
    pub fn balance_leaders(&self, timeout: Duration) -> Pending<(), Error> {
        self.inner().balance_leaders(timeout)
    }
}
