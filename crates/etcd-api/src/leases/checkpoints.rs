//! Records the remaining time of leases, and clears the records of renewed ones, while this member leads (T8).

use std::time::Duration;

use oarlock_kv::{Level, Store};
use tokio::time::{sleep, timeout};

use super::expiry::{PAUSE, leads};
use crate::{error::Error, node::Backend};

/// The interval of checks for a checkpoint that is due, and for the cluster's level.
const INTERVAL: Duration = Duration::from_secs(1);

/// Makes this member record the remaining time of leases. Warns once if members keep the cluster from the level for it.
pub(crate) async fn record_checkpoints(backend: impl Backend) {
    backend.leases().enable_checkpoints();
    while backend.kv().with(Store::level) < Level::LeaseCheckpoints {
        // Members that are only starting hold the level back, too.
        sleep(INTERVAL * 3).await;
        // Without the read, a member that still catches up would take its own lag for the cluster's level.
        if backend.read_index().await.is_ok()
            && let upgraded = backend.need_machine_level(Level::LeaseCheckpoints as u32)
            && let Ok(Err(Error::Level(error))) = timeout(INTERVAL, upgraded).await
            && !error.held_back_by.is_empty()
        {
            return log::warn!(
                target: "oarlock_server::held_back",
                "--enable-lease-checkpoint has no effect yet, because {error}; start or upgrade these members, or \
                 lift their --max-levels"
            );
        }
    }
}

/// Writes the checkpoints that are due, one at a time. Every leader needs this, because an earlier one may have
/// recorded leases. Does not end.
pub(super) async fn write_checkpoints(backend: &impl Backend, max_bytes: usize) {
    let leases = backend.leases();
    loop {
        let _ = timeout(INTERVAL, leases.checkpoint_awaited()).await;
        while let Some(term) = leads(backend)
            && let Some(entry) = leases.next_checkpoint(term, backend.kv(), max_bytes)
        {
            // An error within the term means that the entry has no effect (O32).
            while leads(backend) == Some(term) {
                let Err(error) = backend.propose_in_term(term, entry.clone()).await else {
                    leases.checkpoint_applied(term);
                    break;
                };
                log::debug!(
                    target: "oarlock_server::leases::checkpoints",
                    "cannot write a lease checkpoint yet: {error}"
                );
                sleep(PAUSE).await;
            }
        }
    }
}
