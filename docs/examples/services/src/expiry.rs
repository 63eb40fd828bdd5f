//! Work that only the leader does: ending leases by its own clock.
//!
//! The replicated state holds durations, never times, so the members' clocks need not agree. A new leader gives
//! every lease its whole duration again: a lease may end late, but not early.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_service::{Leadership, Node, Service};

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Keeps a command small when many leases end together.
const MAX_LEASES_PER_COMMAND: usize = 1024;

/// A right that ends after some time. A renewal is a new lease, so a late expiry of the old lease has no effect.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Lease {
    /// Never used twice.
    pub id: u64,
    pub ttl_ms: u32,
}

/// A service with leases.
pub trait Leases: Service {
    fn leases(&self) -> Vec<Lease>;
    /// The command that ends these leases, if they still exist.
    fn expire(ids: Vec<u64>) -> Self::Command;
}

/// Runs on every member, and ends with it.
pub(crate) async fn expire_while_leading<S: Leases>(node: &Node<S>) {
    while let Ok(leader) = node.leadership().await {
        tokio::select! {
            _ = leader.until_lost() => {}
            () = expire(&leader) => {}
        }
    }
}

async fn expire<S: Leases>(leader: &Leadership<S>) {
    let mut deadlines: BTreeMap<u64, Instant> = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let Ok(leases) = leader.read_stale(S::leases) else { return };

        let now = Instant::now(); // after reading, so that no lease is timed from before its grant
        let earlier = std::mem::take(&mut deadlines);
        for lease in leases {
            let fresh = now + Duration::from_millis(lease.ttl_ms.into());
            deadlines.insert(lease.id, earlier.get(&lease.id).copied().unwrap_or(fresh));
        }

        let due = deadlines.iter().filter(|(_, deadline)| **deadline <= now);
        let due: Vec<_> = due.map(|(&id, _)| id).take(MAX_LEASES_PER_COMMAND).collect();
        if due.is_empty() {
            continue;
        }

        // This takes effect only in the leader's term, so it cannot cut short the time that a successor grants.
        if let Err(error) = leader.propose(S::expire(due)).await {
            log::warn!("cannot end leases: {error}");
        }
    }
}
