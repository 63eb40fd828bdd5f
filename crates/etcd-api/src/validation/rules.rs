//! The checks for each kind of request. A type without [`Rules`] cannot be validated, and so cannot be served.

use std::marker::PhantomData;

use oarlock_etcd_proto::{
    etcdserverpb as pb, etcdserverpb::alarm_request::AlarmAction, v3electionpb as election,
    v3lockpb as lock,
};
use oarlock_kv::{
    Shared,
    auth::Access,
    check_delete_range, check_put, check_range, check_txn, is_read_only,
    pb::{RequestOp, request_op::Request, watch_request::RequestUnion},
    rights,
};
use oarlock_membership::check_peer_url;
use oarlock_transport::check_peer_urls;

use super::{MemberState, Principal, Validator};
use crate::error::Error;

/// The longest lease in seconds, as in etcd.
const MAX_TTL_SECS: i64 = 9_000_000_000;

/// What [`Validator::validate`] demands of a kind of request.
pub(crate) trait Rules {
    /// The members that serve the request.
    fn needs(&self) -> Needs;

    /// The error of a member that has not caught up since its start, if the request needs that.
    fn refusal_before_catch_up(&self, member: &MemberState) -> Error {
        if member.vitals.leader == 0 { Error::NoLeader } else { Error::TimedOut }
    }

    /// The number of operations that wait in memory while the request is served.
    fn operations(&self) -> usize {
        0
    }

    /// Checks the content of the request.
    fn check(&self, _: &Validator) -> Result<(), Error> {
        Ok(())
    }

    /// Checks what the request would cost with the present keys. The result tells of those, so only authorized
    /// requests come here.
    fn check_cost(&self, _: &Shared) -> Result<(), Error> {
        Ok(())
    }

    /// Checks the caller, while users are enabled. It has no default, so that no request is open by an oversight.
    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error>;
}

/// What a member needs in order to serve a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Needs {
    /// A learner refuses the request.
    pub(super) voter: bool,
    /// A member without a leader refuses the request, if that has the header `hasleader`.
    pub(super) leader_if_asked: bool,
    /// The answer may tell of this member's state without a leader's word that it is current. So the request waits
    /// until the member has caught up after its start (U10).
    pub(super) own_state: bool,
    /// The request is a write or a linearizable read, so only the current rights may deny it (U12).
    pub(crate) current_rights: bool,
}

impl Needs {
    const NOTHING: Self =
        Self { voter: false, leader_if_asked: false, own_state: false, current_rights: false };
    const STATE: Self = Self { own_state: true, ..Self::NOTHING };
    const VOTER: Self = Self { voter: true, ..Self::STATE };
    const CHANGE: Self = Self { current_rights: true, ..Self::VOTER };
    const VOTER_AND_LEADER: Self = Self { leader_if_asked: true, ..Self::CHANGE };
    /// For requests that only the log answers, or a state that the leader has confirmed.
    const CONSENSUS: Self = Self { own_state: false, ..Self::VOTER_AND_LEADER };
}

/// The opening of a stream of requests of the type `R`.
pub(crate) struct StreamOf<R>(pub(crate) PhantomData<R>);

/// The rules of requests whose content needs no check. `$who` is the method of [`Principal`] that must succeed.
macro_rules! needs {
    ($needs:ident, $who:ident: $($request:ty),+ $(,)?) => {$(
        impl Rules for $request {
            fn needs(&self) -> Needs {
                Needs::$needs
            }

            fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
                caller.$who().map(|_| ())
            }
        }
    )+};
}

needs!(VOTER_AND_LEADER, root: pb::CompactionRequest);

// The rights to a lease's keys are checked where those are current: at apply, or by the handler after its read.
needs!(VOTER_AND_LEADER, user: pb::LeaseRevokeRequest, pb::LeaseTimeToLiveRequest, pb::LeaseLeasesRequest);

// Each message of a stream, and each read and write for a lock or an election, is validated by itself.
needs!(VOTER_AND_LEADER, anybody:
    StreamOf<pb::WatchRequest>,
    StreamOf<pb::LeaseKeepAliveRequest>,
    election::LeaderRequest,
    lock::LockRequest,
    lock::UnlockRequest,
    election::CampaignRequest,
);

// A missing leader key is reported first. The transaction behind these is validated afterwards.
needs!(NOTHING, anybody: election::ProclaimRequest, election::ResignRequest);

needs!(VOTER, user: pb::MemberListRequest);
needs!(CHANGE, root: pb::MemberRemoveRequest, pb::MemberPromoteRequest);
needs!(VOTER, root: pb::DefragmentRequest, pb::MoveLeaderRequest);
needs!(VOTER, root: pb::HashRequest, pb::HashKvRequest);

// Learners serve these too, as in etcd. The status shows how a member catches up, as its metrics do to anybody.
needs!(NOTHING, user: pb::StatusRequest);

impl Rules for pb::SnapshotRequest {
    fn needs(&self) -> Needs {
        Needs::STATE
    }

    fn refusal_before_catch_up(&self, _: &MemberState) -> Error {
        Error::BackupBeforeCatchUp
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        caller.root()
    }
}

// A validated stream outlives a short time without a leader. The leader checks the rights to the lease's keys.
needs!(NOTHING, user: pb::LeaseKeepAliveRequest);

// A client sends its expired token with the request for a new one.
needs!(NOTHING, anybody: pb::AuthenticateRequest);

needs!(VOTER_AND_LEADER, root:
    pb::AuthEnableRequest,
    pb::AuthDisableRequest,
    pb::AuthStatusRequest,
    pb::AuthUserAddRequest,
    pb::AuthUserListRequest,
    pb::AuthUserDeleteRequest,
    pb::AuthUserChangePasswordRequest,
    pb::AuthUserGrantRoleRequest,
    pb::AuthUserRevokeRoleRequest,
    pb::AuthRoleAddRequest,
    pb::AuthRoleListRequest,
    pb::AuthRoleDeleteRequest,
    pb::AuthRoleGrantPermissionRequest,
    pb::AuthRoleRevokePermissionRequest,
);

impl Rules for pb::AuthUserGetRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        if caller.is(&self.name) { Ok(()) } else { caller.root() }
    }
}

impl Rules for pb::AuthRoleGetRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        if caller.user().is_ok_and(|user| user.has_role(&self.role)) {
            Ok(())
        } else {
            caller.root()
        }
    }
}

impl Rules for pb::AlarmRequest {
    fn needs(&self) -> Needs {
        if self.action() == AlarmAction::Get { Needs::VOTER } else { Needs::CHANGE }
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        if self.action() == AlarmAction::Get { caller.user().map(|_| ()) } else { caller.root() }
    }
}

impl Rules for pb::WatchRequest {
    fn needs(&self) -> Needs {
        Needs::NOTHING
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        let Some(RequestUnion::CreateRequest(create)) = &self.request_union else { return Ok(()) };
        let key = if create.key.is_empty() { &[0][..] } else { &create.key }; // as the watch reads it
        Ok(caller.user()?.check(Access::Read, key, &create.range_end)?)
    }
}

impl Rules for pb::RangeRequest {
    fn needs(&self) -> Needs {
        if self.serializable {
            Needs { leader_if_asked: true, ..Needs::STATE }
        } else {
            Needs::CONSENSUS
        }
    }

    fn check(&self, _: &Validator) -> Result<(), Error> {
        Ok(check_range(self)?)
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        Ok(rights::range(&caller.user()?, self)?)
    }
}

impl Rules for pb::PutRequest {
    fn needs(&self) -> Needs {
        Needs::CONSENSUS
    }

    fn check(&self, _: &Validator) -> Result<(), Error> {
        Ok(check_put(self)?)
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        Ok(rights::put(&caller.user()?, self)?)
    }
}

impl Rules for pb::DeleteRangeRequest {
    fn needs(&self) -> Needs {
        Needs::CONSENSUS
    }

    fn check(&self, _: &Validator) -> Result<(), Error> {
        Ok(check_delete_range(self)?)
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        Ok(rights::delete_range(&caller.user()?, self)?)
    }
}

impl Rules for pb::TxnRequest {
    fn needs(&self) -> Needs {
        // Also one that writes needs this member's state, since the check of its cost tells of the keys.
        Needs { current_rights: !is_serializable(self), ..Needs::VOTER_AND_LEADER }
    }

    fn operations(&self) -> usize {
        self.success.iter().chain(&self.failure).map(operations_of).sum()
    }

    fn check(&self, validator: &Validator) -> Result<(), Error> {
        Ok(check_txn(self, validator.limits.max_txn_ops)?)
    }

    fn check_cost(&self, store: &Shared) -> Result<(), Error> {
        if is_read_only(self) { Ok(()) } else { Ok(store.check_cost(self)?) }
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        Ok(rights::txn(&caller.user()?, self)?)
    }
}

/// The operation itself, and the comparisons and operations that it nests.
fn operations_of(op: &pb::RequestOp) -> usize {
    match &op.request {
        Some(Request::RequestTxn(txn)) => 1 + txn.compare.len() + txn.operations(),
        _ => 1,
    }
}

impl Rules for pb::LeaseGrantRequest {
    fn needs(&self) -> Needs {
        Needs::VOTER_AND_LEADER
    }

    fn check(&self, _: &Validator) -> Result<(), Error> {
        if self.ttl > MAX_TTL_SECS { Err(Error::LeaseTooLong) } else { Ok(()) }
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        caller.user().map(|_| ())
    }
}

impl Rules for pb::MemberAddRequest {
    fn needs(&self) -> Needs {
        Needs::CHANGE
    }

    fn check(&self, validator: &Validator) -> Result<(), Error> {
        check_urls(&self.peer_ur_ls, validator.limits.members_use_tls)
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        caller.root()
    }
}

impl Rules for pb::MemberUpdateRequest {
    fn needs(&self) -> Needs {
        Needs::CHANGE
    }

    fn check(&self, validator: &Validator) -> Result<(), Error> {
        check_urls(&self.peer_ur_ls, validator.limits.members_use_tls)
    }

    fn authorize(&self, caller: &Principal<'_>) -> Result<(), Error> {
        caller.root()
    }
}

/// The most peer URLs of one member. Users bring one for each network.
const MAX_PEER_URLS: usize = 100;
/// The most bytes of a peer URL. A host has at most 255, but a port may begin with any number of zeros.
const MAX_PEER_URL_LEN: usize = 512;

/// Makes etcd's check of URLs given at run time, and checks that this member can dial them.
fn check_urls(urls: &[String], has_tls: bool) -> Result<(), Error> {
    if urls.len() > MAX_PEER_URLS {
        return Err(Error::TooManyUrls { max: MAX_PEER_URLS });
    }

    let are_valid =
        urls.iter().all(|url| url.len() <= MAX_PEER_URL_LEN && check_peer_url(url).is_ok());
    let lacks_tls = !has_tls && urls.iter().any(|url| url.starts_with("https://"));
    let is_dialable = check_peer_urls(0, urls).is_ok() && !lacks_tls;
    if are_valid && is_dialable { Ok(()) } else { Err(Error::BadUrls) }
}

/// Whether the transaction accepts a stale state: it has reads, and all of them are serializable. A comparison cannot
/// ask for that, so a transaction without reads is answered from a linearizable state. (etcd's `isTxnSerializable`
/// allows a stale state for one without reads.)
pub(crate) fn is_serializable(txn: &pb::TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure).peekable();
    ops.peek().is_some() && ops.all(is_serializable_range)
}

fn is_serializable_range(op: &RequestOp) -> bool {
    matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable)
}
