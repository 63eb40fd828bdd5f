//! Decides whether a member that has data must stop when its peers disagree with it (M14).
//!
//! The handshake keeps the two sides apart in any case. Stopping one side tells the operator which data directory is
//! wrong, but must never take a member from a healthy cluster.
//!
//! A member asks its peers about itself when it starts, and after a refused handshake. A member that stops beside
//! another history, and has published its directory's id, says to keep that directory: it may hold the real data.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_core::Vitals;
use oarlock_core::bootstrap::{Recovered, Unwelcome};
use oarlock_core::driver::HistoryState;
use oarlock_membership::{Cluster, Levels, cluster_id, member_id, quorum};

/// The levels at which later versions of a program bootstrap the cluster that an earlier version bootstrapped at 0.0,
/// as the server does (L11).
const BOOTSTRAP_LEVELS: [Levels; 2] = [Levels::new(1, 0), Levels::new(1, 1)];

/// Describes a founder whose program derives its peer URL, and so its ids, from the machine.
#[derive(Clone, Debug)]
pub struct DerivedUrl {
    /// The token of its bootstrap.
    pub token: String,
    /// The peer URLs that it has if none is derived.
    pub default_urls: Vec<String>,
}

/// A member's own identity and history, against which it checks the member lists that its peers report.
#[derive(Clone, Debug)]
pub struct RunningMember {
    /// Its member id.
    id: u64,
    /// The id of its data directory.
    directory_id: u64,
    /// Its applied members, with the data directory ids of its whole log.
    cluster: Cluster,
    /// Its peer URLs.
    urls: Vec<String>,
    /// The voters of `cluster`, or for a joining member the voters that its contacts reported.
    voters: BTreeSet<u64>,
    /// Its history.
    history: HistoryState,
    /// Whether it has known a leader since its start.
    has_leader: bool,
    /// Whether it was a [sole founder](Recovered::is_sole_founder) at its start.
    started_alone: bool,
}

impl RunningMember {
    /// A member that has not replayed its log yet.
    #[must_use]
    pub fn booted(recovered: &Recovered) -> Self {
        let voters = recovered.contacts.iter().filter(|contact| contact.is_voter());
        Self {
            id: recovered.id,
            directory_id: recovered.directory_id,
            cluster: recovered.cluster.clone().with_directory_ids(recovered.known_directory_ids()),
            urls: recovered.identity().urls,
            voters: voters.map(|voter| voter.id).collect(),
            history: recovered.history(),
            has_leader: false,
            started_alone: recovered.is_sole_founder(),
        }
    }

    /// The same member at a later time. `cluster` is its own answer to the query for the members.
    #[must_use]
    pub fn updated(&self, cluster: Cluster, history: HistoryState, has_leader: bool) -> Self {
        let voters = match cluster.member(self.id) {
            Some(_) => cluster.voters().map(|voter| voter.id).collect(),
            None => self.voters.clone(),
        };
        let urls = cluster.member(self.id).map_or(&self.urls, |own| &own.peer_urls).clone();
        Self { cluster, urls, voters, history, has_leader, ..*self }
    }

    /// Whether the log contains the id of this data directory. Publishing the id needs a leader.
    #[must_use]
    pub fn has_published(&self) -> bool {
        self.cluster.directory_id(self.id) == Some(self.directory_id)
    }

    /// Whether this member has bootstrapped an empty cluster alone, and has always been alone. A restored cluster has
    /// another id.
    #[must_use]
    pub fn is_sole_founder(&self) -> bool {
        self.started_alone && self.cluster.members().len() <= 1 && self.cluster.removed().is_empty()
    }

    /// This sole founder under the ids that it would have got as the member `expected` of `known`, if it may have
    /// bootstrapped that cluster with another URL.
    #[must_use]
    pub fn as_founder_of(&self, known: &Cluster, expected: u64, url: &DerivedUrl) -> Option<Self> {
        let listed = known.member(expected)?;
        let [by_default, by_listed] =
            [&url.default_urls, &listed.peer_urls].map(|urls| member_id(urls, &url.token, None));
        // A server that derives its peer URL may have got other ids before. So the ids of the default URL, and of the
        // URLs that the dialler lists for it, count too (M9).
        let is_candidate = [self.id, by_default, by_listed].contains(&expected);

        let may_be_founder =
            self.is_sole_founder() && is_candidate && is_bootstrapped_by(known.id(), expected);
        may_be_founder.then(|| Self {
            id: expected,
            cluster: Cluster::new(known.id()),
            ..self.clone()
        })
    }

    fn shares_history(&self, known: &Cluster) -> bool {
        known.id() == self.cluster.id()
            && known.history().is_some()
            && known.history() == self.history.history
    }

    fn is_other_directory(&self, known: &Cluster) -> bool {
        known.directory_id(self.id).is_some_and(|directory_id| directory_id != self.directory_id)
    }

    /// Whether an answer certainly comes from another cluster or another history.
    fn is_foreign(&self, known: &Cluster) -> bool {
        let theirs = HistoryState {
            history: known.history(),
            is_settled: known.history().is_some(),
            commit: 0,
        };
        known.id() != self.cluster.id() || self.history.conflicts_with(theirs)
    }

    /// A peer that replays its log may report a removal which a later rescue of this member has undone.
    fn is_listed_as_removed(&self, known: &Cluster) -> bool {
        known.is_removed(self.id) && known.epoch() >= self.cluster.epoch()
    }

    /// Whether this member's own history has removed it. Below library level 5, every answer of its cluster counts.
    fn is_removed_by(&self, known: &Cluster) -> bool {
        let may_be_ours =
            !self.history.is_settled && !self.is_foreign(known) && !self.is_other_directory(known);
        self.is_listed_as_removed(known) && (may_be_ours || self.shares_history(known))
    }

    /// Whether `peer` itself has answered, and shows a rescue from this member's history.
    fn is_left_out_by(&self, peer: u64, known: &Cluster) -> bool {
        let proof = known.rescue_proof().filter(|proof| proof.member == peer);
        proof
            .zip(self.history.settled())
            .is_some_and(|(proof, own)| proof.continued.contains(&own.id))
    }

    /// Whether a peer's objection concerns this member. A cluster that does not list the member may only have taken
    /// over outdated addresses. A cluster that ran at the member's address before may be about to be replaced.
    fn is_concerned_by(&self, known: &Cluster) -> bool {
        if known.id() == self.cluster.id() {
            return known.has_listed(self.id);
        }
        let mut listed = self.urls.iter().filter_map(|url| known.member_by_peer_url(url));
        listed.any(|listed| self.has_published() || !has_run(known, listed.id))
    }

    /// Why the member at the address of `peer` and this one refuse each other, if they do.
    #[must_use]
    pub fn objection(&self, peer: u64, known: &Cluster) -> Option<Unwelcome> {
        if known.id() != self.cluster.id() {
            return Some(Unwelcome::ClusterIdMismatch { ours: self.cluster.id() });
        }
        if self.shares_history(known) {
            return None;
        }

        if self.is_other_directory(known) {
            // A directory that has had a leader holds a history of its own, and may be the one with the real data.
            if self.has_published() {
                return Some(Unwelcome::other_history(self.id));
            }
            return Some(Unwelcome::AlreadyBootstrapped { id: self.id });
        }

        let directory_ids = self.cluster.directory_id(peer).zip(known.directory_id(peer));
        let is_peer_replaced = directory_ids.is_some_and(|(was, is)| was != is);
        let is_other =
            self.is_foreign(known) || is_peer_replaced || self.is_listed_as_removed(known);
        is_other.then_some(Unwelcome::other_history(self.id))
    }

    /// Checks the peers' answers, which are keyed by the id of the member that was asked. If this member may continue,
    /// returns the peers that object to it.
    ///
    /// # Errors
    /// The member has to end.
    pub fn check(&self, answers: &BTreeMap<u64, Cluster>) -> Result<BTreeSet<u64>, Unwelcome> {
        // This ends even a member with a majority, since two clusters would otherwise acknowledge writes (M14). Only a
        // listed peer is heard, so a rehearsal at other addresses stops no member.
        if let Some((&by, _)) =
            answers.iter().find(|(peer, known)| self.is_left_out_by(**peer, known))
        {
            return Err(Unwelcome::left_out(self.id, by));
        }
        for known in answers.values() {
            self.check_answer(known)?;
        }

        let objections: BTreeMap<_, _> = answers
            .iter()
            .filter_map(|(peer, known)| Some((*peer, self.objection(*peer, known)?)))
            .collect();

        // The objections of voters that speak against this member.
        let reasons: Vec<&Unwelcome> = objections
            .iter()
            .filter(|(peer, _)| self.voters.contains(peer) && self.must_heed(&answers[peer]))
            .map(|(_, reason)| reason)
            .collect();
        // These objections end the member only if the other voters cannot form a majority.
        let most_accept = quorum::is_majority(self.voters.len() - reasons.len(), self.voters.len());
        if let Some(&reason) = reasons.first()
            && !most_accept
            && !self.has_majority(answers, &objections)
        {
            return Err(reason.clone());
        }
        Ok(objections.into_keys().collect())
    }

    /// Fails if one answer alone proves that this member was removed, or has run from another directory.
    pub(crate) fn check_answer(&self, known: &Cluster) -> Result<(), Unwelcome> {
        let is_same_cluster =
            known.id() == self.cluster.id() || is_variant(self.cluster.id(), known.id());
        let may_be_ours = is_same_cluster && !self.has_leader && !self.history.is_settled;
        let is_credible = self.shares_history(known) || may_be_ours;
        if is_credible && !self.has_published() && self.is_other_directory(known) {
            return Err(Unwelcome::AlreadyBootstrapped { id: self.id });
        }

        if self.is_removed_by(known) {
            return Err(Unwelcome::Removed { id: self.id });
        }
        Ok(())
    }

    /// Whether an objection from `known` counts against this member.
    fn must_heed(&self, known: &Cluster) -> bool {
        self.is_concerned_by(known) && !self.outranks(known)
    }

    /// Whether the member that answered stops itself when it queries this one: a founder at higher levels (L11), or a
    /// founder that bootstrapped again alone (M9).
    fn outranks(&self, known: &Cluster) -> bool {
        let is_alone = known.members().len() == 1 && known.removed().is_empty();
        let is_duplicate = known.id() == self.cluster.id() && is_alone;
        is_variant(known.id(), self.cluster.id()) || is_duplicate
    }

    /// Whether this member has a leader, or forms a majority with the voters that have answered without an objection.
    fn has_majority(
        &self,
        answers: &BTreeMap<u64, Cluster>,
        objections: &BTreeMap<u64, Unwelcome>,
    ) -> bool {
        // A learner never forgets its leader.
        if self.has_leader && self.voters.contains(&self.id) {
            return true;
        }

        quorum::has_majority(&self.voters, |voter| {
            let agrees = answers.contains_key(voter) && !objections.contains_key(voter);
            *voter == self.id || agrees
        })
    }

    /// Checks the answers from the members of a cluster that has dialled this member.
    ///
    /// # Errors
    /// This is a sole founder, and most of that cluster's other voters run and know it by another directory. If it
    /// was the only voter, the learners count instead.
    pub fn check_duplicate(&self, answers: &BTreeMap<u64, Cluster>) -> Result<(), Unwelcome> {
        if self.is_sole_founder()
            && answers.values().any(|known| self.is_outvoted_in(known, answers))
        {
            return Err(Unwelcome::AlreadyBootstrapped { id: self.id });
        }
        Ok(())
    }

    /// Whether `known`, and most of its other voters, list this member with another directory.
    fn is_outvoted_in(&self, known: &Cluster, answers: &BTreeMap<u64, Cluster>) -> bool {
        if !self.is_listed_with_other_directory(known) {
            return false;
        }

        let is_only_voter = known.voters().all(|voter| voter.id == self.id);
        let witnesses = known.members().filter(|member| member.is_voter() || is_only_voter);
        let others = witnesses.filter(|member| member.id != self.id);
        let their_answers = others.clone().filter_map(|member| answers.get(&member.id));
        let agreeing = their_answers.filter(|answer| self.is_listed_with_other_directory(answer));
        quorum::is_majority(agreeing.count(), others.count())
    }

    /// Whether `known` is this member's cluster, and lists this member with another directory.
    fn is_listed_with_other_directory(&self, known: &Cluster) -> bool {
        known.id() == self.cluster.id()
            && known.member(self.id).is_some()
            && self.is_other_directory(known)
    }

    /// Checks the answer of a peer that has dialled this member's address.
    ///
    /// # Errors
    /// This member leads as the sole voter, and its own history has removed it. So its directory is a copy from before
    /// the cluster grew, which no leader will ever greet.
    pub fn check_outgrown(&self, known: &Cluster, vitals: &Vitals) -> Result<(), Unwelcome> {
        let leads_alone =
            vitals.leader == self.id && self.cluster.voters().map(|voter| voter.id).eq([self.id]);
        if leads_alone && self.shares_history(known) && self.is_listed_as_removed(known) {
            return Err(Unwelcome::diverged(self.id, vitals.commit));
        }
        Ok(())
    }

    /// Checks the answers from the cluster that this member was told to join. `urls` are this member's peer URLs.
    pub(super) fn check_rejoin(
        &self,
        urls: &[String],
        answers: &[&Cluster],
    ) -> Result<(), Unwelcome> {
        if answers.iter().any(|known| self.is_removed_by(known)) {
            return Err(Unwelcome::Removed { id: self.id });
        }

        let Some(first) = answers.first() else { return Ok(()) };
        let is_odd = self.is_sole_founder()
            || answers.iter().any(|known| self.expects_new_member(known, urls));
        if is_odd && answers.iter().all(|known| self.is_outside_of(known)) {
            return Err(Unwelcome::not_joined(first.id()));
        }
        Ok(())
    }

    /// Whether this data directory is not of the cluster `known`.
    fn is_outside_of(&self, known: &Cluster) -> bool {
        if self.shares_history(known) {
            return false;
        }
        self.is_foreign(known) || self.is_other_directory(known)
    }

    /// Whether `known` waits for another member at one of `urls`.
    fn expects_new_member(&self, known: &Cluster, urls: &[String]) -> bool {
        let mut listed = urls.iter().filter_map(|url| known.member_by_peer_url(url));
        listed.any(|listed| listed.id != self.id && !listed.is_started())
    }
}

/// Whether `known` shows that member `id` has run. Members that read only library level 0 may have published client
/// URLs without a data directory id.
#[must_use]
pub fn has_run(known: &Cluster, id: u64) -> bool {
    known.directory_id(id).is_some()
        || known.member(id).is_some_and(|member| !member.client_urls.is_empty())
}

/// Whether `cluster` is the id that a server gets which bootstraps alone as the member `founder`, in any release.
#[must_use]
pub fn is_bootstrapped_by(cluster: u64, founder: u64) -> bool {
    let base = cluster_id([founder]);
    cluster == base || is_variant(cluster, base)
}

/// Whether `id` is that of the cluster `base` at higher bootstrap levels.
fn is_variant(id: u64, base: u64) -> bool {
    BOOTSTRAP_LEVELS.iter().any(|levels| id_at(base, *levels) == id)
}

/// The id of the cluster `base`, if it is bootstrapped at `levels`.
fn id_at(base: u64, levels: Levels) -> u64 {
    Cluster::new(base).bootstrapped_at(levels).id()
}
