//! Decides the next step for each group, and remembers what one call has ordered.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::quorum;

use super::splits::Splits;
use super::survey::{ReportsByGroup, best_of, obstacle};
use crate::members::{FORK_INDEX, generation_of, member_id, renamed_id};
use crate::messages::{Action, Condition, Order, Report, Stage};
use crate::{GroupRescue, Obstacle, RescuePlan, host_of};

/// A host that has a member of some group, but is neither surveyed nor declared lost.
#[derive(Clone, Copy, Debug)]
pub struct UnknownHost(pub u32);

pub struct Judge {
    pub lost: BTreeSet<u32>,
    /// By group and host, the member that was removed there last, or 0. Only for hosts that were probed.
    pub tombstones: BTreeMap<(u64, u32), u64>,
    /// The groups that this call has ordered to continue from one survivor.
    pub forced: BTreeMap<u64, GroupRescue>,
    /// The rescued groups that are not complete, with the hosts whose new members do not vote yet.
    incomplete: BTreeMap<u64, BTreeSet<u32>>,
    /// By group, the hosts of the survivors that the rescued member had removed before. They get no successor.
    left: BTreeMap<u64, BTreeSet<u32>>,
    /// By group and host, the absent founders that this call has given a tombstone. They still get a successor.
    tombstoned: BTreeSet<(u64, u32)>,
    splits: Splits,
    /// By group and host, all members of this round, also the leaving ones. The value is the obstacle that keeps the
    /// member from running.
    members: BTreeMap<(u64, u32), Option<Obstacle>>,
}

/// The decisions that follow from one survey.
#[derive(Default)]
pub struct Round {
    /// The orders for each host.
    pub orders: BTreeMap<u32, Vec<Order>>,
    /// The groups that still need their forced restart.
    pub rescues: Vec<GroupRescue>,
    pub refused: Vec<(u64, Obstacle)>,
    /// The groups that cannot be judged yet, each with the host that they wait for.
    pub busy: Vec<(u64, u32)>,
    /// The groups that need further steps before they have a leader.
    pub unsettled: Vec<u64>,
    /// The groups that will elect a leader without an order.
    pub electing: Vec<u64>,
    /// The groups that are refused if nothing changes for a while.
    pub stalled: Vec<(u64, Obstacle)>,
    /// The hosts on which a member has yet to start.
    awaited: BTreeSet<u32>,
    /// The groups that have a leader, and wait for their other members.
    pub rejoining: Vec<u64>,
    /// Whether one of those members runs, and so will vote without help.
    pub is_catching_up: bool,
}

impl Round {
    fn order(&mut self, host: u32, group: u64, action: Action, member: u64) {
        self.orders.entry(host).or_default().push(Order { group, action: action.into(), member });
    }

    fn order_each<'a>(&mut self, action: Action, reports: impl IntoIterator<Item = &'a Report>) {
        for report in reports {
            self.order(report.host(), report.group, action, report.member);
        }
    }

    fn wait_for(&mut self, group: u64, host: u32) {
        self.busy.push((group, host));
        self.unsettled.push(group);
    }

    /// Restarts the held members that still belong to the group of `best`, except copies and members with a verdict.
    fn release(&mut self, best: &Report, reports: &[Report]) {
        let belonging = reports.iter().filter(|report| {
            report.condition() == Condition::Held
                && !report.is_quarantined
                && !best.supersedes(report)
        });
        self.order_each(Action::Release, belonging);
    }

    /// Takes the refused groups in ascending order, each with one obstacle.
    pub fn take_refused(&mut self) -> Vec<(u64, Obstacle)> {
        self.refused.sort_by_key(|(group, _)| *group);
        self.refused.dedup_by_key(|(group, _)| *group);
        std::mem::take(&mut self.refused)
    }

    pub fn keep_only_probes(&mut self) {
        self.orders.retain(|_, orders| {
            orders.retain(|order| order.action() == Action::Probe);
            !orders.is_empty()
        });
    }
}

impl Judge {
    pub fn new(lost: BTreeSet<u32>) -> Self {
        Self {
            lost,
            tombstones: BTreeMap::new(),
            forced: BTreeMap::new(),
            incomplete: BTreeMap::new(),
            left: BTreeMap::new(),
            tombstoned: BTreeSet::new(),
            splits: Splits::default(),
            members: BTreeMap::new(),
        }
    }

    #[must_use]
    pub fn plan(&self, groups: Vec<GroupRescue>, refused: Vec<(u64, Obstacle)>) -> RescuePlan {
        RescuePlan { lost: self.lost.iter().copied().collect(), groups, refused }
    }

    /// Decides each group's next step. `survey` has the reports of all `hosts`, and `stage` is the slowest host's.
    pub fn judge(
        &mut self,
        survey: &mut ReportsByGroup,
        hosts: &BTreeSet<u32>,
        stage: Stage,
    ) -> Result<Round, UnknownHost> {
        let mut round = Round::default();

        self.members = survey
            .values()
            .flatten()
            .map(|report| ((report.group, report.host()), report.obstacle_to_running()))
            .collect();

        let leavers: Vec<_> = survey
            .values()
            .flatten()
            .filter(|report| report.is_leaving)
            .map(|leaver| (leaver.group, leaver.host(), leaver.obstacle_to_running()))
            .collect();
        survey.retain(|_, reports| self.set_leavers_aside(reports, hosts, &mut round));

        let obstacles = self.splits.obstacles(survey);
        for (&group, reports) in &*survey {
            if let Some(leader) = self.working_leader(reports) {
                self.complete(leader, reports, hosts, stage, &mut round);
            } else if let Some(busy) = busy_member(reports) {
                round.wait_for(group, busy.host());
            } else if let Some(best) = best_of(reports) {
                let must_wait = self.probe_absent_members(best, reports, hosts, &mut round)?;
                if !must_wait {
                    self.revive(best, reports, hosts, obstacles.get(&group).copied(), &mut round);
                }
            }
        }

        if stage == Stage::Rescuing {
            self.tombstone_ancestors(survey, hosts, &mut round);
        }

        // A new member may be waiting for keys that a leaving member owns. The program cannot see leaving members.
        for (group, host, obstacle) in leavers {
            if round.awaited.contains(&host) {
                round.stalled.push((group, obstacle.unwrap_or(Obstacle::Leaving { host })));
            }
        }
        Ok(round)
    }

    /// The most advanced leader whose majority survives, and needs neither a copy nor a failed voter.
    fn working_leader<'a>(&self, reports: &'a [Report]) -> Option<&'a Report> {
        let leaders = reports.iter().filter(|report| {
            report.condition() == Condition::Leading
                && self.has_majority(report, reports)
                && !report.needs_copy(reports)
                && self.needed_failure(report, reports).is_none()
        });
        leaders.max_by_key(|report| report.rank())
    }

    /// Orders tombstones for the absent founders of each root ancestor that is not rescued. Otherwise, a founder that
    /// is invited to a descendant would bootstrap the root again, with the keys of all descendants (H19).
    fn tombstone_ancestors(
        &self,
        survey: &ReportsByGroup,
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) {
        let refused = BTreeSet::from_iter(round.refused.iter().map(|(group, _)| *group));
        let creations = survey.values().flatten().filter_map(|report| report.creation.as_ref());
        let founders = creations
            .filter(|creation| {
                !survey.contains_key(&creation.group) || refused.contains(&creation.group)
            })
            .flat_map(|creation| creation.founders.iter().map(|host| (creation.group, *host)));

        for key @ (group, host) in BTreeSet::from_iter(founders) {
            let may_come = self.tombstones.get(&key).is_none_or(|last| *last == 0);
            if hosts.contains(&host) && may_come && !self.members.contains_key(&key) {
                round.order(host, group, Action::Tombstone, host.into());
                round.unsettled.push(group);
            }
        }
    }

    /// Notes that a group waits for its member on a host. The host defers the member's start while an ancestor there is
    /// down (H13).
    fn await_start(&self, of: &Report, host: u32, round: &mut Round) {
        if self.members.contains_key(&(of.group, host)) {
            return;
        }

        let parent = of.split.map(|split| split.parent);
        let root = of.creation.as_ref().map(|creation| creation.group);
        for ancestor in parent.into_iter().chain(root) {
            if let Some(&Some(obstacle)) = self.members.get(&(ancestor, host)) {
                round.refused.push((ancestor, obstacle));
                break;
            }
        }
        round.awaited.insert(host);
    }

    /// Removes the leaving members from a group's reports, and returns whether to judge the remaining ones. Returns
    /// `false` if a leaving member cannot apply entries that the others lack, because those may hold an acknowledged
    /// split (H18).
    fn set_leavers_aside(
        &self,
        reports: &mut Vec<Report>,
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) -> bool {
        let mut leavers: Vec<_> = reports
            .iter()
            .filter(|report| report.is_leaving && self.may_have_last_copy(report, reports))
            .collect();
        leavers.sort_by_key(|leaver| Reverse(leaver.rank()));

        for leaver in leavers {
            // Voters that have left do not count towards a majority. A member on an unknown host is not an obstacle by
            // itself.
            if self.probe_absent_members(leaver, reports, hosts, round).unwrap_or(false) {
                return false;
            }

            let failure =
                leaver.obstacle_to_running().or_else(|| self.needed_failure(leaver, reports));
            if failure.is_none() && self.has_majority(leaver, reports) {
                continue;
            }

            if let Some(busy) = busy_member(reports) {
                round.wait_for(leaver.group, busy.host());
            } else {
                let obstacle = failure.unwrap_or(Obstacle::Leaving { host: leaver.host() });
                round.refused.push((leaver.group, obstacle));
            }
            return false;
        }

        reports.retain(|report| !report.is_leaving);
        !reports.is_empty()
    }

    /// Whether a `leaver` may have unapplied entries that no remaining member has.
    fn may_have_last_copy(&self, leaver: &Report, reports: &[Report]) -> bool {
        if leaver.has_committed_log() {
            return false;
        }

        let is_busy = leaver.condition() == Condition::Busy;
        let is_covered = reports.iter().filter(|report| !report.is_leaving).any(|report| {
            let leads =
                report.condition() == Condition::Leading && self.has_majority(report, reports);
            let has_entries = !is_busy && report.end() >= leaver.end();
            leads || has_entries
        });
        !is_covered
    }

    /// Whether a member runs, or may still start. A founder or a child that has never run on its host can start by
    /// itself.
    fn survives(&self, group: u64, member: u64, reports: &[Report]) -> bool {
        let host = host_of(member);
        if self.lost.contains(&host) {
            return false;
        }
        if let Some(present) = reports.iter().find(|report| report.host() == host) {
            return present.member == member;
        }

        let is_tombstoned = self.tombstoned.contains(&(group, host));
        is_tombstoned || self.tombstones.get(&(group, host)).is_none_or(|last| *last < member)
    }

    fn has_majority(&self, of: &Report, reports: &[Report]) -> bool {
        self.has_majority_with(of, reports, |_| true)
    }

    /// Whether the surviving voters that satisfy the predicate are a majority of every list of voters in the report.
    /// The predicate gets the voter's report, if there is one.
    fn has_majority_with(
        &self,
        of: &Report,
        reports: &[Report],
        counts: impl Fn(Option<&Report>) -> bool,
    ) -> bool {
        let is_counted = |&id: &u64| {
            let report = reports.iter().find(|report| report.member == id);
            let is_available = report.is_some() || may_start(of, id);
            is_available && self.survives(of.group, id, reports) && counts(report)
        };
        !of.quorums.is_empty()
            && of.quorums.iter().all(|voters| quorum::has_majority(&voters.ids, is_counted))
    }

    /// The failure of a voter that the majority needs (H17).
    fn needed_failure(&self, of: &Report, reports: &[Report]) -> Option<Obstacle> {
        let mut voters = reports.iter().filter(|report| of.has_voter(report.member));
        let failure = voters.find_map(|report| of.failure_of(report))?;

        let has_healthy_majority = self.has_majority_with(of, reports, |report| {
            report.is_none_or(|report| of.failure_of(report).is_none())
        });
        if has_healthy_majority { None } else { Some(failure) }
    }

    /// The host of a voter that the majority needs, and that has yet to start.
    fn needed_absentee(&self, of: &Report, reports: &[Report]) -> Option<u32> {
        let mut voters = of.quorums.iter().flat_map(|voters| &voters.ids).copied();
        let absent = voters.find(|&id| {
            self.survives(of.group, id, reports) && reports.iter().all(|report| report.member != id)
        })?;

        let has_present_majority = self.has_majority_with(of, reports, |report| {
            report.is_some_and(|report| of.failure_of(report).is_none())
        });
        if has_present_majority { None } else { Some(host_of(absent)) }
    }

    /// Probes the hosts of the members without a report, unless their tombstones are known. Returns whether the group
    /// has to wait for answers.
    fn probe_absent_members(
        &self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) -> Result<bool, UnknownHost> {
        let unprobed: BTreeSet<_> = best
            .members
            .iter()
            .copied()
            .map(host_of)
            .filter(|host| !self.lost.contains(host))
            .filter(|host| !self.tombstones.contains_key(&(best.group, *host)))
            .filter(|host| reports.iter().all(|report| report.host() != *host))
            .collect();
        if unprobed.is_empty() {
            return Ok(false);
        }

        if let Some(&host) = unprobed.difference(hosts).next() {
            return Err(UnknownHost(host));
        }

        for host in unprobed {
            round.order(host, best.group, Action::Probe, 0);
        }
        round.unsettled.push(best.group);
        Ok(true)
    }

    /// Takes the next step for a group without a leader.
    fn revive(
        &mut self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        of_splits: Option<Obstacle>,
        round: &mut Round,
    ) {
        let group = best.group;
        let has_majority = self.has_majority(best, reports);
        let absentee = self.needed_absentee(best, reports);
        let needs_tombstoned =
            absentee.is_some_and(|host| self.tombstoned.contains(&(group, host)));
        if has_majority && !needs_tombstoned && !best.needs_copy(reports) {
            round.release(best, reports);
            if let Some(obstacle) = self.needed_failure(best, reports) {
                round.refused.push((group, obstacle));
            } else if let Some(host) = absentee {
                self.await_start(best, host, round);
                round.stalled.push((group, Obstacle::NotStarted { host }));
            } else if self.incomplete.contains_key(&group) || reports.iter().any(Report::is_held) {
                round.unsettled.push(group);
            } else {
                round.electing.push(group);
            }
            return;
        }

        if let Some(obstacle) = obstacle(best, reports, has_majority).or(of_splits) {
            round.release(best, reports); // so that backups can be taken
            round.refused.push((group, obstacle));
            return;
        }

        self.force_restart(best, reports, hosts, round);
    }

    /// Takes the next step towards the restart of a group from its `best` survivor alone.
    fn force_restart(
        &mut self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) {
        let group = best.group;
        let host = best.host();
        let others = reports.iter().filter(|report| !best.removed.contains(&report.member));
        let listed = best.members.iter().filter(|id| self.survives(group, **id, reports));
        let mut rejoining: BTreeSet<_> =
            others.map(Report::host).chain(listed.copied().map(host_of)).collect();
        rejoining.remove(&host);
        let rescue = GroupRescue {
            group,
            host,
            last_term: best.last_term,
            last_index: best.last_index,
            uncommitted: best.last_index.saturating_sub(best.commit),
            rejoining: rejoining.iter().copied().collect(),
        };

        round.unsettled.push(group);
        round.rescues.push(rescue.clone());

        // Logs are compared only when all members are held, so that no log can change, even after a crash (H18).
        if !reports.iter().all(Report::is_held) {
            round.order_each(Action::Hold, reports.iter().filter(|report| !report.is_held()));
            return;
        }
        if !self.tombstone_founders(best, reports, hosts, round) {
            return;
        }

        round.order_each(Action::Force, [best]);
        let left = reports
            .iter()
            .map(Report::host)
            .filter(|other| *other != host && !rejoining.contains(other));
        self.left.insert(group, left.collect());
        self.forced.insert(group, rescue);
        self.incomplete.insert(group, rejoining);
    }

    /// Returns whether all absent founders have a tombstone, and orders the missing ones. Without a tombstone, a
    /// founder's next `create` would bootstrap the group again, under the same cluster id (H18).
    fn tombstone_founders(
        &mut self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) -> bool {
        let group = best.group;
        let mut are_tombstoned = true;
        for &member in best.members.iter().chain(&best.removed) {
            let host = host_of(member);
            if generation_of(member) == 0
                && hosts.contains(&host)
                && reports.iter().all(|report| report.host() != host)
                && self.tombstones.get(&(group, host)).is_none_or(|last| *last == 0)
            {
                round.order(host, group, Action::Tombstone, member);
                self.tombstoned.insert((group, host));
                are_tombstoned = false;
            }
        }
        are_tombstoned
    }

    /// Replaces the survivors that a rescue did not choose. Each keeps its data until the rescued member leads and has
    /// added that survivor's successor, so that a later call can resume the work.
    fn complete(
        &mut self,
        leader: &Report,
        reports: &[Report],
        surveyed: &BTreeSet<u32>,
        stage: Stage,
        round: &mut Round,
    ) {
        let group = leader.group;
        round.release(leader, reports);

        let left = self.left.get(&group);
        let (departed, outdated): (Vec<_>, Vec<_>) = reports
            .iter()
            .filter(|report| report.is_held() && leader.supersedes(report))
            .partition(|report| left.is_some_and(|left| left.contains(&report.host())));
        round.order_each(Action::Retire, departed);

        let mut hosts = self.incomplete.remove(&group).unwrap_or_default();
        hosts.retain(|host| !leader.member_on(*host).is_some_and(|id| leader.has_voter(id)));
        hosts.extend(outdated.iter().map(|report| report.host()));
        // An earlier call may have added the joining members.
        hosts.extend(
            leader.joining.iter().copied().map(host_of).filter(|host| surveyed.contains(host)),
        );

        let mut successors =
            reports.iter().filter(|report| leader.joining.contains(&report.member));
        round.is_catching_up |=
            successors.clone().any(|report| leader.failure_of(report).is_none());
        if let Some(obstacle) = successors.find_map(|report| leader.failure_of(report)) {
            round.refused.push((group, obstacle));
        }
        if hosts.is_empty() {
            return;
        }

        round.rejoining.push(group);
        for host in hosts.iter() {
            self.await_start(leader, *host, round);
        }

        if stage != Stage::Rescuing {
            self.replace_next(leader, reports, &outdated, &hosts, round);
        }
        self.incomplete.insert(group, hosts);
    }

    /// Retires one `outdated` survivor and adds one successor, if they are due. `hosts` still lack a new voter.
    fn replace_next(
        &self,
        leader: &Report,
        reports: &[Report],
        outdated: &[&Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) {
        // Retire one survivor at a time, so that the group is never more than one replica short (H18).
        let is_one_short = hosts.iter().any(|&host| {
            leader.member_on(host).is_some() && outdated.iter().all(|report| report.host() != host)
        });
        if !is_one_short {
            let next = outdated.iter().find(|report| leader.member_on(report.host()).is_some());
            round.order_each(Action::Retire, next.copied());
        }

        let group = leader.group;
        if let Some(&host) = hosts.iter().find(|host| leader.member_on(**host).is_none()) {
            // The rescued log may not list the host's last member, whose tombstone would refuse too low an id.
            let present =
                reports.iter().find(|report| report.host() == host).map(|report| report.member);
            let last = present.max(self.tombstones.get(&(group, host)).copied()).unwrap_or(0);
            let lowest = member_id(host, generation_of(last).saturating_add(1));
            round.order(leader.host(), group, Action::Add, lowest);
        }
    }
}

fn busy_member(reports: &[Report]) -> Option<&Report> {
    reports.iter().find(|report| report.condition() == Condition::Busy)
}

/// Whether an absent `voter` may start while the group in the report `of` has no leader.
fn may_start(of: &Report, voter: u64) -> bool {
    // A host that had the child's old id joins the renamed group only after that group has had a leader (H14).
    if of.commit <= FORK_INDEX && of.group == renamed_id(of.cluster) {
        return false;
    }
    // No invitation starts an outgoing voter that its group has removed, but `create` starts a founder (H13).
    generation_of(voter) == 0 || !of.removed.contains(&voter)
}
