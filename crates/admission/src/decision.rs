//! The one decision that admits a start (M13).
//!
//! An empty directory cannot tell that an earlier one was lost. A member that bootstraps a second time would vote again
//! where it has voted before, or acknowledge writes that its cluster never gets. Only its peers know.

use oarlock_core::SnapshotView;
use oarlock_core::bootstrap::{BootError, Recovered, Unwelcome, cluster_of_backup};
use oarlock_membership::{Cluster, Member};

use crate::objections::{RunningMember, has_run};

/// What a starting member has learned from one peer.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Answer {
    /// The peer has not been tried yet.
    Pending,
    /// The peer cannot be reached, or knows no members. That is no objection: a founder starts before the others.
    Silent,
    /// The peer has accepted this data directory in a handshake, and reports no members.
    Admits,
    /// The peer knows an earlier member in this one's place: it dials this address, or refuses this directory.
    Remembers,
    /// The peer waits to bootstrap this cluster.
    Planned(Cluster),
    /// The peer is a member of this cluster.
    Member(Cluster),
}

/// What a member does if no peer objects.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Decision {
    /// Start the member.
    Start,
    /// Ask again after a pause.
    #[non_exhaustive]
    Wait {
        /// The error to report if the wait takes too long; `None` if it is only for [pending](Answer::Pending) peers.
        reason: Option<Unwelcome>,
    },
}

/// Decides from a member's intent and its peers' answers whether it may start. It does no I/O: `Survey` gets the
/// answers over TCP.
///
/// ```
/// use oarlock_raftnode::bootstrap::{Admission, Answer, Decision};
/// # use oarlock_raftnode::membership::Cluster;
/// let founders = Cluster::from_initial("token", &[("a", ["http://a:1"]), ("b", ["http://b:1"])])?;
/// let id = founders.member_by_name("a").expect("listed").id;
/// let mut admission = Admission::bootstrap(id, &founders);
/// assert_eq!(admission.decide(&[Answer::Silent])?, Decision::Start);
/// // The peer knows a data directory of this member, so that was lost.
/// assert!(admission.decide(&[Answer::Member(founders.with_directory_ids([(id, 7)].into()))]).is_err());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct Admission {
    peers: Vec<Vec<String>>,
    intent: Intent,
}

#[derive(Clone, Debug)]
enum Intent {
    Bootstrap(Founder),
    Rejoin { member: RunningMember, urls: Vec<String> },
}

#[derive(Clone, Debug)]
struct Founder {
    id: u64,
    cluster: Cluster,
    /// The clusters that the same founders make at other levels.
    variants: Vec<Cluster>,
    /// Another cluster that has answered at a founder's address. A peer that is silent later may be its member.
    other_cluster: Option<u64>,
}

impl Admission {
    /// For the member `id`, whose directory is empty, and which is to bootstrap `cluster`.
    #[must_use]
    pub fn bootstrap(id: u64, cluster: &Cluster) -> Self {
        let others = cluster.members().filter(|member| member.id != id);
        let peers = others.map(|member| member.peer_urls.clone()).collect();
        Self { peers, intent: Intent::Bootstrap(Founder::new(id, cluster)) }
    }

    /// As [`bootstrap`](Self::bootstrap), before
    /// [`bootstrap_from_backup`](oarlock_core::bootstrap::bootstrap_from_backup) with the same arguments. This writes
    /// `content` out once more, so its view has to begin at the first byte each time.
    ///
    /// # Errors
    /// [`BootError::Backup`]: the content cannot be written out to compute its hash.
    /// [`BootError::EmptyBackup`]: it has no bytes.
    pub fn restore(
        id: u64,
        founders: &Cluster,
        content: &mut dyn SnapshotView,
    ) -> Result<Self, BootError> {
        Ok(Self::bootstrap(id, &cluster_of_backup(founders, content)?.0))
    }

    /// For a member at `urls` that was told to join the members at `contacts`, and has restarted from its directory
    /// instead. It needs no answer, but is refused if the answers show that the directory is not of their cluster.
    #[must_use]
    pub fn rejoin(recovered: &Recovered, urls: &[String], contacts: &[String]) -> Self {
        let peers = contacts.iter().map(|url| vec![url.clone()]).collect();
        let member = RunningMember::booted(recovered);
        Self { peers, intent: Intent::Rejoin { member, urls: urls.to_vec() } }
    }

    /// Lets a founder take one of these clusters instead, if other founders have begun it: the same founders at other
    /// [levels](Cluster::bootstrapped_at), lowest first.
    #[must_use]
    pub fn or_any_of(mut self, variants: impl IntoIterator<Item = Cluster>) -> Self {
        if let Intent::Bootstrap(founder) = &mut self.intent {
            founder.variants = variants.into_iter().collect();
        }
        self
    }

    /// The URLs of each peer to ask. A sole founder has none: it listens for members that dial it instead.
    #[must_use]
    pub fn peers(&self) -> &[Vec<String>] {
        &self.peers
    }

    /// A founder's id, and the cluster to bootstrap as of the last decision; `None` for a restart.
    #[must_use]
    pub const fn planned(&self) -> Option<(u64, &Cluster)> {
        match &self.intent {
            Intent::Bootstrap(founder) => Some((founder.id, &founder.cluster)),
            Intent::Rejoin { .. } => None,
        }
    }

    /// Judges one round of answers, in the order of [`peers`](Self::peers).
    ///
    /// # Errors
    /// The member must not start.
    pub fn decide(&mut self, answers: &[Answer]) -> Result<Decision, Unwelcome> {
        let reason = match &mut self.intent {
            Intent::Bootstrap(founder) => founder.judge(answers, &self.peers)?,
            Intent::Rejoin { member, urls } => {
                let clusters: Vec<_> =
                    answers.iter().filter_map(|answer| answer.cluster(false)).collect();
                member.check_rejoin(urls, &clusters)?;
                None
            }
        };

        let must_wait = reason.is_some() || answers.contains(&Answer::Pending);
        Ok(if must_wait { Decision::Wait { reason } } else { Decision::Start })
    }
}

impl Answer {
    const fn cluster(&self, or_planned: bool) -> Option<&Cluster> {
        match self {
            Self::Member(cluster) => Some(cluster),
            Self::Planned(cluster) if or_planned => Some(cluster),
            _ => None,
        }
    }
}

impl Founder {
    fn new(id: u64, cluster: &Cluster) -> Self {
        Self { id, cluster: cluster.clone(), variants: Vec::new(), other_cluster: None }
    }

    /// Returns the reason to wait, if there is one.
    fn judge(
        &mut self,
        answers: &[Answer],
        peers: &[Vec<String>],
    ) -> Result<Option<Unwelcome>, Unwelcome> {
        let id = self.id;
        let is_waiting = self.other_cluster.is_some();
        if answers.contains(&Answer::Remembers) {
            return Err(Unwelcome::AlreadyBootstrapped { id });
        }

        let clusters: Vec<_> =
            answers.iter().filter_map(|answer| answer.cluster(is_waiting)).collect();
        self.adopt_begun_variant(&clusters);

        let mut mismatches = 0;
        for known in clusters {
            self.check_place(known)?;
            if !self.is_ours(known) {
                self.other_cluster = Some(known.id());
                // A peer that runs alone may have started with a package's defaults, and be the next to start over.
                let may_follow = known.members().len() == 1;
                mismatches += usize::from(!self.is_predecessor(known) && !may_follow);
            }
        }
        // A mismatch refuses the founder only if all its peers belong to a cluster that is not about to be replaced.
        if mismatches > 0 && mismatches == answers.len() {
            return Err(Unwelcome::ClusterIdMismatch { ours: self.cluster.id() });
        }

        // Once another cluster has answered, a silent peer may belong to it. So the founder waits until all peers
        // answer as fellow founders (M13).
        let Some(theirs) = self.other_cluster else { return Ok(None) };
        if answers.iter().all(|answer| self.is_fellow(answer)) {
            return Ok(None);
        }
        let missing = answers.iter().zip(peers).filter(|(answer, _)| !self.is_fellow(answer));
        let missing = missing.flat_map(|(_, urls)| urls.clone()).collect();
        Ok(Some(Unwelcome::other_cluster(theirs, missing)))
    }

    /// Refuses this founder if `known` has removed it, has seen it run, or is another cluster that lists its address.
    fn check_place(&self, known: &Cluster) -> Result<(), Unwelcome> {
        let id = self.id;
        let listed = self.at_own_address(known);
        if known.is_removed(id) {
            // If its successor has run too, this one would be refused as a joiner (M21).
            if let Some(successor) = listed
                && has_run(known, successor.id)
            {
                return Err(Unwelcome::AlreadyBootstrapped { id: successor.id });
            }
            return Err(Unwelcome::Removed { id });
        }

        let is_ours = self.is_ours(known);
        if let Some(listed) = listed
            && !is_ours
            && !self.is_predecessor(known)
        {
            // A member that has run would be refused as a joiner too (M21).
            if has_run(known, listed.id) {
                return Err(Unwelcome::AlreadyBootstrapped { id: listed.id });
            }
            return Err(Unwelcome::ListedElsewhere { theirs: known.id() });
        }

        if is_ours && has_run(known, id) {
            return Err(Unwelcome::AlreadyBootstrapped { id });
        }
        Ok(())
    }

    /// Whether a peer runs this founder's cluster, or waits to bootstrap it.
    fn is_fellow(&self, answer: &Answer) -> bool {
        answer.cluster(true).is_some_and(|known| self.is_ours(known))
    }

    fn is_ours(&self, known: &Cluster) -> bool {
        known.id() == self.cluster.id()
            || self.variants.iter().any(|variant| variant.id() == known.id())
    }

    /// Takes the variant that other founders run (L11). If they run different ones, it takes that which has had a
    /// leader, then that of more founders, then the lowest.
    fn adopt_begun_variant(&mut self, clusters: &[&Cluster]) {
        let variants = self.variants.iter().rev();
        let running =
            variants.filter(|variant| clusters.iter().any(|known| known.id() == variant.id()));
        if let Some(begun) = running.max_by_key(|variant| weight_of(variant, clusters)) {
            self.cluster = begun.clone();
        }
    }

    fn at_own_address<'a>(&self, known: &'a Cluster) -> Option<&'a Member> {
        self.cluster.member(self.id)?.peer_urls.iter().find_map(|url| known.member_by_peer_url(url))
    }

    /// Whether the founders are replacing this cluster machine by machine: it has run at this member's address, lies on
    /// their addresses alone, and has another token. Member ids come from the token, so a common one shows the same.
    fn is_predecessor(&self, known: &Cluster) -> bool {
        self.at_own_address(known).is_some_and(|old| has_run(known, old.id))
            && known.members().all(|old| self.has_address_of(old))
            && !self.cluster.members().any(|new| known.has_listed(new.id))
    }

    /// Whether a founder has one of the peer URLs of `old`.
    fn has_address_of(&self, old: &Member) -> bool {
        old.peer_urls.iter().any(|url| self.cluster.member_by_peer_url(url).is_some())
    }
}

/// Whether `variant` has had a leader, and how many of `clusters` are of that variant.
fn weight_of(variant: &Cluster, clusters: &[&Cluster]) -> (bool, usize) {
    let theirs = clusters.iter().filter(|known| known.id() == variant.id());
    let has_had_leader =
        theirs.clone().any(|known| known.members().any(|member| has_run(known, member.id)));
    (has_had_leader, theirs.count())
}
