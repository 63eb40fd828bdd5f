//! Keeps members of different histories from exchanging entries and votes (M11).
//!
//! Raft treats two entries with the same index and term as equal. That does not hold between two clusters that were
//! bootstrapped from one configuration. So each message carries the last history id in its sender's log.
//!
//! The entry that raises a cluster to library level 5 holds a random *history id*. If all members are connected, a new
//! leader appends that entry before any proposal, and it appends no proposal until the entry is committed. The id is
//! *settled* on a member that knows that the entry is committed, holds a later entry with data, or has the id in a
//! snapshot.
//!
//! - A member with a settled id accepts no request from a leader or candidate that does not name that id.
//! - A member without a settled id refuses a request if the two ids differ although the logs agree in index and term at
//!   or beyond the index of either id. It also refuses the request if it has committed something else at the index of
//!   the sender's id.
//! - A response that does not name the receiver's id counts only if its sender has not yet reached the index of that
//!   id.
//!
//! A joiner that replays the log follows the changes of the id by rescues, up to the entry of its own addition.

use std::collections::BTreeMap;

use oarlock_membership::History;
use oarlock_wire::{Refused, history, is_acknowledgement};
use raft::eraftpb::{Message, MessageType};

use super::Core;
use crate::log_view::HistoryState;

impl Core {
    /// The history of this log, for a hello.
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> HistoryState {
        let commit = self.raw.raft.raft_log.committed;
        let is_settled = self.ids.is_committed(commit) && !self.is_joining();
        HistoryState { history: self.ids.history(), is_settled, commit }
    }

    /// The data directory ids in the whole log, by member (M1).
    #[doc(hidden)]
    #[must_use]
    pub fn known_directory_ids(&self) -> BTreeMap<u64, u64> {
        self.ids.directory_ids_after(&self.directory_ids)
    }

    /// The [known](Self::known_directory_ids) data directory ids whose entries are not applied yet.
    #[doc(hidden)]
    #[must_use]
    pub fn unapplied_directory_ids(&self) -> &[(u64, u64)] {
        &self.ids.directory_ids
    }

    /// Whether this member has yet to reach its own addition. A rescue before that may have begun another history.
    fn is_joining(&self) -> bool {
        let id = self.id();
        !self.present
            && !self.directory_ids.contains_key(&id)
            && self.ids.directory_ids.iter().all(|(member, _)| *member != id)
    }

    /// Whether the log has a history id that may still be overwritten. Proposals wait meanwhile. So a proposal after
    /// the id proves that the id is committed, even if a power cut has lost the commit index.
    pub(super) fn is_history_tentative(&self) -> bool {
        self.ids.history().is_some() && !self.ids.is_committed(self.raw.raft.raft_log.committed)
    }

    /// Adds this log's history id to an outgoing message.
    pub(super) fn stamp(&self, message: &mut Message) {
        history::stamp(message, self.ids.history());
    }

    /// Removes the history id from a message, and checks it. Returns `true` if an accepted request has another history
    /// id than this log, so that stepping it may change the log's history.
    pub(super) fn check_history(&self, message: &mut Message) -> Result<bool, Refused> {
        let own = self.ids.history();
        let theirs = history::take(message);
        if own.map(|own| own.id) == theirs.map(|theirs| theirs.id) {
            return Ok(false);
        }

        // raft-rs answers any sender, and a joiner cannot tell that the index is of another history.
        if message.get_msg_type() == MessageType::MsgReadIndex
            && !self.configuration.contains(message.from)
        {
            return Err(OUTDATED);
        }

        if history::is_request(message) {
            self.check_request_history(message, own, theirs)?;
            return Ok(true);
        }

        // A lagging member answers without the id, because its log ends before the entry with the id.
        let acknowledged = if is_acknowledgement(message) { message.index } else { 0 };
        let reached = message.commit.max(acknowledged);
        if reached < first_index(own) { Ok(false) } else { Err(OUTDATED) }
    }

    /// Checks a request whose history id differs from this log's.
    fn check_request_history(
        &self,
        request: &Message,
        own: Option<History>,
        theirs: Option<History>,
    ) -> Result<(), Refused> {
        // A joiner's id does not count against that of a later rescue.
        let is_rescued = own
            .zip(theirs)
            .is_some_and(|(own, theirs)| self.is_joining() && theirs.index > own.index);
        let own = if is_rescued { None } else { own };

        let commit = self.raw.raft.raft_log.committed;
        let is_settled = own.is_some() && self.ids.is_committed(commit);
        if is_settled || first_index(theirs) <= commit {
            return Err(OUTDATED);
        }

        if self.matches_from(first_index(own).min(first_index(theirs)), request) {
            return Err(Refused::OtherHistory);
        }
        Ok(())
    }

    /// Whether raft-rs would conclude from a request that both logs have the same entry at `first` or beyond.
    fn matches_from(&self, first: u64, request: &Message) -> bool {
        let log = &self.raw.raft.raft_log;
        let shared = first..=log.last_index();
        let matches = |index, term| shared.contains(&index) && log.match_term(index, term);

        match request.get_msg_type() {
            MessageType::MsgAppend => {
                matches(request.index, request.log_term)
                    || request.entries.iter().any(|entry| matches(entry.index, entry.term))
            }
            MessageType::MsgSnapshot => {
                let snapshot = request.get_snapshot().get_metadata();
                matches(snapshot.index, snapshot.term)
            }
            MessageType::MsgHeartbeat => shared.contains(&request.commit),
            MessageType::MsgReadIndexResp => matches(request.index, request.term),
            _ => {
                matches(request.index, request.log_term)
                    || matches(request.commit, request.commit_term)
            }
        }
    }
}

/// The index of the entry with a history's id; beyond every log if there is no history.
fn first_index(history: Option<History>) -> u64 {
    history.map_or(u64::MAX, |history| history.index)
}

/// One of the two logs lacks an entry that the other has committed. That is no fault in a member that lags, or in a
/// late message; the handshake reports members of another history.
const OUTDATED: Refused = Refused::NotNow("the sender has another history id");
