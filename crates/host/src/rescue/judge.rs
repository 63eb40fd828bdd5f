//! Derives a round's orders from the reports of all survivors (H17 to H19). It does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::journal::Split;
use crate::letters::{Action, Condition, Order, Report, Stage};
use crate::members::{generation_of, member_id, renamed_id};
use crate::{Error, Group, GroupRescue, Obstacle, host_of};

/// The reports of one round, by group.
pub(super) type Survey = BTreeMap<u64, Vec<Report>>;

pub(super) struct Judge {
    pub(super) lost: BTreeSet<u32>,
    /// By group and host, the member that was removed there last, or 0. Only for hosts that were probed.
    pub(super) tombstones: BTreeMap<(u64, u32), u64>,
    /// The groups that this call has ordered to go on from one survivor.
    pub(super) forced: BTreeMap<u64, GroupRescue>,
    /// The rescued groups that are not complete, with the hosts whose new members do not vote yet.
    incomplete: BTreeMap<u64, BTreeSet<u32>>,
    /// By group, the hosts of the survivors that the rescued one had removed before. They get no successor.
    left: BTreeMap<u64, BTreeSet<u32>>,
    /// By group and host, the absent founders that this call has given a tombstone. They still get a successor.
    buried: BTreeSet<(u64, u32)>,
    /// Each child with its split, which a single report may lack. Namesakes have different ones.
    splits: BTreeSet<(u64, Split)>,
}

/// What follows from one survey.
#[derive(Default)]
pub(super) struct Round {
    /// By host.
    pub(super) orders: BTreeMap<u32, Vec<Order>>,
    /// The groups that have yet to be forced.
    pub(super) rescues: Vec<GroupRescue>,
    pub(super) refused: Vec<(u64, Obstacle)>,
    /// The groups that cannot be judged yet, each with the host that they wait for.
    pub(super) busy: Vec<(u64, u32)>,
    /// The groups that are on their way to a leader.
    pub(super) unsettled: Vec<u64>,
    /// Those that have one, and wait for their other members.
    pub(super) rejoining: Vec<u64>,
}

impl Round {
    fn order(&mut self, host: u32, group: u64, action: Action, member: u64) {
        self.orders.entry(host).or_default().push(Order { group, action: action.into(), member });
    }

    fn order_each<'a>(&mut self, action: Action, reports: impl IntoIterator<Item = &'a Report>) {
        reports.into_iter().for_each(|it| self.order(it.host(), it.group, action, it.member));
    }

    /// Lets the held members go on that still belong to the group of `best`. Copies never do, nor does a member with a
    /// verdict.
    fn release(&mut self, best: &Report, reports: &[Report]) {
        let belongs = |it: &&Report| {
            it.condition() == Condition::Held && !it.is_quarantined && !best.supersedes(it)
        };
        self.order_each(Action::Release, reports.iter().filter(belongs));
    }

    pub(super) fn keep_only_probes(&mut self) {
        self.orders.retain(|_, orders| {
            orders.retain(|order| order.action() == Action::Probe);
            !orders.is_empty()
        });
    }
}

impl Report {
    const fn end(&self) -> (u64, u64) {
        (self.last_term, self.last_index)
    }

    /// Of equal logs, that of a voter goes first, and then that on the lowest host.
    fn rank(&self) -> impl Ord + use<> {
        let votes = self.quorums.iter().all(|it| it.ids.contains(&self.member));
        (self.last_term, self.last_index, votes, Reverse(self.host()))
    }

    /// Whether this member's log says that the group has no more use for the `other`.
    fn supersedes(&self, other: &Self) -> bool {
        let is_stray = other.last_index == 0 && !self.members.contains(&other.member);
        self.member != other.member
            && self.cluster == other.cluster
            && (self.removed.contains(&other.member) || is_stray)
    }

    /// Whether this member of a parent is known to have a `split`. An entry above the commit index may be another one,
    /// unless its host `has_child`.
    const fn has_split(&self, split: Split, has_child: bool) -> bool {
        self.cluster != split.cluster
            || split.index <= if has_child { self.last_index } else { self.commit }
    }

    /// Whether one of the `reports` is a copy that still counts as a member.
    fn needs_copy(&self, reports: &[Self]) -> bool {
        reports.iter().any(|it| it.condition() == Condition::Copied && !self.supersedes(it))
    }
}

impl Judge {
    pub(super) fn new(lost: BTreeSet<u32>) -> Self {
        let (tombstones, forced, incomplete, left, buried, splits) = Default::default();
        Self { lost, tombstones, forced, incomplete, left, buried, splits }
    }

    /// `survey` has the reports of all `hosts`, the slowest of which is at this `stage`.
    pub(super) fn judge(
        &mut self,
        survey: &mut Survey,
        hosts: &BTreeSet<u32>,
        stage: Stage,
    ) -> Result<Round, Error> {
        let mut round = Round::default();
        survey.retain(|_, reports| self.set_leavers_aside(reports, &mut round));
        let obstacles = self.obstacles_of_splits(survey);
        for (&group, reports) in &*survey {
            let leads = |it: &&Report| {
                it.condition() == Condition::Leading
                    && self.has_majority(it, reports)
                    && !it.needs_copy(reports)
                    && self.needed_in_quarantine(it, reports).is_none()
            };
            if let Some(leader) = reports.iter().filter(leads).max_by_key(|it| it.rank()) {
                self.complete(leader, reports, stage, &mut round);
            } else if let Some(busy) = reports.iter().find(|it| it.condition() == Condition::Busy) {
                round.busy.push((group, busy.host()));
                round.unsettled.push(group);
            } else if let Some(best) = best_of(reports)
                && self.knows_absent_members(best, reports, hosts, &mut round)?
            {
                self.revive(best, reports, hosts, obstacles.get(&group).copied(), &mut round);
            }
        }
        Ok(round)
    }

    /// Takes the leaving members out of a group's reports, and returns whether the rest is to be judged. It is not if
    /// one of them has more than the rest, and cannot apply it: that may be an acknowledged split (H18).
    fn set_leavers_aside(&self, reports: &mut Vec<Report>, round: &mut Round) -> bool {
        let is_blocking = |leaver: &&Report| {
            let is_busy = leaver.condition() == Condition::Busy;
            let covers = |it: &Report| {
                it.condition() == Condition::Leading && self.has_majority(it, reports)
                    || !is_busy && it.end() >= leaver.end()
            };
            leaver.is_leaving
                && (leaver.is_held() || !self.has_majority(leaver, reports))
                && !reports.iter().filter(|it| !it.is_leaving).any(covers)
        };
        if let Some(leaver) = reports.iter().filter(is_blocking).max_by_key(|it| it.rank()) {
            let (group, host) = (leaver.group, leaver.host());
            if let Some(busy) = reports.iter().find(|it| it.condition() == Condition::Busy) {
                round.busy.push((group, busy.host()));
                round.unsettled.push(group);
            } else {
                round.refused.push((group, Obstacle::Leaving { host }));
            }
            return false;
        }
        reports.retain(|it| !it.is_leaving);
        !reports.is_empty()
    }

    /// The groups whose rescue would give the keys of a split two owners, or none (H18).
    fn obstacles_of_splits(&mut self, survey: &Survey) -> BTreeMap<u64, Obstacle> {
        self.splits.extend(survey.values().flatten().filter_map(|it| Some((it.group, it.split?))));
        let mut obstacles = BTreeMap::new();
        // By split, the rank and the id of the child that may be rescued.
        let (mut owners, mut with_data) = (BTreeMap::new(), BTreeSet::new());
        for &(child, split) in &self.splits {
            // A member whose log is not known may have the longest, and may not say its split.
            let is_unknown =
                |it: &Report| matches!(it.condition(), Condition::Busy | Condition::Unreadable);
            let is_own = |it: &&Report| it.split.map_or(is_unknown(it), |it| it == split);
            let own = || survey.get(&child).into_iter().flatten().filter(is_own);
            let Some(end) = own().map(|it| (is_unknown(it), it.end())).max() else { continue };
            let parents = survey.get(&split.parent).map_or(&[][..], Vec::as_slice);
            let has_split =
                |it: &Report| it.has_split(split, own().any(|own| own.host() == it.host()));
            if let Some(best) = best_of(parents)
                && !parents.iter().any(has_split)
            {
                obstacles.insert(split.parent, Obstacle::LacksSplit { host: best.host(), child });
            }
            with_data.extend(own().any(|it| it.last_index > 0).then_some(split));
            let owner = owners.entry(split).or_insert((end, child));
            let (loser, winner) = ((*owner).min((end, child)), (*owner).max((end, child)));
            *owner = winner;
            if loser != winner {
                obstacles.insert(loser.1, Obstacle::SameChild { other: winner.1 });
            }
        }
        for (&group, reports) in survey {
            let is_only_copy = |it: &&Report| {
                it.paused_at != 0
                    && best_of(reports).is_some_and(|best| best.paused_at != it.paused_at)
                    && !with_data.contains(&Split {
                        parent: group,
                        cluster: it.cluster,
                        index: it.paused_at,
                    })
            };
            let paused = reports.iter().find(is_only_copy);
            obstacles.extend(paused.map(|it| (group, Obstacle::Paused { host: it.host() })));
        }
        obstacles
    }

    /// Whether a member runs, or may yet: a founder or a child that was never here can still start by itself.
    fn survives(&self, group: u64, member: u64, reports: &[Report]) -> bool {
        let host = host_of(member);
        let may_come = || {
            self.buried.contains(&(group, host))
                || self.tombstones.get(&(group, host)).is_none_or(|last| *last < member)
        };
        let present = reports.iter().find(|it| it.host() == host);
        !self.lost.contains(&host) && present.map_or_else(may_come, |it| it.member == member)
    }

    fn has_majority(&self, of: &Report, reports: &[Report]) -> bool {
        self.has_majority_without(of, reports, |_| false)
    }

    /// The host of a member in quarantine, if the others are no majority.
    fn needed_in_quarantine(&self, of: &Report, reports: &[Report]) -> Option<u32> {
        let host = reports.iter().find(|it| it.is_quarantined)?.host();
        (!self.has_majority_without(of, reports, |it| it.is_quarantined)).then_some(host)
    }

    fn has_majority_without(
        &self,
        of: &Report,
        reports: &[Report],
        is_out: impl Fn(&Report) -> bool,
    ) -> bool {
        // A host that has had the child under its first id joins the second only once that has had a leader (H14).
        let awaits_none = of.group == renamed_id(of.cluster) && of.commit <= Group::FORK_INDEX;
        let is_present = |id: u64| reports.iter().any(|it| it.member == id);
        let survives = |id: &&u64| {
            self.survives(of.group, **id, reports)
                && (!awaits_none || is_present(**id))
                && !reports.iter().any(|it| it.member == **id && is_out(it))
        };
        let is_met = |ids: &[u64]| 2 * ids.iter().filter(survives).count() > ids.len();
        !of.quorums.is_empty() && of.quorums.iter().all(|voters| is_met(&voters.ids))
    }

    /// Whether it is known which of the members without a report were removed. If not, their hosts are asked.
    fn knows_absent_members(
        &self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) -> Result<bool, Error> {
        let is_open = |host: &u32| {
            !self.lost.contains(host)
                && !self.tombstones.contains_key(&(best.group, *host))
                && reports.iter().all(|it| it.host() != *host)
        };
        let open: BTreeSet<_> = best.members.iter().copied().map(host_of).filter(is_open).collect();
        if let Some(&host) = open.difference(hosts).next() {
            return Err(Error::UnknownHost { host });
        }
        open.iter().for_each(|host| round.order(*host, best.group, Action::Probe, 0));
        round.unsettled.extend((!open.is_empty()).then_some(best.group));
        Ok(open.is_empty())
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
        let (group, host) = (best.group, best.host());
        let has_majority = self.has_majority(best, reports);
        if has_majority && !best.needs_copy(reports) {
            round.release(best, reports);
            if let Some(host) = self.needed_in_quarantine(best, reports) {
                return round.refused.push((group, Obstacle::Quarantined { host }));
            }
            if self.incomplete.contains_key(&group) || reports.iter().any(Report::is_held) {
                match best.condition() {
                    Condition::Down => round.refused.push((group, Obstacle::Down { host })),
                    _ => round.unsettled.push(group),
                }
            }
            return;
        }
        if let Some(obstacle) = obstacle(best, reports, has_majority).or(of_splits) {
            round.release(best, reports); // so that backups can be taken
            return round.refused.push((group, obstacle));
        }
        let others = reports.iter().filter(|it| !best.removed.contains(&it.member));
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
        // Logs are compared only when none of them can change any more, whoever crashes (H18).
        if !reports.iter().all(Report::is_held) {
            return round.order_each(Action::Hold, reports.iter().filter(|it| !it.is_held()));
        }
        if !self.bury_founders(best, reports, hosts, round) {
            return;
        }
        round.order_each(Action::Force, [best]);
        let has_left = |it: &u32| *it != host && !rejoining.contains(it);
        self.left.insert(group, reports.iter().map(Report::host).filter(has_left).collect());
        self.forced.insert(group, rescue);
        self.incomplete.insert(group, rejoining);
    }

    /// Whether all absent founders have a tombstone. If not, they get one: their repeated calls of `create` would found
    /// the group again, under the same cluster id (H18).
    fn bury_founders(
        &mut self,
        best: &Report,
        reports: &[Report],
        hosts: &BTreeSet<u32>,
        round: &mut Round,
    ) -> bool {
        let mut are_buried = true;
        for &member in best.members.iter().chain(&best.removed) {
            let (group, host) = (best.group, host_of(member));
            if generation_of(member) == 0
                && hosts.contains(&host)
                && reports.iter().all(|it| it.host() != host)
                && self.tombstones.get(&(group, host)).is_none_or(|last| *last == 0)
            {
                round.order(host, group, Action::Bury, member);
                self.buried.insert((group, host));
                are_buried = false;
            }
        }
        are_buried
    }

    /// Replaces the survivors that a rescue has left behind. Each keeps its data until the rescued member leads, and
    /// has added its successor, so that a later call still finds what is left to do.
    fn complete(&mut self, leader: &Report, reports: &[Report], stage: Stage, round: &mut Round) {
        let group = leader.group;
        round.release(leader, reports);
        let has_left =
            |it: &&Report| self.left.get(&group).is_some_and(|left| left.contains(&it.host()));
        let superseded = || reports.iter().filter(|it| it.is_held() && leader.supersedes(it));
        round.order_each(Action::Retire, superseded().filter(has_left));
        let outdated = || superseded().filter(|it| !has_left(it));
        let member_on = |host| leader.members.iter().copied().find(|id| host_of(*id) == host);
        let votes = |id| leader.quorums.iter().any(|it| it.ids.contains(&id));
        let mut hosts = self.incomplete.remove(&group).unwrap_or_default();
        hosts.retain(|host| !member_on(*host).is_some_and(votes));
        hosts.extend(outdated().map(Report::host));
        if hosts.is_empty() {
            return;
        }
        round.rejoining.push(group);
        if stage != Stage::Rescuing {
            round
                .order_each(Action::Retire, outdated().filter(|it| member_on(it.host()).is_some()));
            if let Some(&host) = hosts.iter().find(|host| member_on(**host).is_none()) {
                // The rescued log may not know the last member there, whose tombstone would refuse the new one.
                let present = reports.iter().find(|it| it.host() == host).map(|it| it.member);
                let last = present.max(self.tombstones.get(&(group, host)).copied()).unwrap_or(0);
                let lowest = member_id(host, generation_of(last).saturating_add(1));
                round.order(leader.host(), group, Action::Add, lowest);
            }
        }
        self.incomplete.insert(group, hosts);
    }
}

fn best_of(reports: &[Report]) -> Option<&Report> {
    reports.iter().max_by_key(|it| it.rank())
}

fn obstacle(best: &Report, reports: &[Report], has_majority: bool) -> Option<Obstacle> {
    if let Some(unreadable) = reports.iter().find(|it| it.condition() == Condition::Unreadable) {
        return Some(Obstacle::Unreadable { host: unreadable.host() });
    }
    // The rescue would replace it, and it may have acknowledged writes that the best one lacks (M20).
    if let Some(other) = reports.iter().find(|it| it.is_quarantined && it.member != best.member) {
        return Some(Obstacle::Quarantined { host: other.host() });
    }
    let is_foreign = |it: &&Report| {
        let differs = it.history != 0 && best.history != 0 && it.history != best.history;
        it.cluster != best.cluster || differs && !best.supersedes(it)
    };
    if let Some(other) = reports.iter().find(is_foreign) {
        return Some(Obstacle::TwoHistories { hosts: [best.host(), other.host()] });
    }
    // Term 1 is that of the founding. A child or a restored group has its content at index 1.
    let is_blank_founder = best.last_term == 1 && best.last_index > 1 && !has_majority;
    (best.last_index == 0 || is_blank_founder).then(|| Obstacle::Empty { host: best.host() })
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPLIT: Split = Split { parent: 1, cluster: 0, index: 5 };

    fn report(group: u64, member: u64, last_index: u64, split: Option<Split>) -> Report {
        let (condition, commit) = (Condition::Held.into(), last_index);
        Report {
            group,
            member,
            condition,
            last_term: 1,
            last_index,
            commit,
            split,
            ..Report::default()
        }
    }

    fn obstacles(reports: impl IntoIterator<Item = Report>) -> Vec<(u64, Obstacle)> {
        let mut survey = Survey::new();
        reports.into_iter().for_each(|it| survey.entry(it.group).or_default().push(it));
        Judge::new(BTreeSet::new()).obstacles_of_splits(&survey).into_iter().collect()
    }

    #[test]
    fn an_empty_member_of_a_child_is_no_copy_of_its_data() {
        let with_child = |last_index| {
            let paused = Report { paused_at: SPLIT.index, ..report(1, 1, 5, None) };
            obstacles([paused, report(1, 2, 9, None), report(7, 2, last_index, Some(SPLIT))])
        };
        assert_eq!(
            (with_child(0), with_child(1)),
            (vec![(1, Obstacle::Paused { host: 1 })], vec![])
        );
    }

    #[test]
    fn a_child_that_cannot_be_read_may_be_ahead_of_its_other_id() {
        let unreadable =
            Report { condition: Condition::Unreadable.into(), ..report(7, 1, 0, Some(SPLIT)) };
        assert_eq!(
            obstacles([unreadable, report(8, 2, 1, Some(SPLIT))]),
            [(8, Obstacle::SameChild { other: 7 })]
        );
    }

    #[test]
    fn a_namesake_that_is_a_child_too_hides_no_split() {
        let namesake = report(7, 3, 1, Some(Split { parent: 2, ..SPLIT }));
        let reports = [report(7, 1, 4, Some(SPLIT)), namesake, report(8, 2, 1, Some(SPLIT))];
        assert_eq!(obstacles(reports), [(8, Obstacle::SameChild { other: 7 })]);
    }
}
