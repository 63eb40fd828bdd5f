//! Says why no member admits a joiner, and what would help (M21). All functions here are pure.

use oarlock_core::bootstrap::Answer;
use oarlock_membership::{Cluster, Member};

use super::log_end::LogEnd;
use super::{Intent, SetupError};
use crate::rounds::{Evidence, Peer};

/// The part that a member has in its cluster's start, while it asks for admission.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Applicant {
    /// It has no data, and may bootstrap the cluster with this id instead.
    Founder(u64),
    /// It has no data.
    Joiner,
    /// It has data that it cannot use.
    Damaged,
}

/// The reason to join nobody if two peers are of different clusters or histories: either may hold the real data (M15).
pub(super) fn two_clusters(evidence: &Evidence, intent: &Intent) -> Option<String> {
    let cluster_of = |peer: &Peer| {
        peer.cluster().cloned().or_else(|| Some(Cluster::new(LogEnd::told_by(peer)?.cluster)))
    };
    // This member's own cluster counts even after it has fallen silent, unless a rescue or an addition supersedes it.
    let lists_self = |known: &Cluster| known.members().any(|member| intent.is_at(member));
    let still_counts = |peer: &&Peer| {
        let epoch = peer.cluster().map_or(0, Cluster::epoch);
        peer.cluster().is_none_or(lists_self)
            && !evidence.clusters().any(|known| lists_self(known) || known.epoch() > epoch)
    };
    let peers = evidence.peers.iter().chain(evidence.departed.iter().filter(still_counts));
    let known: Vec<_> = peers.filter_map(|peer| Some((&peer.url, cluster_of(peer)?))).collect();
    known.iter().find_map(|(url, one)| {
        let (other_url, _) = known.iter().find(|(_, other)| differ(one, other))?;
        Some(format!(
            "{url} and {other_url} answer for two clusters, so this member joins neither: find out which one has \
             the data, stop the members of the other, move their data directories aside, and restart this member"
        ))
    })
}

/// Whether two reports are certainly of different clusters or histories.
pub(super) fn differ(one: &Cluster, other: &Cluster) -> bool {
    let has_two_directories = |member: &Member| {
        one.birth(member.id).zip(other.birth(member.id)).is_some_and(|(one, other)| one != other)
    };
    match one.history().zip(other.history()) {
        _ if one.id() != other.id() => true,
        Some((one, other)) => one != other,
        None => one.members().any(has_two_directories),
    }
}

/// Why a peer that runs no cluster holds the member up; `None` for a fellow founder.
pub(super) fn without_cluster(peer: &Peer, applicant: Applicant) -> Option<String> {
    let reason = match (&peer.answer, applicant) {
        (Err(error), _) => return Some(format!("does not answer ({error})")),
        _ if peer.log_end.is_some() => "has data, and does not serve",
        (Ok(Answer::Planned(theirs)), _) if theirs.id() == 0 => "waits to be admitted itself",
        (Ok(Answer::Planned(theirs)), Applicant::Founder(ours)) if theirs.id() == ours => {
            return None;
        }
        (Ok(Answer::Planned(_)), Applicant::Founder(_)) => {
            "has another list of peers, or another token: give all founders the same"
        }
        (Ok(Answer::Planned(_)), _) => "waits to bootstrap a cluster",
        _ => "knows no members yet",
    };
    Some(reason.into())
}

/// Why a request has failed; `None` if no other peer, and no other round, can change that.
pub(super) fn of_failure(error: &SetupError) -> Option<String> {
    Some(match error {
        SetupError::InUse { .. } => {
            "knows another directory at this URL, and does not replace it".into()
        }
        SetupError::NotInvited { .. } => {
            "runs a cluster without this member: add the member there (etcdctl member add --learner, or \
             `add_voter`), unless that peer admits its list and can be restarted with a list that has this URL"
                .into()
        }
        SetupError::NotAdmitted { reason, .. } => {
            format!("runs a cluster, and cannot admit this member now ({reason})")
        }
        SetupError::OtherMembers(error) => format!("runs a cluster, but {error}"),
        SetupError::Unreachable(error) => format!("does not answer ({error})"),
        _ => return None,
    })
}

/// The advice for a cause that lies in no single peer.
pub(super) fn advice(
    evidence: &Evidence,
    intent: &Intent,
    applicant: Applicant,
) -> Option<&'static str> {
    let plan_of = |peer: &Peer| match (&peer.answer, &peer.log_end) {
        (Ok(Answer::Planned(theirs)), None) => Some(theirs.id()),
        _ => None,
    };
    let is_absent = |voter: &&Member| {
        let mut peers = evidence.peers.iter().filter(|peer| peer.is_at(&voter.peer_urls));
        peers.any(|peer| peer.cluster().is_none()) || intent.is_at(voter)
    };
    let lacks_majority =
        |known: &Cluster| 2 * known.voters().filter(is_absent).count() >= known.voters().count();
    match (evidence.peers.iter().map(plan_of).collect::<Option<Vec<_>>>(), applicant) {
        (Some(plans), Applicant::Founder(_)) if !plans.contains(&0) => None,
        (Some(_), Applicant::Founder(_) | Applicant::Joiner) => Some(
            "no listed member has data, and one that is set to join (the server's --initial-cluster-state=existing) \
             bootstraps no cluster: put the data back, or restore a backup; for an empty cluster, restart all \
             members as founders (--initial-cluster-state=new)",
        ),
        _ if !evidence.clusters().all(lacks_majority) => None,
        (_, Applicant::Damaged) => Some(
            "no majority runs: start the other members. If they are lost, this directory may hold the newest \
             writes, so see what a repair of its log keeps (oarlock wal repair) before you rescue a survivor",
        ),
        (None, _) => Some(
            "no majority runs: start the other members, or rescue a survivor if most have lost their data",
        ),
    }
}
