//! Reports a member that starts with a full quota.

use crate::{node::Backend, replica::quota};

/// Warns if the state with which the member starts leaves no room for a put, as after the restore of a backup.
pub(crate) async fn warn_if_full(backend: impl Backend, quota: Option<u64>) {
    let committed = backend.vitals().committed;
    while backend.vitals().applied < committed {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }

    backend.purger().free_all().await;
    let used = backend.kv().with(quota::used_bytes);
    if let Some(quota) = quota.filter(|quota| used >= *quota) {
        log::warn!(
            target: "oarlock_server::quota",
            "keys, values and history count as {used} bytes, and the quota is {quota}, so puts will be refused: raise \
             --quota-backend-bytes, or delete keys and compact"
        );
    }
}
