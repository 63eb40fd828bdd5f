//! What counts towards the quota, and the alarms.

use oarlock_kv::{
    Level, Shared, Store,
    pb::{AlarmMember, AlarmType},
};

/// The bytes of a lease, as etcd counts them.
const LEASE_BYTES: u64 = 64;

/// The approximate bytes that count towards the quota: keys, values, leases, and the history that can still be read.
///
/// At level 0 there is no such history.
pub fn used_bytes(store: &Store) -> u64 {
    let size = store.size();
    match store.level() {
        Level::Latest => size.live_bytes,
        _ => {
            let history = size.history_bytes.saturating_sub(size.pinned_bytes);
            size.live_bytes + history + LEASE_BYTES * store.lease_count() as u64
        }
    }
}

/// The bytes that [`used_bytes`] counts for a key beyond those that it takes in a snapshot.
const KEY_OVERHEAD_BYTES: u64 = 82;

/// The approximate size of a snapshot of the store, in bytes.
pub(crate) fn snapshot_bytes(store: &Store) -> u64 {
    used_bytes(store).saturating_sub(KEY_OVERHEAD_BYTES * store.size().keys)
}

/// Whether the quota is used up, so that puts are refused. `None` means no limit.
pub(crate) fn is_full(store: &Shared, quota: Option<u64>) -> bool {
    quota.is_some_and(|quota| store.with(used_bytes) >= quota)
}

/// The alarms that are raised.
///
/// At level 0 no command raises them: each member has one of its own while it is full.
pub(crate) fn alarms(store: &Shared, quota: Option<u64>, member_id: u64) -> Vec<AlarmMember> {
    if store.with(Store::level) >= Level::History {
        return store.with(|store| store.alarms().collect());
    }
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    if is_full(store, quota) { vec![alarm] } else { Vec::new() }
}
