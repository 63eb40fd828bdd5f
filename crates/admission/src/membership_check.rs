//! Individual checks that a member with data makes on the other members' answers.

use oarlock_core::bootstrap::Unwelcome;
use oarlock_membership::Cluster;

/// Checks whether all other members have another limit of learners. The handshake only refuses such a member, whereas
/// this check ends it.
pub fn check_max_learners(ours: u64, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let Some(Some(first)) = answers.first() else { return Ok(()) };
    let all_differ = answers
        .iter()
        .all(|answer| answer.as_ref().is_some_and(|known| known.max_learners() != ours));
    if all_differ {
        return Err(Unwelcome::MaxLearners { ours, theirs: first.max_learners() });
    }
    Ok(())
}

/// The identity with which a member runs: its cluster, its id and its peer URLs.
#[derive(Clone, Copy, Debug)]
pub struct MemberIdentity<'a> {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// The member's own id.
    pub id: u64,
    /// The peer URLs in its configuration. Empty if it uses those that the cluster knows.
    #[doc(alias = "peer_urls")]
    pub claimed: &'a [String],
}

impl<'a> MemberIdentity<'a> {
    /// The member `id` of the cluster `cluster_id`, with the peer URLs in its configuration.
    #[must_use]
    pub const fn new(cluster_id: u64, id: u64, claimed: &'a [String]) -> Self {
        Self { cluster_id, id, claimed }
    }
}

/// Checks whether a restarted member still belongs to its cluster. It may have been removed while it was down, all
/// others may belong to another cluster, or it may have been started with another member's data directory, or with a
/// copy of one.
///
/// The transport refuses these peers anyway ([`Status::links`](oarlock_core::Status::links) shows it). This check ends
/// the member with a clear error, instead of letting it wait for ever. It trusts every answer. A node from
/// `NodeBuilder` needs no such call: it queries its peers itself, and ignores outsiders while it has a majority.
///
/// # Errors
/// An objection that is certain from these answers.
pub fn check_membership(
    own: MemberIdentity<'_>,
    answers: &[Option<Cluster>],
) -> Result<(), Unwelcome> {
    let MemberIdentity { cluster_id, id, .. } = own;
    if answers.iter().flatten().any(|known| known.is_removed(id)) {
        return Err(Unwelcome::Removed { id });
    }
    check_peer_urls(own, answers)?;

    // Members of this cluster may be among those that did not answer.
    let are_other_clusters =
        answers.iter().all(|answer| answer.as_ref().is_some_and(|known| known.id() != cluster_id));
    if !answers.is_empty() && are_other_clusters {
        return Err(Unwelcome::ClusterIdMismatch { ours: cluster_id });
    }
    Ok(())
}

/// Fails if the peers that know this member all say that its configured peer URLs belong to another member.
///
/// One peer that disagrees is enough to pass, because its member list may be newer: an update of both members may have
/// given these URLs to this member.
fn check_peer_urls(own: MemberIdentity<'_>, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let ours = answers.iter().flatten().filter(|known| known.id() == own.cluster_id);
    let mut holder = None;
    for known in ours {
        let Some(listed) = known.member(own.id) else { continue }; // that member does not know this one yet
        let holders = own.claimed.iter().filter_map(|url| known.member_by_peer_url(url));
        match holders.reduce(|first, other| if other.id == own.id { other } else { first }) {
            Some(member) if member.id != own.id => holder = Some((listed, member)),
            _ => return Ok(()),
        }
    }

    let Some((listed, other)) = holder else { return Ok(()) };
    Err(Unwelcome::NotItsPlace { own: Box::new(listed.clone()), other: Box::new(other.clone()) })
}
