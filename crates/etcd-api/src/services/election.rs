//! `v3electionpb.Election`: one leader at a time for each name, as long as its lease lasts.

use bytes::Bytes;
use oarlock_etcd_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest,
    ProclaimResponse, ResignRequest, ResignResponse,
};
use oarlock_kv::{
    pb::{KeyValue, PutRequest, RangeRequest, TxnRequest, event::EventType},
    prefix_end,
};
use tonic::{Code, Response, Status, codegen::BoxStream};

use super::{
    Api, RpcResult,
    changes::Changes,
    lock_queue::{Enqueued, QueueKey, created_at, first, first_of, lock_status, prefix},
    response_stream::{ResponseSource, ResponseStream},
};
use crate::{
    node::Backend,
    validation::{Caller, Validated},
};

impl<B: Backend> Api<B> {
    pub(super) async fn campaign(
        &self,
        validated: Validated<'_, CampaignRequest>,
    ) -> RpcResult<CampaignResponse> {
        let caller = validated.caller;
        let lease = self.lease_for(caller, validated.request.lease).await.map_err(lock_status)?;
        let CampaignRequest { name, value, .. } = validated.request;
        let prefix = prefix(&name);

        let Enqueued { queue_key, mut header, is_first, waiter } =
            self.enqueue(caller, &prefix, lease, value).await.map_err(lock_status)?;
        if !is_first {
            let reached =
                self.wait_until_first(caller, &prefix, &queue_key).await.map_err(lock_status)?;
            header = reached.ok_or_else(not_leader)?;
        }

        waiter.keep_key();
        let leader = LeaderKey { name, key: queue_key.key, rev: queue_key.created, lease };
        Ok(Response::new(CampaignResponse { header: Some(header), leader: Some(leader) }))
    }

    pub(super) async fn proclaim(
        &self,
        validated: Validated<'_, ProclaimRequest>,
    ) -> RpcResult<ProclaimResponse> {
        let caller = validated.caller;
        let ProclaimRequest { leader, value } = validated.request;
        let (queue_key, lease) = leader_key(leader)?;

        // Writes another value to the leader's key. Without a `lease`, the key keeps the one that it has.
        let is_leader = created_at(&queue_key.key, queue_key.created);
        let key = queue_key.key;
        let put = PutRequest { key, value, lease, ignore_lease: lease == 0, ..Default::default() };
        let txn = TxnRequest::when([is_leader]).and_then([put.into()]);
        let txn = self.validate(caller, txn).await.map_err(lock_status)?;
        let answer = self.txn(txn).await.map_err(lock_status)?.into_inner();
        if !answer.succeeded {
            return Err(not_leader());
        }
        Ok(Response::new(ProclaimResponse { header: Some(answer.header.unwrap_or_default()) }))
    }

    pub(super) async fn leader(
        &self,
        validated: Validated<'_, LeaderRequest>,
    ) -> RpcResult<LeaderResponse> {
        let first = first(&prefix(&validated.request.name));
        let (leader, header) =
            self.read_first(validated.caller, first).await.map_err(lock_status)?;
        let leader = leader.ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: Some(header), kv: Some(leader) }))
    }

    pub(super) async fn observe(
        &self,
        validated: Validated<'_, LeaderRequest>,
    ) -> RpcResult<BoxStream<LeaderResponse>> {
        Ok(Response::new(Box::pin(ResponseStream::of(Observer {
            api: self.clone(),
            caller: validated.caller.clone(),
            prefix: prefix(&validated.request.name),
            revision: 0,
            changes: None,
            has_leader: false,
        }))))
    }

    pub(super) async fn resign(
        &self,
        validated: Validated<'_, ResignRequest>,
    ) -> RpcResult<ResignResponse> {
        let caller = validated.caller;
        let (queue_key, _) = leader_key(validated.request.leader)?;
        let is_enqueued = created_at(&queue_key.key, queue_key.created);
        let header = self.delete_if(caller, is_enqueued).await.map_err(lock_status)?;
        Ok(Response::new(ResignResponse { header: Some(header) }))
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

/// The leader's key in the queue, and its lease.
fn leader_key(leader: Option<LeaderKey>) -> Result<(QueueKey, i64), Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    Ok((QueueKey { key: leader.key, created: leader.rev }, leader.lease))
}

/// A stream of leaders and their values.
struct Observer<B> {
    api: Api<B>,
    caller: Caller,
    prefix: Bytes,
    /// The revision that the client has been told of; 0 for the latest.
    revision: i64,
    /// The changes of the leader's key, or of all candidates' keys while there is no leader.
    changes: Option<Changes<B>>,
    has_leader: bool,
}

impl<B: Backend> ResponseSource for Observer<B> {
    type Item = LeaderResponse;

    async fn next(&mut self) -> Option<Result<LeaderResponse, Status>> {
        loop {
            match self.step().await {
                Ok(None) => {}
                Ok(Some(leader)) => {
                    let header = Some(self.api.header_at(self.revision));
                    return Some(Ok(LeaderResponse { header, kv: Some(leader) }));
                }
                Err(error) => return Some(Err(lock_status(error))),
            }
        }
    }
}

impl<B: Backend> Observer<B> {
    /// Looks for a leader, or waits for the next change. Returns the leader's key if it is new or has another value.
    async fn step(&mut self) -> Result<Option<KeyValue>, Status> {
        let Some(changes) = &mut self.changes else { return self.find_leader().await };
        let Some(change) = changes.next().await? else {
            // A compaction was faster.
            self.changes = None;
            self.revision = 0;
            return Ok(None);
        };

        let is_put = change.r#type() == EventType::Put;
        let key = change.kv.unwrap_or_default();
        self.revision = key.mod_revision;
        if self.has_leader && is_put {
            return Ok(Some(key));
        }
        if self.has_leader || is_put {
            self.changes = None;
        }
        Ok(None)
    }

    /// Reads the leader at the revision that was reached, so that no short-lived leader is skipped.
    async fn find_leader(&mut self) -> Result<Option<KeyValue>, Status> {
        let request = RangeRequest { revision: self.revision, ..first(&self.prefix) };
        let validated = self.api.validate(&self.caller, request).await?;
        let found = match self.api.range(validated).await {
            Err(error) if error.code() == Code::OutOfRange && self.revision > 0 => {
                self.revision = 0; // compacted
                return Ok(None);
            }
            found => found?.into_inner(),
        };

        let (leader, header) = first_of(found);
        if self.revision == 0 {
            self.revision = header.revision;
        }
        self.has_leader = leader.is_some();

        let (key, end) = match &leader {
            Some(leader) => (leader.key.clone(), Bytes::new()),
            None => (self.prefix.clone(), prefix_end(&self.prefix)),
        };
        let next = self.revision + 1;
        self.changes = Some(Changes::new(&self.api, &self.caller, key, end, next).await?);
        Ok(leader)
    }
}
