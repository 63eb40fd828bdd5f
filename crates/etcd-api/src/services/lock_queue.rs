//! The queue of keys behind locks and elections.
//!
//! Each waiter writes its own key below a common prefix, attached to its lease. The oldest key holds the lock. The
//! package `concurrency` of etcd's Go client uses the same keys, so its users and those of these services exclude each
//! other.

use bytes::Bytes;
use oarlock_etcd_proto::etcdserverpb::LeaseGrantRequest;
use oarlock_kv::{
    pb::{
        Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RangeResponse,
        ResponseHeader, TxnRequest, TxnResponse,
        compare::CompareResult,
        event::EventType,
        range_request::{SortOrder, SortTarget},
        response_op::Response as OpResponse,
    },
    prefix_end,
};
use tonic::{Code, Status};

use super::{Api, changes::Changes, stream_shutdown::Cleanup};
use crate::{error::Error, node::Backend, validation::Caller};

/// The length in seconds of the lease that is granted to a caller without one. That lease is not kept alive.
const DEFAULT_LEASE_TTL_SECS: i64 = 60;
/// How long to wait before the next try to remove a waiter that has gone.
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_millis(500);

/// A waiter's key in the queue.
#[derive(Clone, Debug)]
pub(super) struct QueueKey {
    pub(super) key: Bytes,
    /// The key's create revision. The lowest one is first in the queue.
    pub(super) created: i64,
}

/// The result of entering the queue.
pub(super) struct Enqueued<B: Backend> {
    pub(super) queue_key: QueueKey,
    pub(super) header: ResponseHeader,
    /// Whether the caller is first in the queue already.
    pub(super) is_first: bool,
    pub(super) waiter: Waiter<B>,
}

impl<B: Backend> Api<B> {
    /// The lease `id`, or a new one for 0.
    pub(super) async fn lease_for(&self, caller: &Caller, id: i64) -> Result<i64, Error> {
        if id != 0 {
            return Ok(id);
        }
        let request = LeaseGrantRequest { id: 0, ttl: DEFAULT_LEASE_TTL_SECS };
        let validated = self.validate(caller, request).await?;
        let (_, grant) = self.grant(validated).await?;
        Ok(grant.id)
    }

    /// Writes the key of `lease` below `prefix`. An existing key keeps its position in the queue, and gets the `value`.
    pub(super) async fn enqueue(
        &self,
        caller: &Caller,
        prefix: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Enqueued<B>, Status> {
        let api = self.clone();
        let caller = caller.clone();
        let prefix = prefix.clone();
        let cleanup = self.stream_shutdown.cleanup();
        let write = async move {
            let _until_there_is_a_waiter = cleanup;
            api.write_queue_key(&caller, &prefix, lease, value).await
        };
        // The task continues if the call is cancelled. Its `Waiter` is then dropped, which deletes the key.
        tokio::spawn(write).await.map_err(|_| Status::from(Error::Stopped))?
    }

    async fn write_queue_key(
        &self,
        caller: &Caller,
        prefix: &Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Enqueued<B>, Status> {
        let key = key_of(prefix, lease);
        let put = PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let own = RangeRequest { key: key.clone(), ..Default::default() };
        // Writes an existing key too, because the waiter of an earlier call may be about to delete it.
        let success = vec![put.into(), own.into(), first(prefix).into()];
        let txn = TxnRequest { success, ..Default::default() };
        let answer = self.txn(self.validate(caller, txn).await?).await?.into_inner();

        let own = key_in(&answer, 1).unwrap_or_default();
        let first = key_in(&answer, 2);
        let is_first = first.is_none_or(|first| first.create_revision == own.create_revision);
        let queue_key = QueueKey { key, created: own.create_revision };

        let mut waiter = Waiter::new(self, caller, written_at(&queue_key.key, own.mod_revision));
        if is_first && own.version > 1 {
            waiter.waits = None; // another call has got the lock with this lease
        }
        Ok(Enqueued { queue_key, header: answer.header.unwrap_or_default(), is_first, waiter })
    }

    /// Waits until every key below `prefix` that is older than `queue_key` is gone. Returns the header of the last
    /// read, or `None` if `queue_key` is gone too, because its lease has ended.
    pub(super) async fn wait_until_first(
        &self,
        caller: &Caller,
        prefix: &Bytes,
        queue_key: &QueueKey,
    ) -> Result<Option<ResponseHeader>, Status> {
        // Each waiter watches only its predecessor, so that a release wakes only one waiter.
        let before = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: queue_key.created - 1,
            keys_only: true,
            ..first(prefix)
        };

        loop {
            let (Some(before), header) = self.read_first(caller, before.clone()).await? else {
                break;
            };
            let next = header.revision + 1;
            let mut changes = Changes::new(self, caller, before.key, Bytes::new(), next).await?;
            while let Some(change) = changes.next().await?
                && change.r#type() != EventType::Delete
            {}
        }

        let own = RangeRequest { key: queue_key.key.clone(), ..Default::default() };
        let (own, header) = self.read_first(caller, own).await?;
        Ok(own.filter(|own| own.create_revision == queue_key.created).map(|_| header))
    }

    /// The first key of a range that `caller` reads.
    pub(super) async fn read_first(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> Result<(Option<KeyValue>, ResponseHeader), Status> {
        let validated = self.validate(caller, request).await?;
        let found = self.range(validated).await?;
        Ok(first_of(found.into_inner()))
    }

    /// Deletes the key of `condition`, if that holds.
    pub(super) async fn delete_if(
        &self,
        caller: &Caller,
        condition: Compare,
    ) -> Result<ResponseHeader, Status> {
        let delete = DeleteRangeRequest { key: condition.key.clone(), ..Default::default() };
        let txn = TxnRequest::when([condition]).and_then([delete.into()]);
        let answer = self.txn(self.validate(caller, txn).await?).await?.into_inner();
        Ok(answer.header.unwrap_or_default())
    }
}

/// A guard that deletes a waiter's key if the call ends while it waits. Otherwise the key would block the queue.
///
/// The deletion may be delayed, while the client calls again and gets the lock with the same key. So the key is deleted
/// only if no later call has written it.
pub(super) struct Waiter<B: Backend> {
    api: Api<B>,
    /// The caller, and the condition for deleting the key. `None` if the key is to stay.
    waits: Option<(Caller, Compare)>,
    cleanup: Cleanup,
}

impl<B: Backend> Waiter<B> {
    fn new(api: &Api<B>, caller: &Caller, unless_called_again: Compare) -> Self {
        let caller = caller.cleanup();
        Self {
            api: api.clone(),
            waits: Some((caller, unless_called_again)),
            cleanup: api.stream_shutdown.cleanup(),
        }
    }

    /// Ends the guard without deleting the key.
    pub(super) fn keep_key(mut self) {
        self.waits = None;
    }
}

impl<B: Backend> Drop for Waiter<B> {
    fn drop(&mut self) {
        let Some((caller, condition)) = self.waits.take() else { return };
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };

        let api = self.api.clone();
        let cleanup = self.cleanup.clone();
        runtime.spawn(async move {
            let _until_it_is_deleted = cleanup;
            while let Err(error) = api.delete_if(&caller, condition.clone()).await {
                if Error::kept_in(&error) == Some(&Error::Stopped) {
                    return; // the key ends with its lease
                }
                log::debug!(
                    target: "oarlock_server::api::turns",
                    "cannot delete the key of a waiter that has gone yet: {error}"
                );
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
    }
}

/// The prefix of the keys for `name`.
pub(super) fn prefix(name: &[u8]) -> Bytes {
    [name, b"/"].concat().into()
}

/// The oldest key below `prefix`.
pub(super) fn first(prefix: &Bytes) -> RangeRequest {
    RangeRequest {
        key: prefix.clone(),
        range_end: prefix_end(prefix),
        limit: 1,
        sort_order: SortOrder::Ascend.into(),
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    }
}

/// The key of `lease` below `prefix`, as Go prints the number.
fn key_of(prefix: &Bytes, lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    [prefix, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat().into()
}

/// Holds if `key` was created at `revision`.
pub(super) fn created_at(key: &Bytes, revision: i64) -> Compare {
    Compare::create_revision(key.to_vec(), CompareResult::Equal, revision)
}

/// Holds if `key` was written last at `revision`.
fn written_at(key: &Bytes, revision: i64) -> Compare {
    Compare::mod_revision(key.to_vec(), CompareResult::Equal, revision)
}

/// The first key that the operation `at` of a transaction has read.
fn key_in(answer: &TxnResponse, at: usize) -> Option<KeyValue> {
    match &answer.responses.get(at)?.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs.first().cloned(),
        _ => None,
    }
}

/// The first key that was read.
pub(super) fn first_of(found: RangeResponse) -> (Option<KeyValue>, ResponseHeader) {
    (found.kvs.into_iter().next(), found.header.unwrap_or_default())
}

/// The status for an error of a lock or an election. Its code is `Unknown`, as in etcd. Only `Unavailable` is kept, so
/// that the client tries another member.
pub(super) fn lock_status(error: impl Into<Status>) -> Status {
    let error = error.into();
    if error.code() == Code::Unavailable {
        return error;
    }

    // The cause stays, so that `explain_unserved` still gives a learner's refusal the code for its client.
    match Error::kept_in(&error) {
        Some(cause) => cause.clone().into_status(Code::Unknown),
        None => Status::unknown(error.message()),
    }
}
