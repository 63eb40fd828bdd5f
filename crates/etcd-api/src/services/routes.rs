//! The gRPC routes: every method, and the admission in front of it.
//!
//! To add a method:
//!
//! 1. Declare it in `crates/etcd-proto/proto`, and run `cargo xtask codegen`.
//! 2. List it below, and give it a JSON path in `gateway/paths.rs`.
//! 3. Give its request [`Rules`](crate::admission::Rules) in `admission/rules.rs`, which say who may call it.
//! 4. Write its handler, of the same name, in the file of its service.

use std::sync::{Arc, atomic::Ordering};

use axum::{
    Router,
    extract::{self, State},
    middleware::{self, Next},
    response::Response,
    routing::any,
};
use oarlock_etcd_proto::{etcdserverpb as pb, v3electionpb as election, v3lockpb as lock};
use oarlock_grpc::deadline;
use tokio::time::Instant;
use tonic::{
    Request, Streaming, async_trait, codec::CompressionEncoding, codegen::BoxStream,
    service::Routes,
};

use super::{Api, RpcResult, unserved, watch};
use crate::{
    admission::Caller,
    metrics::{ClientCounts, OpenCall},
    node::Backend,
};

/// The API as tonic's services.
#[derive(Clone)]
pub(crate) struct GrpcServices<B>(pub(crate) Api<B>);

/// Implements each method: it admits the request, and passes it to the method of [`Api`] with the same name.
macro_rules! services {
    ($($service:path { $($method:ident($request:ty) -> $response:ty;)+ })+) => {$(
        #[async_trait]
        impl<B: Backend> $service for GrpcServices<B> {$(
            async fn $method(&self, request: Request<$request>) -> RpcResult<$response> {
                let (metadata, extensions, request) = request.into_parts();
                let caller = Caller::of_request(&metadata.into_headers(), extensions);
                self.0.$method(self.0.admit(&caller, request).await?).await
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
        lease_keep_alive(Streaming<pb::LeaseKeepAliveRequest>) -> BoxStream<pb::LeaseKeepAliveResponse>;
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
        // tonic applies the limit to a compressed message before and after unpacking.
        macro_rules! limited {
            ($server:expr) => {
                $server
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_decoding_message_size(max_bytes)
            };
        }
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
            .route(watch::PATH, any(move |request| self.clone().watch(request)))
            .layer(middleware::from_fn(deadline::enforce))
            .layer(middleware::from_fn(unserved::explain_unserved))
            .layer(middleware::from_fn_with_state(counts, count))
    }
}

/// Marks a request that the batch loop has passed on, and counts itself.
#[derive(Clone)]
pub(crate) struct Counted;

/// Counts the calls of known methods. As the outermost layer, it sees the code that the client gets.
async fn count(
    State(counts): State<Arc<ClientCounts>>,
    request: extract::Request,
    next: Next,
) -> Response {
    let is_new = unserved::speaks_grpc(&request) && request.extensions().get::<Counted>().is_none();
    let Some(method) = counts.method(request.uri().path()).filter(|_| is_new) else {
        return next.run(request).await;
    };
    method.started.fetch_add(1, Ordering::Relaxed);
    let call = OpenCall::new(&counts, method, Instant::now(), None);
    let request = request.map(|body| call.request(body));
    call.response(next.run(request)).await
}
