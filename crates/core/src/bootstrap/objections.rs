//! Decides whether a member that has data must stop when its peers disagree with it (M14).
//!
//! The handshake keeps the two sides apart in any case. Stopping one side tells the operator which data directory is
//! wrong, but must never take a member from a healthy cluster.
//!
//! A member asks its peers about itself when it starts, and after a refused handshake. A member that stops beside
//! another history, and has published its directory's id, says to keep that directory: it may hold the real data.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_membership::{Cluster, Levels, cluster_id};
use oarlock_wire::levels::LIBRARY;

use super::Recovered;
use crate::Vitals;
use crate::error::{Unwelcome, Verdict};
use crate::log_view::HistoryState;

/// The levels at which later versions of a program found the cluster that an earlier version founded at 0.0, as the
/// server does (L11).
const FOUNDING_LEVELS: [Levels; 2] = [Levels::new(1, 0), Levels::new(1, 1)];

/// The highest levels that [`is_founded_alone`] tries. Each pair of levels costs one hash.
const MAX_FOUNDING_LEVELS: Levels = Levels::new(LIBRARY, 255);

/// A member's own identity and history, against which it checks the member lists that its peers report.
#[derive(Clone, Debug)]
pub struct RunningMember {
    /// Its member id.
    id: u64,
    /// The id of its data directory.
    birth: u64,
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
    /// Whether it has founded its cluster alone, was not rescued, and had no later change of the members in its log at
    /// its start.
    started_alone: bool,
}

impl RunningMember {
    /// A member that has not replayed its log yet.
    #[must_use]
    pub fn booted(recovered: &Recovered) -> Self {
        Self {
            id: recovered.id,
            birth: recovered.birth,
            cluster: recovered.cluster.clone().with_births(recovered.known_births()),
            urls: recovered.identity().urls,
            voters: recovered.contacts.iter().filter(|it| it.is_voter()).map(|it| it.id).collect(),
            history: recovered.history(),
            has_leader: false,
            started_alone: recovered.rescue_epoch == 0
                && recovered.changes.within(2, u64::MAX).next().is_none()
                && is_founded_alone(recovered),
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
        self.cluster.birth(self.id) == Some(self.birth)
    }

    /// Whether this member has bootstrapped an empty cluster alone, and has always been alone. A restored cluster has
    /// another id.
    #[must_use]
    pub fn is_sole_founder(&self) -> bool {
        self.started_alone && self.cluster.members().len() <= 1 && self.cluster.removed().is_empty()
    }

    fn shares_history(&self, known: &Cluster) -> bool {
        known.id() == self.cluster.id()
            && known.history().is_some()
            && known.history() == self.history.history
    }

    fn is_other_directory(&self, known: &Cluster) -> bool {
        known.birth(self.id).is_some_and(|birth| birth != self.birth)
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
            return known.member(self.id).is_some() || known.is_removed(self.id);
        }
        let mut listed = self.urls.iter().filter_map(|url| known.member_by_peer_url(url));
        listed.any(|listed| self.has_published() || !has_run(known, listed.id))
    }

    /// Why the member at the address of `peer` and this one refuse each other, if they do.
    #[must_use]
    pub fn objection(&self, peer: u64, known: &Cluster) -> Option<Unwelcome> {
        let is_peer_replaced =
            self.cluster.birth(peer).zip(known.birth(peer)).is_some_and(|(was, is)| was != is);
        if known.id() != self.cluster.id() {
            Some(Unwelcome::Strangers { ours: self.cluster.id() })
        } else if self.shares_history(known) {
            None
        } else if self.is_other_directory(known) {
            // A directory that has had a leader holds a history of its own, and may be the one with the real data.
            Some(match self.has_published() {
                true => Unwelcome::OtherHistory { id: self.id },
                false => Unwelcome::AlreadyBootstrapped { id: self.id },
            })
        } else {
            let is_other =
                self.is_foreign(known) || is_peer_replaced || self.is_listed_as_removed(known);
            is_other.then_some(Unwelcome::OtherHistory { id: self.id })
        }
    }

    /// Checks the peers' answers, which are keyed by the id of the member that was asked. If this member may continue,
    /// returns the peers that object to it.
    ///
    /// # Errors
    /// The member has to end.
    pub fn check(&self, answers: &BTreeMap<u64, Cluster>) -> Result<BTreeSet<u64>, Unwelcome> {
        let Self { id, cluster, voters, .. } = self;
        if let Some((&by, _)) =
            answers.iter().find(|(peer, known)| self.is_left_out_by(**peer, known))
        {
            return Err(Unwelcome::Verdict { id: *id, verdict: Verdict::LeftOut { by } });
        }

        let objections: BTreeMap<_, _> = answers
            .iter()
            .filter_map(|(peer, known)| Some((*peer, self.objection(*peer, known)?)))
            .collect();
        let is_majority = |counts: &dyn Fn(&u64) -> bool| {
            2 * voters.iter().filter(|it| counts(it)).count() > voters.len()
        };

        // A learner never forgets its leader.
        let has_leader = self.has_leader && voters.contains(id);
        let has_majority = has_leader
            || is_majority(&|voter| {
                voter == id || answers.contains_key(voter) && !objections.contains_key(voter)
            });

        for known in answers.values() {
            let is_same_cluster =
                known.id() == cluster.id() || is_variant(cluster.id(), known.id());
            let is_credible = self.shares_history(known)
                || is_same_cluster && !self.has_leader && !self.history.is_settled;
            if is_credible && !self.has_published() && self.is_other_directory(known) {
                return Err(Unwelcome::AlreadyBootstrapped { id: *id });
            }
            if self.is_removed_by(known) {
                return Err(Unwelcome::Removed { id: *id });
            }
        }

        // A founder at higher levels (L11), or a founder that bootstrapped again alone (M9), stops itself when it
        // queries this member.
        let gives_way = |known: &Cluster| {
            let is_alone = known.members().len() == 1 && known.removed().is_empty();
            is_variant(known.id(), cluster.id()) || known.id() == cluster.id() && is_alone
        };
        let counts = |known: &Cluster| self.is_concerned_by(known) && !gives_way(known);
        let counted = |voter: &u64| objections.get(voter).filter(|_| counts(&answers[voter]));
        match voters.iter().find_map(counted) {
            Some(reason) if !has_majority && !is_majority(&|voter| counted(voter).is_none()) => {
                Err(reason.clone())
            }
            _ => Ok(objections.into_keys().collect()),
        }
    }

    /// Checks the answers from the members of a cluster that has dialled this member.
    ///
    /// # Errors
    /// This is a sole founder, and most of that cluster's other voters run and know it by another directory. If it
    /// was the only voter, the learners count instead.
    pub fn check_duplicate(&self, answers: &BTreeMap<u64, Cluster>) -> Result<(), Unwelcome> {
        let lists_another = |known: &Cluster| {
            known.id() == self.cluster.id()
                && known.member(self.id).is_some()
                && self.is_other_directory(known)
        };
        let has_majority = |known: &Cluster| {
            let is_only_voter = known.voters().all(|voter| voter.id == self.id);
            let others =
                known.members().filter(|it| it.id != self.id && (it.is_voter() || is_only_voter));
            let agree = others.clone().filter(|it| answers.get(&it.id).is_some_and(lists_another));
            lists_another(known) && 2 * agree.count() > others.count()
        };

        if self.is_sole_founder() && answers.values().any(has_majority) {
            return Err(Unwelcome::AlreadyBootstrapped { id: self.id });
        }
        Ok(())
    }

    /// Checks the answer of a peer that has dialled this member's address.
    ///
    /// # Errors
    /// This member leads as the sole voter, and its own history has removed it. So its directory is a copy from before
    /// the cluster grew, which no leader will ever greet.
    pub fn check_outgrown(&self, known: &Cluster, vitals: &Vitals) -> Result<(), Unwelcome> {
        let leads_alone =
            vitals.leader == self.id && self.cluster.voters().map(|it| it.id).eq([self.id]);
        if leads_alone && self.shares_history(known) && self.is_listed_as_removed(known) {
            let verdict = Verdict::Diverged { commit: vitals.commit };
            return Err(Unwelcome::Verdict { id: self.id, verdict });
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

        let is_other = |known: &&Cluster| {
            !self.shares_history(known)
                && (self.is_foreign(known) || self.is_other_directory(known))
        };
        let expects_new_member = |known: &&Cluster| {
            let mut listed = urls.iter().filter_map(|url| known.member_by_peer_url(url));
            listed.any(|listed| listed.id != self.id && !listed.is_started())
        };

        let is_odd = self.is_sole_founder() || answers.iter().any(expects_new_member);
        match answers.first() {
            Some(known) if is_odd && answers.iter().all(is_other) => {
                Err(Unwelcome::NotJoined { theirs: known.id() })
            }
            _ => Ok(()),
        }
    }
}

/// Whether `known` shows that member `id` has run. Members that read only library level 0 may have published client
/// URLs without a data directory id.
#[must_use]
pub fn has_run(known: &Cluster, id: u64) -> bool {
    known.birth(id).is_some()
        || known.member(id).is_some_and(|member| !member.client_urls.is_empty())
}

/// Whether the cluster's id is derived from this member alone. The id also hashes the founding levels, which no
/// snapshot records; they are at most those of the log.
fn is_founded_alone(recovered: &Recovered) -> bool {
    let base = cluster_id([recovered.id]);
    let highest = recovered.rises.in_log().lower(MAX_FOUNDING_LEVELS);
    let is_founded_at =
        |levels| Cluster::new(base).founded_at(levels).id() == recovered.cluster.id();
    (0..=highest.machine).any(|machine| {
        (0..=highest.library).any(|library| is_founded_at(Levels::new(library, machine)))
    })
}

/// Whether `id` is that of the cluster `base` at higher founding levels.
fn is_variant(id: u64, base: u64) -> bool {
    FOUNDING_LEVELS.iter().any(|levels| Cluster::new(base).founded_at(*levels).id() == id)
}
