//! The calls of `etcdserverpb.KV` that [`batch`](crate::batch) carries out together.
//!
//! Calls that need only the log or the present state begin here. The methods in [`kv`](super::kv), which may wait,
//! handle the rest: large requests, a full store, read-only transactions, and messages that cannot be
//! decoded.

use std::{sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use oarlock_kv::{
    Level, PendingReply, Reply, ReplyPin, Store, check_delete_range, check_put, check_range,
    check_txn, is_read_only,
    pb::{
        DeleteRangeRequest, PutRequest, RangeRequest, RangeResponse, ResponseHeader, TxnRequest,
        command::Op,
    },
};
use prost::Message;

use super::{Api, Error, kv, level_0};
use crate::{
    backend::{Backend, Vitals},
    batch::{Call, MESSAGE_HEADER, Queue},
    quota,
    room::{Client, Held},
};

/// The additional time after which a call without a reply is given up. Normally the node ends every request by its
/// deadline.
const GRACE: Duration = Duration::from_millis(500);
/// The largest answer that is built while other calls wait, in bytes.
const SMALL_ANSWER: usize = 64 << 10;
/// How many keys a range may visit while other calls wait.
const FEW_KEYS: usize = 100;

/// A method whose calls are carried out together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
}

impl Method {
    const ALL: [Self; 4] = [Self::Range, Self::Put, Self::DeleteRange, Self::Txn];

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

/// The state of this member, read once for a batch of calls.
pub(crate) struct MemberState {
    vitals: Vitals,
    is_learner: bool,
    level: Level,
    /// Whether the quota is used up.
    is_full: bool,
}

impl MemberState {
    /// Refuses calls that a learner, or a member without a leader, does not serve.
    fn allows(&self, requires_leader: bool, serializable: bool) -> Result<(), Error> {
        if self.is_learner && !serializable {
            return Err(Error::NotSupportedForLearner);
        }
        if requires_leader && self.vitals.leader == 0 { Err(Error::NoLeader) } else { Ok(()) }
    }

    fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.vitals.cluster_id,
            member_id: self.vitals.member_id,
            revision,
            raft_term: self.vitals.term,
        }
    }

    /// Adds the ids and the term to a reply's header. The state machine does not know them.
    pub(crate) fn complete(&self, reply: &mut Reply) {
        if let Some(header) = kv::header(reply) {
            *header = self.header(header.revision);
        }
    }
}

/// How a checked call is served.
pub(crate) enum Dispatch {
    /// The command is to be proposed. `pin` keeps the keys of its answer.
    Write { command: Bytes, pin: Option<ReplyPin> },
    /// [`Api::read_few`] or [`Api::read_many`] answers the read. Unless it is serializable, the state first has to show
    /// all writes that were acknowledged before the call (O24).
    Read(RangeRequest),
    /// The gRPC service handles the call.
    Service,
}

impl<B: Backend> Api<B> {
    /// How long a call waits for its reply.
    pub(crate) fn reply_timeout(&self) -> Duration {
        self.limits.request_timeout.saturating_add(GRACE)
    }

    pub(crate) fn member_state(&self) -> MemberState {
        let (vitals, store) = (self.backend.vitals(), self.backend.kv());
        let own = self.backend.cluster().member(vitals.member_id).map(|member| member.is_learner);
        MemberState {
            vitals,
            is_learner: own.unwrap_or(false),
            level: store.with(Store::level),
            is_full: quota::is_full(store, self.limits.quota_bytes),
        }
    }

    /// Checks a call, and decides how it is served.
    ///
    /// # Errors
    /// The error for the client. The call has no effect.
    pub(crate) fn begin(&self, state: &MemberState, call: &Call) -> Result<Dispatch, Error> {
        let mut message = call.body.clone();
        message.advance(MESSAGE_HEADER.min(message.len()));
        let store = self.backend.kv();
        let op = match call.method {
            Method::Range => {
                let Ok(request) = RangeRequest::decode(message) else {
                    return Ok(Dispatch::Service);
                };
                state.allows(call.requires_leader, request.serializable)?;
                check_range(&request)?;
                return Ok(Dispatch::Read(request));
            }
            Method::Put => {
                let Ok(request) = PutRequest::decode(message) else { return Ok(Dispatch::Service) };
                state.allows(call.requires_leader, false)?;
                check_put(&request)?;
                if state.is_full {
                    return Ok(Dispatch::Service);
                }
                Op::Put(request)
            }
            Method::DeleteRange => {
                let Ok(request) = DeleteRangeRequest::decode(message) else {
                    return Ok(Dispatch::Service);
                };
                state.allows(call.requires_leader, false)?;
                check_delete_range(&request)?;
                Op::DeleteRange(request)
            }
            Method::Txn => {
                let Ok(request) = TxnRequest::decode(message) else { return Ok(Dispatch::Service) };
                state.allows(call.requires_leader, false)?;
                check_txn(&request, self.limits.max_txn_ops)?;
                if state.level == Level::Latest {
                    level_0::check_txn(&request, self.limits.max_txn_ops)?;
                }
                if is_read_only(&request) || state.is_full || self.is_large(&request) {
                    return Ok(Dispatch::Service);
                }
                store.check_cost(&request)?;
                Op::Txn(request)
            }
        };
        let pin = store.pin_reply(&op);
        Ok(Dispatch::Write { command: self.command(op)?, pin })
    }

    /// Reads the keys of `reply`, and returns their memory.
    ///
    /// # Errors
    /// There are too many, or there is no memory for them now: use [`Api::complete_many`].
    pub(crate) fn complete_few(
        &self,
        reply: &mut PendingReply,
        client: &Client,
    ) -> Result<Option<Held>, NoRoom> {
        if reply.measure() != Ok(true) {
            return Err(NoRoom);
        }
        let held = hold(client, reply.bytes())?;
        if reply.step() == Ok(true) { Ok(held) } else { Err(NoRoom) }
    }

    /// Proposes commands, each with a number, whose replies go to `queue`.
    pub(crate) fn propose_many(&self, commands: Vec<(u64, Bytes)>, queue: &Arc<Queue>) {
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

    /// Looks the keys of reads up together, so that their cache misses overlap.
    pub(crate) fn prefetch<'a>(&self, reads: impl Iterator<Item = &'a RangeRequest>) {
        /// More would keep a command waiting for the lock, and push the first keys out of the caches.
        const MAX_KEYS: usize = 1000;
        let keys = reads.take(MAX_KEYS).map(|read| &read.key[..]);
        self.backend.kv().with(|store| store.prefetch_reads(keys));
    }

    /// Answers a read of few keys from the present state. `None` if there are too many, or if there is no memory for
    /// the answer now.
    ///
    /// # Errors
    /// The error for the client.
    pub(crate) fn read_few(
        &self,
        request: &RangeRequest,
        client: &Client,
        state: &MemberState,
    ) -> Result<Option<(RangeResponse, Option<Held>)>, Error> {
        let store = self.backend.kv();
        // So few keys are gathered faster than they are measured: long values are not copied.
        let is_sorted = request.sort_order != 0 && request.limit > 0;
        let few = || store.with(|it| it.measure(request, FEW_KEYS)).map(|part| part.next.is_none());
        if !request.range_end.is_empty() && (is_sorted || !few()?) {
            return Ok(None);
        }
        let reading = store.read(request)?;
        if !reading.is_complete() {
            return Ok(None);
        }
        let mut response = reading.finish();
        let bytes = if response.kvs.is_empty() { 0 } else { response.encoded_len() };
        let Ok(held) = hold(client, bytes) else { return Ok(None) };
        response.header = response.header.map(|header| state.header(header.revision));
        Ok(Some((response, held)))
    }
}

/// An answer is not small, or there is no memory for it now.
pub(crate) struct NoRoom;

/// Reserves memory for an answer, if it needs any.
fn hold(client: &Client, bytes: usize) -> Result<Option<Held>, NoRoom> {
    if bytes == 0 {
        return Ok(None);
    }
    if bytes > SMALL_ANSWER {
        return Err(NoRoom);
    }
    client.try_hold(bytes).map(Some).ok_or(NoRoom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_have_their_paths() {
        for method in Method::ALL {
            assert_eq!(Method::at(method.path()), Some(method));
        }
        assert_eq!(Method::at("/etcdserverpb.KV/Compact"), None);
    }
}
