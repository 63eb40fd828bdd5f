//! When other members hear of a commit index (O35), and when it has to be durable first (O44).
//!
//! A configuration takes effect when it is applied, and a restart applies only up to the commit index on disk. A member
//! that lost the commit of a removal would need the vote of the removed member, which has stopped by then. So a commit
//! index that covers a conf change is synced, and until then the node neither applies the change nor tells of it.

use raft::eraftpb::{Message, MessageType};
use raft::{ReadState, StateRole};

use super::Core;

impl Core {
    /// Whether raft-rs has committed a conf change since the last hard state was given out.
    pub(super) fn has_committed_change(&self) -> bool {
        let new = self.pipeline.commit + 1..self.raw.raft.raft_log.committed + 1;
        self.raw.store().last_change(new).is_some()
    }

    /// The highest commit index that may leave this node, while the commit of a conf change is not durable.
    fn commit_limit(&self) -> Option<u64> {
        let unwritten = || self.has_committed_change().then_some(self.pipeline.commit);
        self.pipeline.apply_cursor.limit.or_else(unwritten)
    }

    /// Keeps the commit of a conf change out of a leader's `early` messages until it is durable. Appends and heartbeats
    /// leave with an earlier commit index, so that they never wait for the disk (O12). Others move to `held`.
    pub(super) fn withhold_commit(&self, early: &mut Vec<Message>, held: &mut Vec<Message>) {
        let Some(limit) = self.commit_limit() else { return };
        held.extend(early.extract_if(.., |message| match message.get_msg_type() {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => {
                message.commit = message.commit.min(limit);
                false
            }
            MessageType::MsgReadIndexResp => message.index > limit, // raft-rs commits up to it
            _ => message.commit > limit,
        }));
    }

    /// Lowers the commit index in a leader's messages to learners to its applied index, if they are to trail it.
    pub(super) fn limit_learners(&self, messages: &mut [Message]) {
        let is_limited = |it: &&mut Message| {
            matches!(it.get_msg_type(), MessageType::MsgAppend | MessageType::MsgHeartbeat)
                && self.configuration.learners().contains(&it.to)
        };
        if self.learners_trail_leader {
            messages
                .iter_mut()
                .filter(is_limited)
                .for_each(|it| it.commit = it.commit.min(self.applied));
        }
    }

    /// Takes the answer to a read of a member without a vote, if it is to trail its leader: raft-rs would also commit
    /// up to its index. Returns whether the message needs no further handling.
    pub(super) fn take_learners_read(&mut self, answer: &Message) -> bool {
        let raft = &mut self.raw.raft;
        let is_taken = self.learners_trail_leader
            && answer.get_msg_type() == MessageType::MsgReadIndexResp
            && !raft.promotable();
        if let [request] = answer.get_entries()
            && is_taken
            && answer.term == raft.term
        {
            raft.read_states
                .push(ReadState { index: answer.index, request_ctx: request.data.to_vec() });
        }
        is_taken
    }

    /// Tells the followers a new commit index, except those that get it with an append of this Ready (O35). raft-rs
    /// would send a message to each as soon as it commits.
    pub(super) fn tell_commit(&mut self) {
        let committed = self.commit_limit().unwrap_or(self.raw.raft.raft_log.committed);
        let untold = self.told_commit + 1..committed + 1;
        if self.awaited_commit < untold.start && self.raw.store().last_change(untold).is_none() {
            return; // the next append or heartbeat has it
        }
        let is_new = committed > std::mem::replace(&mut self.told_commit, committed);
        if !is_new || self.raw.raft.state != StateRole::Leader {
            return;
        }
        self.pace(); // counts the appends of the proposals
        let raft = &mut self.raw.raft;
        let is_told = |id: u64| {
            let mut appends =
                raft.msgs.iter().filter(|it| it.get_msg_type() == MessageType::MsgAppend);
            id == raft.id || appends.any(|append| append.to == id && append.commit >= committed)
        };
        let mut untold: Vec<u64> =
            raft.prs().iter().map(|(id, _)| *id).filter(|id| !is_told(*id)).collect();
        untold.sort_unstable();
        untold.into_iter().for_each(|id| raft.send_append(id));
        self.pace();
    }
}
