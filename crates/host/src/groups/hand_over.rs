//! Hands the leaderships of a host to other hosts.

use std::time::{Duration, Instant};

use oarlock_host_core::members::shuffled;
use oarlock_raftnode::Pending;
use oarlock_raftnode::error::TransferError;
use oarlock_raftnode::hosted::{Resolver, pending};
use oarlock_raftnode::status::Role;

use super::table::Groups;
use crate::{Error, Machines};

/// The maximum number of transfers at a time.
const MAX_TRANSFERS: usize = 512;

/// A pending call of `Host::hand_over`.
pub(super) struct HandOver {
    /// The groups of this round whose transfer has not been requested yet.
    waiting: Vec<u64>,
    /// All groups of this round.
    round: Vec<u64>,
    /// The transfers in progress, each with the time at which Raft aborts it.
    transfers: Vec<(Pending<(), TransferError>, Instant)>,
    rounds: u64,
    next_round: Instant,
    /// The time of the next scan of all groups. Until then, a round retries only the remaining groups.
    next_search: Instant,
    deadline: Instant,
    resolver: Resolver<(), Error>,
}

impl<M: Machines> Groups<M> {
    pub(crate) fn hand_over(&self, timeout: Duration) -> Pending<(), Error> {
        let (resolver, handed) = pending();
        let next_round = self.after(Duration::ZERO);
        let deadline = self.after(timeout);
        if let Some(periodic_work) = &mut *self.periodic_work.lock() {
            periodic_work.hand_overs.push(HandOver {
                waiting: Vec::new(),
                round: Vec::new(),
                transfers: Vec::new(),
                rounds: 0,
                next_round,
                next_search: next_round,
                deadline,
                resolver,
            });
        }
        handed
    }

    /// Whether this host leads the group, and the group has another voter.
    fn is_transferable(&self, group: u64) -> bool {
        self.node(group).is_ok_and(|node| {
            node.vitals().role == Role::Leader && node.cluster().voters().count() > 1
        })
    }

    /// Begins further transfers, or answers the caller. Returns the hand-over if it is not finished.
    pub(super) fn advance_hand_over(
        &self,
        mut pending: HandOver,
        now: Instant,
    ) -> Option<HandOver> {
        let HandOver {
            waiting, round, transfers, rounds, next_round, next_search, deadline, ..
        } = &mut pending;
        let timing = self.engine.links.timing;
        let is_over = now >= *deadline;
        transfers.retain(|(transfer, until)| !transfer.is_ready() && now < *until);

        let is_next_round_due = waiting.is_empty() && transfers.is_empty() && now >= *next_round;
        if is_over || is_next_round_due {
            round.retain(|group| self.is_transferable(*group));
            if round.is_empty() || is_over || now >= *next_search {
                *round =
                    self.ids().into_iter().filter(|group| self.is_transferable(*group)).collect();
                *next_search = now + timing.election_timeout();
            }

            *waiting = round.clone();
            *rounds += 1;
            *next_round = now + timing.tick;
            if is_over || waiting.is_empty() {
                let groups = std::mem::take(waiting);
                let outcome =
                    if groups.is_empty() { Ok(()) } else { Err(Error::StillLeads { groups }) };
                pending.resolver.resolve(outcome);
                return None;
            }
        }

        while transfers.len() < MAX_TRANSFERS
            && let Some(group) = waiting.pop()
        {
            let voters = self
                .replica(group)
                .map(|replica| replica.endpoint.following_voters())
                .unwrap_or_default();
            // Spread the leaders evenly over the other hosts, and try a different host in each round.
            let position =
                shuffled(group, 0).wrapping_add(*rounds).checked_rem(voters.len() as u64);
            if let (Ok(node), Some(position)) = (self.node(group), position) {
                let transfer = node.transfer_leader(voters[position as usize]);
                transfers.push((transfer, now + timing.election_timeout()));
            }
        }
        Some(pending)
    }
}
