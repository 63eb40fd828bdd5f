//! `etcdserverpb.Cluster`: changes of the membership, with etcd's checks before they are proposed.
//!
//! These checks use one member's view, and only save a useless proposal. The decision is made when the change is
//! applied, equally on every member.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use oarlock_etcd_proto::{
    etcdserverpb as pb,
    etcdserverpb::{
        MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
        MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
        MemberUpdateRequest, MemberUpdateResponse,
    },
};
use oarlock_membership::{Change, Cluster, Member, NotReady};
use tonic::Response;

use super::{Api, RpcResult};
use crate::{error::Error, node::Backend, validation::Validated};

/// A voter is healthy when it has been connected for this long, as in etcd (`HealthInterval`).
const HEALTHY_AFTER: Duration = Duration::from_secs(5);

impl<B: Backend> Api<B> {
    pub(super) async fn member_add(
        &self,
        validated: Validated<'_, MemberAddRequest>,
    ) -> RpcResult<MemberAddResponse> {
        let request = validated.request.clone();
        // The time is part of the id, so that the same URLs can be added again after a removal.
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let member = Member::joining(request.peer_ur_ls, now);
        let id = member.id;

        let change = if request.is_learner {
            Change::AddLearner(Member { is_learner: true, ..member })
        } else {
            let cluster = self.backend.cluster();
            self.guard(|counts| cluster.ready_to_add_voter(counts))?;
            Change::AddVoter(member)
        };

        self.confirm(&validated).await?; // judged by the current users (U4)
        let cluster = self.backend.change_members(change).await?;
        Ok(Response::new(MemberAddResponse {
            header: self.members_header(),
            member: cluster.member(id).map(member_pb),
            members: members_pb(&cluster),
        }))
    }

    pub(super) async fn member_remove(
        &self,
        validated: Validated<'_, MemberRemoveRequest>,
    ) -> RpcResult<MemberRemoveResponse> {
        let id = validated.request.id;
        let cluster = self.backend.cluster();
        let member = cluster.member(id).ok_or(Error::MemberNotFound)?;

        let own = self.backend.vitals().member_id;
        if member.is_voter() && id != own && self.backend.active_since(id).is_none() {
            // Only the static check applies, because removing an unreachable member can only help the others.
            self.static_guard(|counts| cluster.ready_to_remove(id, counts))?;
        } else {
            self.guard(|counts| cluster.ready_to_remove(id, counts))?;
        }

        self.confirm(&validated).await?; // judged by the current users (U4)
        let cluster = self.backend.change_members(Change::Remove(id)).await?;
        Ok(Response::new(MemberRemoveResponse {
            header: self.members_header(),
            members: members_pb(&cluster),
        }))
    }

    pub(super) async fn member_update(
        &self,
        validated: Validated<'_, MemberUpdateRequest>,
    ) -> RpcResult<MemberUpdateResponse> {
        self.confirm(&validated).await?; // judged by the current users (U4)
        let request = validated.request;
        let cluster = self.backend.update_member(request.id, request.peer_ur_ls).await?;
        Ok(Response::new(MemberUpdateResponse {
            header: self.members_header(),
            members: members_pb(&cluster),
        }))
    }

    pub(super) async fn member_list(
        &self,
        validated: Validated<'_, MemberListRequest>,
    ) -> RpcResult<MemberListResponse> {
        if validated.request.linearizable {
            self.confirm(&validated).await?; // the read sees every answered write (O24)
        }
        Ok(Response::new(MemberListResponse {
            header: self.members_header(),
            members: members_pb(&self.backend.cluster()),
        }))
    }

    pub(super) async fn member_promote(
        &self,
        validated: Validated<'_, MemberPromoteRequest>,
    ) -> RpcResult<MemberPromoteResponse> {
        let id = validated.request.id;
        let cluster = self.backend.cluster();
        let member = cluster.member(id).ok_or(Error::MemberNotFound)?;
        if member.is_voter() {
            return Err(Error::NotLearner.into());
        }

        // As in etcd, connections are not checked, and the learner counts as started. The leader refuses a learner that
        // has not caught up.
        self.static_guard(|counts| {
            cluster.ready_to_promote(id, |member| member.id == id || counts(member))
        })?;

        self.confirm(&validated).await?; // judged by the current users (U4)
        let cluster = self.backend.change_members(Change::Promote(id)).await?;
        Ok(Response::new(MemberPromoteResponse {
            header: self.members_header(),
            members: members_pb(&cluster),
        }))
    }

    /// The members have no revisions, so their answers do not name one, as in etcd.
    fn members_header(&self) -> Option<pb::ResponseHeader> {
        Some(self.header_at(0))
    }

    /// Strict reconfiguration: after the change, the members that have ever started must make a quorum, and so must
    /// those that have been connected for a while. The new configuration counts, so that one dead member does not
    /// prevent its own replacement (etcd issue 21667).
    fn guard(
        &self,
        ask: impl Fn(&dyn Fn(&Member) -> bool) -> Result<(), NotReady>,
    ) -> Result<(), Error> {
        self.static_guard(&ask)?;
        let own = self.backend.vitals().member_id;
        let answer = ask(&|member| member.id == own || self.is_healthy(member.id));
        self.strictly(answer, Error::Unhealthy)
    }

    fn is_healthy(&self, peer: u64) -> bool {
        self.backend.active_since(peer).is_some_and(|since| since.elapsed() >= HEALTHY_AFTER)
    }

    /// The static part of [`guard`](Self::guard): only members that have ever started count.
    fn static_guard(
        &self,
        ask: impl Fn(&dyn Fn(&Member) -> bool) -> Result<(), NotReady>,
    ) -> Result<(), Error> {
        self.strictly(ask(&Member::is_started), Error::NotEnoughStarted)
    }

    fn strictly(&self, answer: Result<(), NotReady>, error: Error) -> Result<(), Error> {
        match answer {
            Err(reason) if self.limits.strict_reconfig_check => {
                let who_counts = match error {
                    _ if reason.voters == 0 => "",
                    Error::Unhealthy => "; a member counts once it has been connected for 5 s",
                    _ => "; a member counts once it has been started",
                };
                log::warn!(
                    target: "oarlock_server::api::cluster",
                    "refused a change of the membership: {reason}{who_counts}"
                );
                Err(error)
            }
            _ => Ok(()),
        }
    }
}

fn members_pb(cluster: &Cluster) -> Vec<pb::Member> {
    cluster.members().map(member_pb).collect()
}

fn member_pb(member: &Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.is_learner,
    }
}
