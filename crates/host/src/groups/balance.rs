//! Evens out the leaders of the groups that have a voter here (H23).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use oarlock_host_core::members::host_of;
use oarlock_raftnode::hosted::{Resolver, pending};
use oarlock_raftnode::{NodeEnd, Pending, Role};

use super::quotas::{Plan, Seat, Transfer, plan};
use super::summary::sound_followers;
use super::table::Groups;
use crate::{Error, Machines};

/// The most transfers at a time. Each group refuses proposals during its own.
const MAX_TRANSFERS: usize = 256;
/// How many election timeouts the call waits for a transfer, or for a group's election.
const PATIENCE: u32 = 3;

/// A caller that waits until the leaders are even.
pub(super) struct Balance {
    /// The job that makes the next plan.
    planning: Option<Pending<(Plan, Notes), Error>>,
    next_plan: Instant,
    /// The transfers of the last plan that have not begun. The last one goes first.
    waiting: Vec<Transfer>,
    /// The transfers in progress, each with its deadline.
    begun: Vec<(Transfer, Instant)>,
    notes: Notes,
    /// The groups whose transfer has failed or timed out.
    failed: BTreeSet<u64>,
    deadline: Instant,
    resolver: Resolver<(), Error>,
}

/// What one plan passes on to the next.
#[derive(Clone, Default)]
struct Notes {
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
        let (planning, waiting, begun, notes, failed) = Default::default();
        let (next_plan, deadline) = (self.after(Duration::ZERO), self.after(timeout));
        let balance =
            Balance { planning, next_plan, waiting, begun, notes, failed, deadline, resolver };
        if let Some(upkeep) = &mut *self.upkeep.lock() {
            upkeep.balances.push(balance);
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
        if let Some(planned) = call.planning.take_if(|it| it.is_ready()) {
            let (Plan { transfers, is_partial }, notes) = planned.wait().ok()?;
            if transfers.is_empty() && !is_partial {
                call.resolver.resolve(self.check_running());
                return None;
            }
            is_over |= transfers.is_empty() && !notes.awaits_election;
            (call.waiting, call.notes) = (transfers, notes);
            call.waiting.reverse();
            call.next_plan = now + self.pause_between_searches();
        }
        if is_over {
            let open = call.waiting.iter().chain(call.begun.iter().map(|(it, _)| it));
            call.failed.extend(open.map(|it| it.group).chain(call.notes.leaderless.into_keys()));
            let groups = call.failed.into_iter().collect();
            call.resolver.resolve(Err(Error::NotBalanced { groups }));
            return None;
        }
        let until = now + PATIENCE * self.engine.links.timing.election_timeout();
        while call.begun.len() < MAX_TRANSFERS
            && let Some(transfer) = call.waiting.pop()
        {
            call.notes.tried.insert(transfer.group);
            call.begun.push((transfer, until));
        }
        let _hold = self.engine.links.hold(); // the requests share bundles
        call.begun.retain(|(transfer, until)| {
            let has_moved = self.poll_transfer(transfer, now < *until);
            call.failed.extend((has_moved == Some(false)).then_some(transfer.group));
            has_moved.is_none()
        });
        if call.begun.is_empty()
            && call.waiting.is_empty()
            && call.planning.is_none()
            && now >= call.next_plan
        {
            let tried = std::mem::take(&mut call.notes.tried);
            let notes = Notes { tried, ..call.notes.clone() };
            call.planning = Some(self.search(move |it| it.plan_balance(notes, now, until)));
        }
        Some(call)
    }

    /// Repeats a transfer request while it `has_time`. Returns `None` while the transfer is in progress, and afterwards
    /// whether the planned member leads.
    fn poll_transfer(&self, transfer: &Transfer, has_time: bool) -> Option<bool> {
        let &Transfer { group, leader, term, to } = transfer;
        let (Ok(node), Some(replica)) = (self.node(group), self.replica(group)) else {
            return Some(false);
        };
        let vitals = node.vitals();
        if !has_time || vitals.term != term && vitals.leader != 0 {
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
        requests.into_iter().for_each(|(group, (term, to))| self.transfer_leader(group, term, to));
    }

    /// Begins a transfer, unless the request is outdated, or would wake the group in vain.
    fn transfer_leader(&self, group: u64, term: u64, to: u64) {
        let (Ok(node), Some(replica)) = (self.node(group), self.replica(group)) else { return };
        let vitals = node.vitals();
        if (vitals.role, vitals.term) == (Role::Leader, term)
            && sound_followers(&node, &replica).contains(&to)
        {
            drop(node.transfer_leader(to)); // the asking member sees the outcome
        }
    }

    /// Makes the next plan. `until` is the election deadline for groups that have newly lost their leader.
    fn plan_balance(&self, mut notes: Notes, now: Instant, until: Instant) -> (Plan, Notes) {
        let linked = self.engine.links.linked();
        let mut slow =
            Vec::from_iter(linked.iter().copied().filter(|it| self.engine.links.is_slow(*it)));
        slow.extend(self.is_slow(now).then_some(self.engine.guard.host));
        let (earlier, mut seats) = (std::mem::take(&mut notes.leaderless), Vec::new());
        for group in self.ids() {
            let Some((seat, is_running)) = self.seat(group, &linked, &slow) else { continue };
            if is_running && seat.leader == 0 {
                notes.leaderless.insert(group, earlier.get(&group).copied().unwrap_or(until));
            }
            seats.push(seat);
        }
        notes.awaits_election = notes.leaderless.values().any(|end| now < *end);
        let is_electing = |group| notes.leaderless.get(&group).is_some_and(|end| now < *end);
        (plan(&seats, is_electing, |group| notes.tried.contains(&group)), notes)
    }

    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.engine.scheduler.elections.slow_until.lock().is_some_and(|until| now < until)
    }

    /// Returns the group's seat if the group has a voter here, and whether that voter runs. A voter that has ended
    /// still counts for the quotas, because the other hosts count it too.
    fn seat(&self, group: u64, linked: &[u32], slow: &[u32]) -> Option<(Seat, bool)> {
        let node = self.node(group).ok()?;
        let (cluster, vitals, end) = (node.cluster(), node.vitals(), node.end());
        let mut candidates: Vec<_> = cluster.voters().map(|voter| voter.id).collect();
        if !candidates.contains(&node.id()) || matches!(end, Some(NodeEnd::Removed)) {
            return None;
        }
        candidates.sort_unstable_by_key(|voter| host_of(*voter));
        let hosts = candidates.iter().copied().map(host_of).collect();
        candidates.retain(|voter| *voter == node.id() || linked.contains(&host_of(*voter)));
        // A slow host would give its leaderships up again (O51).
        let priority =
            |voter: &u64| (!slow.contains(&host_of(*voter)), cluster.profile(*voter).priority());
        let highest = candidates.iter().map(priority).max()?;
        candidates.retain(|voter| priority(voter) == highest);
        let leader = if end.is_none() { vitals.leader } else { 0 };
        Some((Seat { group, hosts, candidates, leader, term: vitals.term }, end.is_none()))
    }
}
