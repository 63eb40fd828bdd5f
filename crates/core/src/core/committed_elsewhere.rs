//! Gives a member with committed entries the time to win an election among members that lack them (M1).
//!
//! A candidate whose log ends before a committed entry can win only if a majority has gone back to older copies of its
//! directories, and then its election loses acknowledged writes. So a member without a leader that hears of such an
//! entry supports no such candidate, itself included. That delays no election that a healthy cluster could complete.

use raft::eraftpb::{Message, MessageType};

use super::Core;

/// The election timeouts for which a member waits. The peer campaigns within two, unless it has stopped or is no voter.
const WAIT_TIMEOUTS: usize = 3;

#[derive(Debug, Default)]
pub(super) struct CommittedElsewhere {
    /// The highest commit index in a peer's hello. Only a higher one renews the wait, so reconnections do not.
    index: u64,
    ticks_left: usize,
}

impl CommittedElsewhere {
    pub(super) const fn tick(&mut self) {
        self.ticks_left = self.ticks_left.saturating_sub(1);
    }
}

impl Core {
    /// Records the commit index of a peer whose log does not conflict with this one.
    pub(super) fn note_commit_of_peer(&mut self, index: u64) {
        if index > self.committed_elsewhere.index {
            let ticks_left = WAIT_TIMEOUTS * self.raw.raft.election_timeout();
            self.committed_elsewhere = CommittedElsewhere { index, ticks_left };
        }
    }

    /// Whether this member waits for a candidate with committed entries that its own log lacks.
    pub(super) fn awaits_longer_log(&self) -> bool {
        let CommittedElsewhere { index, ticks_left } = self.committed_elsewhere;
        let raft = &self.raw.raft;
        ticks_left > 0 && raft.leader_id == 0 && raft.raft_log.last_index() < index
    }

    /// Whether `message` asks for a vote, and its sender lacks the entries that this member waits for.
    pub(super) fn is_from_short_candidate(&self, message: &Message) -> bool {
        matches!(
            message.get_msg_type(),
            MessageType::MsgRequestVote | MessageType::MsgRequestPreVote
        ) && self.awaits_longer_log()
            && message.index < self.committed_elsewhere.index
    }
}
