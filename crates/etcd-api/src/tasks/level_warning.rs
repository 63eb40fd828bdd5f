//! Reports a cluster that members hold at a level without leases.

use std::time::Duration;

use oarlock_kv::{Level, Store};

use crate::{error::Error, node::Backend};

/// The pause between two checks, and the time for each.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the cluster does not serve, and which members are the cause. `None` if it has the level, or is about to get it.
pub(crate) async fn reason(backend: &impl Backend) -> Option<String> {
    let upgraded = backend.need_machine_level(Level::History as u32);
    match tokio::time::timeout(INTERVAL, upgraded).await {
        Ok(Err(Error::Level(error))) if !error.held_back_by.is_empty() => Some(format!(
            "no leases, locks or history are served, because {error}; start or upgrade these members, or lift their \
             --max-levels"
        )),
        _ => None,
    }
}

/// Logs the [`reason`] whenever it changes, until the cluster has the level.
pub(crate) async fn warn(backend: impl Backend) {
    let mut logged = None;
    while backend.kv().with(Store::level) < Level::History {
        // Without the read, a member that still catches up would take its own lag for the cluster's level.
        if backend.read_index().await.is_ok()
            && let Some(reason) = reason(&backend).await
            && logged.as_ref() != Some(&reason)
        {
            log::warn!(target: "oarlock_server::held_back", "{reason}");
            logged = Some(reason);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
