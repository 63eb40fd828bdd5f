//! `v3lockpb.Lock`: locks that end with a lease.

use bytes::Bytes;
use oarlock_etcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use oarlock_kv::pb::DeleteRangeRequest;
use tonic::{Response, Status};

use super::{
    Api, RpcResult,
    lock_queue::{Enqueued, lock_status, prefix},
};
use crate::{node::Backend, validation::Validated};

impl<B: Backend> Api<B> {
    pub(super) async fn lock(
        &self,
        validated: Validated<'_, LockRequest>,
    ) -> RpcResult<LockResponse> {
        let caller = validated.caller;
        let lease = self.lease_for(caller, validated.request.lease).await.map_err(lock_status)?;
        let prefix = prefix(&validated.request.name);

        let Enqueued { queue_key, mut header, is_first, waiter } =
            self.enqueue(caller, &prefix, lease, Bytes::new()).await.map_err(lock_status)?;
        if !is_first {
            let reached =
                self.wait_until_first(caller, &prefix, &queue_key).await.map_err(lock_status)?;
            header = reached.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        }

        waiter.keep_key();
        Ok(Response::new(LockResponse { header: Some(header), key: queue_key.key }))
    }

    pub(super) async fn unlock(
        &self,
        validated: Validated<'_, UnlockRequest>,
    ) -> RpcResult<UnlockResponse> {
        let caller = validated.caller;
        let delete = DeleteRangeRequest { key: validated.request.key, ..Default::default() };
        let delete = self.validate(caller, delete).await.map_err(lock_status)?;
        let answer = self.delete_range(delete).await.map_err(lock_status)?;
        Ok(Response::new(UnlockResponse { header: answer.into_inner().header }))
    }
}
