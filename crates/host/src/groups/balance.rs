//! Balances leadership across hosts, for the groups that have a local voter (H23).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host_core::members::host_of;
use oarlock_raftnode::hosted::{Resolver, pending};
use oarlock_raftnode::status::Role;
use oarlock_raftnode::{NodeEnd, Pending};

use super::quotas::{GroupView, Plan, Transfer, plan};
use super::summary::healthy_followers;
use super::table::Groups;
use crate::{Error, Machines};

/// The maximum number of concurrent leadership transfers. A group refuses proposals during its transfer.
const MAX_TRANSFERS: usize = 256;
/// How many election timeouts the call waits for a transfer, or for a group's election.
const WAIT_TIMEOUTS: u32 = 3;

/// A pending call of `Host::balance_leaders`.
pub(super) struct Balance {
    /// The job that makes the next plan.
    planning: Option<Pending<(Plan, PlanState), Error>>,
    next_plan: Instant,
    /// The transfers of the last plan that have not begun. The last one goes first.
    waiting: Vec<Transfer>,
    /// The transfers in progress, each with its deadline.
    begun: Vec<(Transfer, Instant)>,
    state: PlanState,
    /// The groups whose transfer has failed or timed out.
    failed: BTreeSet<u64>,
    deadline: Instant,
    resolver: Resolver<(), Error>,
}

/// The state that is kept from one plan to the next.
#[derive(Clone, Default)]
struct PlanState {
    /// No group is tried twice, so the call ends even if something else keeps moving leaders.
    tried: BTreeSet<u64>,
    /// The groups without a leader, each with the deadline for its election. Entries stay after that deadline.
    leaderless: BTreeMap<u64, Instant>,
    /// Whether the plan has skipped a class because one of its groups is electing a leader.
    awaits_election: bool,
}

impl<M: Machines> Groups<M> {
    pub(crate) fn balance_leaders(&self, timeout: Duration) -> Pending<(), Error> {
        let (resolver, balanced) = pending();
        let balance = Balance {
            planning: None,
            next_plan: self.after(Duration::ZERO),
            waiting: Vec::new(),
            begun: Vec::new(),
            state: PlanState::default(),
            failed: BTreeSet::new(),
            deadline: self.after(timeout),
            resolver,
        };
        if let Some(periodic_work) = &mut *self.periodic_work.lock() {
            periodic_work.balances.push(balance);
        }
        balanced
    }

    /// Requests further transfers, or answers the caller. Returns the call if it is not finished.
    pub(super) fn advance_balance(
        self: &Arc<Self>,
        mut call: Balance,
        now: Instant,
    ) -> Option<Balance> {
        let mut is_over = now >= call.deadline;
        if let Some(planned) = call.planning.take_if(|planning| planning.is_ready()) {
            let (Plan { transfers, is_partial }, state) = planned.wait().ok()?;
            if transfers.is_empty() && !is_partial {
                call.resolver.resolve(self.check_running());
                return None;
            }
            is_over |= transfers.is_empty() && !state.awaits_election;
            call.state = state;
            call.waiting = transfers;
            call.waiting.reverse();
            call.next_plan = now + self.pause_between_searches();
        }

        if is_over {
            let open = call.waiting.iter().chain(call.begun.iter().map(|(transfer, _)| transfer));
            call.failed.extend(open.map(|transfer| transfer.group));
            call.failed.extend(call.state.leaderless.into_keys());
            let groups = call.failed.into_iter().collect();
            call.resolver.resolve(Err(Error::NotBalanced { groups }));
            return None;
        }

        let until = now + WAIT_TIMEOUTS * self.engine.links.timing.election_timeout();
        while call.begun.len() < MAX_TRANSFERS
            && let Some(transfer) = call.waiting.pop()
        {
            call.state.tried.insert(transfer.group);
            call.begun.push((transfer, until));
        }

        let _delay = self.engine.links.delay_flush(); // the requests share bundles
        call.begun.retain(|(transfer, until)| {
            let has_moved = self.poll_transfer(transfer, now < *until);
            if has_moved == Some(false) {
                call.failed.insert(transfer.group);
            }
            has_moved.is_none()
        });

        let is_idle = call.begun.is_empty() && call.waiting.is_empty() && call.planning.is_none();
        if is_idle && now >= call.next_plan {
            let tried = std::mem::take(&mut call.state.tried);
            let state = PlanState { tried, ..call.state.clone() };
            call.planning = Some(self.search(move |groups| groups.plan_balance(state, now, until)));
        }
        Some(call)
    }

    /// Repeats a transfer request while it `has_time`. Returns `None` while the transfer is in progress, and afterwards
    /// whether the planned member leads.
    fn poll_transfer(&self, transfer: &Transfer, has_time: bool) -> Option<bool> {
        let &Transfer { group, leader, term, to } = transfer;
        let Ok(node) = self.node(group) else { return Some(false) };
        let Some(replica) = self.replica(group) else { return Some(false) };
        let vitals = node.vitals();
        let has_new_leader = vitals.term != term && vitals.leader != 0;
        if !has_time || has_new_leader {
            return Some(vitals.leader == to);
        }

        if leader == node.id() {
            self.transfer_leader(group, term, to);
        } else if vitals.term == term {
            replica.endpoint.request_transfer(leader, term, to);
        }
        None
    }

    /// Begins the leadership transfers that other hosts have requested.
    pub(super) fn take_transfer_requests(&self) {
        let requests = std::mem::take(&mut *self.engine.router.transfers.lock());
        for (group, (term, to)) in requests {
            self.transfer_leader(group, term, to);
        }
    }

    /// Begins a transfer, unless the request is outdated, or would wake the group in vain.
    fn transfer_leader(&self, group: u64, term: u64, to: u64) {
        let Ok(node) = self.node(group) else { return };
        let Some(replica) = self.replica(group) else { return };
        let vitals = node.vitals();
        let leads_in_term = vitals.role == Role::Leader && vitals.term == term;
        if leads_in_term && healthy_followers(&node, &replica).contains(&to) {
            drop(node.transfer_leader(to)); // the asking member sees the outcome
        }
    }

    /// Makes the next plan. `until` is the election deadline for groups that have newly lost their leader.
    fn plan_balance(
        &self,
        mut state: PlanState,
        now: Instant,
        until: Instant,
    ) -> (Plan, PlanState) {
        let linked = self.engine.links.linked();
        let mut slow =
            Vec::from_iter(linked.iter().copied().filter(|host| self.engine.links.is_slow(*host)));
        if self.is_slow(now) {
            slow.push(self.engine.guard.host);
        }

        let earlier = std::mem::take(&mut state.leaderless);
        let mut views = Vec::new();
        for group in self.ids() {
            let Some((view, is_running)) = self.group_view(group, &linked, &slow) else { continue };
            if is_running && view.leader == 0 {
                state.leaderless.insert(group, earlier.get(&group).copied().unwrap_or(until));
            }
            views.push(view);
        }

        state.awaits_election = state.leaderless.values().any(|end| now < *end);
        let is_electing = |group| state.leaderless.get(&group).is_some_and(|end| now < *end);
        let plan = plan(&views, is_electing, |group| state.tried.contains(&group));
        (plan, state)
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.engine.scheduler.elections.slow_until.lock().is_some_and(|until| now < until)
    }

    /// Returns the group's leader and candidates if the group has a voter here, and whether that voter runs. A voter
    /// that has ended still counts for the quotas, because the other hosts count it too.
    fn group_view(&self, group: u64, linked: &[u32], slow: &[u32]) -> Option<(GroupView, bool)> {
        let node = self.node(group).ok()?;
        let cluster = node.cluster();
        let vitals = node.vitals();
        let end = node.end();
        let mut candidates: Vec<_> = cluster.voters().map(|voter| voter.id).collect();
        if !candidates.contains(&node.id()) || matches!(end, Some(NodeEnd::Removed)) {
            return None;
        }

        candidates.sort_unstable_by_key(|voter| host_of(*voter));
        let hosts = candidates.iter().copied().map(host_of).collect();
        candidates.retain(|voter| *voter == node.id() || linked.contains(&host_of(*voter)));

        // Prefer hosts whose disk is not slow, because a slow host would transfer its leaderships away again (O51).
        let priority =
            |voter: &u64| (!slow.contains(&host_of(*voter)), cluster.profile(*voter).priority());
        let highest = candidates.iter().map(priority).max()?;
        candidates.retain(|voter| priority(voter) == highest);

        let leader = if end.is_none() { vitals.leader } else { 0 };
        Some((GroupView { group, hosts, candidates, leader, term: vitals.term }, end.is_none()))
    }
}
