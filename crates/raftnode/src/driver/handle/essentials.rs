//! The methods that every user needs. rustdoc shows them first.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use oarlock_core::{
    Applied, ChangeMembersError, NodeEnd, ProposeError, ReadError, Status, Subscription, Vitals,
};
use oarlock_membership::{Change, ChangeEntry, ChangeRequest, Cluster, Member};

use super::NodeHandle;
use crate::Pending;

/// # The ten methods that every user needs
impl<R: Send + 'static> NodeHandle<R> {
    /// Proposes `data`, with the deadline of [`Config::request_timeout`](crate::Config::request_timeout).
    ///
    /// A follower forwards the proposal to the leader. The node retries it with another leader only when the first
    /// attempt has certainly failed: the leader refused it, or the log of the next leader does not contain it. Without
    /// a leader, the proposal waits for one until the deadline. The result is the output of this node's own state
    /// machine.
    ///
    /// Proposals that are in flight together take effect in any order, even if one thread has made them. If the order
    /// matters, wait for the result of one before you propose the next.
    pub fn propose(&self, data: impl Into<Bytes>) -> Pending<Applied<R>, ProposeError> {
        self.propose_by(data, self.deadline())
    }

    /// The first step of a linearizable read. Resolves when this node's state machine contains everything that was
    /// acknowledged before the call. The result is the index that had to be applied for that. Then read the state.
    #[doc(alias = "readStateC")]
    pub fn read_index(&self) -> Pending<u64, ReadError> {
        self.read_index_by(self.deadline())
    }

    /// This member's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.shared().id
    }

    /// The leader that this node knows; 0 if it knows none.
    #[must_use]
    pub fn leader(&self) -> u64 {
        self.vitals().leader
    }

    /// The members, as applied on this node.
    #[must_use]
    pub fn cluster(&self) -> Arc<Cluster> {
        self.shared().cluster()
    }

    /// The complete status of this node. Asks the node thread and waits for its answer. If the node has ended, or does
    /// not answer within a second, returns the last status that was requested, with the present vitals.
    #[doc(alias = "raftStatus")]
    #[must_use]
    pub fn status(&self) -> Status {
        if let Ok(Ok(status)) = self.request_status().wait_timeout(Duration::from_secs(1)) {
            return status;
        }

        let (mut status, vitals) = self.shared().read(|published| {
            (published.status.as_deref().cloned().unwrap_or_default(), published.vitals)
        });
        let Vitals { term, role, leader, commit, applied, .. } = vitals;
        status.id = self.id();
        status.term = term;
        status.role = role;
        status.leader = leader;
        status.commit = commit;
        status.applied = applied;
        status.disk_stalled |= self.shared().inline_write.is_stalled();
        status.stats = self.stats();
        status
    }

    /// Subscribes to this node's events: leadership, peers, members and snapshots. The first events describe the
    /// current state, so a subscriber on a leader begins with
    /// [`LeadershipGained`](crate::status::NodeEvent::LeadershipGained).
    pub fn subscribe(&self) -> Subscription {
        self.shared().subscribers.subscribe()
    }

    /// Adds a member as a learner that is promoted to a voter automatically. Resolves when the member has been added as
    /// a learner. Start the member then.
    ///
    /// The cluster records that the member is to be promoted, and promotes it when it has caught up, whichever member
    /// leads by then, and also after restarts. A member that never starts never counts for the majority. It does count
    /// for [`Config::max_learners`](crate::Config::max_learners) until it is promoted or removed, so before you add the
    /// next member, call [`until_voter`](Self::until_voter). If the member never becomes a voter,
    /// [`Status::links`](crate::status::Status::links) says whether it is connected, or why it is refused.
    ///
    /// [`Cluster::new_member`] makes a `member`. [`invite`](Self::invite) does that for you, and can be repeated.
    pub fn add_voter(&self, member: Member) -> Pending<Arc<Cluster>, ChangeMembersError> {
        self.request_change(ChangeRequest::add_future_voter(member))
    }

    /// Adds, promotes or removes a member. Resolves when the change is applied on this node and the next one can be
    /// proposed. A leader that is to be removed transfers its leadership first.
    ///
    /// Add a member with [`add_voter`](Self::add_voter), or as a learner that you promote after
    /// [`until_caught_up`](Self::until_caught_up). A voter counts for the majority even if it is far behind or was
    /// never started, and this method does not check that, as [`remove`](Self::remove) does. For etcd's checks, call
    /// [`Cluster::ready_to_promote`], [`ready_to_remove`](Cluster::ready_to_remove) and
    /// [`ready_to_add_voter`](Cluster::ready_to_add_voter).
    ///
    /// Raft allows one change at a time, so wait for each before you request the next, or combine them with
    /// [`change_members_jointly`](Self::change_members_jointly). While an earlier change is uncommitted, which may last
    /// for ever, the next is refused with [`ConfChangePending`](crate::ProposeError::ConfChangePending). The refused
    /// change has no effect, so retry it later. Up to 64 changes can wait at the leader, but only while the earlier
    /// change is committed and not yet applied, or during a change of the leader or the levels.
    #[doc(alias("conf_change", "propose_conf_change", "ConfChange"))]
    pub fn change_members(&self, change: Change) -> Pending<Arc<Cluster>, ChangeMembersError> {
        self.request_change(ChangeEntry::new(change))
    }

    /// Stops the node in order: it accepts nothing more, finishes the write in progress, stops the transport, and
    /// closes the log. Returns how the node ended, which may have happened earlier. Can be called repeatedly and from
    /// any thread, and takes no longer than [`Config::stop_timeout`](crate::Config::stop_timeout).
    ///
    /// A restore or a snapshot that is under way is cancelled, and a state machine that hangs is abandoned. Only a disk
    /// that hangs keeps the log open beyond this call, which is logged.
    #[doc(alias("stop", "onStop"))]
    pub fn shutdown(&self) -> NodeEnd {
        self.node.shutdown(None)
    }
}
