//! Work that only the leader does: ending leases by its own clock.
//!
//! The replicated state holds durations, never times, so the members' clocks need not agree. A new leader gives
//! every lease its whole duration again: a lease may end late, but not early.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use oarlock_raftnode::{NodeEvent, ProposeError};
use tokio::task::JoinSet;

use crate::machine::{Shared, State, encode};
use crate::session::Node;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Keeps a proposal small when many leases end together.
const MAX_LEASES_PER_PROPOSAL: usize = 1024;

/// A right that ends after some time. A renewal is a new lease, so a late expiry of the old lease has no effect.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct Lease {
    /// Never used twice.
    pub id: u64,
    pub ttl_ms: u32,
}

/// A state with leases.
pub trait Leases: State {
    fn leases(&self) -> impl Iterator<Item = Lease>;
    /// The command that ends these leases, if they still exist.
    fn expire(ids: Vec<u64>) -> Self::Command;
}

/// Spawn this on every member. Ends with the node.
pub async fn expire_while_leading<S: Leases>(node: Node, state: Shared<S>) {
    let mut events = node.subscribe();
    let mut work = JoinSet::new();
    while let Some(event) = events.recv().await {
        match event {
            NodeEvent::LeadershipGained { term } => {
                log::info!("timing leases in term {term}");
                work.spawn(expire_in_term(node.clone(), state.clone(), term));
            }
            NodeEvent::LeadershipLost { term } => {
                work.shutdown().await;
                log::info!("stopped timing leases of term {term}");
            }
            _ => {}
        }
    }
}

async fn expire_in_term<S: Leases>(node: Node, state: Shared<S>, term: u64) {
    let mut deadlines = BTreeMap::new();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let leases: Vec<_> = state.lock().leases().collect();
        let now = Instant::now(); // after reading, so that no lease is timed from before its grant
        let deadline = |lease: &Lease| {
            let fresh = now + Duration::from_millis(lease.ttl_ms.into());
            (lease.id, deadlines.get(&lease.id).copied().unwrap_or(fresh))
        };
        deadlines = leases.iter().map(deadline).collect();

        let due = deadlines.iter().filter(|(_, deadline)| **deadline <= now);
        let due: Vec<_> = due.map(|(&id, _)| id).take(MAX_LEASES_PER_PROPOSAL).collect();
        if due.is_empty() {
            continue;
        }
        // `propose` would forward a deposed leader's decision, and cut short the time that the next leader grants.
        let data = encode(&S::expire(due.clone()));
        match node.propose_in_term(term, data).await {
            Ok(applied) => log::info!("ended leases {due:?} in term {}", applied.term),
            Err(ProposeError::NotLeaderInTerm { .. }) => return,
            Err(error) => log::warn!("cannot end leases, trying again: {error}"),
        }
    }
}
