//! Keeps a restored member from beginning to serve beside another history (M3).

use bytes::Bytes;
use oarlock_core::bootstrap::{Answer, Recovered};
use oarlock_core::util::ids::random_id;
use oarlock_logstore::{LogStore, WalStore};
use oarlock_membership::{Cluster, Member};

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
        let ours = &own.cluster.clone().with_births([(own.id, own.birth)].into());
        let (commit, delay) = (own.hard_state.commit, self.intent.founding_delay);
        let mut rounds = self.rounds(LONG_TIMEOUT).planning(own.id, ours);
        let is_list_longer = rounds.urls.iter().any(|url| ours.member_by_peer_url(url).is_none());
        self.intent.learn(&mut rounds.urls, own.others().flat_map(|member| &member.peer_urls));
        let (listed, nonce) = (rounds.urls.clone(), Some(random_id()));
        if let Some(mut end) = LogEnd::of(ours.id(), own.id, &*log.reader(), commit) {
            end.birth = Some(own.birth); // or a survivor with the same cluster id would count it for its majority
            end.nonce = nonce; // the list may have this member's address under another name
            rounds.log = Some((Bytes::new(), end.responder(log.reader(), commit)));
        }

        let is_alone = ours.members().len() == 1;
        let mut diallers = Vec::new();
        let decide = async |evidence: Evidence, urls: &mut Vec<String>| {
            if is_alone && !delay.is_zero() {
                self.intent.learn(&mut diallers, evidence.diallers.misdirected_urls.iter());
                let dialling = evidence.peers.iter().filter(|peer| peer.is_at(&diallers));
                let voters = dialling.filter_map(Peer::cluster).flat_map(Cluster::voters);
                self.intent
                    .learn(urls, diallers.iter().chain(voters.flat_map(|voter| &voter.peer_urls)));
            }

            let counts = |peer: &&Peer| {
                let is_self = LogEnd::told_by(peer).is_some_and(|end| end.nonce == nonce);
                peer.is_at(&listed) && !is_self
                    || peer.is_at(&diallers) && has_majority(peer, &evidence.peers)
            };
            // The old cluster is expected to stop. Any other rival that falls silent may only be restarting.
            let is_replaced = |old: &Cluster| old.members().any(|member| self.intent.is_at(member));
            let departed =
                evidence.departed.iter().filter(|peer| !peer.cluster().is_some_and(is_replaced));
            let rivals = evidence
                .peers
                .iter()
                .chain(departed)
                .filter(counts)
                .filter(|peer| is_rival(peer, ours, is_rescue));
            let rivals: Vec<_> = rivals.map(|peer| peer.url.clone()).collect();
            let error = SetupError::RestoredBesideOther { urls: rivals.clone() };

            let mut ends = evidence.peers.iter().filter_map(LogEnd::told_by);
            let is_undecided = ends
                .any(|end| end.rescues || end.replays && end.cluster != ours.id())
                && evidence.listened < delay.saturating_add(self.asker.patience());
            let must_listen = (is_alone || is_list_longer) && evidence.listened < delay
                || urls.len() > evidence.peers.len();
            match rivals.is_empty() {
                false if is_rescue => Err(error),
                false => Ok(Next::Wait(error.to_string(), error)),
                true if is_undecided || must_listen || evidence.is_peer_busy => Ok(Next::Listen),
                true => Ok(Next::Done(())),
            }
        };
        rounds.run(decide).await
    }
}

/// Whether a majority of the voters of the dialler's cluster is among the `peers`, and runs that cluster.
fn has_majority(dialler: &Peer, peers: &[Peer]) -> bool {
    let Some(theirs) = dialler.cluster() else { return false };
    let answers_as = |peer: &Peer, voter: &Member| {
        let is_voter = match LogEnd::told_by(peer) {
            Some(end) => end.member == voter.id,
            None => peer.is_at(&voter.peer_urls), // an earlier release
        };
        is_voter && peer.cluster().is_some_and(|known| !waits::differ(theirs, known))
    };
    let answering =
        theirs.voters().filter(|voter| peers.iter().any(|peer| answers_as(peer, voter)));
    2 * answering.count() > theirs.voters().count()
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
    let is_ours = |url: &String| ours.member_by_peer_url(url).is_some();
    let elsewhere = theirs.voters().filter(|voter| !voter.peer_urls.iter().any(is_ours)).count();
    let majority = |cluster: &Cluster| cluster.voters().count() / 2 + 1;
    let both_fit = majority(ours) + majority(theirs) <= ours.voters().count() + elsewhere;
    let is_apart = is_rescue || ours.members().len() == 1 || !is_ours(&peer.url);
    is_other && (both_fit || is_apart)
}
