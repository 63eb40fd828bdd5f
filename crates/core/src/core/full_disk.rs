//! What a member does while its disk is nearly full (O50).
//!
//! The member refuses commands before a write can fail. It keeps the remaining space for small writes: votes, the first
//! entry of a term (which reads need), membership changes, and compaction.

use std::collections::BTreeSet;

use oarlock_logstore::Space;
use oarlock_wire::Payload;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::Core;
use super::proposals::Queued;
use crate::{Busy, Config, ProposeError};

#[derive(Debug, Default)]
pub(super) struct FullDisk {
    space: Space,
    /// See [`Config::frees_space`].
    frees_space: Option<fn(&[u8]) -> bool>,
    /// The remaining ticks for which a leader looks for a successor after it has refused a command.
    search_ticks: usize,
    /// The followers that have answered a heartbeat during that search. Older answers say nothing about their disks.
    answered: BTreeSet<u64>,
}

impl FullDisk {
    pub(super) fn new(config: &Config) -> Self {
        Self { frees_space: config.frees_space, ..Self::default() }
    }

    fn is_let_through(&self, payload: Option<Payload>) -> bool {
        let Some(Payload::Application { data, .. }) = payload else { return false };
        self.frees_space.is_some_and(|frees_space| frees_space(&data))
    }

    fn refuses(&self, queued: &Queued) -> bool {
        let payload = Payload::decode(&queued.forward.data).ok();
        matches!(payload, Some(Payload::Application { .. })) && !self.is_let_through(payload)
    }

    pub(super) fn is_full(&self) -> bool {
        self.space != Space::Enough
    }

    pub(super) const fn is_searching(&self) -> bool {
        self.search_ticks > 0
    }

    /// Whether to drop an append, which the leader repeats.
    pub(super) fn sheds(&self, append: &Message) -> bool {
        self.space == Space::Exhausted && append.entries.iter().any(|entry| self.needs_space(entry))
    }

    fn needs_space(&self, entry: &Entry) -> bool {
        entry.get_entry_type() == EntryType::EntryNormal
            && !entry.data.is_empty()
            && !self.is_let_through(Payload::of(entry).ok())
    }

    pub(super) fn note_answer(&mut self, message: &Message) {
        if self.is_searching() && message.get_msg_type() == MessageType::MsgHeartbeatResponse {
            self.answered.insert(message.from);
        }
    }
}

impl Core {
    /// Asks the log [how much room it has](oarlock_logstore::LogReader::space). Call it before proposals and messages
    /// are handled. Returns whether the disk is nearly full, if that has changed.
    ///
    /// While it is, commands are refused with [`Busy::DiskFull`], and a leader that had to refuse one transfers
    /// leadership to a voter that has room.
    pub fn check_space(&mut self) -> Option<bool> {
        let was_full = self.full_disk.is_full();
        self.full_disk.space = self.raw.store().space();
        let is_full = self.full_disk.is_full();
        (is_full != was_full).then_some(is_full)
    }

    /// Refuses the waiting commands if the disk is nearly full. A follower does so too, because it could not store and
    /// apply the commands that it forwards.
    pub(super) fn refuse_without_space(&mut self) {
        if !self.full_disk.is_full() {
            return;
        }

        // A forwarded command goes back to its proposer if another member takes over, so it needs no space here (O53).
        let is_leaving = self.is_transferring() || self.leads_in().is_none();
        let (commands, others): (Vec<_>, Vec<_>) =
            self.proposals.waiting.drain(..).partition(|queued| {
                let is_returned = is_leaving && queued.from != 0;
                !is_returned && self.full_disk.refuses(queued)
            });
        self.proposals.waiting.extend(others);

        if !commands.is_empty() && self.leads_in().is_some() {
            self.full_disk.search_ticks = self.raw.raft.election_timeout();
        }
        for queued in commands {
            self.refuse(&queued, ProposeError::Busy(Busy::DiskFull));
        }
    }

    pub(super) fn tick_full_disk(&mut self) {
        let state = &mut self.full_disk;
        state.search_ticks = if state.is_full() { state.search_ticks.saturating_sub(1) } else { 0 };
        if !state.is_searching() {
            return state.answered.clear();
        }

        let answered = &self.full_disk.answered;
        let successor =
            self.successor_among(|id| answered.contains(&id) && self.priorities.may_succeed(id));
        if let Some(to) = successor
            && !self.is_transferring()
        {
            self.begin_transfer(to);
        }
    }
}
