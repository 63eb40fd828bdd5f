//! The deletions that a host has yet to record, and those that it repeats to other hosts (H15).

use std::collections::{BTreeMap, BTreeSet};

use oarlock_host_core::members::host_of;
use oarlock_raftnode::membership::{Cluster, History, quorum};

use crate::peers::LifecycleMessage;

/// The maximum number of deletions that wait to be recorded. Further ones are dropped, and their senders repeat them.
const MAX_UNRECORDED: usize = 16_384;
/// The maximum number of deletions that one visit repeats.
const MAX_PER_VISIT: usize = 1024;

/// A group and its cluster id.
pub(super) type Key = (u64, u64);

#[derive(Default)]
pub(super) struct Deletions {
    /// The deletions that wait to be recorded, each with its group's hosts. One job records them together.
    unrecorded: Vec<(LifecycleMessage, Vec<u32>)>,
    has_job: bool,
    /// The deletions that were requested on this host.
    orders: BTreeMap<Key, Order>,
    /// The key of the order with which the next visit begins.
    next: Key,
}

/// The orders that one visit has looked at.
#[derive(Default)]
pub(super) struct Visit {
    /// The orders that this host or a linked one has yet to confirm.
    pub(super) due: Vec<Key>,
    /// The other orders, each with the hosts that have yet to confirm it.
    pub(super) settled: Vec<(Key, Vec<u32>)>,
}

impl Deletions {
    /// Queues a deletion to be recorded. Returns `true` if the caller has to start the job that records them.
    pub(super) fn queue(&mut self, message: LifecycleMessage, hosts: Vec<u32>) -> bool {
        if self.unrecorded.len() < MAX_UNRECORDED {
            self.unrecorded.push((message, hosts));
        }
        !std::mem::replace(&mut self.has_job, true)
    }

    /// Takes the deletions that the job records next. After `None`, the job must end.
    pub(super) fn take_unrecorded(&mut self) -> Option<Vec<(LifecycleMessage, Vec<u32>)>> {
        self.has_job = !self.unrecorded.is_empty();
        self.has_job.then(|| std::mem::take(&mut self.unrecorded))
    }

    /// Begins to repeat a deletion. An earlier order keeps its confirmations.
    pub(super) fn add_order(&mut self, key: Key) {
        self.orders.entry(key).or_default();
    }

    pub(super) fn set_orders(&mut self, orders: BTreeMap<Key, Order>) {
        self.orders = orders;
    }

    pub(super) fn order(&self, key: Key) -> Option<&Order> {
        self.orders.get(&key)
    }

    /// Gives an order the local member's history id, if that is known. Returns the order.
    pub(super) fn note_history(&mut self, key: Key, history: Option<History>) -> Option<Order> {
        let order = self.orders.get_mut(&key)?;
        order.history = history.map_or(order.history, |history| history.id);
        Some(order.clone())
    }

    pub(super) fn confirm(&mut self, key: Key, host: u32) {
        if let Some(order) = self.orders.get_mut(&key) {
            order.confirmed.insert(host);
        }
    }

    /// Looks at the next orders, and forgets those that all `hosts` have confirmed.
    pub(super) fn visit(&mut self, hosts: &[u32], own: u32, linked: &[u32]) -> Visit {
        let mut visit = Visit::default();
        let mut orders = self.orders.range(self.next..);
        for (&key, order) in orders.by_ref().take(MAX_PER_VISIT) {
            let unconfirmed = hosts.iter().copied().filter(|host| !order.confirmed.contains(host));
            let ids = Vec::from_iter(unconfirmed);
            if ids.iter().any(|host| *host == own || linked.contains(host)) {
                visit.due.push(key);
            } else {
                visit.settled.push((key, ids));
            }
        }
        self.next = orders.next().map(|(key, _)| *key).unwrap_or_default();

        for (key, _) in visit.settled.iter().filter(|(_, ids)| ids.is_empty()) {
            self.orders.remove(key);
        }
        visit
    }
}

#[derive(Clone, Default)]
pub(super) struct Order {
    /// The history id of the local member; 0 for none.
    history: u64,
    confirmed: BTreeSet<u32>,
}

impl Order {
    /// The order after a restart, from the `unconfirmed` hosts that the journal has recorded among all `hosts`.
    pub(super) fn resumed(hosts: &[u32], unconfirmed: &[u32]) -> Self {
        let mut order = Self::default();
        // An empty list means that the hosts are not recorded, so none counts as confirmed.
        if !unconfirmed.is_empty() {
            order.confirmed.extend(hosts.iter().filter(|host| !unconfirmed.contains(host)));
        }
        order
    }

    pub(super) fn history(&self) -> Option<u64> {
        (self.history != 0).then_some(self.history)
    }

    pub(super) fn confirmations(&self) -> usize {
        self.confirmed.len()
    }

    pub(super) fn is_confirmed_by(&self, host: u32) -> bool {
        self.confirmed.contains(&host)
    }

    /// The hosts for which the caller waits.
    pub(super) fn awaited(&self, members: &Cluster, own: u32, linked: &[u32]) -> Vec<u32> {
        let is_confirmed = quorum::has_majority(members.voters(), |voter| {
            self.confirmed.contains(&host_of(voter.id))
        });
        // A member with a history id ignores a deletion without one. So a majority must confirm such a deletion.
        let is_sure = self.history != 0 || is_confirmed;

        let hosts = members.members().map(|member| host_of(member.id));
        let hosts: BTreeSet<_> =
            hosts.filter(|host| !is_sure || linked.contains(host)).chain([own]).collect();
        hosts.difference(&self.confirmed).copied().collect()
    }
}
