//! Says why no member admits a joiner, and what would help (M21). All functions here are pure.

use crate::Answer;
use oarlock_membership::{Cluster, quorum};

use super::log_end::LogEnd;
use super::{Intent, SetupError};
use crate::rounds::{Evidence, Peer};

/// The advice for a server that cannot bootstrap its cluster without the founders that are silent.
pub(super) const SILENT_FOUNDERS: &str = "a silent member may hold this cluster's data, so start all of them. If the \
    cluster is new, a majority can go ahead: restart each running member with --bootstrap-with-majority, and take \
    that flag out afterwards";

/// Why a founder that plans another cluster holds the member up.
pub(super) const OTHER_PLAN: &str =
    "has another list of peers, or another token: give all founders the same";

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
    let departed = evidence.departed.iter().filter(|peer| still_counts(peer, evidence, intent));
    let peers = evidence.peers.iter().chain(departed);
    let known: Vec<_> = peers.filter_map(|peer| Some((&peer.url, cluster_of(peer)?))).collect();
    known.iter().find_map(|(url, one)| {
        let (other_url, _) = known.iter().find(|(_, other)| differ(one, other))?;
        Some(format!(
            "{url} and {other_url} answer for two clusters, so this member joins neither: find out which one has \
             the data, stop the members of the other, move their data directories aside, and restart this member"
        ))
    })
}

/// The cluster that the peer runs. Of a peer that has only a log, just the id is known.
pub(super) fn cluster_of(peer: &Peer) -> Option<Cluster> {
    match peer.cluster() {
        Some(cluster) => Some(cluster.clone()),
        None => LogEnd::told_by(peer).map(|end| Cluster::new(end.cluster)),
    }
}

/// This member's own cluster counts even after it has fallen silent, unless a rescue or an addition supersedes it.
fn still_counts(departed: &Peer, evidence: &Evidence, intent: &Intent) -> bool {
    let is_own = departed.cluster().is_none_or(|known| intent.is_listed_in(known));
    let epoch = departed.cluster().map_or(0, Cluster::epoch);
    let is_superseded =
        evidence.clusters().any(|known| intent.is_listed_in(known) || known.epoch() > epoch);
    is_own && !is_superseded
}

/// Whether two reports are certainly of different clusters or histories.
pub(super) fn differ(one: &Cluster, other: &Cluster) -> bool {
    if one.id() != other.id() {
        return true;
    }
    if let Some((one, other)) = one.history().zip(other.history()) {
        return one != other;
    }
    one.members().any(|member| {
        let directory_ids = one.directory_id(member.id).zip(other.directory_id(member.id));
        directory_ids.is_some_and(|(one, other)| one != other)
    })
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
        (Ok(Answer::Planned(_)), Applicant::Founder(_)) => OTHER_PLAN,
        (Ok(Answer::Planned(_)), _) => "waits to bootstrap a cluster",
        _ => "knows no members yet",
    };
    Some(reason.into())
}

/// Why a request has failed; `None` if no other peer, and no other round, can change that.
pub(super) fn of_failure(error: &SetupError, intent: &Intent) -> Option<String> {
    Some(match error {
        SetupError::InUse { .. } => {
            "knows another directory at this URL, and does not replace it: a peer that replaces members does so \
             only for the URLs of its list".into()
        }
        SetupError::NotInvited { .. } => {
            let how = if intent.is_server {
                "etcdctl member add --learner"
            } else {
                "`invite`"
            };
            format!(
                "runs a cluster without this member: add the member there ({how}), unless that peer admits its list \
                 and can be restarted with a list that has this URL"
            )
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
    let plans: Option<Vec<u64>> = evidence.peers.iter().map(planned_id).collect();
    match (plans, applicant) {
        (Some(plans), Applicant::Founder(_)) if !plans.contains(&0) => None,
        (Some(_), Applicant::Founder(_) | Applicant::Joiner) => Some(
            "no listed member has data, and one that is set to join (the server's --initial-cluster-state=existing) \
             bootstraps no cluster: put the data back, or restore a backup; for an empty cluster, restart all \
             members as founders (--initial-cluster-state=new)",
        ),
        _ if evidence.clusters().any(|known| may_have_majority(known, evidence, intent)) => None,
        (_, Applicant::Damaged) => Some(
            "no majority answers: start the other members. If they are lost, this directory may hold the newest \
             writes, so see what a repair of its log keeps (oarlock wal repair) before you rescue a survivor",
        ),
        (None, Applicant::Founder(_))
            if intent.is_server && !evidence.peers.iter().any(has_data) =>
        {
            Some(SILENT_FOUNDERS)
        }
        (None, _) => Some(
            "no majority answers: check that the other members run, and that this one reaches them",
        ),
    }
}

const fn has_data(peer: &Peer) -> bool {
    peer.log_end.is_some() || peer.cluster().is_some()
}

/// The id of the cluster that a peer without data plans.
fn planned_id(peer: &Peer) -> Option<u64> {
    match (&peer.answer, &peer.log_end) {
        (Ok(Answer::Planned(theirs)), None) => Some(theirs.id()),
        _ => None,
    }
}

/// Whether the cluster has a majority without this member, and without the peers that run no cluster.
fn may_have_majority(known: &Cluster, evidence: &Evidence, intent: &Intent) -> bool {
    quorum::has_majority(known.voters(), |voter| {
        let mut peers = evidence.peers.iter().filter(|peer| peer.is_at(&voter.peer_urls));
        !intent.is_at(voter) && peers.all(|peer| peer.cluster().is_some())
    })
}
