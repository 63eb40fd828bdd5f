//! The methods of etcd's gRPC services, one file for each service. [`routes`] lists them.
//!
//! A method gets a request that [`admission`](crate::admission) has checked, and reaches the node only through
//! [`Backend`].

mod alarm;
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
mod reads;
mod response_stream;
pub(crate) mod routes;
mod snapshot;
mod stream_shutdown;
#[cfg(test)]
pub(crate) mod tests;
mod throttle;
mod unserved;
mod watch;

use std::sync::Arc;

use oarlock_kv::{Store, pb::ResponseHeader};
use tonic::Status;

pub(crate) use backups::Backups;
pub(crate) use batched::{Dispatch, Method, complete_header};
pub(crate) use kv::mismatch;
pub(crate) use learner::ClientVersion;
use lease::LeaseIds;
pub(crate) use stream_shutdown::StreamShutdown;
pub(crate) use unserved::speaks_grpc;

use crate::{
    admission::{Admission, Admitted, Caller, MemberState, Rules},
    error::Error,
    limits::RequestLimits,
    node::Backend,
};

/// The result of a method.
type RpcResult<T> = Result<tonic::Response<T>, Status>;

/// The services, with a common backend.
#[derive(Clone)]
pub(crate) struct Api<B> {
    backend: B,
    limits: Arc<RequestLimits>,
    admission: Arc<Admission>,
    /// Locked while a request raises the alarm `NOSPACE`.
    raising: Arc<tokio::sync::Mutex<()>>,
    lease_ids: Arc<LeaseIds>,
    stream_shutdown: StreamShutdown,
    backups: Backups,
}

impl<B: Backend> Api<B> {
    pub(crate) fn new(
        backend: B,
        limits: RequestLimits,
        stream_shutdown: StreamShutdown,
        backups: Backups,
    ) -> Self {
        let admission = Arc::new(Admission::new(limits, backend.kv().clone()));
        let (limits, raising, lease_ids) = (Arc::new(limits), Arc::default(), Arc::default());
        Self { backend, limits, admission, raising, lease_ids, stream_shutdown, backups }
    }

    pub(crate) fn member_state(&self) -> MemberState {
        MemberState::of(&self.backend)
    }

    /// [`Admission::admit`] for a single request, with the member's present state.
    fn admit<'a, R: Rules>(
        &'a self,
        caller: &'a Caller,
        request: R,
    ) -> Result<Admitted<'a, R>, Error> {
        self.admission.admit(&self.member_state(), caller, request)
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
