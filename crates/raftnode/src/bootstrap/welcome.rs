//! Asks the other members whether this one may start, or continue.
//!
//! A log cannot tell that an earlier one was lost. A member that founds its cluster a second time, with an empty log,
//! would vote again where it has voted before. A member that was removed while it was down would wait for ever. The
//! other members know about both, and answer queries for the member list.

use std::thread;
use std::time::Duration;

use bytes::Bytes;
use oarlock_membership::{Cluster, Member};
use oarlock_transport::{QUERY_MEMBERS, QueryError, TcpOptions, query_with};

/// Why the other members object to this one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unwelcome {
    /// The member was removed. Delete its data, and add it again under a new id.
    #[error("member {id:x} has been permanently removed from the cluster")]
    Removed {
        /// The id of the member.
        id: u64,
    },
    /// The member has run before, and its data is lost, with its votes and acknowledgements. Use its own data
    /// directory. If that is lost, remove the member, add it again, and let it join.
    #[error("member {id:x} has already been bootstrapped, and its data is gone")]
    AlreadyBootstrapped {
        /// The id of the member.
        id: u64,
    },
    /// The peers have another cluster, which has added this member. Join that cluster instead of founding one.
    #[error("the peers run cluster {theirs:x}, which lists this member already")]
    ListedElsewhere {
        /// The id of their cluster.
        theirs: u64,
    },
    /// All peers belong to another cluster. Check the list of members and its token, or the data directory. To become a
    /// member of their cluster, this one must be added there, and join with an empty log.
    #[error("this member is of cluster {ours:x}, and all the peers belong to another one")]
    Strangers {
        /// The id of this member's cluster.
        ours: u64,
    },
    /// The member uses the peer URLs of another one, so the data is another member's, or a copy. Two members with the
    /// same id would vote twice. Check the data directory. If the member has new URLs, update them in the cluster
    /// first.
    #[error(
        "the data is of member {:x} ({}, {}), and it claims the peer URLs of member {:x} ({})",
        .own.id, .own.name, .own.peer_urls.join(","), .other.id, .other.name
    )]
    NotItsPlace {
        /// The member to which the data belongs.
        own: Box<Member>,
        /// The member that has the URLs.
        other: Box<Member>,
    },
    /// All other members have another [limit of learners](Cluster::with_max_learners). This member's log is kept with
    /// its own, so replace the member.
    #[error(
        "max_learners is {ours} here, and {theirs} on all other members: remove this member, and add it as a new one \
         that sets no limit"
    )]
    MaxLearners {
        /// The limit of this member.
        ours: u64,
        /// The limit of another one.
        theirs: u64,
    },
}

/// Queries the member list at each of these lists of URLs, and returns the clusters in the same order. `None` if a
/// member does not answer, or does not know any members yet.
///
/// All are queried at the same time, so this blocks for at most about `patience`.
#[must_use]
pub fn ask_members(members: &[Vec<String>], patience: Duration) -> Vec<Option<Cluster>> {
    ask_members_with(&TcpOptions::new(), members, patience)
}

/// As [`ask_members`], with the certificates in these options for URLs that begin with `https`.
#[must_use]
pub fn ask_members_with(
    options: &TcpOptions,
    members: &[Vec<String>],
    patience: Duration,
) -> Vec<Option<Cluster>> {
    ask_all(members, |urls| query_with(options, urls, QUERY_MEMBERS, Bytes::new(), patience))
}

/// Asks all at the same time, each on a new thread.
pub(crate) fn ask_all<T: Sync>(
    members: &[T],
    ask: impl Fn(&T) -> Result<Bytes, QueryError> + Sync,
) -> Vec<Option<Cluster>> {
    let ask = &ask;
    thread::scope(|scope| {
        let named = || thread::Builder::new().name("oarlock-ask".into());
        let begin = members
            .iter()
            .map(|member| named().spawn_scoped(scope, move || members_in(ask(member))));
        let asking: Vec<_> = begin.collect();
        // If no thread can be started, that counts as no answer.
        asking.into_iter().map(|asking| asking.ok()?.join().ok()?).collect()
    })
}

fn members_in(answer: Result<Bytes, QueryError>) -> Option<Cluster> {
    let answer = answer.map_err(|error| log::debug!("a member does not answer: {error}")).ok()?;
    let cluster = Cluster::decode(&answer)
        .map_err(|error| log::warn!("a member's answer cannot be read: {error}"))
        .ok()?;
    let has_any = cluster.members().len() > 0;
    has_any.then_some(cluster)
}

/// Refuses to found a cluster that exists. Its members would treat this one as the member that it was before it lost
/// its data, and it would vote a second time (etcd issue 12227; etcd has a check with this name). Also refuses to found
/// a cluster if all other members belong to another one, because they would refuse every connection.
///
/// `answers` are those of the other founding members ([`ask_members`]). A missing answer is no objection, because
/// members of a new cluster do not answer yet. A founding member has run before if the others know the birth id of its
/// data directory, which each node publishes automatically. For members of the first release, the others may know only
/// client URLs.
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
    not_among_strangers(cluster.id(), answers)
}

/// Checks whether the other members know this one by another data directory. That directory is lost, or somewhere else,
/// and this one does not have the votes and acknowledgements of the member.
pub(crate) fn check_birth(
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

/// Checks whether all other members have another limit of learners (L12). Members of the releases up to cebf256 name
/// theirs only in these answers.
pub(crate) fn check_max_learners(ours: u64, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let other =
        |known: &Option<Cluster>| Some(known.as_ref()?.max_learners()).filter(|max| *max != ours);
    match answers.iter().map(other).collect::<Option<Vec<_>>>().as_deref() {
        Some(&[theirs, ..]) => Err(Unwelcome::MaxLearners { ours, theirs }),
        _ => Ok(()),
    }
}

/// The identity that a member assumes.
#[derive(Clone, Copy, Debug)]
pub struct Place<'a> {
    /// The id of its cluster.
    pub cluster_id: u64,
    /// Its id.
    pub id: u64,
    /// The peer URLs in its configuration. Empty if it uses those that the cluster knows.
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
pub fn check_welcome(own: Place<'_>, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let Place { cluster_id, id, .. } = own;
    if answers.iter().flatten().any(|known| known.is_removed(id)) {
        return Err(Unwelcome::Removed { id });
    }
    check_place(own, answers)?;
    not_among_strangers(cluster_id, answers)
}

/// Members of this cluster may be among those that did not answer.
fn not_among_strangers(ours: u64, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
    let strangers = || answers.iter().flatten().filter(|known| known.id() != ours);
    for theirs in strangers() {
        log::warn!("this member belongs to cluster {ours:x}, a peer to cluster {:x}", theirs.id());
    }
    if !answers.is_empty() && strangers().count() == answers.len() {
        return Err(Unwelcome::Strangers { ours });
    }
    Ok(())
}

/// Refuses to serve at the peer URLs of another member, if all answers say that they belong to that one.
///
/// If one answer differs, that member may know more: after an update of both members, this one may have taken over the
/// URLs of the other.
fn check_place(own: Place<'_>, answers: &[Option<Cluster>]) -> Result<(), Unwelcome> {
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
