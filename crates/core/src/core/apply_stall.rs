//! How a leader reacts to its own stalled state machine (O45). It would refuse all proposals once its backlog is full,
//! and could apply no change of the members.
//!
//! All members apply the same entries, so an entry that takes long, or hangs, may stall every one of them. A transfer
//! helps only if another voter has got past it. Followers therefore send their applied index in the field `index` of
//! their answers to heartbeats, which raft-rs neither sets nor reads.

use std::collections::BTreeMap;

use raft::eraftpb::{Message, MessageType};

use super::Core;

#[derive(Debug, Default)]
pub(super) struct ApplyStall {
    /// During a stall: the last index that had been handed to the state machine when the stall was noticed. The state
    /// machine hangs at or before this index; it reports only whole batches, so the exact entry is unknown.
    handed: Option<u64>,
    /// The applied indexes that this leader's followers have reported last.
    followers: BTreeMap<u64, u64>,
}

impl ApplyStall {
    pub(super) const fn is_stalled(&self) -> bool {
        self.handed.is_some()
    }

    /// Whether the follower `id` has reported that it has applied the entry at `needed`.
    fn has_applied(&self, id: u64, needed: u64) -> bool {
        self.followers.get(&id).is_some_and(|applied| *applied >= needed)
    }
}

impl Core {
    /// Call this when the state machine has had work and made no progress for an election timeout (`stalled`), and
    /// when that has ended. Repeated calls do no harm.
    ///
    /// At the next tick, a stalled leader transfers leadership to a voter that has applied the entries on which the
    /// leader hangs. Without such a voter it stays the leader.
    pub fn handle_apply_stall(&mut self, stalled: bool) {
        let handed = self.apply_stall.handed.unwrap_or(self.pipeline.apply_cursor.handed());
        self.apply_stall.handed = stalled.then_some(handed);
    }

    /// Adds this member's applied index to its answers to heartbeats, unless its state machine is stalled too.
    pub(super) fn report_applied(&self, messages: &mut [Message]) {
        let applied = if self.apply_stall.is_stalled() { 0 } else { self.applied };
        for answer in messages.iter_mut().filter(|message| is_heartbeat_answer(message)) {
            // Every version refuses an index beyond the leader's log. The answer may be for an earlier leader.
            answer.index = applied.min(answer.commit);
        }
    }

    pub(super) fn note_applied(&mut self, message: &Message) {
        if is_heartbeat_answer(message)
            && self.leads_in() == Some(message.term)
            && self.configuration.contains(message.from)
        {
            self.apply_stall.followers.insert(message.from, message.index);
        }
    }

    pub(super) fn tick_apply_stall(&mut self) {
        let leads = self.leads_in().is_some();
        self.apply_stall.followers.retain(|id, _| leads && self.configuration.contains(*id));
        let Some(handed) = self.apply_stall.handed else { return };

        // This member does not vote until it has applied a committed change (O7), and a successor may need its vote. So
        // it stays the leader for as long as it appends proposals. On a host, it appends none (H13).
        let appends = self.backpressure.is_none() && !self.is_hosted;
        if appends && self.has_unapplied_change() {
            return;
        }

        // A successor must have applied all that is pending here, because the same entry may be slow on every member.
        let needed = handed.max(self.applied + 1);
        // No proposal is appended during a transfer, so a voter that did not take over is not asked again at once.
        let successor = self.successor_among(|id| {
            self.apply_stall.has_applied(id, needed) && !self.priorities.was_offered(id)
        });
        if let Some(to) = successor
            && !self.is_transferring()
        {
            self.begin_transfer(to);
        }
    }
}

fn is_heartbeat_answer(message: &Message) -> bool {
    message.get_msg_type() == MessageType::MsgHeartbeatResponse
}
