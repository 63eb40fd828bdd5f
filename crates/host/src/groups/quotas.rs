//! Plans the leadership transfers that balance the hosts (H23).
//!
//! Groups with the same hosts form a *class*. Each of those hosts sees the whole class, so all compute the same quotas
//! without a message. After part of a plan is carried out, planning again yields exactly the remaining transfers. So
//! hosts that plan at different times request the same transfers.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use oarlock_host_core::members::{host_of, shuffled};

/// A group, as one of its voters sees it.
#[derive(Clone, Debug)]
pub(super) struct GroupView {
    pub(super) group: u64,
    /// The hosts of its voters, ascending.
    pub(super) hosts: Vec<u32>,
    /// The voters that may lead, ascending by host.
    pub(super) candidates: Vec<u64>,
    /// 0 if the leader is not known.
    pub(super) leader: u64,
    pub(super) term: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    pub(super) transfers: Vec<Transfer>,
    /// Whether some host keeps more than its quota, or some class could not be planned.
    pub(super) is_partial: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Transfer {
    pub(super) group: u64,
    pub(super) leader: u64,
    pub(super) term: u64,
    pub(super) to: u64,
}

/// Plans the transfers for `views`, which are sorted by group. A class is skipped while one of its groups
/// `is_electing`, because that group's leader changes the plan. A group that `is_fixed` keeps its leader.
pub(super) fn plan(
    views: &[GroupView],
    is_electing: impl Fn(u64) -> bool,
    is_fixed: impl Fn(u64) -> bool,
) -> Plan {
    let mut classes = BTreeMap::<_, Vec<&GroupView>>::new();
    for view in views {
        let candidates: Vec<_> = view.candidates.iter().copied().map(host_of).collect();
        classes.entry((&view.hosts, candidates)).or_default().push(view);
    }

    let mut plan = Plan::default();
    for class in classes.into_values() {
        if class.iter().any(|view| is_electing(view.group)) {
            plan.is_partial = true;
            continue;
        }

        // How many groups each host leads beyond its quota.
        let mut surplus: BTreeMap<u32, i64> =
            quotas(&class).map(|(host, quota)| (host, -quota)).collect();
        let led = class.iter().filter(|view| view.leader != 0);
        for view in led.clone() {
            *surplus.entry(host_of(view.leader)).or_default() += 1;
        }

        for &&GroupView { group, leader, term, ref candidates, .. } in led {
            let taker = candidates.iter().copied().find(|voter| surplus[&host_of(*voter)] < 0);
            if let Some(to) = taker.filter(|_| surplus[&host_of(leader)] > 0 && !is_fixed(group)) {
                surplus.entry(host_of(leader)).and_modify(|count| *count -= 1);
                surplus.entry(host_of(to)).and_modify(|count| *count += 1);
                plan.transfers.push(Transfer { group, leader, term, to });
            }
        }
        plan.is_partial |= surplus.values().any(|count| *count > 0);
    }
    plan
}

/// How many groups of a class each candidate's host should lead. The remainder is assigned in the campaign order of the
/// first group (H8). That order differs from class to class, and lets a class of one group keep its first leader.
fn quotas(class: &[&GroupView]) -> impl Iterator<Item = (u32, i64)> + use<> {
    let mut order = class[0].candidates.clone();
    order.sort_by_key(|member| Reverse(shuffled(class[0].group, *member)));

    let groups = class.len();
    let hosts = order.len();
    order.into_iter().enumerate().map(move |(rank, member)| {
        let quota = groups / hosts + usize::from(rank < groups % hosts);
        (host_of(member), quota as i64)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(group: u64, hosts: &[u32], leader: u32) -> GroupView {
        let candidates = hosts.iter().copied().map(u64::from).collect();
        GroupView { group, hosts: hosts.to_vec(), candidates, leader: leader.into(), term: 1 }
    }

    fn leading(views: &[GroupView], host: u64) -> usize {
        views.iter().filter(|view| view.leader == host).count()
    }

    #[test]
    fn replanning_after_some_transfers_yields_the_remaining_ones() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let (count, lists) = (random.u64(1..60), [&[1, 2, 3, 4, 5][..], &[2, 4, 6]]);
            let mut any = |group| {
                let hosts = lists[random.usize(..2)];
                let most = random.usize(..hosts.len());
                view(group, hosts, hosts[random.usize(..=most)])
            };

            let mut views: Vec<_> = (0..count).map(&mut any).collect();
            let mut left = plan(&views, |_| false, |_| false);
            while !left.transfers.is_empty() {
                let done = left.transfers.remove(random.usize(..left.transfers.len()));
                views[done.group as usize].leader = done.to;
                assert_eq!(plan(&views, |_| false, |_| false), left, "seed {seed} (H23)");
            }

            for hosts in lists {
                let class: Vec<_> =
                    views.iter().filter(|view| view.hosts == hosts).cloned().collect();
                let led = || hosts.iter().map(|host| leading(&class, (*host).into()));
                assert!(led().max() <= led().min().map(|fewest| fewest + 1), "seed {seed}");
            }
        }
    }

    #[test]
    fn groups_that_share_no_set_of_hosts_are_spread_too() {
        let mut random = fastrand::Rng::with_seed(1);
        let any = |group| {
            let mut hosts = random.choose_multiple(1..=20, 3);
            hosts.sort_unstable();
            view(group, &hosts, hosts[0])
        };
        let mut views: Vec<_> = (0..2000).map(any).collect();
        for done in plan(&views, |_| false, |_| false).transfers {
            views[done.group as usize].leader = done.to;
        }
        let led: Vec<_> = (1..=20).map(|host| leading(&views, host)).collect();
        assert!(led.iter().all(|count| (75..=125).contains(count)), "{led:?}");
    }

    #[test]
    fn planning_waits_for_an_election_and_skips_a_fixed_group() {
        let views: Vec<_> = (0..4).map(|group| view(group, &[1, 2], 1)).collect();
        let moved = |plan: Plan| {
            (
                plan.transfers.iter().map(|transfer| transfer.group).collect::<Vec<_>>(),
                plan.is_partial,
            )
        };
        assert_eq!(moved(plan(&views, |group| group == 3, |_| false)), (vec![], true));
        assert_eq!(moved(plan(&views, |_| false, |group| group == 0)), (vec![1, 2], false));
        assert_eq!(moved(plan(&views, |_| false, |group| group < 3)), (vec![3], true));
    }
}
