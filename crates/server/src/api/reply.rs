//! Reads the keys of an answer: measures them, waits for their memory, and only then gathers them (K8).

use oarlock_kv::{
    PendingReply, ReadError, Reply,
    pb::{
        RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, command::Op,
        request_op::Request, response_op,
    },
};
use tokio::sync::SemaphorePermit;
use tonic::Response;

use super::{Api, Error, pace::Pace};
use crate::{
    backend::Backend,
    room::{Client, Sending},
};

/// The largest answer that etcd's clients accept, in bytes (`defaultMaxCallRecvMsgSize` in their `options.go`).
pub(super) const MAX_ANSWER: usize = i32::MAX as usize;

/// The limit for the operations of all large transactions in progress. A single one may have more.
pub(super) const MAX_OPERATIONS: usize = 256 << 10;
/// A transaction is large if it has more operations than this, and than it could have without nesting.
const UNCOUNTED_OPERATIONS: usize = 1000;

fn count_operations(txn: &TxnRequest) -> usize {
    let count = |op: &RequestOp| match &op.request {
        Some(Request::RequestTxn(txn)) => 1 + txn.compare.len() + count_operations(txn),
        _ => 1,
    };
    txn.success.iter().chain(&txn.failure).map(count).sum()
}

/// The connection of a request. A test that calls the API directly has none.
pub(super) fn client<T>(request: &tonic::Request<T>) -> Option<Client> {
    request.extensions().get().cloned()
}

pub(super) fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes > MAX_ANSWER { Err(Error::AnswerTooLarge { bytes, max: MAX_ANSWER }) } else { Ok(()) }
}

/// Waits until there is memory for an answer of `bytes`.
pub(super) async fn reserve(client: Option<&Client>, bytes: usize) -> Result<Sending, Error> {
    check_size(bytes)?;
    Ok(match client.filter(|_| bytes > 0) {
        Some(client) => client.hold(bytes).await.into(),
        None => Sending::default(),
    })
}

/// A response that keeps its memory reserved until it is sent.
pub(super) fn respond<T>(message: T, memory: Sending) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(memory);
    response
}

impl<B: Backend> Api<B> {
    /// As [`write`](Self::write), with the keys that `op` asks for.
    pub(super) async fn write_and_read(
        &self,
        op: Op,
        client: Option<Client>,
    ) -> Result<(Reply, Sending), Error> {
        let pin = self.backend.kv().pin_reply(&op);
        let reply = self.write(op).await?;
        match pin {
            Some(pin) => self.read_after_write(pin.resume(reply), client.as_ref()).await,
            None => Ok((reply, Sending::default())),
        }
    }

    /// Completes the reply to a command that took effect.
    pub(super) async fn read_after_write(
        &self,
        reply: PendingReply,
        client: Option<&Client>,
    ) -> Result<(Reply, Sending), Error> {
        let effect = reply.changed().map(|reply| {
            let has_failed = matches!(reply, Reply::Txn(txn) if !txn.succeeded);
            (reply.revision(), if has_failed { " by its failure branch" } else { "" })
        });
        let read = self.read_keys(reply, client, &mut Pace::default()).await;
        read.map_err(|cause| {
            let Some((revision, branch)) = effect else { return cause };
            let cause = match cause {
                Error::ReadAgain(_) => "the history that it needs has been freed".to_owned(),
                cause => cause.to_string(),
            };
            Error::AnswerLost { revision, branch, cause }
        })
    }

    pub(super) fn is_large(&self, txn: &TxnRequest) -> bool {
        count_operations(txn) > UNCOUNTED_OPERATIONS.max(self.limits.max_txn_ops.saturating_mul(2))
    }

    /// Counts the operations of a large transaction until the permit is dropped. Each takes about 500 bytes while it
    /// waits, a hundred times its size in the request.
    pub(super) fn admit_operations(
        &self,
        txn: &TxnRequest,
    ) -> Result<Option<SemaphorePermit<'_>>, Error> {
        if !self.is_large(txn) {
            return Ok(None);
        }
        let count = count_operations(txn).min(MAX_OPERATIONS);
        self.operations.try_acquire_many(count as u32).map(Some).map_err(|_| Error::TooManyRequests)
    }

    /// Answers a checked transaction that only reads, from the present state, which must be new enough for it (O24).
    pub(super) async fn read_txn(
        &self,
        request: &TxnRequest,
        client: Option<&Client>,
    ) -> Result<(TxnResponse, Sending), Error> {
        let (store, mut pace) = (self.backend.kv(), Pace::default());
        let mut is_repeated = false;
        loop {
            let read = async {
                let mut comparing = store.compare(request)?;
                while !comparing.step()? {
                    pace.after_piece(store).await;
                }
                self.read_keys(comparing.finish()?, client, &mut pace).await
            };
            match read.await {
                Ok((Reply::Txn(mut response), memory)) => {
                    response.header = response.header.map(|it| self.header_at(it.revision));
                    return Ok((response, memory));
                }
                Ok(_) => return Err(Error::WrongReply),
                Err(Error::ReadAgain(ReadError::TooSlow | ReadError::Replaced)) if !is_repeated => {
                    is_repeated = true;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// As [`read_txn`](Self::read_txn), for a range.
    pub(super) async fn read_range(
        &self,
        request: RangeRequest,
        client: Option<&Client>,
    ) -> Result<(RangeResponse, Sending), Error> {
        // Outside of a transaction, a negative revision means the latest one.
        let request = RangeRequest { revision: request.revision.max(0), ..request };
        let success = vec![RequestOp { request: Some(Request::RequestRange(request)) }];
        let txn = TxnRequest { success, ..Default::default() };
        let (mut answer, memory) = self.read_txn(&txn, client).await?;
        match answer.responses.pop().and_then(|op| op.response) {
            Some(response_op::Response::ResponseRange(range)) => {
                Ok((RangeResponse { header: answer.header, ..range }, memory))
            }
            _ => Err(Error::WrongReply),
        }
    }

    async fn read_keys(
        &self,
        mut reply: PendingReply,
        client: Option<&Client>,
        pace: &mut Pace,
    ) -> Result<(Reply, Sending), Error> {
        let store = self.backend.kv();
        while !reply.measure()? {
            check_size(reply.bytes())?;
            pace.after_piece(store).await;
        }
        let memory = reserve(client, reply.bytes()).await?;
        while !reply.step()? {
            memory.note_progress();
            pace.after_piece(store).await;
        }
        Ok((reply.finish(), memory))
    }
}
