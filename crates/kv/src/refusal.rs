//! Why a well-formed request has no effect.

use oarlock_auth::AuthError;

/// Why a request was refused. The request changed nothing, and every copy of the store refuses it in the same way.
///
/// The texts are those of etcd's `rpctypes`, which clients compare.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    /// The request has no key: give one.
    #[error("etcdserver: key is not provided")]
    EmptyKey,
    /// `ignore_value` or `ignore_lease` on a key that does not exist, or an operation without a request.
    #[error("etcdserver: key not found")]
    KeyNotFound,
    /// The request has both a value and `ignore_value`. Leave out one of them.
    #[error("etcdserver: value is provided")]
    ValueProvided,
    /// The request has both a lease and `ignore_lease`. Leave out one of them.
    #[error("etcdserver: lease is provided")]
    LeaseProvided,
    /// The lease has expired, was revoked, or was never granted: grant a new one.
    #[error("etcdserver: requested lease not found")]
    LeaseNotFound,
    /// A lease with this id exists. Choose another id.
    #[error("etcdserver: lease already exists")]
    LeaseExists,
    /// More operations in one list than the caller allows: send several transactions.
    #[error("etcdserver: too many operations in txn request")]
    TooManyOps,
    /// The transactions are nested too deep to be applied: flatten them.
    #[error("oarlock: transactions are nested too deep")]
    TooDeep,
    /// A transaction that writes one key twice.
    #[error("etcdserver: duplicate key given in txn request")]
    DuplicateKey,
    /// A sort order or target that is not in the protocol.
    #[error("etcdserver: invalid sort option")]
    InvalidSortOption,
    /// The revision has been compacted. Read at the latest revision.
    #[error("etcdserver: mvcc: required revision has been compacted")]
    Compacted,
    /// The revision does not exist yet: this copy of the store may be behind.
    #[error("etcdserver: mvcc: required revision is a future revision")]
    FutureRevision,
    /// The store is at a [`Level`](crate::Level) whose members do not know this command: raise the level first.
    #[error("oarlock: a member of an earlier version does not know this request yet")]
    LevelTooLow,
    /// The command is bound to another term of the log, whose leader was replaced. The present leader decides again.
    #[error("etcdserver: leader changed")]
    OtherTerm,
    /// A transaction that writes was passed to `read_txn`: apply it instead.
    #[error("oarlock: the transaction is not read-only")]
    Writes,
    /// A member ran out of space: delete keys or compact, then clear the alarm.
    #[error("etcdserver: mvcc: database space exceeded")]
    NoSpace,
    /// A member's data differs from the others': replace that member, then clear the alarm.
    #[error("etcdserver: corrupt cluster")]
    Corrupt,
    /// The transaction would block all other writes for too long: send several transactions, or one that only reads.
    #[error(
        "oarlock: the ranges that the transaction compares and deletes hold too many keys: split it"
    )]
    TooCostly,
}

crate::chain::debug_as_message!(Refusal);

/// Why an [`Entry`](crate::command::Entry) had no effect. Every copy of the store rejects it in the same way.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Rejection {
    /// The keys, leases, alarms or level of the store rule it out.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// The users and roles rule it out.
    #[error(transparent)]
    Denied(#[from] AuthError),
}

crate::chain::debug_as_message!(Rejection);
