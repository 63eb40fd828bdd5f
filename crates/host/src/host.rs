//! [`Host`]: the interface of a running host.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use oarlock_raftnode::error::ChangeMembersError;
use oarlock_raftnode::membership::Cluster;
use oarlock_raftnode::{NodeHandle, Pending};
use parking_lot::Mutex;

use crate::groups::{Bootstrap, Groups};
use crate::machines::Output;
use crate::threads::{Threads, run_within};
use crate::{Error, GroupStatus, HostStatus, Machines, RemovedMember, log};

/// How long a shutdown waits for the log to close. If the disk hangs, the log stays open after the shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A running host. Clones refer to the same host; dropping the last one [shuts it down](Self::shutdown). The handles
/// of its groups do not keep it running.
///
/// The methods that create, restart, rename, [`remove`](Self::remove) or discard a group, or add or remove a host, wait
/// for the disk. Do not call these methods, [`shutdown`](Self::shutdown) or [`wait_failure`](Self::wait_failure) on an
/// async executor, because they block.
#[must_use = "the host shuts down when its last clone is dropped"]
pub struct Host<M: Machines>(Arc<Running<M>>);

struct Running<M: Machines> {
    groups: Arc<Groups<M>>,
    /// `None` for a host without threads.
    threads: Option<Threads>,
    /// Locked during the shutdown.
    is_stopped: Mutex<bool>,
}

impl<M: Machines> Clone for Host<M> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<M: Machines> fmt::Debug for Host<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl<M: Machines> Host<M> {
    pub(crate) fn new(groups: Arc<Groups<M>>, threads: Option<Threads>) -> Self {
        Self(Arc::new(Running { groups, threads, is_stopped: Mutex::new(false) }))
    }

    pub(crate) fn inner(&self) -> &Arc<Groups<M>> {
        &self.0.groups
    }

    /// Returns a function that counts the stuck threads. The function does not keep the host running.
    pub(crate) fn stuck_threads(&self) -> impl Fn() -> usize + Send + Sync + use<M> {
        let count = self.0.threads.as_ref().map(Threads::stuck);
        move || count.as_ref().map_or(0, |count| count())
    }

    /// This host's id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.groups.engine.guard.host
    }

    /// The [`Machines`] with which the host was started.
    #[must_use]
    pub fn machines(&self) -> &M {
        &self.0.groups.machines
    }

    /// Bootstraps a group with one member on each of the `founders`, and returns this host's node. When the call
    /// returns, the member is durable, and restarts whenever the host does.
    ///
    /// Call it on every founder, with the same hosts in any order. The group serves once a majority of the founders has
    /// made the call. If the group exists here, this returns its node, unless it was [restored](Self::restore). So a
    /// program can make the same calls at every start. Calls on several threads share their syncs.
    ///
    /// A directory without members may replace one that was lost. So the first call on such a host waits until each
    /// listed host has answered or could not be reached, for up to seven seconds from when it was listed. At most every
    /// ten seconds, a call also asks each other founder which groups it runs, and waits up to a second for that.
    ///
    /// # Errors
    /// [`Error::ZeroId`], [`Error::NotAFounder`], [`Error::UnknownHost`] and [`Error::OtherFounders`] change nothing.
    /// The other errors are:
    ///
    /// - [`Error::Removed`]: this host's member was removed or has moved away, and a founder's member never returns.
    ///   The error also means that at least half of the founders have had a member of a deleted group with this id.
    /// - [`Error::Down`]: the group exists, but did not start.
    /// - [`Error::Wiped`], [`Error::RolledBack`]: another host knows this one by another directory.
    /// - [`Error::LostHost`]: a founder was declared lost, and no other founder says that it runs the group.
    /// - [`Error::Restoring`]: the hosts restart from copies, and have not been rescued yet.
    pub fn create(
        &self,
        group: u64,
        founders: impl IntoIterator<Item = u32>,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let founders = founders.into_iter().collect();
        let created = self.0.groups.create(group, &founders, Bootstrap::Called);
        created.map_err(|error| self.name_objection(error))
    }

    /// Like [`create`](Self::create), but needs only one call, on one of the `founders`. Any member invites the other
    /// founders, including those that are down now, and the group serves once a majority has started. Their
    /// [`Machines::open`] must know the group's initial state.
    ///
    /// # Errors
    /// As for [`create`](Self::create).
    pub fn create_everywhere(
        &self,
        group: u64,
        founders: impl IntoIterator<Item = u32>,
    ) -> Result<NodeHandle<Output<M>>, Error> {
        let founders = founders.into_iter().collect();
        let created = self.0.groups.create_everywhere(group, &founders, Bootstrap::Called);
        created.map_err(|error| self.name_objection(error))
    }

    /// Replaces `Stopped` by the objection that has stopped the host. So a call returns the same error whether the
    /// objection came before the call or during it.
    fn name_objection(&self, error: Error) -> Error {
        match (error, self.0.groups.engine.guard.failure().as_deref()) {
            (Error::Stopped, Some(&Error::Wiped { by })) => Error::Wiped { by },
            (Error::Stopped, Some(&Error::RolledBack { by })) => Error::RolledBack { by },
            (error, _) => error,
        }
    }

    /// An id for a new group or a [child](crate::Group::fork). The highest bit is set, and the other 63 bits are
    /// random. So no other host has to be asked, and a host on a restored directory does not generate the same id
    /// again. Among a million such ids, two are equal with a chance of one in 18 million, and such a collision [loses
    /// no data](Self::rename_child).
    #[must_use]
    pub fn new_group_id(&self) -> u64 {
        self.0.groups.new_group_id()
    }

    /// Resumes a member that has ended with [`Error::ChildExists`], and returns the id that its child gets instead.
    ///
    /// Call it on each host where the `parent` is paused; all hosts derive the same id. If the original id was taken on
    /// most of the parent's voters, the child has the returned id. If the original id was free on most of them, the
    /// child keeps it, and you have to [move](Self::move_member) the child's member away from this host. Only one of
    /// the two ids ever gets a leader, and the hosts remove their members of the other. A split that was proposed on
    /// this host ends with an unknown outcome.
    ///
    /// A member pauses only when it learns that the split is committed. If most voters pause first, the member has no
    /// leader until they are resumed, and pauses only then. So check the other hosts again after this call.
    ///
    /// # Errors
    /// [`Error::NotPaused`]; as for [`restart`](Self::restart). The call is safe to retry.
    pub fn rename_child(&self, parent: u64) -> Result<u64, Error> {
        self.0.groups.rename_child(parent)
    }

    /// This host's node of a group. It may have [ended](NodeHandle::end), for example by a panic of its state machine.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Removed`] while its data is being destroyed, [`Error::Down`], [`Error::Stopped`].
    pub fn group(&self, group: u64) -> Result<NodeHandle<Output<M>>, Error> {
        self.0.groups.node(group)
    }

    /// The ids of the groups with a member on this host, in ascending order, including the groups that are down.
    #[must_use]
    pub fn groups(&self) -> Vec<u64> {
        self.0.groups.ids()
    }

    /// Restarts a group whose node has ended or did not start, with a new state machine. This also works for a member
    /// that has failed after its [removal](Self::remove). That member then completes its splits, and leaves.
    ///
    /// # Errors
    /// [`Error::Running`]; as for [`group`](Self::group).
    pub fn restart(&self, group: u64) -> Result<NodeHandle<Output<M>>, Error> {
        self.0.groups.restart(group)
    }

    /// Removes this host's member of a group for good. The decision is durable when this returns, and the group is no
    /// longer found here. In the background, the node then stops, and its log, snapshots and [data](Machines::destroy)
    /// are destroyed. This work continues after a restart.
    ///
    /// The member first applies its committed entries, because one of them may be a split. It learns the commit index
    /// from a majority, or from a member that left earlier. That usually takes up to two seconds. Without either, the
    /// member waits, and [`removed_members`](Self::removed_members) lists it. Until the node stops, handles that you
    /// have kept still work, and **their proposals can be acknowledged**: drop them before this call.
    ///
    /// If the member fails meanwhile, it keeps its data until you [`restart`](Self::restart) it. **For a member that
    /// has failed or did not start, this call discards the data at once**, also if it is repeated, and a split that the
    /// member has not applied is then lost on this host. A member that is paused waits for
    /// [`rename_child`](Self::rename_child).
    ///
    /// The other members count this one as failed. To delete a group, use
    /// [`remove_everywhere`](Self::remove_everywhere). To shrink one, use [`NodeHandle::change_members`]: a member that
    /// its group removes is removed here too.
    ///
    /// # Errors
    /// [`Error::NotFound`], also once a removal is complete. After [`Error::Record`], the removal may or may not have
    /// been recorded.
    pub fn remove(&self, group: u64) -> Result<(), Error> {
        self.0.groups.remove(group)
    }

    /// The members that were [removed](Self::remove) or [deleted](Self::remove_everywhere) and still wait, in ascending
    /// order of their groups. Most wait only for a moment. The call wakes no member, and waits for none.
    #[must_use]
    pub fn removed_members(&self) -> Vec<RemovedMember> {
        self.0.groups.removed_members()
    }

    /// Ends the wait of a [removed member](Self::removed_members), and destroys its data. The decision is durable when
    /// this returns.
    ///
    /// **The member gives up the entries that it has not applied.** If one of them is a split whose child is on no
    /// other host, the child's acknowledged writes are lost. The member's vote is lost too, and another removed member
    /// may need it to complete a split. So call this only if what the member [waits for](crate::Awaited) cannot happen.
    ///
    /// # Errors
    /// [`Error::NotRemoved`]; as for [`remove`](Self::remove).
    pub fn discard_unapplied(&self, group: u64) -> Result<(), Error> {
        self.0.groups.discard_unapplied(group)
    }

    /// Deletes a group that has a member on this host. Each of the group's hosts [`remove`](Self::remove)s its member,
    /// but a failed member keeps its data until it is [restarted](Self::restart). Groups that were split off from the
    /// group are not deleted. Do not create another group with the same id.
    ///
    /// The call resolves when this host, and each host of a member that is [linked](HostStatus::linked), has recorded
    /// the deletion durably. The call needs no majority, unless the member here knows no history id yet. A host that is
    /// down is told when it returns. Another group with the same id, such as one that was rescued or restored, is not
    /// affected.
    ///
    /// # Errors
    /// [`Error::Unconfirmed`] after `timeout`; as for [`group`](Self::group).
    pub fn remove_everywhere(&self, group: u64, timeout: Duration) -> Pending<(), Error> {
        self.0.groups.remove_everywhere(group, timeout)
    }

    /// Adds a member on `host` to a group that already has a local member, as [`NodeHandle::add_voter`] does. The new
    /// host starts the member by itself, provided that it [accepts](Machines::accept) the group. The member becomes a
    /// voter once it has caught up. The returned cluster contains the new member's id, which you need for
    /// [`NodeHandle::until_voter`]; see [`host_of`](crate::host_of).
    ///
    /// Add one member at a time, and wait with `until_voter` before the next. Until then the new member is a learner,
    /// and the group refuses a second one.
    ///
    /// # Errors
    /// [`Error::UnknownHost`], [`Error::LostHost`], [`Error::HasMember`]; as for [`group`](Self::group). If the member
    /// here has yet to apply its log, the group itself refuses a second member on `host`.
    pub fn add_member(
        &self,
        group: u64,
        host: u32,
    ) -> Result<Pending<Arc<Cluster>, ChangeMembersError>, Error> {
        self.0.groups.add_member(group, host)
    }

    /// Moves a group's voter from the host `from` to the host `to`. Call it on any host that has a member of the group.
    ///
    /// A learner is added on `to`, and that host starts the learner if it [accepts](Machines::accept) the group. When
    /// the learner has caught up, it becomes a voter, and removes the old member. The call then resolves. The old host
    /// destroys its data once it learns of the removal. `from` may be down, or lost for good.
    ///
    /// Once the learner is added, the group completes the move by itself, whichever member leads and whichever host
    /// crashes, this one included. To wait for the move again, retry the call on a host that keeps its member. To
    /// cancel the move, find the new member in [`NodeHandle::cluster`], and remove it with
    /// [`NodeHandle::change_members`]. Do that too if `to` is lost, even if its member votes by then.
    /// A child that is [forked](crate::Group::fork) meanwhile has a move of its own.
    ///
    /// # Errors
    /// [`Error::UnknownHost`], [`Error::LostHost`], [`Error::HasMember`], [`Error::NoVoter`], [`Error::MoveUnderWay`]
    /// and [`Error::Change`] change nothing. After [`Error::MoveTimedOut`], [`Error::Stopped`] and [`Error::Removed`],
    /// the move may still continue. [`Error::MoveCancelled`]; as for [`group`](Self::group).
    pub fn move_member(
        &self,
        group: u64,
        from: u32,
        to: u32,
        timeout: Duration,
    ) -> Pending<(), Error> {
        self.0.groups.move_member(group, [from, to], timeout)
    }

    /// Transfers the leadership of all groups to other hosts, evenly, so that a [shutdown](Self::shutdown) causes no
    /// elections. A group without another voter keeps its leader. Until the call resolves, the members on this host are
    /// the last to campaign.
    ///
    /// Call it on one host at a time, and shut that host down at once. Otherwise a call on another host may transfer
    /// groups back to this one.
    ///
    /// # Errors
    /// [`Error::StillLeads`] after `timeout`; [`Error::Stopped`].
    pub fn hand_over(&self, timeout: Duration) -> Pending<(), Error> {
        self.0.groups.hand_over(timeout)
    }

    /// Adds another host, or replaces its URL. A host accepts messages only from hosts that it knows.
    ///
    /// This host remembers the URL across restarts, until the other host is removed, or its entry in [the
    /// list](crate::HostBuilder::hosts) changes.
    ///
    /// # Errors
    /// [`Error::Url`], also for 0 and for this host's own id; [`Error::LostHost`]. After [`Error::Record`], the other
    /// host stays known only until this host stops.
    pub fn add_host(&self, host: u32, url: &str) -> Result<(), Error> {
        if self.0.groups.engine.guard.record.is_lost(host) {
            return Err(Error::LostHost { host });
        }
        self.0.groups.engine.add_host(host, url)?;
        self.0.groups.remember_host(host, Some(url))
    }

    /// Stops dialling another host, and no longer accepts its messages. Its members count as failed. A host that is
    /// [listed](crate::HostBuilder::hosts) is known again after the next start. If a group needs a
    /// [rescue](Self::rescue), do not remove a lost host until the rescue has named it.
    ///
    /// A [removed member](Self::removed_members) stops waiting once its group can have no majority on the remaining
    /// hosts. **It then gives up the entries that it has not applied**, as with
    /// [`discard_unapplied`](Self::discard_unapplied).
    pub fn remove_host(&self, host: u32) {
        self.0.groups.engine.links.remove(host);
        self.0.groups.engine.guard.forget(host);
        if let Err(error) = self.0.groups.remember_host(host, None) {
            log::warn!("host {} may know host {host} again after a restart: {error:?}", self.id());
        }
    }

    /// The state and the counters of one group. Never waits for its node.
    ///
    /// # Errors
    /// [`Error::NotFound`], [`Error::Removed`], [`Error::Down`], [`Error::Stopped`].
    pub fn group_status(&self, group: u64) -> Result<GroupStatus, Error> {
        self.0.groups.status(group)
    }

    /// The state and the counters of the host. This visits every group, and neither wakes nor waits for any.
    #[must_use]
    pub fn status(&self) -> HostStatus {
        let count_stuck_threads = self.stuck_threads();
        self.0.groups.host_status(count_stuck_threads())
    }

    /// Waits for at most `timeout` until the host has failed, and returns why: its log cannot be synced, its directory
    /// was [wiped](Error::Wiped) or [rolled back](Error::RolledBack), or it was [declared lost](Error::DeclaredLost). A
    /// failed host stops all its groups. After a shutdown, the call returns at once. The failure of a single group is
    /// reported in [`HostStatus::down`].
    #[must_use]
    pub fn wait_failure(&self, timeout: Duration) -> Option<Arc<Error>> {
        self.0.groups.engine.guard.wait_failure(timeout)
    }

    /// Stops all groups, the connections and the threads, and closes the log. A state machine or a disk that hangs is
    /// abandoned after [`Config::stop_timeout`](crate::Config::stop_timeout) and a few seconds.
    pub fn shutdown(&self) {
        self.0.shutdown();
    }
}

impl<M: Machines> Running<M> {
    fn shutdown(&self) {
        let mut is_stopped = self.is_stopped.lock();
        if *is_stopped {
            return;
        }
        *is_stopped = true;

        let groups = &self.groups;
        let host = self.groups.engine.guard.host;
        groups.stop_nodes(self.threads.is_some());
        groups.clear();
        let have_ended = self.threads.as_ref().is_none_or(Threads::join);
        if !have_ended {
            log::warn!("host {host} leaves threads behind that have not ended");
        }

        let log = groups.engine.log.clone();
        let close = move || {
            if let Err(error) = log.close() {
                log::warn!(
                    "the log of host {host} was not closed, and the next start recovers it: {error:?}"
                );
            }
        };
        match &self.threads {
            Some(_) => run_within(CLOSE_TIMEOUT, close),
            None => close(),
        }
    }
}

impl<M: Machines> Drop for Running<M> {
    fn drop(&mut self) {
        if self.groups.engine.log.wal().check_process().is_err() {
            return std::mem::forget(Arc::clone(&self.groups)); // a forked copy has none of the threads
        }
        self.shutdown();
    }
}
