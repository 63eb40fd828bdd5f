//! Keeps members of one history apart if their logs have diverged, and ends the side without a majority (M20).
//!
//! Each hello has a [`LogSummary`]. A member refuses the messages of a peer whose summary conflicts with its own log.
//! That stores nothing, because neither of the two knows which side goes on. A leader does know, once a majority has
//! answered it. It then *rejects* the peer's log in its heartbeats, and the peer goes into quarantine.
//!
//! For a leader, it is also a conflict if a peer of its own or an earlier term has committed beyond the end of its log.
//! A voter that has another leader, or leads, accepts no proof from a conflicting peer. No member votes for a
//! candidate whose committed entry contradicts its own. A sole voter needs no rejection: a hello shows whether it is an
//! older copy.

use std::collections::{BTreeMap, BTreeSet};

use oarlock_logstore::LogError;
use oarlock_membership::History;
use oarlock_wire::{Hello, LogSummary, Refused, SnapshotHead};
use raft::StateRole;
use raft::eraftpb::{Entry, Message, MessageType};

use super::Core;
use crate::bootstrap::Recovered;
use crate::effects::Restore;

/// The election timeouts after which a refused peer has to send a new hello, since its log may have been replaced.
const HELLO_TIMEOUTS: usize = 5;

/// The number of summaries at which those of non-members are dropped. A sole voter hears outsiders, who may claim any
/// id (M27). Admitted peers are far fewer.
const MAX_SUMMARIES: usize = 1024;

/// The first id of a summary is below this limit, so that all its ids pass for an index in a message.
const ID_LIMIT: u64 = 1 << 61;

pub(super) const DISPUTED: Refused = Refused::NotNow("the sender's log has diverged from this one");

/// The summaries of this log, as of the last Ready, and of the peers' logs, as of their last hellos.
#[derive(Debug)]
pub(super) struct Summaries {
    own: LogSummary,
    peers: BTreeMap<u64, PeerLog>,
    /// The highest commit index in a peer's summary.
    peer_commit: u64,
    /// The peers whose summaries conflict with this log. Empty in a healthy cluster.
    disputes: BTreeMap<u64, Dispute>,
}

#[derive(Debug)]
struct PeerLog {
    summary: LogSummary,
    history: History,
    /// The peer's term.
    term: u64,
}

#[derive(Debug, Default)]
struct Dispute {
    /// The term in which this node leads, and has committed an entry.
    led_term: Option<u64>,
    /// The members that have answered it in that term, since it found the conflict.
    followers: BTreeSet<u64>,
    /// The ticks since the first message of the peer was refused.
    refused_ticks: Option<usize>,
}

impl Core {
    /// Makes a new core keep a summary of its log, and compare it with those of its peers.
    #[doc(hidden)]
    pub fn compare_logs(&mut self, recovered: &Recovered) {
        let mut own = recovered.summary.clone();
        own.id = self.nonce % ID_LIMIT;
        own.commit = self.pipeline.commit;
        let summaries =
            Summaries { own, peers: BTreeMap::new(), peer_commit: 0, disputes: BTreeMap::new() };
        self.summaries = Some(Box::new(summaries));
    }

    /// The summary for this node's hellos.
    #[doc(hidden)]
    #[must_use]
    pub fn log_summary(&self) -> Option<&LogSummary> {
        self.summaries.as_ref().map(|summaries| &summaries.own)
    }

    /// Replaces what is known about the log of `peer` by the summary in its hello.
    pub(super) fn note_summary(&mut self, peer: u64, hello: &Hello) {
        let Some(Summaries { peers, peer_commit, disputes, .. }) = self.summaries.as_deref_mut()
        else {
            return;
        };

        match peers.get(&peer).zip(hello.summary.as_ref()) {
            Some((known, new)) if known.summary.id == new.id => {
                if known.summary.commit > new.commit {
                    return; // handshakes run in parallel
                }
            }
            _ => {
                disputes.remove(&peer);
            }
        }

        peers.retain(|id, _| *id != peer && !self.removed_members.contains(id));
        if peers.len() >= MAX_SUMMARIES {
            peers.retain(|id, _| self.cluster.member(*id).is_some());
        }
        if hello.is_settled
            && let Some((summary, history)) = hello.summary.clone().zip(hello.history)
        {
            peers.insert(peer, PeerLog { summary, history, term: hello.term });
        }

        disputes.retain(|id, _| peers.contains_key(id));
        *peer_commit = peers.values().map(|peer| peer.summary.commit).max().unwrap_or(0);
        self.find_disputes();
    }

    /// Updates the summary for a Ready. Call it after the log view has been updated.
    pub(super) fn summarize(
        &mut self,
        restore: Option<&Restore>,
        entries: &[Entry],
        has_new_role: bool,
    ) -> Result<(), LogError> {
        let Some(Summaries { own, peer_commit, .. }) = self.summaries.as_deref_mut() else {
            return Ok(());
        };
        let id_before = own.id;
        let commit_before = own.commit;

        if let Some(restore) = restore {
            let head = SnapshotHead::parse_announcement(restore.head.clone()).ok();
            *own = head.and_then(|(head, _)| head.summary().cloned()).unwrap_or_default();
            own.id = id_before + 1;
        }

        if let Some(first) = entries.first() {
            if first.index <= own.last_named() {
                own.truncate(first.index);
                own.id = id_before + 1;
            }
            let previous_term = match own.last_term() {
                Some(term) => term,
                None => self.raw.store().term_at(first.index - 1)?,
            };
            own.extend(previous_term, entries);
        }

        own.commit = self.pipeline.commit;
        // Beyond all indexes that the summaries name, a commit cannot change the result.
        let may_matter = commit_before < own.last_named().max(*peer_commit);
        if has_new_role || own.id != id_before || may_matter {
            self.find_disputes();
        }
        Ok(())
    }

    fn find_disputes(&mut self) {
        let led_term = self.leads_in().filter(|_| self.raw.raft.commit_to_current_term());
        let last_index = self.raw.raft.raft_log.last_index();
        let Some(Summaries { own, peers, disputes, .. }) = self.summaries.as_deref_mut() else {
            return;
        };

        for (id, peer) in &*peers {
            if led_term.is_some()
                && disputes.get(id).is_some_and(|known| known.led_term == led_term)
            {
                continue; // a leader only appends, which cannot resolve a conflict
            }

            // Such a leader has every entry of its own and of earlier terms that is ever committed.
            let is_ahead = led_term >= Some(peer.term) && peer.summary.commit > last_index;
            if self.ids.history() == Some(peer.history)
                && (is_ahead || own.conflicts_with(&peer.summary))
            {
                let dispute = disputes.entry(*id).or_default();
                dispute.led_term = led_term;
                dispute.followers = BTreeSet::new();
            } else {
                disputes.remove(id);
            }
        }

        if led_term.is_some() && self.is_outdated_sole_voter() {
            self.note_divergence();
        }
    }

    /// Whether this is the only voter up to the end of its log, and a peer has committed entries that the log lacks or
    /// contradicts. Nothing is committed without a sole voter, so it then runs on an older copy of its data.
    fn is_outdated_sole_voter(&self) -> bool {
        let Some(Summaries { own, peers, .. }) = self.summaries.as_deref() else { return false };
        let last_index = self.raw.raft.raft_log.last_index();
        self.is_sole_voter()
            && self.raw.store().last_change(self.applied + 1..last_index + 1).is_none()
            && peers.values().any(|peer| self.has_committed_more(peer, own))
    }

    /// Whether a peer of the same history has committed entries that this log, summarized by `own`, lacks or
    /// contradicts.
    fn has_committed_more(&self, peer: &PeerLog, own: &LogSummary) -> bool {
        if self.history().settled() != Some(peer.history) {
            return false;
        }

        let mut common = own.clone();
        common.commit = own.commit.min(peer.summary.commit);
        peer.summary.commit > self.raw.raft.raft_log.last_index()
            || common.conflicts_with(&peer.summary)
    }

    pub(super) fn is_disputed(&self, peer: u64) -> bool {
        self.summaries.as_ref().is_some_and(|summaries| summaries.disputes.contains_key(&peer))
    }

    /// Whether this node is on the side of a leader that does not depend on `peer`. Only a voter with check-quorum can
    /// tell, because others never forget their leader.
    pub(super) fn has_majority_without(&self, peer: u64) -> bool {
        let raft = &self.raw.raft;
        raft.check_quorum && raft.promotable() && ![0, peer].contains(&raft.leader_id)
    }

    /// Returns whether the messages of `peer` have to be refused, and then begins the wait for its next hello.
    pub(super) fn note_if_disputed(&mut self, peer: u64) -> bool {
        let dispute =
            self.summaries.as_mut().and_then(|summaries| summaries.disputes.get_mut(&peer));
        let Some(dispute) = dispute else { return false };
        dispute.refused_ticks.get_or_insert(0);
        true
    }

    /// Counts the sender of an accepted answer towards this leader's majority.
    pub(super) fn note_follower(&mut self, answer: &Message) {
        if answer.get_msg_type() == MessageType::MsgHeartbeatResponse
            && let Some(summaries) = &mut self.summaries
        {
            for dispute in summaries.disputes.values_mut() {
                if dispute.led_term == Some(answer.term) {
                    dispute.followers.insert(answer.from);
                }
            }
        }
    }

    /// Marks the heartbeats to the peers whose logs this leader rejects. They name the summary, so that a late one
    /// cannot end a member that has come back with other data.
    pub(super) fn reject_logs(&self, messages: &mut [Message]) {
        let raft = &self.raw.raft;
        let Some(Summaries { peers, disputes, .. }) = self.summaries.as_deref() else { return };
        for (id, dispute) in disputes {
            let followers = dispute.followers.iter().filter(|id| !disputes.contains_key(id));
            let has_majority = raft.state == StateRole::Leader
                && dispute.led_term == Some(raft.term)
                && self.has_quorum_with(followers);
            if !has_majority {
                continue;
            }

            let Some(peer) = peers.get(id) else { continue };
            for message in &mut *messages {
                if message.to == *id && message.get_msg_type() == MessageType::MsgHeartbeat {
                    message.reject = true;
                    message.index = peer.summary.id;
                    message.log_term = u64::from(self.is_sole_voter());
                }
            }
        }
    }

    /// Whether a leader rejects this log, as it is now. No majority has confirmed a sole voter, so it ends no voter.
    pub(super) fn is_rejected_by(&self, message: &Message) -> bool {
        message.reject
            && message.get_msg_type() == MessageType::MsgHeartbeat
            && self.log_summary().is_some_and(|own| own.id == message.index)
            && (message.log_term == 0 || !self.raw.raft.promotable())
            && !self.installing()
    }

    pub(super) fn tick_disputes(&mut self) {
        let Some(summaries) = &mut self.summaries else { return };
        for dispute in summaries.disputes.values_mut() {
            if let Some(ticks) = &mut dispute.refused_ticks {
                *ticks = ticks.saturating_add(1);
            }
        }
    }

    /// The next peer that has been refused for a while, because its log has diverged from this one. Close its
    /// connections, so that both sides send new hellos.
    #[doc(hidden)]
    pub fn poll_disputed_peer(&mut self) -> Option<u64> {
        let due = Some(HELLO_TIMEOUTS * self.raw.raft.election_timeout());
        let disputes = &mut self.summaries.as_mut()?.disputes;
        let (peer, dispute) =
            disputes.iter_mut().find(|(_, dispute)| dispute.refused_ticks >= due)?;
        dispute.refused_ticks = None;
        Some(*peer)
    }
}

#[cfg(test)]
mod tests {
    use oarlock_logstore::{LogStore, MemSnapshots, MemStore};
    use oarlock_membership::Cluster;

    use super::*;
    use crate::Config;
    use crate::bootstrap::{Boot, boot};

    #[test]
    fn the_summaries_of_outsiders_do_not_pile_up() {
        let cluster = Cluster::from_initial("token", &[("a", ["http://a:1"])]).expect("a founder");
        let id = cluster.member_by_name("a").expect("listed").id;
        let mut log = MemStore::new();
        let recovered =
            boot(&mut log, &MemSnapshots::new(), &Boot::New { id, cluster }).expect("it boots");
        let view = recovered.view(log.reader(), 1 << 20).expect("a view");
        let mut core = Core::new(&Config::new(), &recovered, view).expect("a core");
        core.compare_logs(&recovered);

        let hello = Hello {
            is_settled: true,
            history: Some(History::new(1, 1)),
            summary: Some(LogSummary::default()),
            ..Hello::default()
        };
        for outsider in 1..3 * MAX_SUMMARIES as u64 {
            core.handle_hello(outsider, &hello);
        }

        let kept = core.summaries.expect("it compares logs").peers.len();
        assert!((1..=MAX_SUMMARIES).contains(&kept), "M27: {kept} summaries");
    }
}
