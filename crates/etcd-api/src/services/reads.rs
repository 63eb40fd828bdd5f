//! Reads the keys of an answer: measures them, waits for their memory, and only then gathers them (K8).

use oarlock_grpc::{ConnectionBudget, LimitWarning, ResponseMemory};
use oarlock_kv::{
    PendingReply, ReadError, Reply,
    pb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse, command::Op, response_op},
};
use tonic::Response;

use super::Api;
use crate::{error::Error, node::Backend, validation::Caller};

/// The largest answer that etcd's clients accept, in bytes (`defaultMaxCallRecvMsgSize` in their `options.go`).
pub(super) const MAX_ANSWER_BYTES: usize = i32::MAX as usize;

pub(super) fn check_size(bytes: usize) -> Result<(), Error> {
    static TOO_LARGE: LimitWarning = LimitWarning::new();
    if bytes > MAX_ANSWER_BYTES {
        TOO_LARGE.log("an answer is not sent, because it exceeds the limit of 2 GiB");
        return Err(Error::AnswerTooLarge { bytes, max: MAX_ANSWER_BYTES });
    }
    Ok(())
}

/// Waits until there is memory for an answer of `bytes`.
pub(super) async fn reserve(
    budget: Option<&ConnectionBudget>,
    bytes: usize,
) -> Result<ResponseMemory, Error> {
    check_size(bytes)?;
    Ok(match budget.filter(|_| bytes > 0) {
        Some(budget) => budget.reserve(bytes).await.into(),
        None => ResponseMemory::default(),
    })
}

/// A response that keeps its memory reserved until it is sent.
pub(super) fn respond<T>(message: T, memory: ResponseMemory) -> Response<T> {
    let mut response = Response::new(message);
    response.extensions_mut().insert(memory);
    response
}

impl<B: Backend> Api<B> {
    /// As [`write`](Self::write), with the keys that `op` asks for.
    pub(super) async fn write_and_read(
        &self,
        caller: &Caller,
        op: Op,
    ) -> Result<(Reply, ResponseMemory), Error> {
        let pin = self.backend.kv().pin_reply(&op);
        let reply = self.write(caller, op).await?;
        match pin {
            Some(pin) => self.read_after_write(pin.resume(reply), caller.budget()).await,
            None => Ok((reply, ResponseMemory::default())),
        }
    }

    /// Completes the reply to a command that took effect.
    pub(super) async fn read_after_write(
        &self,
        reply: PendingReply,
        budget: Option<&ConnectionBudget>,
    ) -> Result<(Reply, ResponseMemory), Error> {
        let effect = reply.changed().map(|reply| {
            let branch = if reply.succeeded() { "" } else { " by its failure branch" };
            (reply.revision(), branch)
        });

        let read = read_keys(reply, budget).await;
        read.map_err(|cause| {
            let Some((revision, branch)) = effect else { return cause };
            let cause = match cause {
                Error::ReadAgain(_) => "the history that it needs has been freed".to_owned(),
                cause => cause.to_string(),
            };
            Error::AnswerLost { revision, branch, cause }
        })
    }

    /// Answers a checked transaction that only reads, from the present state, which must be new enough for it (O24).
    pub(super) async fn read_txn(
        &self,
        request: &TxnRequest,
        budget: Option<&ConnectionBudget>,
    ) -> Result<(TxnResponse, ResponseMemory), Error> {
        let store = self.backend.kv();
        let mut is_repeated = false;
        loop {
            let read = async {
                let mut comparing = store.compare(request)?;
                while !comparing.step()? {
                    tokio::task::yield_now().await;
                }
                read_keys(comparing.finish()?, budget).await
            };

            match read.await {
                Ok((Reply::Txn(mut response), memory)) => {
                    response.header = response.header.map(|header| self.header_at(header.revision));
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
        budget: Option<&ConnectionBudget>,
    ) -> Result<(RangeResponse, ResponseMemory), Error> {
        // Outside of a transaction, a negative revision means the latest one.
        let request = RangeRequest { revision: request.revision.max(0), ..request };
        let txn = TxnRequest { success: vec![request.into()], ..Default::default() };

        let (mut answer, memory) = self.read_txn(&txn, budget).await?;
        match answer.responses.pop().and_then(|op| op.response) {
            Some(response_op::Response::ResponseRange(range)) => {
                Ok((RangeResponse { header: answer.header, ..range }, memory))
            }
            _ => Err(Error::WrongReply),
        }
    }
}

/// Each piece releases the store's lock, so a write waits for one piece at most.
async fn read_keys(
    mut reply: PendingReply,
    budget: Option<&ConnectionBudget>,
) -> Result<(Reply, ResponseMemory), Error> {
    while !reply.measure()? {
        check_size(reply.bytes())?;
        tokio::task::yield_now().await;
    }

    let memory = reserve(budget, reply.bytes()).await?;
    while !reply.step()? {
        memory.note_progress();
        tokio::task::yield_now().await;
    }
    Ok((reply.finish(), memory))
}
