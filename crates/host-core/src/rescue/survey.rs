//! Compares the reports on one group's members.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::messages::{Condition, Report};
use crate::{Obstacle, host_of};

/// The reports of one round, by group.
pub type ReportsByGroup = BTreeMap<u64, Vec<Report>>;

impl Report {
    pub(super) const fn end(&self) -> (u64, u64) {
        (self.last_term, self.last_index)
    }

    /// Ranks the survivors by their logs. Ties go to a voter, and then to the lowest host id.
    pub(super) fn rank(&self) -> impl Ord + use<> {
        let votes = self.quorums.iter().all(|voters| voters.ids.contains(&self.member));
        (self.last_term, self.last_index, votes, Reverse(self.host()))
    }

    /// Whether this member's log shows that the `other` member is obsolete.
    pub(super) fn supersedes(&self, other: &Self) -> bool {
        let is_stray = other.last_index == 0 && !self.members.contains(&other.member);
        self.member != other.member
            && self.cluster == other.cluster
            && (self.removed.contains(&other.member) || is_stray)
    }

    pub(super) fn has_voter(&self, member: u64) -> bool {
        self.quorums.iter().any(|voters| voters.ids.contains(&member))
    }

    /// The member on `host` in this member's configuration.
    pub(super) fn member_on(&self, host: u32) -> Option<u64> {
        self.members.iter().copied().find(|id| host_of(*id) == host)
    }

    /// Whether the member runs, and knows that all its entries are committed. It then applies them without help.
    pub(super) fn has_committed_log(&self) -> bool {
        matches!(self.condition(), Condition::Running | Condition::Leading)
            && self.commit >= self.last_index
    }

    /// Why the member does not run until an operator acts.
    pub(super) fn obstacle_to_running(&self) -> Option<Obstacle> {
        let host = self.host();
        if self.is_leaving && (self.is_held() || self.is_quarantined) {
            return Some(Obstacle::Leaving { host });
        }
        if self.is_quarantined {
            return Some(Obstacle::Quarantined { host });
        }

        match self.condition() {
            Condition::Unreadable => Some(Obstacle::Unreadable { host }),
            Condition::Down if self.paused_at != 0 => Some(Obstacle::Paused { host }),
            Condition::Down => Some(Obstacle::Down { host }),
            _ => None,
        }
    }

    /// The obstacle that keeps `other` from participating in this member's group until an operator acts.
    pub(super) fn failure_of(&self, other: &Self) -> Option<Obstacle> {
        if let Some(obstacle) = other.obstacle_to_running() {
            return Some(obstacle);
        }

        let is_foreign = other.condition() != Condition::Busy && self.is_foreign(other);
        is_foreign.then(|| Obstacle::TwoHistories { hosts: [self.host(), other.host()] })
    }

    /// Whether the `other` member belongs to a different group with the same id.
    pub(super) fn is_foreign(&self, other: &Self) -> bool {
        if other.cluster != self.cluster {
            return true;
        }
        let has_other_history =
            other.history != 0 && self.history != 0 && other.history != self.history;
        has_other_history && !self.supersedes(other)
    }

    /// Whether one of the `reports` is a copy that still counts as a member.
    pub(super) fn needs_copy(&self, reports: &[Self]) -> bool {
        reports
            .iter()
            .any(|report| report.condition() == Condition::Copied && !self.supersedes(report))
    }
}

pub(super) fn best_of(reports: &[Report]) -> Option<&Report> {
    reports.iter().max_by_key(|report| report.rank())
}

/// Why a group cannot continue from its `best` survivor.
pub(super) fn obstacle(best: &Report, reports: &[Report], has_majority: bool) -> Option<Obstacle> {
    if let Some(unreadable) =
        reports.iter().find(|report| report.condition() == Condition::Unreadable)
    {
        return Some(Obstacle::Unreadable { host: unreadable.host() });
    }

    // The rescue would replace a member in quarantine, which may have acknowledged writes that `best` lacks (M20).
    if let Some(other) =
        reports.iter().find(|report| report.is_quarantined && report.member != best.member)
    {
        return Some(Obstacle::Quarantined { host: other.host() });
    }

    if let Some(other) = reports.iter().find(|report| best.is_foreign(report)) {
        return Some(Obstacle::TwoHistories { hosts: [best.host(), other.host()] });
    }

    // The bootstrap entries have term 1. A child or a restored group has its content at index 1.
    let is_blank_founder = best.last_term == 1 && best.last_index > 1 && !has_majority;
    (best.last_index == 0 || is_blank_founder).then(|| Obstacle::Empty { host: best.host() })
}
