//! `etcdserverpb.KV`: reads and writes of keys.

use std::sync::Arc;

use bytes::Bytes;
use oarlock_kv::{
    Level, ReadError, Reply, Shared, Store, check_delete_range, check_put, check_range, check_txn,
    command, is_read_only,
    pb::{
        Compaction, DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest,
        RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse, command::Op, request_op,
    },
};
use tonic::{Request, Response, async_trait};

use super::{Answer, Api, Error, level_0, pace::Pace, size};
use crate::{
    backend::Backend,
    pb::etcdserverpb::{CompactionRequest, CompactionResponse, kv_server::Kv},
    room::{Client, Held},
};

/// The largest answer that etcd's clients accept, in bytes (`defaultMaxCallRecvMsgSize` in their `options.go`).
pub(super) const MAX_ANSWER: usize = i32::MAX as usize;

#[async_trait]
impl<B: Backend> Kv for Api<B> {
    async fn range(&self, request: Request<RangeRequest>) -> Answer<RangeResponse> {
        if !request.get_ref().serializable {
            self.require_voter()?;
        }
        self.require_leader(&request)?;
        let client = client(&request);
        let request = request.into_inner();
        check_range(&request).map_err(Error::from)?;
        if !request.serializable {
            self.backend.read_index().await?; // O24
        }
        self.read_range(&request, client).await
    }

    async fn put(&self, request: Request<PutRequest>) -> Answer<PutResponse> {
        self.require_voter()?;
        self.require_leader(&request)?;
        let client = client(&request);
        let request = request.into_inner();
        check_put(&request).map_err(Error::from)?;
        self.check_quota().await?;
        let room = self.room(client, |store| size::put(store, &request)).await?;
        match self.write(Op::Put(request)).await? {
            Reply::Put(response) => Ok(room.answer(response)),
            other => Err(mismatch(&other)),
        }
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Answer<DeleteRangeResponse> {
        self.require_voter()?;
        self.require_leader(&request)?;
        let client = client(&request);
        let request = request.into_inner();
        check_delete_range(&request).map_err(Error::from)?;
        let room = self.room(client, |store| size::delete_range(store, &request)).await?;
        match self.write(Op::DeleteRange(request)).await? {
            Reply::DeleteRange(response) => Ok(room.answer(response)),
            other => Err(mismatch(&other)),
        }
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Answer<TxnResponse> {
        self.require_voter()?;
        self.require_leader(&request)?;
        let client = client(&request);
        let request = request.into_inner();
        check_txn(&request, self.limits.max_txn_ops).map_err(Error::from)?;
        if self.backend.kv().with(Store::level) == Level::Latest {
            level_0::check_txn(&request, self.limits.max_txn_ops).map_err(Error::from)?;
        }
        let size = |store: &Shared| size::txn(store, &request);
        if !is_read_only(&request) {
            if any(&request, &|op| matches!(op, request_op::Request::RequestPut(_))) {
                self.check_quota().await?;
            }
            let room = self.room(client, size).await?;
            return match self.write(Op::Txn(request)).await? {
                Reply::Txn(response) => Ok(room.answer(response)),
                other => Err(mismatch(&other)),
            };
        }
        // A transaction that only reads needs no entry in the log.
        if !is_serializable(&request) {
            self.backend.read_index().await?; // O24
        }
        let room = self.room(client, size).await?;
        let mut response = retry_read_once(|| self.backend.kv().read_txn(&request))?;
        response.header = response.header.map(|header| self.header_at(header.revision));
        Ok(room.answer(response))
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> Answer<CompactionResponse> {
        self.require_voter()?;
        self.require_leader(&request)?;
        let CompactionRequest { revision, physical } = request.into_inner();
        self.backend.need_machine_level(1).await?;
        let revision = match self.write(Op::Compaction(Compaction { revision })).await? {
            Reply::Done(revision) => revision,
            other => return Err(mismatch(&other)),
        };
        if physical {
            self.backend.freeing().free_all().await;
        }
        Ok(Response::new(CompactionResponse { header: Some(self.header_at(revision)) }))
    }
}

/// The connection of a request. A test that calls the API directly has none.
pub(super) fn client<T>(request: &Request<T>) -> Option<Client> {
    request.extensions().get().cloned()
}

/// The memory reserved for an answer. It is attached to the response.
pub(super) struct AnswerRoom(Option<Arc<Held>>);

impl AnswerRoom {
    pub(super) fn answer<T>(self, message: T) -> Response<T> {
        let mut response = Response::new(message);
        if let Some(held) = self.0 {
            response.extensions_mut().insert(held);
        }
        response
    }
}

impl<B: Backend> Api<B> {
    /// Answers a checked request from the present state, which must be new enough for it (O24).
    pub(super) async fn read_range(
        &self,
        request: &RangeRequest,
        client: Option<Client>,
    ) -> Answer<RangeResponse> {
        let (store, mut pace) = (self.backend.kv(), Pace::default());
        let bytes = size::paced_range(store, request, &mut pace).await;
        let room = self.room(client, |_| bytes).await?;
        let mut response = range_in_pieces(store, request, &mut pace).await?;
        response.header = response.header.map(|header| self.header_at(header.revision));
        Ok(room.answer(response))
    }

    /// Waits until there is memory for an answer of the given size.
    pub(super) async fn room(
        &self,
        client: Option<Client>,
        size: impl Fn(&Shared) -> usize + Send + Sync,
    ) -> Result<AnswerRoom, Error> {
        let bytes = size(self.backend.kv());
        if bytes > MAX_ANSWER {
            return Err(Error::AnswerTooLarge { bytes, max: MAX_ANSWER });
        }
        let Some(client) = client.filter(|_| bytes > 0) else { return Ok(AnswerRoom(None)) };
        Ok(AnswerRoom(Some(Arc::new(client.hold(bytes).await))))
    }

    /// The entry for `op`, unless that is too large.
    pub(super) fn command(&self, op: Op) -> Result<Bytes, Error> {
        let command = command::encode(op)?;
        if command.len() > self.limits.max_request_bytes {
            Err(Error::TooLarge)
        } else {
            Ok(command)
        }
    }

    /// Replicates `op`. Answers when it is durable on a majority and applied on this member.
    pub(super) async fn write(&self, op: Op) -> Result<Reply, Error> {
        let mut reply = self.backend.propose(self.command(op)?).await?;
        if let Some(header) = header(&mut reply) {
            *header = self.header_at(header.revision);
        }
        Ok(reply)
    }
}

/// Answers `request`, and lets other requests pass meanwhile: a list of a million keys takes about a second.
pub(super) async fn range_in_pieces(
    store: &Shared,
    request: &RangeRequest,
    pace: &mut Pace,
) -> Result<RangeResponse, Error> {
    let mut reading = store.read(request)?;
    loop {
        match reading.step() {
            Ok(true) => return Ok(reading.finish()),
            Ok(false) => pace.after_piece(store).await,
            // Once more, without pauses.
            Err(ReadError::TooSlow | ReadError::Replaced) => return Ok(store.range(request)?),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Reads once more if a snapshot replaced the state meanwhile, or if the read took too long.
pub(super) fn retry_read_once<T>(read: impl Fn() -> Result<T, ReadError>) -> Result<T, Error> {
    let answer = match read() {
        Err(ReadError::TooSlow | ReadError::Replaced) => read(),
        answer => answer,
    };
    answer.map_err(Error::from)
}

/// The header of a reply, which has only the revision.
pub(super) fn header(reply: &mut Reply) -> Option<&mut ResponseHeader> {
    match reply {
        Reply::Put(response) => response.header.as_mut(),
        Reply::DeleteRange(response) => response.header.as_mut(),
        Reply::Txn(response) => response.header.as_mut(),
        _ => None,
    }
}

/// Whether the transaction accepts a stale state: it has reads, and all of them are serializable. A comparison cannot
/// ask for that, so a transaction without reads is answered from a linearizable state. (etcd's `isTxnSerializable`
/// allows a stale state for one without reads.)
fn is_serializable(txn: &TxnRequest) -> bool {
    let mut ops = txn.success.iter().chain(&txn.failure).peekable();
    let serializable = |op: &RequestOp| match &op.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        _ => false,
    };
    ops.peek().is_some() && ops.all(serializable)
}

/// Whether `test` holds for any operation of the transaction, including those of nested transactions. `test` is not
/// called for a nested transaction itself.
fn any(txn: &TxnRequest, test: &dyn Fn(&request_op::Request) -> bool) -> bool {
    txn.success.iter().chain(&txn.failure).any(|RequestOp { request }| match request {
        Some(request_op::Request::RequestTxn(nested)) => any(nested, test),
        Some(request) => test(request),
        None => false,
    })
}

/// A reply of the wrong kind. This is a bug, so the client gets an internal error.
pub(crate) fn mismatch(reply: &Reply) -> tonic::Status {
    log::error!(
        "a client is told of an internal error: its command was applied and answered with the reply of another kind; \
         please report this: {}",
        match reply {
            Reply::Put(_) => "put",
            Reply::DeleteRange(_) => "delete",
            Reply::Txn(_) => "txn",
            _ => "another",
        }
    );
    tonic::Status::internal("oarlock: the command was answered with the reply of another kind")
}
