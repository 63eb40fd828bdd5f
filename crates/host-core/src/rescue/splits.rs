//! Finds the groups whose rescue would give keys two owners, or none (H18).
//!
//! A member that lacks a split still owns the keys of all descendants of that split. So each surviving child is checked
//! against its nearest surviving ancestor, and so on up the lineage.

use std::collections::{BTreeMap, BTreeSet};

use super::survey::{ReportsByGroup, best_of};
use crate::Obstacle;
use crate::messages::{Condition, Report};
use crate::origin::{Lineage, Split};

/// Each child with its split and its lineage, which a single report may lack. Two children with the same id have
/// different splits.
#[derive(Default)]
pub(super) struct Splits(BTreeMap<(u64, Split), Lineage>);

impl Splits {
    pub(super) fn obstacles(&mut self, survey: &ReportsByGroup) -> BTreeMap<u64, Obstacle> {
        self.learn_lineages(survey);

        let mut obstacles = BTreeMap::new();
        let mut ancestors = Ancestors::new(survey);
        let mut with_data = BTreeSet::new();
        // By split, the rank and the id of the child that may be rescued.
        let mut owners = BTreeMap::new();
        for (&(child, split), lineage) in &self.0 {
            let reports = survey.get(&child).into_iter().flatten();
            let own: Vec<_> = reports.filter(|report| report.may_come_from(split)).collect();
            // A member whose log is unknown may be the most advanced.
            let Some(end) = own.iter().map(|report| (report.has_unknown_log(), report.end())).max()
            else {
                continue;
            };

            let has_child = |host| own.iter().any(|report| report.host() == host);
            ancestors.check(child, split, lineage, has_child, &mut obstacles);
            if own.iter().any(|report| report.last_index > 0) {
                with_data.insert(split);
            }

            let owner = owners.entry(split).or_insert((end, child));
            let loser = (*owner).min((end, child));
            let winner = (*owner).max((end, child));
            *owner = winner;
            if loser != winner {
                obstacles.insert(loser.1, Obstacle::SameChild { other: winner.1 });
            }
        }
        ancestors.check_distant(&mut obstacles);

        for (&group, reports) in survey {
            if let Some(paused) = paused_with_only_copy(group, reports, &with_data) {
                obstacles.insert(group, Obstacle::Paused { host: paused.host() });
            }
        }
        obstacles
    }

    /// Keeps the deepest lineage that any report has for each child.
    fn learn_lineages(&mut self, survey: &ReportsByGroup) {
        for report in survey.values().flatten() {
            let Some(split) = report.split else { continue };
            let known = self.0.entry((report.group, split)).or_default();
            if let Some(lineage) = &report.lineage
                && lineage.depth > known.depth
            {
                known.clone_from(lineage);
            }
        }
    }
}

/// A member of `group` that is paused at a split, and may have the only copy of the child's data. The children of the
/// splits in `with_data` have data of their own.
fn paused_with_only_copy<'a>(
    group: u64,
    reports: &'a [Report],
    with_data: &BTreeSet<Split>,
) -> Option<&'a Report> {
    let best = best_of(reports)?;
    reports.iter().find(|report| {
        let split = Split { parent: group, cluster: report.cluster, index: report.paused_at };
        report.paused_at != 0 && report.paused_at != best.paused_at && !with_data.contains(&split)
    })
}

/// Checks the surviving ancestors of children.
struct Ancestors<'a> {
    survey: &'a ReportsByGroup,
    /// The groups of each cluster id. A renamed child has two.
    groups: BTreeSet<(u64, u64)>,
    /// By root ancestor: the most ancestors that any child's lineage omits, and the id of that child.
    unlisted: BTreeMap<u64, (u64, u64)>,
}

impl<'a> Ancestors<'a> {
    fn new(survey: &'a ReportsByGroup) -> Self {
        let groups =
            survey.values().flatten().map(|report| (report.cluster, report.group)).collect();
        Self { survey, groups, unlisted: BTreeMap::new() }
    }

    /// `has_child` tells whether a host has a member of the `child`.
    fn check(
        &mut self,
        child: u64,
        own: Split,
        lineage: &Lineage,
        has_child: impl Fn(u32) -> bool,
        obstacles: &mut BTreeMap<u64, Obstacle>,
    ) {
        for (generations, &split) in (1..).zip([&own].into_iter().chain(&lineage.splits)) {
            let mut is_checked_itself = false;
            for &(_, group) in self.groups.range((split.cluster, 0)..=(split.cluster, u64::MAX)) {
                let reports = &self.survey[&group];
                let has_split = reports.iter().any(|report| {
                    report.has_split(split, split == own && has_child(report.host()))
                });
                if !has_split && let Some(best) = best_of(reports) {
                    obstacles.insert(group, Obstacle::LacksSplit { host: best.host(), child });
                }

                // A member whose invitation had no `lineage` may know fewer ancestors.
                let mut depths =
                    reports.iter().filter_map(|report| Some(report.lineage.as_ref()?.depth));
                is_checked_itself |=
                    depths.any(|depth| depth.saturating_add(generations) >= lineage.depth);
            }
            if is_checked_itself {
                return;
            }
        }

        // A child knows its own split and at most 16 earlier ones. No survivor among those ancestors can vouch for the
        // generations before them, so `check_distant` takes all of those to lack the split (H18).
        let unlisted = (lineage.depth.saturating_sub(1 + lineage.splits.len() as u64), child);
        let known = self.unlisted.entry(lineage.root).or_default();
        *known = unlisted.max(*known);
    }

    /// Refuses each group that is older than a child's recorded lineage: it may be an ancestor that lacks a split.
    fn check_distant(&self, obstacles: &mut BTreeMap<u64, Obstacle>) {
        for (&group, reports) in self.survey {
            let Some(best) = best_of(reports) else { continue };
            let lineage = reports.iter().find_map(|report| report.lineage.as_ref());
            let (root, depth) =
                lineage.map_or((best.cluster, 0), |lineage| (lineage.root, lineage.depth));
            if let Some(&(_, child)) =
                self.unlisted.get(&root).filter(|unlisted| depth < unlisted.0)
            {
                obstacles.entry(group).or_insert(Obstacle::LacksSplit { host: best.host(), child });
            }
        }
    }
}

impl Report {
    fn has_unknown_log(&self) -> bool {
        matches!(self.condition(), Condition::Busy | Condition::Unreadable)
    }

    /// Whether `split` may have created this member's group. The report on an unknown log may lack its split.
    fn may_come_from(&self, split: Split) -> bool {
        self.split.map_or(self.has_unknown_log(), |reported| reported == split)
    }

    /// Whether this member of a parent is known to have a `split`. An uncommitted entry at that index may be a
    /// different one, unless the member's host `has_child`.
    const fn has_split(&self, split: Split, has_child: bool) -> bool {
        let known_up_to = if has_child { self.last_index } else { self.commit };
        self.cluster != split.cluster || split.index <= known_up_to
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPLIT: Split = Split { parent: 1, cluster: 1, index: 5 };

    fn report(group: u64, member: u64, last_index: u64, split: Option<Split>) -> Report {
        let (condition, commit) = (Condition::Held.into(), last_index);
        Report {
            group,
            member,
            cluster: group,
            condition,
            last_term: 1,
            last_index,
            commit,
            split,
            ..Report::default()
        }
    }

    fn obstacles(reports: impl IntoIterator<Item = Report>) -> Vec<(u64, Obstacle)> {
        let mut survey = ReportsByGroup::new();
        for report in reports {
            survey.entry(report.group).or_default().push(report);
        }
        Splits::default().obstacles(&survey).into_iter().collect()
    }

    #[test]
    fn an_empty_member_of_a_child_does_not_count_as_a_copy() {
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
    fn all_ancestors_are_checked_although_the_parent_has_a_shorter_lineage() {
        let split = |parent| Split { parent, cluster: parent, index: 5 };
        let member = |group, last_index, depth, splits| Report {
            lineage: (depth > 0).then_some(Lineage { root: 1, depth, splits }),
            ..report(group, 1, last_index, (depth > 0).then(|| split(group - 1)))
        };
        let reports = [
            member(1, 4, 0, vec![]),
            member(3, 9, 1, vec![]),
            member(4, 9, 3, vec![split(2), split(1)]),
        ];
        assert_eq!(obstacles(reports), [(1, Obstacle::LacksSplit { host: 1, child: 4 })]);
    }

    #[test]
    fn the_splits_of_two_children_with_the_same_id_are_both_checked() {
        let namesake = report(7, 3, 1, Some(Split { parent: 2, cluster: 2, ..SPLIT }));
        let reports = [report(7, 1, 4, Some(SPLIT)), namesake, report(8, 2, 1, Some(SPLIT))];
        assert_eq!(obstacles(reports), [(8, Obstacle::SameChild { other: 7 })]);
    }
}
