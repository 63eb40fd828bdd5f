//! `v3lockpb.Lock`: locks that end with a lease.

use bytes::Bytes;
use oarlock_kv::pb::DeleteRangeRequest;
use tonic::{Request, Response, Status, async_trait};

use super::{
    Answer, Api,
    turns::{Caller, Entered, lock_status, prefix},
};
use crate::{
    backend::Backend,
    pb::{
        etcdserverpb::kv_server::Kv,
        v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse, lock_server::Lock},
    },
};

#[async_trait]
impl<B: Backend> Lock for Api<B> {
    async fn lock(&self, request: Request<LockRequest>) -> Answer<LockResponse> {
        let caller = Caller::of(&request);
        let lease = self.lease_for(&request, request.get_ref().lease).await.map_err(lock_status)?;
        let prefix = prefix(&request.get_ref().name);
        let Entered { place, mut header, is_first, waiter } =
            self.enter(&caller, &prefix, lease, Bytes::new()).await.map_err(lock_status)?;
        if !is_first {
            let turn = self.wait_for_turn(&caller, &prefix, &place).await.map_err(lock_status)?;
            header = turn.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        }
        waiter.keep_key();
        Ok(Response::new(LockResponse { header: Some(header), key: place.key }))
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> Answer<UnlockResponse> {
        let caller = Caller::of(&request);
        let delete = DeleteRangeRequest { key: request.into_inner().key, ..Default::default() };
        let answer = self.delete_range(caller.request(delete)).await.map_err(lock_status)?;
        Ok(Response::new(UnlockResponse { header: answer.into_inner().header }))
    }
}
