//! What counts towards the quota, and the alarms.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::SeqCst},
};

use oarlock_kv::{
    Shared, Store,
    pb::{AlarmMember, PutRequest, RequestOp, TxnRequest, request_op::Request},
};

/// The bytes of a lease, as etcd counts them.
pub(crate) const LEASE_BYTES: u64 = 64;

/// The bytes that a put adds beside its key and value. This is the store's count for an old version, which is more than
/// that for a new key.
const PUT_OVERHEAD_BYTES: u64 = 160;

/// The approximate bytes that count towards the quota: keys, values, leases, users, roles, and the history that can
/// still be read.
pub fn used_bytes(store: &Store) -> u64 {
    let size = store.size();
    let history = size.history_bytes.saturating_sub(size.pinned_bytes);
    let leases = LEASE_BYTES * store.lease_count() as u64;
    size.live_bytes + history + leases + store.users().bytes()
}

/// The bytes that [`used_bytes`] counts for a key beyond those that it takes in a snapshot.
const KEY_OVERHEAD_BYTES: u64 = 82;

/// The approximate size of a snapshot of the store, in bytes.
pub(crate) fn snapshot_bytes(store: &Store) -> u64 {
    used_bytes(store).saturating_sub(KEY_OVERHEAD_BYTES * store.size().keys)
}

/// The bytes that a put needs of the quota.
pub(crate) fn put_bytes(put: &PutRequest) -> u64 {
    PUT_OVERHEAD_BYTES + (put.key.len() + put.value.len()) as u64
}

/// The bytes that a transaction needs of the quota: those of the puts in its larger branch.
pub(crate) fn txn_bytes(txn: &TxnRequest) -> u64 {
    u64::max(txn.success.iter().map(op_bytes).sum(), txn.failure.iter().map(op_bytes).sum())
}

fn op_bytes(op: &RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestPut(put)) => put_bytes(put),
        Some(Request::RequestTxn(nested)) => txn_bytes(nested),
        _ => 0,
    }
}

/// The bytes that writes may still add to the store. A `quota` of `None` means no limit.
pub(crate) fn free_bytes(store: &Shared, quota: Option<u64>) -> u64 {
    quota.map_or(u64::MAX, |quota| quota.saturating_sub(store.with(used_bytes)))
}

/// The bytes that this member has reserved for its writes, and released again, since its start.
///
/// Both sums only grow. So a [`Headroom`] stays valid while writes end, and a batch locks the store only once.
#[derive(Default)]
pub(crate) struct QuotaLedger {
    reserved: AtomicU64,
    released: AtomicU64,
}

/// The free part of the quota at one moment.
#[derive(Clone, Copy)]
pub(crate) struct Headroom {
    max_reserved: u64,
}

/// The part of the quota that a write holds until it is answered.
pub(crate) struct QuotaReservation {
    ledger: Arc<QuotaLedger>,
    bytes: u64,
}

impl QuotaLedger {
    pub(crate) fn headroom(&self, store: &Shared, quota: Option<u64>) -> Headroom {
        // Read before the store: a write that ends in between then counts twice, rather than not at all.
        let released = self.released.load(SeqCst);
        Headroom { max_reserved: released.saturating_add(free_bytes(store, quota)) }
    }

    /// Reserves `bytes`, if they fit beside the writes in flight. A write that adds nothing always fits.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        headroom: Headroom,
        bytes: u64,
    ) -> Option<QuotaReservation> {
        let add = |reserved| {
            Some(reserved + bytes).filter(|sum| bytes == 0 || *sum <= headroom.max_reserved)
        };
        self.reserved.try_update(SeqCst, SeqCst, add).ok()?;
        Some(QuotaReservation { ledger: Arc::clone(self), bytes })
    }
}

impl Drop for QuotaReservation {
    fn drop(&mut self) {
        self.ledger.released.fetch_add(self.bytes, SeqCst);
    }
}

/// The alarms that are raised.
pub(crate) fn alarms(store: &Shared) -> Vec<AlarmMember> {
    store.with(|store| store.alarms().collect())
}
