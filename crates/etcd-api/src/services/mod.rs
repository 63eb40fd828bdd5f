//! The methods of etcd's gRPC services, one file for each service. [`routes`] lists them.
//!
//! A method gets a request that [`validation`](crate::validation) has checked, and reaches the node only through
//! [`Backend`].
//!
//! A member catches up before it refuses a caller, for up to a second, so a token or a grant works on all members as
//! soon as it is acknowledged. If it cannot, it denies no write and no linearizable read, and asks for a retry (U12).
//! The member does not wait for the log index that a token names, since anybody can invent one.
//!
//! A request that needs a higher level waits only if that level is being raised. If a member holds the cluster back,
//! the server answers `UNAVAILABLE` at once, and names that member.

mod alarm;
mod auth;
mod backups;
mod batched;
mod changes;
mod cluster;
mod election;
mod kv;
mod learner;
mod lease;
mod lock;
mod lock_queue;
mod maintenance;
mod range_body;
mod range_stream;
mod reads;
mod response_stream;
pub(crate) mod routes;
mod shared_encoding;
mod small_reads;
mod snapshot;
mod stream_shutdown;
#[cfg(test)]
pub(crate) mod tests;
mod unserved;
mod watch;

use std::{sync::Arc, time::Duration};

use oarlock_etcd_proto::etcdserverpb::HashRequest;
use oarlock_grpc::RequestBudget;
use oarlock_kv::{Store, pb::ResponseHeader};
use tokio::time::Instant;
use tonic::Status;

pub(crate) use backups::Backups;
pub(crate) use batched::{Dispatch, Method};
pub(crate) use kv::{complete_header, mismatch};
pub(crate) use learner::ClientVersion;
use lease::LeaseIds;
pub(crate) use small_reads::{ReadResponse, ValidatedRead};
pub(crate) use stream_shutdown::StreamShutdown;
pub(crate) use unserved::speaks_grpc;

use crate::{
    error::Error,
    limits::RequestLimits,
    metrics::ClientCounts,
    node::Backend,
    replica::quota::QuotaLedger,
    users::{LoginSlots, Passwords, Refusals, Tokens, UserAccess},
    validation::{Caller, MemberState, Rules, Validated, Validator, is_about_caller},
};

/// How often a request looks whether the log is replayed.
const REPLAY_POLL: Duration = Duration::from_millis(5);

/// How often a request that waits for the member to catch up looks whether it is refused anyway.
const LEADER_POLL: Duration = Duration::from_millis(100);

/// How long a member tries to catch up before it refuses a caller.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of a method.
type RpcResult<T> = Result<tonic::Response<T>, Status>;

/// The services, with a common backend.
#[derive(Clone)]
pub(crate) struct Api<B> {
    backend: B,
    limits: Arc<RequestLimits>,
    validator: Arc<Validator>,
    /// The memory for the bodies of requests, on all ports.
    pub(crate) requests: RequestBudget,
    quota: Arc<QuotaLedger>,
    /// Locked while a request raises the alarm `NOSPACE`.
    raising: Arc<tokio::sync::Mutex<()>>,
    lease_ids: Arc<LeaseIds>,
    stream_shutdown: StreamShutdown,
    backups: Backups,
    login_slots: Arc<LoginSlots>,
    passwords: Passwords,
    tokens: Tokens,
    refusals: Refusals,
    pub(crate) counts: Arc<ClientCounts>,
}

impl<B: Backend> Api<B> {
    pub(crate) fn new(
        backend: B,
        limits: RequestLimits,
        stream_shutdown: StreamShutdown,
        backups: Backups,
        access: UserAccess,
    ) -> Self {
        let validator = Arc::new(Validator::new(limits, &backend, access.clone()));
        let UserAccess { passwords, tokens, refusals, .. } = access;
        Self {
            backend,
            requests: RequestBudget::new(limits.request_budget_bytes()),
            limits: Arc::new(limits),
            validator,
            quota: Arc::default(),
            raising: Arc::default(),
            lease_ids: Arc::default(),
            stream_shutdown,
            backups,
            login_slots: Arc::default(),
            passwords,
            tokens,
            refusals,
            counts: Arc::new(ClientCounts::new(false)),
        }
    }

    pub(crate) fn member_state(&self) -> MemberState {
        MemberState::of(&self.backend, &self.validator)
    }

    /// [`Validator::validate`] for a single request, once the log is replayed. This member may lack a login or a grant
    /// that another one has acknowledged, so it catches up before it refuses a caller.
    async fn validate<'a, R: Rules>(
        &'a self,
        caller: &'a Caller,
        request: R,
    ) -> Result<Validated<'a, R>, Error> {
        let mut member = self.member_state();
        if member.must_wait(caller, &request) {
            let deadline = Instant::now() + self.limits.request_timeout;
            while member.must_wait(caller, &request) && Instant::now() < deadline {
                if member.is_replaying {
                    tokio::time::sleep(REPLAY_POLL).await;
                } else {
                    let _ = tokio::time::timeout(LEADER_POLL, self.validator.caught_up()).await;
                }
                member = self.member_state();
            }
        }

        let mut is_current = true;
        if self.validator.authorize(&member.users.users, caller, &request).is_err() {
            is_current = self.backend.is_state_current() || self.catch_up(&member).await;
            member = self.member_state();
        }

        let may_deny = is_current || !request.needs().current_rights;
        match self.validator.validate(&member, caller, request) {
            Err(error) if is_about_caller(&error) && !may_deny => Err(Error::RightsUnknown),
            judged => judged.inspect_err(|error| self.note(caller, error)),
        }
    }

    /// Tries to apply everything that was acknowledged before, and returns whether that has succeeded in time.
    async fn catch_up(&self, member: &MemberState) -> bool {
        let read = tokio::time::timeout(CATCH_UP_TIMEOUT, self.backend.read_index());
        member.vitals.leader != 0 && matches!(read.await, Ok(Ok(())))
    }

    /// Whether `caller` may see digests of the state. A member that is behind may not know yet that users are enabled.
    pub(crate) fn may_see_digests(&self, caller: &Caller) -> bool {
        let member = self.member_state();
        let is_current = !member.is_replaying && !member.is_behind;
        is_current && self.validator.authorize(&member.users.users, caller, &HashRequest {}).is_ok()
    }

    /// Waits until the state shows everything that was acknowledged before (O24), and checks the caller against it.
    async fn confirm<R: Rules>(&self, validated: &Validated<'_, R>) -> Result<(), Error> {
        self.backend.read_index().await?;
        self.authorize_again(validated)
    }

    /// See [`Validator::authorize_again`].
    fn authorize_again<R: Rules>(&self, validated: &Validated<'_, R>) -> Result<(), Error> {
        self.validator.authorize_again(validated.generation, validated.caller, &validated.request)
    }

    /// See [`Validator::note`].
    pub(crate) fn note(&self, caller: &Caller, error: &Error) {
        self.validator.note(caller, error);
    }

    /// The header of an answer made at `revision`.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        self.backend.vitals().header(revision)
    }

    /// The header of an answer that has no revision of its own.
    fn header(&self) -> Option<ResponseHeader> {
        Some(self.header_at(self.backend.kv().with(Store::revision)))
    }
}
