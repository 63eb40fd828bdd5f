//! `v3electionpb.Election`: one leader at a time for each name, as long as its lease lasts.

use bytes::Bytes;
use oarlock_kv::{
    pb::{
        KeyValue, PutRequest, RangeRequest, ResponseHeader, TxnRequest, event::EventType,
        request_op::Request as Op,
    },
    prefix_end,
};
use tonic::{Code, Request, Response, Status, async_trait, codegen::BoxStream};

use super::{
    Answer, Api,
    changes::Changes,
    items::{Items, Source},
    turns::{Caller, Entered, QueueKey, created_at, first, first_of, lock_status, op, prefix},
};
use crate::{
    backend::Backend,
    pb::{
        etcdserverpb::kv_server::Kv,
        v3electionpb::{
            CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
            ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
            election_server::Election,
        },
    },
};

#[async_trait]
impl<B: Backend> Election for Api<B> {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Answer<CampaignResponse> {
        let caller = Caller::of(&request);
        let lease = self.lease_for(&request, request.get_ref().lease).await.map_err(lock_status)?;
        let CampaignRequest { name, value, .. } = request.into_inner();
        let prefix = prefix(&name);
        let Entered { place, mut header, is_first, waiter } =
            self.enter(&caller, &prefix, lease, value).await.map_err(lock_status)?;
        if !is_first {
            let turn = self.wait_for_turn(&caller, &prefix, &place).await.map_err(lock_status)?;
            header = turn.ok_or_else(not_leader)?;
        }
        waiter.keep_key();
        let leader = LeaderKey { name, key: place.key, rev: place.created, lease };
        Ok(Response::new(CampaignResponse { header: Some(header), leader: Some(leader) }))
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Answer<ProclaimResponse> {
        let caller = Caller::of(&request);
        let ProclaimRequest { leader, value } = request.into_inner();
        let (place, lease) = place(leader)?;
        let header = self.proclaim_at(&caller, &place, lease, value).await?;
        Ok(Response::new(ProclaimResponse { header: Some(header) }))
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Answer<LeaderResponse> {
        let first = first(&prefix(&request.get_ref().name));
        let found = self.range(Caller::of(&request).request(first)).await.map_err(lock_status)?;
        let (leader, header) = first_of(found.into_inner());
        let leader = leader.ok_or_else(|| Status::unknown("election: no leader"))?;
        Ok(Response::new(LeaderResponse { header: Some(header), kv: Some(leader) }))
    }

    async fn observe(&self, request: Request<LeaderRequest>) -> Answer<BoxStream<LeaderResponse>> {
        self.require_voter().map_err(lock_status)?;
        self.require_leader(&request).map_err(lock_status)?;
        Ok(Response::new(Box::pin(Items::of(Observer {
            api: self.clone(),
            caller: Caller::of(&request),
            prefix: prefix(&request.get_ref().name),
            revision: 0,
            changes: None,
            has_leader: false,
        }))))
    }

    async fn resign(&self, request: Request<ResignRequest>) -> Answer<ResignResponse> {
        let caller = Caller::of(&request);
        let (place, _) = place(request.into_inner().leader)?;
        let header = self.leave(&caller, &place).await.map_err(lock_status)?;
        Ok(Response::new(ResignResponse { header: Some(header) }))
    }
}

fn not_leader() -> Status {
    Status::unknown("election: not leader")
}

/// The leader's key in the queue, and its lease.
fn place(leader: Option<LeaderKey>) -> Result<(QueueKey, i64), Status> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    Ok((QueueKey { key: leader.key, created: leader.rev }, leader.lease))
}

impl<B: Backend> Api<B> {
    /// Writes another value to the leader's key. Without a `lease`, the key keeps the one that it has.
    async fn proclaim_at(
        &self,
        caller: &Caller,
        place: &QueueKey,
        lease: i64,
        value: Bytes,
    ) -> Result<ResponseHeader, Status> {
        let key = place.key.clone();
        let put = PutRequest { key, value, lease, ignore_lease: lease == 0, ..Default::default() };
        let txn = TxnRequest {
            compare: vec![created_at(&place.key, place.created)],
            success: vec![op(Op::RequestPut(put))],
            failure: Vec::new(),
        };
        let answer = self.txn(caller.request(txn)).await.map_err(lock_status)?.into_inner();
        if answer.succeeded { Ok(answer.header.unwrap_or_default()) } else { Err(not_leader()) }
    }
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

impl<B: Backend> Source for Observer<B> {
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
            (self.changes, self.revision) = (None, 0); // a compaction was faster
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
        let found = match self.api.range(self.caller.request(request)).await {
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
        self.changes = Some(Changes::new(&self.api, &self.caller, key, end, next));
        Ok(leader)
    }
}
