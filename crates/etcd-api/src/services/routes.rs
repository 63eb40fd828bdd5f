//! The gRPC routes: every method, and the validation in front of it.
//!
//! To add a method:
//!
//! 1. Declare it in `crates/etcd-proto/proto`, and run `cargo xtask codegen`.
//! 2. List it below, and give it a JSON path in `gateway/paths.rs`.
//! 3. Give its request [`Rules`](crate::validation::Rules) in `validation/rules.rs`, which say who may call it.
//! 4. Write its handler, of the same name, in the file of its service.
//!
//! Some methods bypass the generated traits, and have a route of their own in [`Api::routes`]: those that carry values,
//! which tonic would copy, and the streams of requests, whose buffers it would keep.

use std::{
    convert::identity,
    sync::{Arc, atomic::Ordering},
};

use axum::{
    Router,
    extract::{self, State},
    middleware::{self, Next},
    response::Response,
    routing::any,
};
use bytes::Buf;
use http_body_util::BodyExt;
use oarlock_etcd_proto::{
    etcdserverpb as pb, schema::METHODS, v3electionpb as election, v3lockpb as lock,
};
use oarlock_grpc::{
    MESSAGE_HEADER, Peer, RequestBudget, RequestMessages, UNCOUNTED_REQUEST_BYTES, deadline,
};
use prost::Message;
use tokio::time::Instant;
use tonic::{Request, Status, async_trait, codegen::BoxStream, service::Routes};

use super::{Api, ClientVersion, Method, RpcResult, range_body::unary_response, unserved, watch};
use crate::{
    metrics::{CallNotes, ClientCounts, Keys, OpenCall},
    node::Backend,
    validation::Caller,
};

pub(crate) const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// The API as tonic's services.
#[derive(Clone)]
pub(crate) struct GrpcServices<B>(pub(crate) Api<B>);

/// Implements each method: it validates the request, and passes it to the method of [`Api`] with the same name.
macro_rules! services {
    ($($service:path { $($method:ident($request:ty) -> $response:ty;)+ })+) => {$(
        #[async_trait]
        impl<B: Backend> $service for GrpcServices<B> {$(
            async fn $method(&self, request: Request<$request>) -> RpcResult<$response> {
                let (metadata, extensions, request) = request.into_parts();
                let caller = Caller::of_request(&metadata.into_headers(), extensions);
                self.0.$method(self.0.validate(&caller, request).await?).await
            }
        )+}
    )+};
}

services! {
    pb::kv_server::Kv {
        range(pb::RangeRequest) -> pb::RangeResponse;
        put(pb::PutRequest) -> pb::PutResponse;
        delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
        txn(pb::TxnRequest) -> pb::TxnResponse;
        compact(pb::CompactionRequest) -> pb::CompactionResponse;
    }
    pb::lease_server::Lease {
        lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
        lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
        lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
        lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    }
    pb::cluster_server::Cluster {
        member_add(pb::MemberAddRequest) -> pb::MemberAddResponse;
        member_remove(pb::MemberRemoveRequest) -> pb::MemberRemoveResponse;
        member_update(pb::MemberUpdateRequest) -> pb::MemberUpdateResponse;
        member_list(pb::MemberListRequest) -> pb::MemberListResponse;
        member_promote(pb::MemberPromoteRequest) -> pb::MemberPromoteResponse;
    }
    pb::maintenance_server::Maintenance {
        alarm(pb::AlarmRequest) -> pb::AlarmResponse;
        status(pb::StatusRequest) -> pb::StatusResponse;
        defragment(pb::DefragmentRequest) -> pb::DefragmentResponse;
        hash(pb::HashRequest) -> pb::HashResponse;
        hash_kv(pb::HashKvRequest) -> pb::HashKvResponse;
        snapshot(pb::SnapshotRequest) -> BoxStream<pb::SnapshotResponse>;
        move_leader(pb::MoveLeaderRequest) -> pb::MoveLeaderResponse;
    }
    pb::auth_server::Auth {
        auth_enable(pb::AuthEnableRequest) -> pb::AuthEnableResponse;
        auth_disable(pb::AuthDisableRequest) -> pb::AuthDisableResponse;
        auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
        authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
        user_add(pb::AuthUserAddRequest) -> pb::AuthUserAddResponse;
        user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
        user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
        user_delete(pb::AuthUserDeleteRequest) -> pb::AuthUserDeleteResponse;
        user_change_password(pb::AuthUserChangePasswordRequest) -> pb::AuthUserChangePasswordResponse;
        user_grant_role(pb::AuthUserGrantRoleRequest) -> pb::AuthUserGrantRoleResponse;
        user_revoke_role(pb::AuthUserRevokeRoleRequest) -> pb::AuthUserRevokeRoleResponse;
        role_add(pb::AuthRoleAddRequest) -> pb::AuthRoleAddResponse;
        role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
        role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
        role_delete(pb::AuthRoleDeleteRequest) -> pb::AuthRoleDeleteResponse;
        role_grant_permission(pb::AuthRoleGrantPermissionRequest) -> pb::AuthRoleGrantPermissionResponse;
        role_revoke_permission(pb::AuthRoleRevokePermissionRequest) -> pb::AuthRoleRevokePermissionResponse;
    }
    lock::lock_server::Lock {
        lock(lock::LockRequest) -> lock::LockResponse;
        unlock(lock::UnlockRequest) -> lock::UnlockResponse;
    }
    election::election_server::Election {
        campaign(election::CampaignRequest) -> election::CampaignResponse;
        proclaim(election::ProclaimRequest) -> election::ProclaimResponse;
        leader(election::LeaderRequest) -> election::LeaderResponse;
        observe(election::LeaderRequest) -> BoxStream<election::LeaderResponse>;
        resign(election::ResignRequest) -> election::ResignResponse;
    }
}

impl<B: Backend> Api<B> {
    /// The services as routes.
    pub(crate) fn routes(self) -> Router {
        let services = GrpcServices(self.clone());
        let counts = Arc::clone(&self.counts);
        let max_bytes = self.limits.max_message_bytes();

        macro_rules! limited {
            ($server:expr) => {
                $server.max_decoding_message_size(max_bytes)
            };
        }

        macro_rules! own_route {
            ($method:ident, $encode:expr) => {{
                let api = self.clone();
                let call = async move |request| {
                    let (caller, request) = decode(request).await?;
                    api.$method(api.validate(&caller, request).await?).await
                };
                any(async move |request| {
                    call(request).await.map_or_else(Status::into_http, $encode)
                })
            }};
        }

        let watches = self.clone();
        let renewals = self.clone();
        // Reports the health of the server process only, as in etcd. `/health` also checks the quorum.
        let (_, health) = tonic_health::server::health_reporter();

        Routes::new(limited!(pb::kv_server::KvServer::new(services.clone())))
            .add_service(limited!(pb::lease_server::LeaseServer::new(services.clone())))
            .add_service(limited!(lock::lock_server::LockServer::new(services.clone())))
            .add_service(limited!(election::election_server::ElectionServer::new(services.clone())))
            .add_service(limited!(pb::cluster_server::ClusterServer::new(services.clone())))
            .add_service(limited!(pb::maintenance_server::MaintenanceServer::new(services.clone())))
            .add_service(limited!(pb::auth_server::AuthServer::new(services.clone())))
            .add_service(limited!(health))
            .into_axum_router()
            .route(watch::PATH, any(move |request| watches.watch(request)))
            .route(KEEP_ALIVE, any(move |request| renewals.lease_keep_alive(request)))
            .route(RANGE_STREAM, own_route!(range_stream, identity))
            .route(Method::Put.path(), own_route!(put, unary_response))
            .route(Method::Txn.path(), own_route!(txn, unary_response))
            .layer(middleware::from_fn_with_state((self.requests, max_bytes), receive))
            .layer(middleware::from_fn(deadline::enforce))
            .layer(middleware::from_fn_with_state(counts, count))
    }
}

/// Receives the message of a method that takes only one, and counts it until the method has answered (S6). The method
/// gets it whole and unpacked.
async fn receive(
    State((budget, max_bytes)): State<(RequestBudget, usize)>,
    request: extract::Request,
    next: Next,
) -> Response {
    let path = request.uri().path();
    let takes_one = METHODS.iter().any(|method| method.path == path && !method.streams_requests);
    if !takes_one && !path.starts_with("/grpc.health.v1.Health/") {
        return next.run(request).await;
    }

    // Anybody may log in, and waits for bcrypt. So a login must hold nothing that the budget counts.
    let max_bytes = match path {
        AUTHENTICATE => UNCOUNTED_REQUEST_BYTES - MESSAGE_HEADER,
        _ if path.starts_with("/etcdserverpb.Lease/") => UNCOUNTED_REQUEST_BYTES,
        _ => max_bytes,
    };

    let (mut head, body) = request.into_parts();
    let received =
        async { RequestMessages::new(&head.headers, body, &budget, max_bytes)?.single().await };
    match received.await {
        Ok((message, _memory)) => {
            head.headers.remove("grpc-encoding");
            if let Some(notes) = head.extensions.get::<Arc<CallNotes>>() {
                notes.keys.get_or_init(|| Keys::of(head.uri.path(), &message));
            }
            next.run(extract::Request::from_parts(head, message.into())).await
        }
        Err(status) => status.into_http(),
    }
}

/// The caller and the message of a request that has passed [`receive`].
async fn decode<R: Message + Default>(request: extract::Request) -> Result<(Caller, R), Status> {
    let (head, body) = request.into_parts();
    let message = body.collect().await.map_err(|error| Status::internal(error.to_string()))?;
    Ok((Caller::of_request(&head.headers, head.extensions), decode_message(message.to_bytes())?))
}

/// Decodes a message with gRPC's header. If that is a `Bytes`, the result shares its buffer.
pub(super) fn decode_message<R: Message + Default>(mut message: impl Buf) -> Result<R, Status> {
    message.advance(MESSAGE_HEADER.min(message.remaining()));
    R::decode(message).map_err(|error| Status::internal(error.to_string()))
}

/// Marks a request that the batch loop has passed on, and counts itself.
#[derive(Clone)]
pub(crate) struct Counted;

/// Counts the calls of known methods. As the outermost layer, it sees the code that the client gets.
///
/// It calls `explain_unserved` itself, because each layer clones all those inside it for every request.
async fn count(
    State(counts): State<Arc<ClientCounts>>,
    request: extract::Request,
    next: Next,
) -> Response {
    let is_new = unserved::speaks_grpc(&request) && request.extensions().get::<Counted>().is_none();
    let Some(method) = counts.method(request.uri().path()).filter(|_| is_new) else {
        return unserved::explain_unserved(request, next).await;
    };

    method.started.fetch_add(1, Ordering::Relaxed);
    let by_version = if method.is_unary() { &counts.unary_calls } else { &counts.streams };
    by_version.add(ClientVersion::of(request.headers()).minor(), 1);

    let address = request.extensions().get().map(Peer::address);
    let notes = CallNotes { address, ..CallNotes::default() };
    let call = OpenCall::new(&counts, method, Instant::now(), None, notes);
    let mut request = request.map(|body| call.request(body));
    request.extensions_mut().insert(call.notes());
    call.response(unserved::explain_unserved(request, next)).await
}
