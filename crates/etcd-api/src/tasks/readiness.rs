//! Waits until a member serves in full.

use std::time::Duration;

use oarlock_kv::Level;

use crate::node::Backend;

/// The pause between two checks. An embedded member's first call waits for them.
const PAUSE: Duration = Duration::from_millis(2);
/// The pause once the wait has grown long, as without a majority.
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// Resolves once a write of any kind would be served.
pub(crate) async fn wait(backend: impl Backend) {
    let mut pause = PAUSE;
    while !probe(&backend).await {
        tokio::time::sleep(pause).await;
        pause = LONG_PAUSE.min(pause + pause / 8);
    }
}

/// Makes a linearizable read and waits for the level. Returns whether a write would be served.
async fn probe(backend: &impl Backend) -> bool {
    let vitals = backend.vitals();
    if vitals.leader == 0 || backend.read_index().await.is_err() {
        return false;
    }

    // Clients that list the members find this one only when its URLs are published.
    let cluster = backend.cluster();
    if cluster.member(vitals.member_id).is_none_or(|own| own.client_urls.is_empty()) {
        return false;
    }

    backend.need_machine_level(Level::History as u32).await.is_ok()
}
