//! The rights that requests need, as far as the request alone decides them. The rules are etcd's.
//!
//! Call these before a read is served or a write is proposed. [`Store::apply_entry`](crate::Store::apply_entry) checks
//! a write again, against the users as of its entry, and also against the keys of the leases that it names.

use oarlock_auth::{Access, AuthError, Rights};

use crate::pb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, command::Op, request_op::Request,
};

/// Checks any command. Compactions and alarms need the role `root`; every user may grant a lease. The right to revoke
/// one depends on its keys alone: see [`Shared::check_lease`](crate::Shared::check_lease).
///
/// # Errors
/// [`AuthError::PermissionDenied`].
pub fn op(rights: &Rights<'_>, op: &Op) -> Result<(), AuthError> {
    match op {
        Op::Put(request) => put(rights, request),
        Op::DeleteRange(request) => delete_range(rights, request),
        Op::Txn(request) => txn(rights, request),
        Op::Compaction(_) | Op::Alarm(_) => rights.check_root(),
        Op::Grant(_) | Op::Revoke(_) => Ok(()),
    }
}

/// A read needs read permission for its whole range, even if it asks only for a count or for a few keys.
///
/// # Errors
/// [`AuthError::PermissionDenied`].
pub fn range(rights: &Rights<'_>, request: &RangeRequest) -> Result<(), AuthError> {
    rights.check(Access::Read, &request.key, &request.range_end)
}

/// A put needs write permission for its key, and with `prev_kv` read permission too.
///
/// # Errors
/// [`AuthError::PermissionDenied`].
pub fn put(rights: &Rights<'_>, request: &PutRequest) -> Result<(), AuthError> {
    rights.check(to_write(request.prev_kv), &request.key, &[])
}

/// A deletion needs write permission for its whole range, and with `prev_kv` read permission too.
///
/// # Errors
/// [`AuthError::PermissionDenied`].
pub fn delete_range(rights: &Rights<'_>, request: &DeleteRangeRequest) -> Result<(), AuthError> {
    rights.check(to_write(request.prev_kv), &request.key, &request.range_end)
}

/// A transaction needs read permission for the keys that it compares, and the rights for both branches, at every depth.
///
/// # Errors
/// [`AuthError::PermissionDenied`].
pub fn txn(rights: &Rights<'_>, request: &TxnRequest) -> Result<(), AuthError> {
    if rights.is_root() {
        return Ok(());
    }
    for compare in &request.compare {
        rights.check(Access::Read, &compare.key, &compare.range_end)?;
    }
    for operation in both_branches(request) {
        match operation {
            Request::RequestRange(request) => range(rights, request)?,
            Request::RequestPut(request) => put(rights, request)?,
            Request::RequestDeleteRange(request) => delete_range(rights, request)?,
            Request::RequestTxn(nested) => txn(rights, nested)?,
        }
    }
    Ok(())
}

pub(crate) fn both_branches(txn: &TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}

const fn to_write(shows_previous: bool) -> Access {
    if shows_previous { Access::ReadWrite } else { Access::Write }
}
