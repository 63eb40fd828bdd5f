//! Reports on a host's groups without asking their nodes, so that quiesced groups are not woken.

use std::sync::atomic::Ordering::Relaxed;

use oarlock_host_core::members::host_of;
use oarlock_raftnode::status::Role;
use oarlock_raftnode::{NodeEnd, NodeHandle};

use super::table::Groups;
use crate::run::Replica;
use crate::{Error, GroupStatus, HostStatus, Machines};

/// The other voters that follow this leader, and are not stuck.
pub(super) fn healthy_followers<R: Send + 'static>(
    node: &NodeHandle<R>,
    replica: &Replica,
) -> Vec<u64> {
    let mut voters = replica.endpoint.following_voters();
    let stuck = node.followers_stuck();
    voters.retain(|voter| !stuck.contains_key(voter));
    voters
}

/// The hosts of the voters that this member knows to be out of service, ascending (H24).
pub(super) fn missing_voters<R: Send + 'static>(
    node: &NodeHandle<R>,
    replica: &Replica,
) -> Vec<u32> {
    let cluster = node.cluster();
    let own = node.id();
    if cluster.voters().next().is_none() && node.vitals().leader == 0 {
        return vec![host_of(own)]; // an empty member knows no voters, and has no leader to send it a snapshot
    }

    let has_ended = node.end().is_some() || node.vitals().is_quarantined;
    let followers = (node.vitals().role == Role::Leader).then(|| healthy_followers(node, replica));
    let serves = |voter: u64| match &followers {
        _ if has_ended => voter != own, // an ended member hears nothing of the others
        _ if voter == own => true,
        Some(followers) => followers.contains(&voter),
        None => replica.endpoint.reaches(voter),
    };

    let mut hosts: Vec<_> =
        cluster.voters().filter(|voter| !serves(voter.id)).map(|voter| host_of(voter.id)).collect();
    hosts.sort_unstable();
    hosts
}

impl<M: Machines> Groups<M> {
    #[cfg(feature = "metrics")]
    pub(crate) const fn token_id(&self) -> u64 {
        self.settings.token_id
    }

    /// All started nodes in the table, including those that have ended or are leaving.
    #[cfg(feature = "metrics")]
    pub(crate) fn nodes(&self) -> Vec<NodeHandle<crate::machines::Output<M>>> {
        self.started().into_iter().map(|(node, _)| node).collect()
    }

    pub(crate) fn host_status(&self, stuck_threads: usize) -> HostStatus {
        let engine = &self.engine;
        let ids = self.ids();
        let mut status = HostStatus {
            groups: ids.len(),
            leading: 0,
            leaderless: 0,
            asleep: 0,
            down: Vec::new(),
            short_of_copies: Vec::new(),
            linked: engine.links.linked(),
            removals: self.removals(),
            memory: engine.scheduler.budgets.held(),
            stuck_threads,
            deferrals: self.deferrals.load(Relaxed),
            passes: engine.passes.load(Relaxed),
            syncs: engine.syncs.load(Relaxed),
            rows_sent: engine.links.rows_sent.load(Relaxed),
            bundles_sent: engine.links.bundles_sent.load(Relaxed),
            log: engine.log.stats(),
            transport: engine.links.transport.stats(),
        };

        for id in ids {
            match self.status(id) {
                Ok(GroupStatus { end: None, vitals, is_asleep, missing, .. }) => {
                    status.asleep += usize::from(is_asleep);
                    status.leading += usize::from(vitals.role == Role::Leader);
                    status.leaderless += usize::from(vitals.leader == 0);
                    if !missing.is_empty() {
                        status.short_of_copies.push(id);
                    }
                }
                Ok(GroupStatus { end: Some(NodeEnd::Removed), .. }) => status.removals += 1,
                Ok(_) | Err(Error::Down { .. }) => {
                    status.down.push(id);
                    status.short_of_copies.push(id);
                }
                Err(_) => {} // removed meanwhile
            }
        }

        status.down.extend(self.failed_leavers());
        status.down.sort_unstable();
        status
    }
}
