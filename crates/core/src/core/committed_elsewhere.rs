//! Gives a member with committed entries the time to win an election among members that lack them (M1).
//!
//! A candidate that lacks a committed entry can replace its leader only if a majority has gone back to older copies of
//! its directories, and then its election loses acknowledged writes. So a member that hears of a committed entry that
//! it lacks neither votes for such a candidate, nor accepts votes itself. It still asks for votes, because the commit
//! index in its request may tell a learner of its promotion.

use oarlock_wire::LogSummary;
use raft::eraftpb::{Message, MessageType};

use super::Core;

/// The election timeouts for which a member waits. The peer usually campaigns within two, but it may have stopped, or
/// be no voter. An early first election uses up nearly one.
const WAIT_TIMEOUTS: usize = 5;

/// The last committed entry that a peer's hello has shown while this member had no leader.
#[derive(Debug, Default)]
pub(super) struct CommittedElsewhere {
    /// Only a higher index renews the wait, so reconnections do not.
    index: u64,
    /// 0 if the term is unknown.
    term: u64,
    ticks_left: usize,
}

impl CommittedElsewhere {
    pub(super) const fn tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
    }

    /// Whether the wait lasts, and a log that ends with this entry lacks the committed one.
    const fn rules_out(&self, last_index: u64, last_term: u64) -> bool {
        self.ticks_left > 0 && (last_index < self.index || last_term < self.term)
    }
}

impl Core {
    /// Records how far a peer has committed, whose log does not conflict with this one.
    pub(super) fn note_commit_of_peer(&mut self, summary: &LogSummary) {
        let raft = &self.raw.raft;
        if raft.leader_id == 0 && summary.commit > self.committed_elsewhere.index {
            self.committed_elsewhere = CommittedElsewhere {
                index: summary.commit,
                term: summary.commit_term().unwrap_or(0),
                ticks_left: WAIT_TIMEOUTS * raft.election_timeout(),
            };
        }
    }

    /// Whether `message` could help to elect a member that lacks a committed entry.
    pub(super) fn favours_outdated_candidate(&self, message: &Message) -> bool {
        let committed = &self.committed_elsewhere;
        let could_elect = match message.get_msg_type() {
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote => {
                committed.rules_out(message.index, message.log_term)
            }
            MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse => {
                !message.reject
            }
            _ => false,
        };

        // A member that has the entry votes by Raft's usual rule, and may win.
        let log = &self.raw.raft.raft_log;
        let last_index = log.last_index();
        could_elect && log.term(last_index).is_ok_and(|term| committed.rules_out(last_index, term))
    }
}
