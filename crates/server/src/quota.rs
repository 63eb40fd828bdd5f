//! What counts towards the quota (`--quota-backend-bytes`), and the alarms.

use oarlock_kv::{
    Level, Shared, Store,
    pb::{AlarmMember, AlarmType},
};

use crate::backend::Backend;

/// The bytes of a lease, as etcd counts them.
const LEASE: u64 = 64;

/// The approximate bytes that count towards the quota: keys, values, leases, and the history that can still be read.
///
/// At level 0 there is no such history.
pub(crate) fn used(store: &Store) -> u64 {
    let size = store.size();
    match store.level() {
        Level::Latest => size.live_bytes,
        _ => {
            let history = size.history_bytes.saturating_sub(size.pinned_bytes);
            size.live_bytes + history + LEASE * store.lease_count() as u64
        }
    }
}

/// The bytes that [`used`] counts for a key beyond those that it takes in a snapshot.
const KEY_IN_MEMORY: u64 = 82;

/// The approximate size of a snapshot of the store, in bytes.
pub(crate) fn snapshot(store: &Store) -> u64 {
    used(store).saturating_sub(KEY_IN_MEMORY * store.size().keys)
}

/// Whether the quota is used up, so that puts are refused. `None` means no limit.
pub(crate) fn is_full(store: &Shared, quota: Option<u64>) -> bool {
    quota.is_some_and(|quota| store.with(used) >= quota)
}

/// Warns if the state with which the member starts leaves no room for a put, as after the restore of a backup.
pub(crate) async fn warn_if_full(backend: impl Backend, quota: Option<u64>) {
    let committed = backend.vitals().committed;
    while backend.vitals().applied < committed {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    backend.freeing().free_all().await;
    let used = backend.kv().with(used);
    if let Some(quota) = quota.filter(|quota| used >= *quota) {
        log::warn!(
            "keys, values and history count as {used} bytes, and the quota is {quota}, so puts will be refused: raise \
             --quota-backend-bytes, or delete keys and compact"
        );
    }
}

/// The alarms that are raised.
///
/// At level 0 no command raises them: each member has one of its own while it is full.
pub(crate) fn alarms(store: &Shared, quota: Option<u64>, member_id: u64) -> Vec<AlarmMember> {
    if store.with(Store::level) > Level::Latest {
        return store.with(|store| store.alarms().collect());
    }
    let alarm = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
    if is_full(store, quota) { vec![alarm] } else { Vec::new() }
}
