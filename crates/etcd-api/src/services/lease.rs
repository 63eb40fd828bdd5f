//! `etcdserverpb.Lease`: keys that end with their owner.
//!
//! Grants and revocations are commands. Only the leader knows how long a lease still lasts: other members ask it.

use std::{
    future::ready,
    hash::{BuildHasher, Hasher, RandomState},
    marker::PhantomData,
    time::SystemTime,
};

use axum::{body::Body, extract};
use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use oarlock_etcd_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use oarlock_grpc::{
    ConnectionBudget, RequestMessages, ResponseMemory, UNCOUNTED_REQUEST_BYTES, trailers,
};
use oarlock_kv::{
    Refusal, Reply, Store,
    auth::{Access, AuthError, Identity},
    pb::{Grant, Revoke, command::Op},
};
use parking_lot::Mutex;
use prost::Message;
use tokio::task::{coop::consume_budget, yield_now};
use tonic::{Response, Status};

use super::{
    Api, RpcResult,
    kv::mismatch,
    range_body::{grpc_response, put_header},
    reads::{reserve, respond},
    response_stream::{ResponseSource, ResponseStream},
    routes::decode_message,
    stream_shutdown::Ended,
};
use crate::{
    error::Error,
    leases::{DENIED, LeaseQuestion, ask},
    node::Backend,
    replica::quota::LEASE_BYTES,
    validation::{Caller, StreamOf, Validated},
};

/// The limit of renewals on one stream that are answered together.
const RENEWAL_BATCH: usize = 1000;
/// The usual length of the answer to a renewal with its gRPC header, in bytes, rounded up.
const RENEWAL_ANSWER_BYTES: usize = 64;
/// The memory that a key takes in an answer beside its bytes.
const KEY_OVERHEAD: usize = 32;

impl<B: Backend> Api<B> {
    pub(super) async fn lease_grant(
        &self,
        validated: Validated<'_, LeaseGrantRequest>,
    ) -> RpcResult<LeaseGrantResponse> {
        let (revision, grant) = self.grant(validated).await?;
        Ok(Response::new(LeaseGrantResponse {
            header: Some(self.header_at(revision)),
            id: grant.id,
            ttl: grant.ttl,
            error: String::new(),
        }))
    }

    pub(super) async fn lease_revoke(
        &self,
        validated: Validated<'_, LeaseRevokeRequest>,
    ) -> RpcResult<LeaseRevokeResponse> {
        self.backend.need_machine_level(1).await?;
        let revoke = Revoke { id: validated.request.id };
        match self.write(validated.caller, Op::Revoke(revoke)).await? {
            Reply::Done(revision) => {
                Ok(Response::new(LeaseRevokeResponse { header: Some(self.header_at(revision)) }))
            }
            other => Err(mismatch(&other)),
        }
    }

    /// Answers a stream of renewals. tonic would keep two buffers of 8 KiB for each stream.
    pub(super) async fn lease_keep_alive(
        self,
        request: extract::Request,
    ) -> axum::response::Response {
        let (head, body) = request.into_parts();
        let max_bytes = UNCOUNTED_REQUEST_BYTES;
        let requests = match RequestMessages::new(&head.headers, body, &self.requests, max_bytes) {
            Ok(requests) => requests,
            Err(status) => return status.into_http(),
        };

        let caller = Caller::of_request(&head.headers, head.extensions);
        let opening = StreamOf::<LeaseKeepAliveRequest>(PhantomData);
        if let Err(error) = self.validate(&caller, opening).await {
            return Status::from(error).into_http();
        }

        let ended: Ended = Box::pin(self.stream_shutdown.ended(caller.requires_leader));
        let frames = KeepAlive { api: self, caller, requests, ended: Some(ended), end: None };
        let body = Body::new(StreamBody::new(ResponseStream::of(frames)));
        grpc_response(body, ResponseMemory::default())
    }

    pub(super) async fn lease_time_to_live(
        &self,
        validated: Validated<'_, LeaseTimeToLiveRequest>,
    ) -> RpcResult<LeaseTimeToLiveResponse> {
        let budget = validated.caller.budget();
        let LeaseTimeToLiveRequest { id, keys } = validated.request;
        let question = LeaseQuestion { left: vec![id], ..LeaseQuestion::default() };
        let left = ask(&self.backend, &question, self.limits.request_timeout).await?.left;

        // This member may lag behind the leader, which knows of a lease as soon as it is granted.
        self.confirm(&validated).await?; // the read sees every answered write (O24)
        let (keys, memory) =
            if keys { self.lease_keys(id, budget).await? } else { Default::default() };
        self.check_keys(validated.caller, &keys)?;

        let (revision, lease) = self.backend.kv().with(|store| (store.revision(), store.lease(id)));
        let ttl = left.first().copied().filter(|_| lease.is_some()).unwrap_or(-1);
        let response = LeaseTimeToLiveResponse {
            header: Some(self.header_at(revision)),
            id,
            ttl,
            granted_ttl: lease.filter(|_| ttl >= 0).map_or(0, |lease| lease.ttl),
            keys,
        };
        Ok(respond(response, memory))
    }

    /// Lists the leases in this member's state, as in etcd.
    pub(super) async fn lease_leases(
        &self,
        validated: Validated<'_, LeaseLeasesRequest>,
    ) -> RpcResult<LeaseLeasesResponse> {
        let bytes = self.backend.kv().with(Store::lease_count) * size_of::<LeaseStatus>();
        let memory = reserve(validated.caller.budget(), bytes).await?;

        let (revision, leases) = self.backend.kv().with(|store| (store.revision(), store.leases()));
        let leases: Vec<_> = leases.map(|lease| LeaseStatus { id: lease.id }).collect();
        self.check_leases(validated.caller, &leases).await?;
        let response = LeaseLeasesResponse { header: Some(self.header_at(revision)), leases };
        Ok(respond(response, memory))
    }

    /// Checks that `caller` may read the keys of an answer.
    fn check_keys(&self, caller: &Caller, keys: &[Bytes]) -> Result<(), Error> {
        let known = self.validator.users();
        let rights = known.users.rights(&caller.identity());
        let checked = rights.and_then(|rights| {
            keys.iter().try_for_each(|key| rights.check(Access::Read, key, b""))
        });
        checked.map_err(Error::from).inspect_err(|error| self.note(caller, error))
    }

    /// Checks that `caller` may read the keys of all these leases.
    async fn check_leases(&self, caller: &Caller, leases: &[LeaseStatus]) -> Result<(), Error> {
        let identity = caller.identity();
        if self.validator.users().users.rights(&identity)?.is_root() {
            return Ok(());
        }

        for lease in leases {
            let checked = self.backend.kv().check_lease(&identity, lease.id, Access::Read);
            checked.map_err(Error::from).inspect_err(|error| self.note(caller, error))?;
            consume_budget().await;
        }
        Ok(())
    }

    /// The keys of the lease `id`, ascending, with their memory.
    async fn lease_keys(
        &self,
        id: i64,
        budget: Option<&ConnectionBudget>,
    ) -> Result<(Vec<Bytes>, ResponseMemory), Error> {
        let store = self.backend.kv();
        let mut bytes = 0;
        for piece in store.lease_keys(id) {
            bytes += piece.iter().map(|key| key.len() + KEY_OVERHEAD).sum::<usize>();
            yield_now().await;
        }

        let memory = reserve(budget, bytes).await?;
        let mut keys = Vec::new();
        for piece in store.lease_keys(id) {
            keys.extend(piece);
            memory.note_progress();
            yield_now().await;
        }

        keys.sort_unstable();
        keys.dedup();
        Ok((keys, memory))
    }

    /// Grants a lease of `ttl` seconds, but at least of the shortest length. If `id` is 0, chooses an unused id.
    /// Returns the latest revision and the grant.
    pub(super) async fn grant(
        &self,
        validated: Validated<'_, LeaseGrantRequest>,
    ) -> Result<(i64, Grant), Error> {
        let LeaseGrantRequest { id, ttl } = validated.request;
        self.backend.need_machine_level(1).await?;
        let _quota = self.reserve_quota(LEASE_BYTES).await?;
        let ttl = ttl.max(self.limits.min_lease_ttl_secs);

        if id != 0 {
            // A former lease with this id may have been revoked by its owner, while the leader's revocation is still in
            // flight (T4). An answer to `left` proves that the answering member was the leader.
            let question =
                LeaseQuestion { settle: vec![id], left: vec![id], ..LeaseQuestion::default() };
            let answer = ask(&self.backend, &question, self.limits.request_timeout).await?;
            if answer.left.iter().any(|seconds| *seconds >= 0) {
                // In the log the grant could get between the owner's revocation and the leader's.
                return Err(Refusal::LeaseExists.into());
            }
        }

        loop {
            let grant = Grant { id: if id == 0 { self.lease_ids.next() } else { id }, ttl };
            match self.write(validated.caller, Op::Grant(grant)).await {
                Err(Error::Rejected(Refusal::LeaseExists)) if id == 0 => {}
                Ok(Reply::Done(revision)) => return Ok((revision, grant)),
                Ok(_) => return Err(Error::WrongReply),
                Err(error) => return Err(error),
            }
        }
    }
}

/// Ids for leases that are granted without one. Each is higher than those that this member gave before.
///
/// The keys of locks and elections end with the id. So a list shows waiters in the order of the queue, as with etcd.
#[derive(Debug, Default)]
pub(super) struct LeaseIds {
    last: Mutex<i64>,
}

impl LeaseIds {
    /// The number of random bits below the time. They make equal ids rare, between members and after a clock was set
    /// back.
    const RANDOM_BITS: u32 = 21;

    fn next(&self) -> i64 {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let random = RandomState::new().build_hasher().finish() >> (u64::BITS - Self::RANDOM_BITS);
        // With the time in milliseconds, the sign bit stays clear until the year 2109.
        let id = ((now.as_millis() as u64) << Self::RANDOM_BITS) | random;

        let mut last = self.last.lock();
        *last = last.wrapping_add(1).max((id & i64::MAX as u64).cast_signed());
        *last
    }
}

/// One stream of renewals.
struct KeepAlive<B> {
    api: Api<B>,
    caller: Caller,
    requests: RequestMessages,
    /// Resolves when the stream has to end. `None` after the trailers.
    ended: Option<Ended>,
    /// The status that follows the answers of the last batch, if the requests have ended within it.
    end: Option<Status>,
}

impl<B: Backend> ResponseSource for KeepAlive<B> {
    type Item = Frame<Bytes>;

    async fn next(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        let ended = self.ended.as_mut()?;
        let answers = tokio::select! {
            biased;
            error = ended => Err(error.into()),
            answers = renew_next(&self.api, &self.caller, &mut self.requests, &mut self.end) => answers,
        };

        match answers {
            Ok(answers) => Some(Ok(Frame::data(answers))),
            Err(status) => {
                self.ended = None;
                Some(Ok(trailers(&status)))
            }
        }
    }
}

/// Renews the leases of the next requests, and returns their encoded answers. A status ends the stream.
async fn renew_next<B: Backend>(
    api: &Api<B>,
    caller: &Caller,
    requests: &mut RequestMessages,
    end: &mut Option<Status>,
) -> Result<Bytes, Status> {
    let renew = next_ids(api, caller, requests, end).await?;

    // The revision is from before the renewal, so that no success seems to come after the lease's end.
    let header = api.header();
    let question = LeaseQuestion::renewal(renew, &caller.identity());
    let mut ttls = ask(&api.backend, &question, api.limits.request_timeout).await?.renewed;

    if let Some(denied) = ttls.iter().position(|ttl| *ttl == DENIED) {
        // Users may have been enabled since the validation. A client with a password then fetches a token.
        let is_anonymous = caller.identity() == Identity::Anonymous;
        let error = Error::from(if is_anonymous {
            AuthError::UserEmpty
        } else {
            AuthError::PermissionDenied
        });
        api.note(caller, &error);
        if denied == 0 {
            return Err(error.into());
        }
        ttls.truncate(denied);
        *end = Some(error.into());
    }

    let mut answers = Vec::with_capacity(ttls.len() * RENEWAL_ANSWER_BYTES);
    for (id, ttl) in question.renew.into_iter().zip(ttls) {
        let answer = LeaseKeepAliveResponse { header, id, ttl };
        put_header(answer.encoded_len(), &mut answers)?;
        answer.encode_raw(&mut answers);
    }
    Ok(answers.into())
}

/// The leases of the next request, and of those that have arrived with it.
async fn next_ids<B: Backend>(
    api: &Api<B>,
    caller: &Caller,
    requests: &mut RequestMessages,
    end: &mut Option<Status>,
) -> Result<Vec<i64>, Status> {
    if let Some(status) = end.take() {
        return Err(status);
    }
    let first = next_request(requests).await?;
    let mut ids = vec![api.validate(caller, first).await?.request.id];

    let member = api.member_state();
    while ids.len() < RENEWAL_BATCH {
        // On a sole member, a stream that always has requests waits for nothing else, and would keep its thread.
        consume_budget().await;
        let request = tokio::select! {
            biased;
            request = next_request(requests) => request,
            () = ready(()) => break,
        };

        let validated = request.and_then(|request| {
            api.validator.validate(&member, caller, request).map_err(Status::from)
        });
        match validated {
            Ok(validated) => ids.push(validated.request.id),
            Err(status) => {
                *end = Some(status);
                break;
            }
        }
    }
    Ok(ids)
}

/// The next renewal, or the status `OK` once the client has closed its sending side.
async fn next_request(requests: &mut RequestMessages) -> Result<LeaseKeepAliveRequest, Status> {
    let (message, _memory) = requests.next().await?.ok_or_else(|| Status::ok(""))?;
    decode_message(message)
}
