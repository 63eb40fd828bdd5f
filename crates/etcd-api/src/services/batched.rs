//! The calls of `etcdserverpb.KV` that [`batch`](crate::batch) carries out together.
//!
//! Calls that need only the log or the present state begin here. The methods in [`kv`], which may wait,
//! handle the rest: large requests, a full store, and messages that cannot be decoded.

use std::{sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use oarlock_grpc::{ConnectionBudget, MESSAGE_HEADER, Reservation};
use oarlock_kv::{
    PendingReply, ReplyPin,
    command::Action,
    is_read_only,
    pb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, command::Op},
};
use prost::Message;

use super::{Api, small_reads::ReadRequest};
use crate::{
    error::Error,
    node::{Backend, ReplyQueue},
    replica::quota::{self, Headroom, QuotaReservation},
    validation::{Caller, MemberState, Rules, is_about_caller},
};

/// The additional time after which a call without a reply is given up. Normally the node ends every request by its
/// deadline.
const GRACE: Duration = Duration::from_millis(500);
/// The largest answer that is built while other calls wait, in bytes.
const SMALL_ANSWER_BYTES: usize = 64 << 10;

/// A method whose calls are carried out together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl Method {
    /// In the order of their declaration.
    pub(crate) const ALL: [Self; 4] = [Self::Range, Self::Put, Self::DeleteRange, Self::Txn];

    /// The path of its requests.
    pub(crate) const fn path(self) -> &'static str {
        match self {
            Self::Range => "/etcdserverpb.KV/Range",
            Self::Put => "/etcdserverpb.KV/Put",
            Self::DeleteRange => "/etcdserverpb.KV/DeleteRange",
            Self::Txn => "/etcdserverpb.KV/Txn",
        }
    }

    /// The method with this path.
    pub(crate) fn at(path: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|method| method.path() == path)
    }
}

/// How a validated call is served.
pub(crate) enum Dispatch {
    /// The command is to be proposed. `pin` keeps the keys of its answer.
    Write { command: Bytes, pin: Option<ReplyPin>, quota: QuotaReservation },
    /// [`Api::read_few`] or [`Api::read_many`] answers the read. Unless it is serializable, the state first has to show
    /// all writes that were acknowledged before the call (O24).
    Read(ReadRequest),
    /// The gRPC service handles the call.
    Service,
}

impl<B: Backend> Api<B> {
    /// How long a call waits for its reply.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.limits.request_timeout.saturating_add(GRACE)
    }

    /// Decodes and validates a call whose `body` has gRPC's header, and decides how it is served.
    ///
    /// # Errors
    /// The error for the client. The call has no effect.
    pub(crate) fn begin(
        &self,
        member: &MemberState,
        headroom: Headroom,
        caller: &Caller,
        method: Method,
        body: &Bytes,
    ) -> Result<Dispatch, Error> {
        // The service waits for a newer state, and verifies a signature away from the connections' thread.
        if member.is_replaying || member.is_behind || self.validator.must_verify(member, caller) {
            return Ok(Dispatch::Service);
        }
        match self.dispatch(member, headroom, caller, method, body) {
            // The service catches up before it refuses a caller.
            Err(error) if is_about_caller(&error) => Ok(Dispatch::Service),
            dispatch => dispatch,
        }
    }

    fn dispatch(
        &self,
        member: &MemberState,
        headroom: Headroom,
        caller: &Caller,
        method: Method,
        body: &Bytes,
    ) -> Result<Dispatch, Error> {
        let mut message = body.clone();
        message.advance(MESSAGE_HEADER.min(message.len()));

        let op = match method {
            Method::Range => {
                let Ok(request) = RangeRequest::decode(message) else {
                    return Ok(Dispatch::Service);
                };
                let validated = self.validator.validate(member, caller, request)?;
                return Ok(Dispatch::Read(ReadRequest::Range(validated.request)));
            }
            Method::Put => {
                let Ok(request) = PutRequest::decode(message) else { return Ok(Dispatch::Service) };
                let validated = self.validator.validate(member, caller, request)?;
                Op::Put(validated.request)
            }
            Method::DeleteRange => {
                let Ok(request) = DeleteRangeRequest::decode(message) else {
                    return Ok(Dispatch::Service);
                };
                Op::DeleteRange(self.validator.validate(member, caller, request)?.request)
            }
            Method::Txn => {
                let Ok(request) = TxnRequest::decode(message) else { return Ok(Dispatch::Service) };
                // A worker validates a large transaction, since counting its cost takes long. A learner refuses it
                // here.
                if !member.is_learner && self.validator.is_large(request.operations()) {
                    return Ok(Dispatch::Service);
                }
                let validated = self.validator.validate(member, caller, request)?;
                if is_read_only(&validated.request) {
                    return Ok(Dispatch::Read(ReadRequest::Txn(validated.request)));
                }
                Op::Txn(validated.request)
            }
        };

        let bytes = match &op {
            Op::Put(put) => quota::put_bytes(put),
            Op::Txn(txn) => quota::txn_bytes(txn),
            _ => 0,
        };
        let Some(quota) = self.quota.reserve(headroom, bytes) else { return Ok(Dispatch::Service) };

        let pin = self.backend.kv().pin_reply(&op);
        let command = self.command(caller.identity(), Action::Op(op))?;
        Ok(Dispatch::Write { command, pin, quota })
    }

    /// Reads the keys of `reply`, and returns their memory.
    ///
    /// # Errors
    /// There are too many, or there is no memory for them now: use [`Api::complete_many`].
    pub(crate) fn complete_few(
        &self,
        reply: &mut PendingReply,
        budget: &ConnectionBudget,
    ) -> Result<Option<Reservation>, NeedsWorker> {
        if reply.measure() != Ok(true) {
            return Err(NeedsWorker);
        }
        let reservation = reserve_small(budget, reply.bytes())?;
        if reply.step() == Ok(true) { Ok(reservation) } else { Err(NeedsWorker) }
    }

    /// Proposes commands, each with a number, whose replies go to `queue`.
    pub(crate) fn propose_many(&self, commands: Vec<(u64, Bytes)>, queue: &Arc<ReplyQueue>) {
        self.backend.propose_many(commands, queue);
    }

    /// Resolves when the state shows everything that was acknowledged before the call (O24).
    pub(crate) async fn read_index(&self) -> Result<(), Error> {
        self.backend.read_index().await
    }

    /// Whether the state shows everything that was acknowledged before the call, without a round (O24).
    pub(crate) fn is_state_current(&self) -> bool {
        self.backend.is_state_current()
    }
}

/// An answer is not small, or there is no memory for it now.
pub(crate) struct NeedsWorker;

/// Reserves memory for an answer, if it needs any.
pub(super) fn reserve_small(
    budget: &ConnectionBudget,
    bytes: usize,
) -> Result<Option<Reservation>, NeedsWorker> {
    if bytes == 0 {
        return Ok(None);
    }
    if bytes > SMALL_ANSWER_BYTES {
        return Err(NeedsWorker);
    }
    budget.try_reserve(bytes).map(Some).ok_or(NeedsWorker)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_have_their_paths() {
        let counts = crate::metrics::ClientCounts::new(false);
        for (place, method) in Method::ALL.into_iter().enumerate() {
            assert_eq!(method as usize, place);
            assert!(counts.method(method.path()).is_some(), "{method:?}");
            assert_eq!(Method::at(method.path()), Some(method));
        }
        assert_eq!(Method::at("/etcdserverpb.KV/Compact"), None);
    }
}
