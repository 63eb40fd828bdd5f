//! The served part of etcd's v3 gRPC API. It reaches the node only through [`Backend`], and knows nothing of raft, the
//! log's files or sockets.

mod alarm;
mod calls;
mod changes;
mod cluster;
mod election;
mod error;
mod items;
mod kv;
mod learner;
mod lease;
mod level_0;
mod lock;
mod maintenance;
mod pace;
mod range_body;
mod reply;
mod snapshot;
mod stream_ends;
#[cfg(test)]
pub(crate) mod tests;
mod turns;
mod unserved;
mod watch;

use std::{future::ready, sync::Arc, time::Duration};

use axum::{Router, middleware, routing::any};
use oarlock_kv::Store;
use tokio::sync::Semaphore;
use tonic::{Request, Status, codec::CompressionEncoding, service::Routes};

pub(crate) use calls::{Dispatch, MemberState, Method};
pub(crate) use error::Error;
pub(crate) use kv::mismatch;
pub(crate) use learner::ClientVersion;
use lease::LeaseIds;
pub(crate) use maintenance::API_VERSION;
pub(crate) use range_body::trailers;
pub(crate) use stream_ends::StreamEnds;
pub(crate) use unserved::{is_grpc, speaks_grpc};
pub(crate) use watch::ConnectionWatches;

use crate::{
    backend::Backend,
    backups::Backups,
    deadline,
    pb::{
        etcdserverpb::{
            ResponseHeader, cluster_server::ClusterServer, kv_server::KvServer,
            lease_server::LeaseServer, maintenance_server::MaintenanceServer,
        },
        v3electionpb::election_server::ElectionServer,
        v3lockpb::lock_server::LockServer,
    },
};

/// The limits that the API enforces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The largest request, in bytes.
    pub(crate) max_request_bytes: usize,
    /// The longest list of operations in a transaction.
    pub(crate) max_txn_ops: usize,
    /// The size in bytes from which puts are refused, as [`quota::used`](crate::quota::used) counts it; `None` for no
    /// limit.
    pub(crate) quota_bytes: Option<u64>,
    /// Whether to refuse changes of the membership that would endanger the quorum.
    pub(crate) strict_reconfig_check: bool,
    /// Whether members may have `https` URLs, because this one has a certificate for them.
    pub(crate) members_use_tls: bool,
    /// The interval of progress notifications for idle watches that ask for them.
    pub(crate) watch_progress_interval: Duration,
    /// The shortest lease, in seconds. Requests for a shorter one get this one.
    pub(crate) shortest_lease: i64,
    /// How long a request may wait for a leader.
    pub(crate) request_timeout: Duration,
}

impl Limits {
    /// The largest gRPC message that carries a request, in bytes.
    pub(crate) const fn largest_message(&self) -> usize {
        self.max_request_bytes.saturating_add(MESSAGE_OVERHEAD)
    }
}

/// Additional bytes for gRPC frames and small fields around the largest request, as in etcd.
const MESSAGE_OVERHEAD: usize = 512 << 10;

/// The services, with a common backend.
#[derive(Clone)]
pub(crate) struct Api<B> {
    backend: B,
    limits: Arc<Limits>,
    /// Locked while a request raises the alarm `NOSPACE`.
    raising: Arc<tokio::sync::Mutex<()>>,
    lease_ids: Arc<LeaseIds>,
    /// The operations that large transactions may still have.
    operations: Arc<Semaphore>,
    ends: StreamEnds,
    backups: Backups,
}

impl<B: Backend> Api<B> {
    pub(crate) fn new(backend: B, limits: Limits, ends: StreamEnds, backups: Backups) -> Self {
        let (limits, raising, lease_ids) = (Arc::new(limits), Arc::default(), Arc::default());
        let operations = Arc::new(Semaphore::new(reply::MAX_OPERATIONS));
        Self { backend, limits, raising, lease_ids, operations, ends, backups }
    }

    /// The services as routes.
    pub(crate) fn routes(self) -> Router {
        let largest = self.limits.largest_message();
        // tonic applies the limit to a compressed message before and after unpacking.
        macro_rules! limited {
            ($server:expr) => {
                $server
                    .accept_compressed(CompressionEncoding::Gzip)
                    .max_decoding_message_size(largest)
            };
        }
        // Reports the health of the server process only, as in etcd. `/health` also checks the quorum.
        let (_, health) = tonic_health::server::health_reporter();
        Routes::new(limited!(KvServer::new(self.clone())))
            .add_service(limited!(LeaseServer::new(self.clone())))
            .add_service(limited!(LockServer::new(self.clone())))
            .add_service(limited!(ElectionServer::new(self.clone())))
            .add_service(limited!(ClusterServer::new(self.clone())))
            .add_service(limited!(MaintenanceServer::new(self.clone())))
            .add_service(limited!(health))
            .into_axum_router()
            .route(watch::PATH, any(move |request| ready(self.watch(request))))
            .layer(middleware::from_fn(deadline::enforce))
            .layer(middleware::from_fn(unserved::explain_unserved))
    }

    /// Refuses requests with the header `hasleader` if there is no leader.
    fn require_leader<T>(&self, request: &Request<T>) -> Result<(), Error> {
        if requires_leader(request) && self.backend.vitals().leader == 0 {
            Err(Error::NoLeader)
        } else {
            Ok(())
        }
    }

    /// Refuses requests that a learner does not serve, which are all but serializable reads and its status, as in etcd.
    fn require_voter(&self) -> Result<(), Error> {
        let id = self.backend.vitals().member_id;
        let learner = self.backend.cluster().member(id).is_some_and(|member| member.is_learner);
        if learner { Err(Error::NotSupportedForLearner) } else { Ok(()) }
    }

    /// The header of an answer made at `revision`.
    fn header_at(&self, revision: i64) -> ResponseHeader {
        let vitals = self.backend.vitals();
        ResponseHeader {
            cluster_id: vitals.cluster_id,
            member_id: vitals.member_id,
            revision,
            raft_term: vitals.term,
        }
    }

    /// The header of an answer that has no revision of its own.
    fn header(&self) -> Option<ResponseHeader> {
        Some(self.header_at(self.backend.kv().with(Store::revision)))
    }
}

/// Whether the client wants no answer from a member without a leader.
fn requires_leader<T>(request: &Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

/// The result of a method.
type Answer<T> = Result<tonic::Response<T>, Status>;
