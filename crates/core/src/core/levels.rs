//! Raises the levels by an entry in the log.

use oarlock_logstore::convert;
use oarlock_membership::Levels;
use oarlock_wire::levels::{HISTORY, Rises};
use oarlock_wire::{Payload, history};
use raft::StateRole;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::Core;
use crate::effects::MembersApplied;
use crate::util::random::Random;

impl Core {
    /// The entries of the log that raise the levels.
    #[must_use]
    pub const fn rises(&self) -> &Rises {
        &self.rises
    }

    /// Whether this node is the leader and could append an entry that raises the levels: it has committed an entry of
    /// its term, no earlier upgrade waits to be applied, and the members are not being changed. If so, ask
    /// [`Gate::rise`](oarlock_wire::levels::Gate::rise), and pass its answer to [`handle_rise`](Self::handle_rise).
    #[doc(alias = "can_upgrade")]
    #[must_use]
    pub fn could_rise(&self) -> bool {
        let raft = &self.raw.raft;
        let changing =
            raft.has_pending_conf() || self.configuration.is_joint() || self.changes_wait();
        raft.state == StateRole::Leader
            && raft.commit_to_current_term()
            && !self.rises.is_under_way()
            && !changing
            && self.may_append().is_ok()
    }

    /// Whether this node is a new leader without a history id that has applied its whole log, and has appended no
    /// proposal yet. It knows the members, so it need not wait for a commit before it begins the history (M11).
    #[doc(hidden)]
    #[must_use]
    pub fn could_begin_history(&self) -> bool {
        let raft = &self.raw.raft;
        self.ids.history().is_none()
            && raft.pending_conf_index == self.applied
            && raft.raft_log.last_index() == self.applied + 1
            && !raft.apply_to_current_term()
            && !self.configuration.is_joint()
            && self.may_append().is_ok()
    }

    /// Founders at library level 5 or above write equal logs, so their leader adds the history id.
    pub(super) fn begin_missing_history(&mut self) {
        if self.ids.history().is_none() && self.rises.applied().library >= HISTORY {
            self.handle_rise(self.rises.in_log());
        }
    }

    /// Appends the entry that raises the levels to `to`, on a leader that [could](Self::could_rise). Returns whether it
    /// was appended; [`rises`](Self::rises) shows whether it stays in the log. The first such entry at library level 5
    /// or above holds the cluster's random history id.
    #[doc(alias = "upgrade")]
    pub fn handle_rise(&mut self, to: Levels) -> bool {
        let begins_history = to.library >= HISTORY && self.ids.history().is_none();
        let may_rise = self.could_rise() || (begins_history && self.could_begin_history());
        if !may_rise {
            return false;
        }

        let raft = &mut self.raw.raft;
        let data = if begins_history {
            history::entry_data(to, Random::new(self.nonce).branch(raft.term).next().max(1))
        } else {
            Payload::Levels(to).encode()
        };
        let mut message = Message { from: raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        let entry = convert::entry(0, 0, EntryType::EntryNormal, data);
        message.set_entries(convert::list_to_raft(vec![entry]));

        let index = raft.raft_log.last_index() + 1;
        let appended = raft.step(message).is_ok();
        if appended {
            self.rises.begin(index, to);
            self.ids.append(&self.raw.raft.raft_log.unstable.entries);
            self.inflight.pace(&mut self.raw.raft);
        }
        appended
    }

    /// The apply loop has reached an entry that raises the levels. It continues with the returned members, whose
    /// cluster has the new levels.
    #[must_use = "the apply loop goes on with it"]
    pub fn handle_levels_committed(&mut self, index: u64, to: Levels) -> MembersApplied {
        let mut cluster = (*self.cluster).clone().with_history(self.ids.history_at(index));
        cluster.raise_levels(to);
        self.cluster = std::sync::Arc::new(cluster);
        self.rises.apply(index, to);
        self.members_applied(false)
    }
}
