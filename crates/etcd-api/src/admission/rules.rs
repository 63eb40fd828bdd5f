//! The checks for each kind of request. A type without [`Rules`] cannot be admitted, and so cannot be served.

use oarlock_etcd_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use oarlock_kv::{
    Level, check_delete_range, check_put, check_range, check_txn, is_read_only,
    pb::request_op::Request,
};
use oarlock_membership::check_peer_url;
use oarlock_transport::check_peer_urls;
use tonic::Streaming;

use super::{Admission, MemberState, level_0};
use crate::error::Error;

/// The longest lease in seconds, as in etcd.
const MAX_TTL_SECS: i64 = 9_000_000_000;
/// What [`Admission::admit`] demands of a kind of request.
pub(crate) trait Rules {
    /// The members that serve the request.
    fn needs(&self) -> Needs;

    /// The number of operations that wait in memory while the request is served.
    fn operations(&self) -> usize {
        0
    }

    /// Checks the content of the request.
    fn check(&self, _: &Admission, _: &MemberState) -> Result<(), Error> {
        Ok(())
    }
}

/// What a member needs in order to serve a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// A learner refuses the request.
    pub(super) voter: bool,
    /// A member without a leader refuses the request, if that has the header `hasleader`.
    pub(super) leader_if_asked: bool,
}

impl Needs {
    const NOTHING: Self = Self { voter: false, leader_if_asked: false };
    const VOTER: Self = Self { voter: true, leader_if_asked: false };
    const VOTER_AND_LEADER: Self = Self { voter: true, leader_if_asked: true };
}

/// The rules of requests whose content needs no check.
macro_rules! needs {
    ($needs:ident: $($request:ty),+ $(,)?) => {$(
        impl Rules for $request {
            fn needs(&self) -> Needs {
                Needs::$needs
            }
        }
    )+};
}

needs!(VOTER_AND_LEADER:
    pb::CompactionRequest,
    pb::LeaseRevokeRequest,
    pb::LeaseTimeToLiveRequest,
    pb::LeaseLeasesRequest,
    Streaming<pb::WatchRequest>,
    Streaming<pb::LeaseKeepAliveRequest>,
    lock::LockRequest,
    lock::UnlockRequest,
    election::CampaignRequest,
    election::LeaderRequest,
);

needs!(VOTER:
    pb::MemberRemoveRequest,
    pb::MemberListRequest,
    pb::MemberPromoteRequest,
    pb::AlarmRequest,
    pb::DefragmentRequest,
    pb::HashRequest,
    pb::HashKvRequest,
    pb::MoveLeaderRequest,
);

// Learners serve these too, as in etcd.
needs!(NOTHING: pb::StatusRequest, pb::SnapshotRequest);

// The messages of an admitted stream. The stream outlives a short time without a leader.
needs!(NOTHING: pb::WatchRequest, pb::LeaseKeepAliveRequest);

// A missing leader key is reported first. The transaction behind these is admitted afterwards.
needs!(NOTHING: election::ProclaimRequest, election::ResignRequest);

impl Rules for pb::RangeRequest {
    fn needs(&self) -> Needs {
        Needs { voter: !self.serializable, leader_if_asked: true }
    }

    fn check(&self, _: &Admission, _: &MemberState) -> Result<(), Error> {
        Ok(check_range(self)?)
    }
}

impl Rules for pb::PutRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn check(&self, _: &Admission, _: &MemberState) -> Result<(), Error> {
        Ok(check_put(self)?)
    }
}

impl Rules for pb::DeleteRangeRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn check(&self, _: &Admission, _: &MemberState) -> Result<(), Error> {
        Ok(check_delete_range(self)?)
    }
}

impl Rules for pb::TxnRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn operations(&self) -> usize {
        let count = |op: &pb::RequestOp| match &op.request {
            Some(Request::RequestTxn(txn)) => 1 + txn.compare.len() + txn.operations(),
            _ => 1,
        };
        self.success.iter().chain(&self.failure).map(count).sum()
    }

    fn check(&self, admission: &Admission, member: &MemberState) -> Result<(), Error> {
        check_txn(self, admission.limits.max_txn_ops)?;
        if admission.level(member) < Level::History {
            level_0::check_txn(self, admission.limits.max_txn_ops)?;
        }
        if !is_read_only(self) {
            admission.store.check_cost(self)?;
        }
        Ok(())
    }
}

impl Rules for pb::LeaseGrantRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn check(&self, _: &Admission, _: &MemberState) -> Result<(), Error> {
        if self.ttl > MAX_TTL_SECS { Err(Error::LeaseTooLong) } else { Ok(()) }
    }
}

impl Rules for pb::MemberAddRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER
    }

    fn check(&self, admission: &Admission, _: &MemberState) -> Result<(), Error> {
        check_urls(&self.peer_ur_ls, admission.limits.members_use_tls)
    }
}

impl Rules for pb::MemberUpdateRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER
    }

    fn check(&self, admission: &Admission, _: &MemberState) -> Result<(), Error> {
        check_urls(&self.peer_ur_ls, admission.limits.members_use_tls)
    }
}

/// Makes etcd's check of URLs given at run time, and checks that this member can dial them.
fn check_urls(urls: &[String], has_tls: bool) -> Result<(), Error> {
    let is_good =
        |url: &String| check_peer_url(url).is_ok() && (has_tls || !url.starts_with("https://"));
    let is_dialable = check_peer_urls(0, urls).is_ok();
    if is_dialable && urls.iter().all(is_good) { Ok(()) } else { Err(Error::BadUrls) }
}
