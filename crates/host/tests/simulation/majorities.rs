//! Checks that a group with a healthy majority takes writes, without a rescue or a discard (H13, O45).

use std::time::Duration;

use oarlock_host::raftnode::membership::Cluster;
use oarlock_host_core::members::{generation_of, host_of};

use crate::state::KEYS;
use crate::world::World;

/// The voters in one configuration of a group. In a joint configuration, these are the incoming ones.
#[derive(Clone, Default)]
pub(crate) struct Voters {
    /// Grows with each rescue, and with each addition, promotion and removal of a member.
    pub(crate) version: (u64, usize),
    pub(crate) ids: Vec<u64>,
}

impl Voters {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        let ids = Vec::from_iter(cluster.voters().map(|voter| voter.id));
        let changes = cluster.members().len() + ids.len() + 3 * cluster.removed().len();
        Self { version: (cluster.epoch(), changes), ids }
    }
}

impl World {
    pub(crate) fn check_majorities(&mut self) {
        self.await_writes(Self::has_majority);
    }

    /// Checks the groups while state machines hang permanently, and then restarts the hosts of the hung machines.
    pub(crate) fn check_hangs(&mut self) {
        let mut hosts = self.hosts();
        hosts.retain(|host| self.sites[host].hung.1 == Duration::MAX);
        if !hosts.is_empty() {
            self.check_majorities();
        }
        for host in hosts {
            let (group, _) = self.sites[&host].hung;
            let has_served = self.live_groups().contains(&group) && self.has_majority(group);
            self.count("groups that served beside a permanent hang", has_served.into());
            self.site(host).hung.1 = Duration::ZERO;
            self.crash(host, self.now);
        }
    }

    /// Reads the outgoing voters of the groups that are in a joint configuration. This wakes the nodes.
    pub(crate) fn read_joint_configurations(&mut self) {
        self.joint.clear();
        for group in self.live_groups() {
            let nodes = self.hosts().into_iter().filter_map(|host| self.node(host, group));
            let request = nodes.max_by_key(|it| it.vitals().applied).map(|it| it.request_status());
            let status = request.and_then(|request| self.wait(request).ok());
            if let Some(status) = status.filter(|status| !status.voters_outgoing.is_empty()) {
                self.joint.insert(group, (status.voters_outgoing, status.commit));
            }
        }
    }

    /// Whether a majority is healthy, both in the latest configuration and in the latest that a healthy member knows.
    ///
    /// A destroyed voter counts as missing only if the others have not learned that its removal is committed (H13).
    /// An outgoing voter that has never started is missing too, unless it is a founder.
    pub(crate) fn has_majority(&self, group: u64) -> bool {
        let mut healthy = self.hosts();
        healthy.retain(|host| self.is_healthy(*host, group));

        let observed = self.lists.0.lock();
        let is_removed = |id| observed.removed.contains(&(group, id));
        let is_gone = |id| is_removed(id) && observed.destroyed.contains(&(group, id));
        let is_too_late = |id| {
            generation_of(id) > 0 && is_removed(id) && !observed.started.contains(&(group, id))
        };
        let is_majority = |ids: &[u64], is_missing: &dyn Fn(u64) -> bool| {
            let counts = |id| healthy.contains(&host_of(id)) && !is_missing(id);
            2 * ids.iter().filter(|id| counts(**id)).count() > ids.len()
        };

        let views = observed.voters.range((group, 0)..(group + 1, 0));
        let Some((_, last)) = views.clone().max_by_key(|(_, voters)| voters.version) else {
            let founders = self.families[&group].iter().map(|host| u64::from(*host));
            return is_majority(&Vec::from_iter(founders), &|_| false);
        };

        let known = views
            .filter(|((_, id), _)| healthy.contains(&host_of(*id)) && !is_removed(*id))
            .max_by_key(|(_, voters)| voters.version);
        is_majority(&last.ids, &|_| false)
            && known.is_none_or(|(_, known)| {
                is_majority(&known.ids, &|id| known.version < last.version && is_gone(id))
            })
            && self.joint.get(&group).is_none_or(|(outgoing, commit)| {
                let is_outdated = Some(commit) < observed.commits.get(&group);
                is_majority(outgoing, &|id| is_outdated && is_gone(id) || is_too_late(id))
            })
    }

    fn is_healthy(&self, host: u32, group: u64) -> bool {
        !self.is_away(host) && !self.hangs(host, group) && !self.is_kept_off(host, group)
    }

    pub(crate) fn hangs(&self, host: u32, group: u64) -> bool {
        self.sites[&host].hung == (group, Duration::MAX)
    }

    /// Whether an ancestor on `host` blocks the group: it has yet to split, and hangs or has no majority (H13's limit).
    fn is_kept_off(&self, host: u32, group: u64) -> bool {
        let observed = self.lists.0.lock();
        let parent = |child: &u64| observed.splits.committed.get(child).map(|split| split.parent);
        let mut ancestors = Vec::from_iter(std::iter::successors(parent(&group), parent));
        ancestors.retain(|ancestor| {
            let state = observed.states.get(&(host, *ancestor));
            state.is_some_and(|it| it.keys.is_empty() || it.keys.contains(&(group / KEYS)))
        });
        drop(observed);
        ancestors.into_iter().any(|it| self.hangs(host, it) || !self.has_majority(it))
    }
}
