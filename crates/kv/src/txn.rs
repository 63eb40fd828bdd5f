//! Builders for transactions. They make etcd's own messages, so the result suits a [`Store`](crate::Store) and a gRPC
//! client alike.
//!
//! | to | use |
//! |---|---|
//! | create a key | [`TxnRequest::put_if_absent`] |
//! | compare and swap | [`TxnRequest::put_if_value`], [`TxnRequest::put_if_unchanged`] |
//! | delete what was read | [`TxnRequest::delete_if_unchanged`] |
//! | state any condition | [`TxnRequest::when`], [`and_then`](TxnRequest::and_then), [`or_else`](TxnRequest::or_else) |
//!
//! If the condition of one of the four ready-made transactions fails, it reads the key instead, so that the next
//! attempt needs no further request:
//!
//! ```
//! use oarlock_kv::{Answer, Reply, Store, pb::{TxnRequest, command::Op}};
//!
//! let mut store = Store::default();
//! let claim = |name: &str| Op::Txn(TxnRequest::put_if_absent("owner", name));
//! assert!(store.apply(&claim("ada"), Answer::Wanted)?.succeeded());
//!
//! let Reply::Txn(lost) = store.apply(&claim("bob"), Answer::Wanted)? else { unreachable!() };
//! let owner = lost.first_read().expect("the key exists");
//! assert_eq!((lost.succeeded, &owner.value[..]), (false, &b"ada"[..]));
//!
//! let take_over = TxnRequest::put_if_unchanged("owner", owner.mod_revision, "bob");
//! assert!(store.apply(&Op::Txn(take_over), Answer::Wanted)?.succeeded());
//! # Ok::<(), oarlock_kv::Refusal>(())
//! ```
//!
//! The builders check nothing. As for any transaction, call [`check_txn`](crate::check_txn) before it enters a log.

use bytes::Bytes;

use crate::pb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::request_op::Request;
use crate::pb::response_op::Response;
use crate::pb::{
    Compare, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest,
    TxnResponse,
};
use crate::{Reply, prefix_end};

fn bytes(from: impl Into<Vec<u8>>) -> Bytes {
    from.into().into()
}

impl TxnRequest {
    /// Puts `value` if `key` does not exist, and otherwise reads the key.
    #[must_use]
    pub fn put_if_absent(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        let absent = Compare::absent(key);
        let put = RequestOp::put(absent.key.clone(), value);
        Self::write_or_read(absent, put)
    }

    /// Puts `value` if `key` exists with the value `expected`, and otherwise reads the key. A key that was changed and
    /// changed back passes; [`put_if_unchanged`](Self::put_if_unchanged) notices that.
    #[doc(alias("compare_and_swap", "cas"))]
    #[must_use]
    pub fn put_if_value(
        key: impl Into<Vec<u8>>,
        expected: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> Self {
        let equal = Compare::value(key, CompareResult::Equal, expected);
        let put = RequestOp::put(equal.key.clone(), value);
        Self::write_or_read(equal, put)
    }

    /// Puts `value` if `key` was last changed at `mod_revision`, and otherwise reads the key. Revision 0 stands for a
    /// key that does not exist. Like every put without a lease, this detaches the key from its lease.
    #[doc(alias("compare_and_swap", "cas"))]
    #[must_use]
    pub fn put_if_unchanged(
        key: impl Into<Vec<u8>>,
        mod_revision: i64,
        value: impl Into<Vec<u8>>,
    ) -> Self {
        let unchanged = Compare::mod_revision(key, CompareResult::Equal, mod_revision);
        let put = RequestOp::put(unchanged.key.clone(), value);
        Self::write_or_read(unchanged, put)
    }

    /// Deletes `key` if it was last changed at `mod_revision`, and otherwise reads it.
    #[must_use]
    pub fn delete_if_unchanged(key: impl Into<Vec<u8>>, mod_revision: i64) -> Self {
        let unchanged = Compare::mod_revision(key, CompareResult::Equal, mod_revision);
        let delete = RequestOp::delete(unchanged.key.clone());
        Self::write_or_read(unchanged, delete)
    }

    fn write_or_read(condition: Compare, write: RequestOp) -> Self {
        let read = RequestOp::get(condition.key.clone());
        Self::when([condition]).and_then([write]).or_else([read])
    }

    /// Begins a transaction whose condition is that all `compares` hold, as `If` does in etcd's Go client. An empty
    /// list always holds.
    ///
    /// ```
    /// use oarlock_kv::pb::{Compare, RequestOp, TxnRequest, compare::CompareResult::Equal};
    /// use oarlock_kv::{Answer, Store, pb::command::Op};
    ///
    /// let mut store = Store::default();
    /// store.apply(&Op::Txn(TxnRequest::put_if_absent("todo/7", "paint")), Answer::Wanted)?;
    ///
    /// let idle = Compare::absent("doing/").with_prefix();
    /// let start = TxnRequest::when([idle, Compare::value("todo/7", Equal, "paint")])
    ///     .and_then([RequestOp::delete("todo/7"), RequestOp::put("doing/7", "paint")])
    ///     .or_else([RequestOp::get("todo/7")]);
    /// assert!(store.apply(&Op::Txn(start.clone()), Answer::Wanted)?.succeeded());
    /// assert!(!store.apply(&Op::Txn(start), Answer::Wanted)?.succeeded());
    /// # Ok::<(), oarlock_kv::Refusal>(())
    /// ```
    #[must_use]
    pub fn when(compares: impl IntoIterator<Item = Compare>) -> Self {
        Self { compare: compares.into_iter().collect(), ..Self::default() }
    }

    /// Appends operations that run, in order, if the condition holds.
    #[must_use]
    pub fn and_then(mut self, operations: impl IntoIterator<Item = RequestOp>) -> Self {
        self.success.extend(operations);
        self
    }

    /// Appends operations that run, in order, if the condition does not hold.
    #[must_use]
    pub fn or_else(mut self, operations: impl IntoIterator<Item = RequestOp>) -> Self {
        self.failure.extend(operations);
        self
    }
}

/// Each comparison reads "the key's field is `result` than the argument". The numbers of a missing key are 0.
impl Compare {
    /// Holds if `key` does not exist.
    #[must_use]
    pub fn absent(key: impl Into<Vec<u8>>) -> Self {
        Self::create_revision(key, CompareResult::Equal, 0)
    }

    /// Compares the value, byte by byte. This never holds for a missing key, not even with `NotEqual`.
    #[must_use]
    pub fn value(
        key: impl Into<Vec<u8>>,
        result: CompareResult,
        value: impl Into<Vec<u8>>,
    ) -> Self {
        Self::of(key, result, TargetUnion::Value(bytes(value)))
    }

    /// Compares the number of puts since the key was created, including the first.
    #[must_use]
    pub fn version(key: impl Into<Vec<u8>>, result: CompareResult, version: i64) -> Self {
        Self::of(key, result, TargetUnion::Version(version))
    }

    /// Compares the revision at which the key was created.
    #[must_use]
    pub fn create_revision(key: impl Into<Vec<u8>>, result: CompareResult, revision: i64) -> Self {
        Self::of(key, result, TargetUnion::CreateRevision(revision))
    }

    /// Compares the revision of the key's last change.
    #[must_use]
    pub fn mod_revision(key: impl Into<Vec<u8>>, result: CompareResult, revision: i64) -> Self {
        Self::of(key, result, TargetUnion::ModRevision(revision))
    }

    /// Compares the id of the key's lease, which is 0 if it has none.
    #[must_use]
    pub fn lease(key: impl Into<Vec<u8>>, result: CompareResult, lease: i64) -> Self {
        Self::of(key, result, TargetUnion::Lease(lease))
    }

    /// Makes the comparison apply to every key that begins with its key. If there is no such key, the result is the
    /// same as for a missing key.
    #[must_use]
    pub fn with_prefix(mut self) -> Self {
        self.range_end = prefix_end(&self.key);
        if self.key.is_empty() {
            self.key = Bytes::from_static(&[0]); // the lowest key, because an empty one is refused
        }
        self
    }

    fn of(key: impl Into<Vec<u8>>, result: CompareResult, operand: TargetUnion) -> Self {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        Self {
            result: result.into(),
            target: target.into(),
            key: bytes(key),
            range_end: Bytes::new(),
            target_union: Some(operand),
        }
    }
}

/// Operations on one key. For a range, a lease or a nested transaction, convert the whole request with `into`.
impl RequestOp {
    /// Reads `key`.
    #[must_use]
    pub fn get(key: impl Into<Vec<u8>>) -> Self {
        RangeRequest { key: bytes(key), ..RangeRequest::default() }.into()
    }

    /// Sets `key` to `value`, without a lease.
    #[must_use]
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Self {
        PutRequest { key: bytes(key), value: bytes(value), ..PutRequest::default() }.into()
    }

    /// Deletes `key`, if it exists.
    #[must_use]
    pub fn delete(key: impl Into<Vec<u8>>) -> Self {
        DeleteRangeRequest { key: bytes(key), ..DeleteRangeRequest::default() }.into()
    }
}

impl From<RangeRequest> for RequestOp {
    fn from(range: RangeRequest) -> Self {
        Self { request: Some(Request::RequestRange(range)) }
    }
}

impl From<PutRequest> for RequestOp {
    fn from(put: PutRequest) -> Self {
        Self { request: Some(Request::RequestPut(put)) }
    }
}

impl From<DeleteRangeRequest> for RequestOp {
    fn from(delete: DeleteRangeRequest) -> Self {
        Self { request: Some(Request::RequestDeleteRange(delete)) }
    }
}

impl From<TxnRequest> for RequestOp {
    fn from(txn: TxnRequest) -> Self {
        Self { request: Some(Request::RequestTxn(txn)) }
    }
}

impl TxnResponse {
    /// The first key of the first read in the branch that ran, not counting nested transactions. `None` if that read
    /// found nothing, or the branch has no read.
    #[must_use]
    pub fn first_read(&self) -> Option<&KeyValue> {
        let range = self.responses.iter().find_map(|op| match &op.response {
            Some(Response::ResponseRange(range)) => Some(range),
            _ => None,
        });
        range?.kvs.first()
    }
}

impl Reply {
    /// Whether the command's condition held. Only a transaction has one, so this is true for every other command.
    #[must_use]
    pub const fn succeeded(&self) -> bool {
        !matches!(self, Self::Txn(TxnResponse { succeeded: false, .. }))
    }
}
