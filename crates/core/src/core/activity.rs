//! Which members have lately answered this leader.

use std::collections::BTreeSet;

use raft::StateRole;

use super::Core;

/// The members that were active just before raft-rs's last check-quorum, which resets their `recent_active` flags.
#[derive(Debug, Default)]
pub(super) struct Activity {
    /// The term of that check. The record says nothing about any other term.
    term: u64,
    active: BTreeSet<u64>,
}

impl Activity {
    /// Stops counting a silent member as active.
    pub(super) fn forget(&mut self, id: u64) {
        self.active.remove(&id);
    }
}

impl Core {
    /// Records the active members before a tick in which check-quorum may reset them.
    pub(super) fn note_active(&mut self) {
        let raft = &self.raw.raft;
        if raft.state != StateRole::Leader {
            self.activity.active.clear();
        } else if raft.election_elapsed + 1 >= raft.election_timeout() {
            let active = raft.prs().iter().filter(|(_, progress)| progress.recent_active);
            self.activity =
                Activity { term: raft.term, active: active.map(|(id, _)| *id).collect() };
        }
    }

    /// Whether a member has answered this leader within the last election timeout or two.
    pub(super) fn is_active(&self, id: u64) -> bool {
        let progress = self.raw.raft.prs().get(id);
        progress.is_some_and(|progress| progress.recent_active) || self.was_active(id)
    }

    /// Whether a member was active just before this leader's last check-quorum.
    fn was_active(&self, id: u64) -> bool {
        self.has_led_for_a_timeout() && self.activity.active.contains(&id)
    }

    /// Whether a member is known to have been silent for an election timeout. A new leader cannot tell such a member
    /// from one whose first answer is under way, unless its host reports the silence.
    pub(super) fn is_silent(&self, id: u64) -> bool {
        let can_tell = self.has_led_for_a_timeout() || self.support.silent.contains(&id);
        can_tell && !self.is_active(id)
    }

    fn has_led_for_a_timeout(&self) -> bool {
        self.activity.term == self.raw.raft.term
    }
}
