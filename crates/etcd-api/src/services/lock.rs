//! `v3lockpb.Lock`: locks that end with a lease.

use bytes::Bytes;
use oarlock_etcd_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use oarlock_kv::pb::DeleteRangeRequest;
use tonic::{Response, Status};

use super::{
    Api, RpcResult,
    lock_queue::{Enqueued, lock_status, prefix},
};
use crate::{admission::Admitted, node::Backend};

impl<B: Backend> Api<B> {
    pub(super) async fn lock(
        &self,
        admitted: Admitted<'_, LockRequest>,
    ) -> RpcResult<LockResponse> {
        let caller = admitted.caller;
        let lease = self.lease_for(caller, admitted.request.lease).await.map_err(lock_status)?;
        let prefix = prefix(&admitted.request.name);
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
        admitted: Admitted<'_, UnlockRequest>,
    ) -> RpcResult<UnlockResponse> {
        let caller = admitted.caller;
        let delete = DeleteRangeRequest { key: admitted.request.key, ..Default::default() };
        let delete = self.admit(caller, delete).await.map_err(lock_status)?;
        let answer = self.delete_range(delete).await.map_err(lock_status)?;
        Ok(Response::new(UnlockResponse { header: answer.into_inner().header }))
    }
}
