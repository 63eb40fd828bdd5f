//! Decides by the answers of the other members whether this one may start, or continue.
//!
//! A log cannot tell that an earlier one was lost. A member that founds its cluster a second time, with an empty log,
//! would vote again where it has voted before. A member that was removed while it was down would wait for ever. The
//! other members know about both, and answer queries for the member list.

use oarlock_membership::{Cluster, Member};

use crate::error::Unwelcome;

const LOG_TARGET: &str = "oarlock_raftnode::bootstrap::welcome";

/// Refuses to found a cluster that exists. Its members would treat this one as the member that it was before it lost
/// its data, and it would vote a second time (etcd issue 12227; etcd has a check with this name). Also refuses to found
/// a cluster if all other members belong to another one, because they would refuse every connection.
///
/// `answers` are those of the other founding members (`ask_members`). A missing answer is no objection, because members
/// of a new cluster do not answer yet. A founding member has run before if the others know the id of its data
/// directory, which each node publishes automatically. For members that read only library level 0, the others may know
/// only client URLs.
///
/// # Errors
/// [`Unwelcome`].
///
/// ```no_run
/// use oarlock_raftnode::{bootstrap::{Boot, ask_members, check_not_bootstrapped}, membership::Cluster};
/// # use std::time::Duration;
/// let list = [("a", ["http://10.0.0.1:2380"]), ("b", ["http://10.0.0.2:2380"])];
/// let cluster = Cluster::from_initial("token", &list)?;
/// let id = cluster.member_by_name("a").expect("listed").id;
/// let others: Vec<_> = cluster.members().filter(|m| m.id != id).map(|m| m.peer_urls.clone()).collect();
/// check_not_bootstrapped(id, &cluster, &ask_members(&others, Duration::from_secs(1)))?;
/// let how = Boot::New { id, cluster };
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub fn check_not_bootstrapped(
    id: u64,
    cluster: &Cluster,
    answers: &[Option<Cluster>],
) -> Result<(), Unwelcome> {
    let own_urls = cluster.member(id).map_or(&[][..], |own| &own.peer_urls[..]);
    for known in answers.iter().flatten() {
        if known.is_removed(id) {
            return Err(Unwelcome::Removed { id });
        }
        let has_urls = |member: &Member| !member.client_urls.is_empty();
        let started = known.birth(id).is_some() || known.member(id).is_some_and(has_urls);
        if known.id() == cluster.id() && started {
            return Err(Unwelcome::AlreadyBootstrapped { id });
        }
        let listed = own_urls.iter().any(|url| known.member_by_peer_url(url).is_some());
        if known.id() != cluster.id() && listed {
            return Err(Unwelcome::ListedElsewhere { theirs: known.id() });
        }
    }
    check_cluster_id(cluster.id(), answers)
}

/// Checks whether the other members know this one by another data directory. That directory is lost, or somewhere else,
/// and this one does not have the votes and acknowledgements of the member.
pub fn check_birth(
    id: u64,
    cluster_id: u64,
    birth: u64,
    answers: &[Option<Cluster>],
) -> Result<(), Unwelcome> {
    let mut ours = answers.iter().flatten().filter(|known| known.id() == cluster_id);
    match ours.any(|known| known.birth(id).is_some_and(|known| known != birth)) {
        true => Err(Unwelcome::AlreadyBootstrapped { id }),
        false => Ok(()),
    }
}

/// Checks whether all other members have another limit of learners. Members that read less than library level 4 name
/// theirs only in these answers.
pub fn check_max_learners(ours: u64, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let other =
        |known: &Option<Cluster>| Some(known.as_ref()?.max_learners()).filter(|max| *max != ours);
    match answers.iter().map(other).collect::<Option<Vec<_>>>().as_deref() {
        Some(&[theirs, ..]) => Err(Unwelcome::MaxLearners { ours, theirs }),
        _ => Ok(()),
    }
}

/// The identity with which a member runs: its cluster, its id and its peer URLs.
#[doc(alias = "MemberIdentity")]
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// The member's own id.
    pub id: u64,
    /// The peer URLs in its configuration. Empty if it uses those that the cluster knows.
    #[doc(alias = "peer_urls")]
    pub claimed: &'a [String],
}

impl<'a> Place<'a> {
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
/// The transport refuses these peers anyway ([`Status::links`](crate::Status::links) shows it). This check ends the
/// member with a clear error, instead of letting it wait for ever. Make it while the node runs, and repeat it until a
/// member answers.
///
/// # Errors
/// An objection that is certain from these answers.
#[doc(alias = "check_membership")]
pub fn check_welcome(own: Place<'_>, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let Place { cluster_id, id, .. } = own;
    if answers.iter().flatten().any(|known| known.is_removed(id)) {
        return Err(Unwelcome::Removed { id });
    }
    check_peer_urls(own, answers)?;
    check_cluster_id(cluster_id, answers)
}

/// Members of this cluster may be among those that did not answer.
fn check_cluster_id(ours: u64, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let other_clusters = || answers.iter().flatten().filter(|known| known.id() != ours);
    for theirs in other_clusters() {
        log::warn!(target: LOG_TARGET, "this member belongs to cluster {ours:x}, a peer to cluster {:x}", theirs.id());
    }
    if !answers.is_empty() && other_clusters().count() == answers.len() {
        return Err(Unwelcome::Strangers { ours });
    }
    Ok(())
}

/// Refuses to serve at the peer URLs of another member, if all answers say that they belong to that one.
///
/// If one answer differs, that member may know more: after an update of both members, this one may have taken over the
/// URLs of the other.
fn check_peer_urls(own: Place<'_>, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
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
