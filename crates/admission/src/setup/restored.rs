//! Keeps a restored member from beginning to serve beside another history (M3).

use crate::Answer;
use bytes::Bytes;
use oarlock_core::bootstrap::Recovered;
use oarlock_core::util::ids::random_id;
use oarlock_logstore::{LogStore, WalStore};
use oarlock_membership::{Cluster, Member, quorum};

use super::log_end::LogEnd;
use super::peers::{LONG_TIMEOUT, StartingMember};
use super::{SetupError, waits};
use crate::rounds::{Evidence, Next, Peer};

impl StartingMember<'_> {
    /// Waits until no peer of the list or of the data runs, or was restored for, a cluster that could serve beside this
    /// member's. Founders without data do not count, because they wait for this member. A member that was restored
    /// alone also waits for a cluster that dials it and has a majority.
    pub(super) async fn check_restored(
        &self,
        own: &Recovered,
        log: &WalStore,
        is_rescue: bool,
    ) -> Result<(), SetupError> {
        let ours = &own.cluster.clone().with_directory_ids([(own.id, own.directory_id)].into());
        let commit = own.hard_state.commit;
        let delay = self.intent.founding_delay;
        let mut rounds = self.rounds(LONG_TIMEOUT).planning(own.id, ours);
        let is_list_longer = rounds.urls.iter().any(|url| ours.member_by_peer_url(url).is_none());
        self.intent.learn(&mut rounds.urls, own.others().flat_map(|member| &member.peer_urls));
        let listed = rounds.urls.clone();

        let nonce = Some(random_id());
        if let Some(mut end) = LogEnd::of(ours.id(), own.id, &*log.reader(), commit) {
            // Without this id, a survivor with the same cluster id would count it for its majority.
            end.directory_id = Some(own.directory_id);
            end.nonce = nonce; // the list may have this member's address under another name
            rounds.log = Some((Bytes::new(), end.responder(log.reader(), commit)));
        }

        let is_alone = ours.members().len() == 1;
        let mut diallers = Vec::new();
        let decide = async |evidence: Evidence, urls: &mut Vec<String>| {
            if is_alone && !delay.is_zero() {
                self.learn_diallers(&evidence, &mut diallers, urls);
            }

            // Any process can dial, so an unlisted peer counts only while a majority of its voters answers (M3).
            let counted = self.present_or_restarting(&evidence).filter(|peer| {
                let is_self = LogEnd::told_by(peer).is_some_and(|end| end.nonce == nonce);
                let is_listed = peer.is_at(&listed) && !is_self;
                let dials_with_majority =
                    peer.is_at(&diallers) && has_running_majority(peer, &evidence.peers);
                is_listed || dials_with_majority
            });
            let rivals = counted.filter(|peer| is_rival(peer, ours, is_rescue));
            let rivals: Vec<_> = rivals.map(|peer| peer.url.clone()).collect();
            if !rivals.is_empty() {
                let error = SetupError::RestoredBesideOther { urls: rivals };
                if is_rescue {
                    return Err(error);
                }
                return Ok(Next::Wait(error.to_string(), error));
            }

            let mut ends = evidence.peers.iter().filter_map(LogEnd::told_by);
            let is_undecided = ends.any(|end| may_become_rival(&end, ours))
                && evidence.listened < delay.saturating_add(self.asker.silence_timeout());
            let needs_delay = is_alone || is_list_longer;
            let is_in_delay = needs_delay && evidence.listened < delay;
            let has_new_urls = urls.len() > evidence.peers.len();
            let must_listen = is_undecided || is_in_delay || has_new_urls || evidence.is_peer_busy;
            Ok(if must_listen { Next::Listen } else { Next::Done(()) })
        };
        rounds.run(decide).await
    }

    /// Adds the members that dial another one at this address to `diallers`. They and their voters join the `urls`.
    fn learn_diallers(
        &self,
        evidence: &Evidence,
        diallers: &mut Vec<String>,
        urls: &mut Vec<String>,
    ) {
        self.intent.learn(diallers, evidence.diallers.misdirected_urls.iter());
        let dialling = evidence.peers.iter().filter(|peer| peer.is_at(diallers));
        let voters = dialling.filter_map(Peer::cluster).flat_map(Cluster::voters);
        self.intent.learn(urls, diallers.iter().chain(voters.flat_map(|voter| &voter.peer_urls)));
    }

    /// The peers of this round, and those that have fallen silent, which may only be restarting. The silent members of
    /// the old cluster are left out, because that is expected to stop.
    fn present_or_restarting<'a>(&self, evidence: &'a Evidence) -> impl Iterator<Item = &'a Peer> {
        let departed = evidence
            .departed
            .iter()
            .filter(|peer| !peer.cluster().is_some_and(|old| self.intent.is_listed_in(old)));
        evidence.peers.iter().chain(departed)
    }
}

/// Whether the peer waits for its rescue, or still replays the log of another cluster.
fn may_become_rival(end: &LogEnd, ours: &Cluster) -> bool {
    let replays_other_cluster = end.replays && end.cluster != ours.id();
    end.rescues || replays_other_cluster
}

/// Whether a majority of the voters of the dialler's cluster is among the `peers`, and runs that cluster.
fn has_running_majority(dialler: &Peer, peers: &[Peer]) -> bool {
    let Some(theirs) = dialler.cluster() else { return false };
    quorum::has_majority(theirs.voters(), |voter| {
        peers.iter().any(|peer| answers_as(peer, voter, theirs))
    })
}

/// Whether the peer is this `voter` of `cluster`, and runs that cluster.
fn answers_as(peer: &Peer, voter: &Member, cluster: &Cluster) -> bool {
    let is_voter = match LogEnd::told_by(peer) {
        Some(end) => end.member == voter.id,
        None => peer.is_at(&voter.peer_urls), // a node that admits no joiners
    };
    is_voter && peer.cluster().is_some_and(|known| !waits::differ(cluster, known))
}

/// Whether the peer's cluster is of another history, and both it and `ours` could have a majority.
fn is_rival(peer: &Peer, ours: &Cluster, is_rescue: bool) -> bool {
    let theirs = match &peer.answer {
        Ok(Answer::Planned(restored)) if peer.log_end.is_some() && restored.id() != 0 => restored,
        Ok(Answer::Member(running)) => running,
        _ => return false,
    };

    // A member that was restored alone has no fellow before it has served.
    let is_other = waits::differ(ours, theirs) || theirs.epoch() > 0 || ours.members().len() == 1;
    if !is_other {
        return false;
    }

    // An address holds one member at a time. So two clusters can serve together only if there are enough addresses for
    // both majorities.
    let is_ours = |url: &String| ours.member_by_peer_url(url).is_some();
    let elsewhere = theirs.voters().filter(|voter| !voter.peer_urls.iter().any(is_ours)).count();
    let needed = quorum::size(ours.voters().count()) + quorum::size(theirs.voters().count());
    let both_fit = needed <= ours.voters().count() + elsewhere;
    let is_apart = is_rescue || ours.members().len() == 1 || !is_ours(&peer.url);
    both_fit || is_apart
}
