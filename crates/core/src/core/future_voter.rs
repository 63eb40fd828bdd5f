//! A learner that was added as a future voter asks for its promotion when it has caught up (M4).
//!
//! The learner asks, because no leader knows what the learner has applied. A member that still restores a snapshot may
//! have the whole log, and yet stop the cluster as a voter: its answers wait until its promotion is applied (O7).
//!
//! Catching up is measured in rounds, as in the Raft thesis, section 4.2.1. A round ends when the learner has applied
//! what was committed at the round's beginning. The learner has caught up if that took less than an election timeout.

use oarlock_membership::{ChangeRequest, ProposalId};
use oarlock_wire::{Forward, ForwardKind};
use raft::eraftpb::{Message, MessageType};

use super::Core;

#[derive(Debug, Default)]
pub(super) struct FutureVoter {
    /// The highest commit index in a leader's append. raft-rs's own commit index ends where this member's log does.
    leader_commit: u64,
    /// The index that ends the present round, and the ticks since its beginning.
    round: Option<(u64, usize)>,
    has_caught_up: bool,
    /// Ticks until the promotion may be proposed again.
    pause: usize,
    proposed: Option<ProposalId>,
}

impl Core {
    pub(super) fn note_leader_commit(&mut self, message: &Message) {
        if message.get_msg_type() == MessageType::MsgAppend {
            self.future_voter.leader_commit = self.future_voter.leader_commit.max(message.commit);
        }
    }

    pub(super) fn tick_future_voter(&mut self) {
        let raft = &self.raw.raft;
        let state = &mut self.future_voter;
        state.pause = state.pause.saturating_sub(1);
        state.has_caught_up = false;
        if !self.cluster.awaits_promotion(raft.id) || raft.leader_id == 0 {
            state.round = None;
            return;
        }

        let commit = state.leader_commit.max(raft.raft_log.committed);
        let (end, ticks) = state.round.get_or_insert((commit, 0));
        *ticks += 1;
        if self.applied >= *end {
            state.has_caught_up = *ticks <= raft.election_timeout();
            state.round = None;
        }
    }

    /// Proposes this learner's own promotion, if the cluster awaits that and the learner has caught up. Call it after
    /// each tick. `next_id` is called only if there is a proposal.
    pub fn propose_awaited_promotion(&mut self, next_id: impl FnOnce() -> ProposalId) {
        let state = &mut self.future_voter;
        let has_caught_up = std::mem::take(&mut state.has_caught_up);
        if !has_caught_up || state.pause > 0 {
            return;
        }

        let id = next_id();
        state.pause = self.raw.raft.election_timeout();
        if let Some(earlier) = state.proposed.replace(id) {
            let _ = self.cancel(&[earlier]); // if both are committed, every member refuses the second
        }

        let (_, data) = ChangeRequest::promote_awaited(self.raw.raft.id).proposed_by(id).encode();
        self.handle_propose([Forward { id, kind: ForwardKind::ConfChangeV2, data, term: 0 }]);
    }
}
