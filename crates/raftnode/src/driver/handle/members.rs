//! Changes of the members, and what a member publishes about itself.

use std::sync::Arc;

use oarlock_core::ChangeMembersError;
use oarlock_core::driver::publish::Attributes;
use oarlock_membership::record::ConfChangeTransition;
use oarlock_membership::{Change, ChangeEntry, ChangeRequest, Cluster, EntryKind, Profile};
use oarlock_transport::PeerError;
use oarlock_wire::{AttributeUpdate, Forward, ForwardKind, Payload};

use super::NodeHandle;
use crate::driver::requests::proposal::Proposal;
use crate::driver::requests::waiters::Waiter;
use crate::waiter::{Pending, pending};

/// # Changing the members
impl<R: Send + 'static> NodeHandle<R> {
    /// Makes a voter a learner. If that voter leads, it transfers its leadership first.
    ///
    /// This does not check that a majority of the remaining voters is running, so call [`Cluster::ready_to_remove`]
    /// first. While the cluster has its limit of learners, the demotion is refused with
    /// [`TooManyLearners`](crate::membership::ChangeError::TooManyLearners).
    pub fn demote(&self, id: u64) -> Pending<Arc<Cluster>, ChangeMembersError> {
        self.request_change(ChangeRequest::demote(id))
    }

    /// Publishes this member's priority as a leader and its labels, which every member then finds in
    /// [`Cluster::profile`]. The node retries until the cluster has them, whatever this call returns.
    pub fn publish_profile(&self, profile: Profile) -> Pending<Arc<Cluster>, ChangeMembersError> {
        *self.shared().profile.lock() = Some(profile.clone());
        self.propose_update(AttributeUpdate::Profile { member: self.id(), profile })
    }

    /// Makes several changes as one, by joint consensus (Raft thesis, section 4.3). Meanwhile every decision needs a
    /// majority of the old and of the new members. Resolves when the leader has left the joint configuration again. Use
    /// it to replace members without reducing the number of failures that the cluster tolerates.
    #[doc(alias = "ConfChangeV2")]
    pub fn change_members_jointly(
        &self,
        changes: Vec<Change>,
    ) -> Pending<Arc<Cluster>, ChangeMembersError> {
        self.request_change(ChangeEntry::joint(changes, ConfChangeTransition::Implicit))
    }

    /// As [`change_members`](Self::change_members), for any request, such as one that [names the members that it
    /// expects](ChangeRequest::expecting). A [`ChangeEntry::joint`] with the transition `Explicit` resolves when the
    /// joint configuration is in force, which stays until [`ChangeEntry::leave_joint`].
    pub fn request_change(
        &self,
        request: impl Into<ChangeRequest>,
    ) -> Pending<Arc<Cluster>, ChangeMembersError> {
        let request = request.into();
        if request.entry().rescue.is_some() {
            return Pending::ready(Err(ChangeMembersError::RescueOrder));
        }
        for change in &request.entry().changes {
            if let Change::AddVoter(member) | Change::AddLearner(member) = change
                && request.demoted().is_none()
                && let Err(error) = self.check_urls(member.id, &member.peer_urls)
            {
                return Pending::ready(Err(error.into()));
            }
        }

        let id = self.shared().next_id();
        let request = self.with_learner_limit(request);
        let (kind, data) = request.proposed_by(id).encode();
        let kind = match kind {
            EntryKind::ConfChange => ForwardKind::ConfChange,
            EntryKind::ConfChangeV2 | EntryKind::Normal => ForwardKind::ConfChangeV2,
        };
        self.submit_about_members(Forward { id, kind, data, term: 0 })
    }

    /// Adds this node's limit of learners to a request that creates a learner (L12).
    fn with_learner_limit(&self, request: ChangeRequest) -> ChangeRequest {
        let cluster = self.cluster();
        let limit = self.shared().settings.lock().max_learners.unwrap_or(cluster.max_learners());
        let makes_learner =
            request.entry().changes.iter().any(|change| matches!(change, Change::AddLearner(_)));
        if !makes_learner || request.max_learners().is_some() {
            return request;
        }
        request.with_max_learners(limit)
    }

    /// Refuses URLs that the transport cannot dial, before they are proposed. If a majority needed a member at such a
    /// URL, the cluster could not commit a correction.
    fn check_urls(&self, id: u64, peer_urls: &[String]) -> Result<(), PeerError> {
        let transport = self.shared().transport.get();
        transport.map_or(Ok(()), |transport| transport.check_urls(id, peer_urls))
    }

    /// Replaces a member's peer URLs, by an entry that every member applies. If no majority is connected because most
    /// members have moved, first start them with [`moved_members`](crate::NodeBuilder::moved_members).
    pub fn update_member(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Pending<Arc<Cluster>, ChangeMembersError> {
        if let Err(error) = self.check_urls(id, &peer_urls) {
            return Pending::ready(Err(error.into()));
        }
        self.propose_update(AttributeUpdate::PeerUrls { member: id, peer_urls })
    }

    /// Publishes this member's name and client URLs, and the id of its data directory, to all members.
    ///
    /// The node retries until the cluster has them, whatever this call returns. If this is never called, the node
    /// publishes the data directory id automatically. The other members then refuse connections of this member from any
    /// other directory, such as an empty one, which does not have the votes of the member. A member that has just
    /// joined may get *outcome unknown*, if the result of its publication reached it in a snapshot.
    pub fn publish(
        &self,
        name: impl Into<String>,
        client_urls: Vec<String>,
    ) -> Pending<Arc<Cluster>, ChangeMembersError> {
        let wanted = Attributes { name: name.into(), client_urls };
        let shared = self.shared();
        let update = wanted.clone().update(shared.id, shared.directory_id);
        shared.attributes.want(wanted, shared.now());
        self.propose_update(update)
    }

    fn propose_update(&self, update: AttributeUpdate) -> Pending<Arc<Cluster>, ChangeMembersError> {
        let id = self.shared().next_id();
        let data = Payload::Attributes { id, update }.encode();
        self.submit_about_members(Forward { id, kind: ForwardKind::Normal, data, term: 0 })
    }

    fn submit_about_members(&self, forward: Forward) -> Pending<Arc<Cluster>, ChangeMembersError> {
        let (resolver, pending) = pending();
        let deadline = self.deadline();
        self.submit(Proposal::Framed(forward), deadline, Waiter::Members(resolver));
        pending.by(deadline)
    }
}
