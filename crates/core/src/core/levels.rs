//! Raises the levels by an entry in the log.

use oarlock_logstore::convert;
use oarlock_membership::Levels;
use oarlock_wire::Payload;
use oarlock_wire::levels::Rises;
use raft::StateRole;
use raft::eraftpb::{EntryType, Message, MessageType};

use super::Core;
use crate::effects::MembersApplied;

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

    /// Appends the entry that raises the levels to `to`, on a leader that [could](Self::could_rise). Returns whether it
    /// was appended; [`rises`](Self::rises) shows whether it stays in the log.
    #[doc(alias = "upgrade")]
    pub fn handle_rise(&mut self, to: Levels) -> bool {
        if !self.could_rise() {
            return false;
        }
        let raft = &mut self.raw.raft;
        let mut message = Message { from: raft.id, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        let entry = convert::entry(0, 0, EntryType::EntryNormal, Payload::Levels(to).encode());
        message.set_entries(convert::list_to_raft(vec![entry]));
        let index = raft.raft_log.last_index() + 1;
        let appended = raft.step(message).is_ok();
        if appended {
            self.rises.begin(index, to);
            self.pace();
        }
        appended
    }

    /// The apply loop has reached an entry that raises the levels. It continues with the returned members, whose
    /// cluster has the new levels.
    #[must_use = "the apply loop goes on with it"]
    pub fn handle_levels_committed(&mut self, index: u64, to: Levels) -> MembersApplied {
        let mut cluster = (*self.cluster).clone();
        cluster.raise_levels(to);
        self.cluster = std::sync::Arc::new(cluster);
        self.rises.apply(index, to);
        self.members_applied(false)
    }
}
