//! Checks whether a message is valid in the node's present state.
//!
//! raft-rs trusts its peers, and panics on several kinds of well-formed messages. The most common cause is not an
//! attack, but a member whose data was deleted: the next heartbeat has a commit index beyond its log (etcd #13509,
//! qdrant #1235). So every message is validated before it is stepped. A faulty member must not be able to end this
//! node.

use std::collections::BTreeSet;

use oarlock_logstore::convert;
use raft::StateRole;
use raft::eraftpb::{ConfState, Entry, EntryType, Message, MessageType};

use super::{MAX_ENTRIES, route};

/// The upper limit of indexes, so that adding to one never overflows.
const MAX_NUMBER: u64 = 1 << 62;

/// The upper limit of terms, which is that of the log on disk.
const MAX_TERM: u64 = 1 << 56;

/// How far a message's term may be ahead of this node's. Elections never get that far, and no member can use up the
/// range of terms.
const MAX_TERM_AHEAD: u64 = 1 << 32;

/// The most bytes in the context of a heartbeat, a campaign or a read.
const MAX_CONTEXT: usize = 1024;

/// The present state of raft-rs, against which a message is checked.
#[derive(Clone, Copy)]
pub struct View<'a> {
    /// The id of this node.
    pub id: u64,
    /// The node's term.
    pub term: u64,
    /// The node's role.
    pub role: StateRole,
    /// The leader that it knows, which may be itself; 0 if it knows none.
    pub leader: u64,
    /// First index of the log, a snapshot in memory included (`raft_log.first_index()`).
    pub first_index: u64,
    /// Last index of the log, a snapshot in memory included (`raft_log.last_index()`).
    pub last_index: u64,
    /// The index that raft-rs considers durable (`raft_log.persisted`).
    pub persisted: u64,
    /// The highest index that this node knows to be committed.
    pub committed: u64,
    /// The index that raft-rs considers applied (`raft_log.applied`).
    pub applied: u64,
    /// Whether an id belongs to a removed member. Unknown ids are accepted: a leader may have been added by a change
    /// that this node has not applied yet (Raft thesis, section 4.1).
    pub is_removed: &'a dyn Fn(u64) -> bool,
}

impl<'a> View<'a> {
    /// The present state of `raft`, which is the field of that name in a `RawNode`.
    #[must_use]
    pub fn new<S: raft::Storage>(
        raft: &raft::Raft<S>,
        is_removed: &'a dyn Fn(u64) -> bool,
    ) -> Self {
        Self {
            id: raft.id,
            term: raft.term,
            role: raft.state,
            leader: raft.leader_id,
            first_index: raft.raft_log.first_index(),
            last_index: raft.raft_log.last_index(),
            persisted: raft.raft_log.persisted,
            committed: raft.raft_log.committed,
            applied: raft.raft_log.applied(),
            is_removed,
        }
    }
}

impl std::fmt::Debug for View<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("id", &self.id)
            .field("term", &self.term)
            .field("role", &self.role)
            .field("leader", &self.leader)
            .field("first_index", &self.first_index)
            .field("last_index", &self.last_index)
            .field("persisted", &self.persisted)
            .field("committed", &self.committed)
            .field("applied", &self.applied)
            .finish_non_exhaustive()
    }
}

/// Why a message was not stepped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refused {
    /// The message is for another member. The sender uses a wrong address.
    #[error("a message for member {to:x}")]
    WrongReceiver {
        /// The receiver in the message.
        to: u64,
    },
    /// The sender in the message is not the peer of the connection.
    #[error("a message from member {from:x} on the connection of member {peer:x}")]
    WrongSender {
        /// The sender in the message.
        from: u64,
        /// The peer of the connection.
        peer: u64,
    },
    /// The sender was removed from the cluster. It should be told.
    #[error("member {from:x} was removed")]
    Removed {
        /// The id of the removed sender.
        from: u64,
    },
    /// Messages of this type are local to a node.
    #[error("a message of a type that is not sent between nodes")]
    NotForTheWire,
    /// A number is larger than any that can have been reached.
    #[error("{what} {value} is out of range")]
    OutOfRange {
        /// The name of the field that holds the number.
        what: &'static str,
        /// The number in the message.
        value: u64,
    },
    /// The message contradicts itself, or lacks a part that its type needs.
    #[error("malformed: {0}")]
    Malformed(&'static str),
    /// The leader relies on entries that this log does not have. Acknowledged entries, and maybe votes, were lost.
    ///
    /// This node must not vote or append any more, because other members rely on the lost data. Remove it, and add it
    /// again as a new member. Accepting the lower index would not help, because the leader would still count the lost
    /// entries as replicated here.
    #[error(
        "the leader committed entry {commit}, which this member acknowledged, and its log ends at {last}: entries \
         were lost"
    )]
    LogLost {
        /// The index up to which the leader assumes that this log has the entries.
        commit: u64,
        /// The last index of this log.
        last: u64,
    },
    /// There are two leaders in one term. One of them was restored from an old copy of its data.
    #[error("member {from:x} claims to lead term {term}, which {leader:x} leads")]
    RivalLeader {
        /// The member that claims to be the leader.
        from: u64,
        /// The leader that this node knows.
        leader: u64,
        /// The term that both claim.
        term: u64,
    },
    /// The message must come from the leader or go to it, but does not. This happens in healthy clusters around an
    /// election.
    #[error("not from or for the leader, which is {leader:x}")]
    NotLeader {
        /// The leader that this node knows; 0 if it knows none.
        leader: u64,
    },
    /// The message cannot be handled in the present state. This happens in healthy clusters, and the message will be
    /// repeated.
    #[error("not now: {0}")]
    NotNow(&'static str),
    /// The sender's log is of another history than this one, although indexes and terms in them are equal.
    #[error(
        "its log is of another history, because the cluster was bootstrapped, restored or rescued twice: replace the \
         members whose data is not wanted"
    )]
    OtherHistory,
}

impl Refused {
    /// Whether a correct and healthy peer would never have sent the message.
    #[must_use]
    pub const fn is_fault(&self) -> bool {
        !matches!(
            self,
            Self::Removed { .. } | Self::LogLost { .. } | Self::NotLeader { .. } | Self::NotNow(_)
        )
    }
}

/// Checks a message that arrived on the connection of `peer`. After `Ok`, it can be stepped without a panic.
///
/// # Errors
/// Why the message must not be stepped. [`Refused::is_fault`] tells faulty messages from untimely ones.
pub fn validate(peer: u64, message: &Message, view: &View<'_>) -> Result<(), Refused> {
    let kind = message.get_msg_type();
    if route(kind).is_none() {
        return Err(Refused::NotForTheWire);
    }
    check_address(peer, message, view)?;
    check_numbers(message, view)?;
    check_shape(message)?;

    if message.term != 0 && message.term < view.term {
        // raft-rs ignores it, or answers with its own term, without checking anything else.
        return Ok(());
    }
    check_timing(message, view)
}

fn check_address(peer: u64, message: &Message, view: &View<'_>) -> Result<(), Refused> {
    if message.to != view.id {
        return Err(Refused::WrongReceiver { to: message.to });
    }
    if message.from != peer || peer == 0 || peer == view.id {
        return Err(Refused::WrongSender { from: message.from, peer });
    }
    if (view.is_removed)(peer) {
        return Err(Refused::Removed { from: peer });
    }
    Ok(())
}

fn check_numbers(message: &Message, view: &View<'_>) -> Result<(), Refused> {
    check_below("term", message.term, MAX_TERM.min(view.term.saturating_add(MAX_TERM_AHEAD)))?;
    check_below("index", message.index, MAX_NUMBER)?;
    check_below("commit", message.commit, MAX_NUMBER)?;
    check_below("reject hint", message.reject_hint, MAX_NUMBER)?;
    check_below("snapshot request", message.request_snapshot, MAX_NUMBER)?;
    check_below("entries", message.get_entries().len() as u64, MAX_ENTRIES as u64 + 1)?;

    // Nothing in a message can have a later term than the message itself.
    if message.term != 0 {
        check_below("log term", message.log_term, message.term + 1)?;
        check_below("commit term", message.commit_term, message.term + 1)?;
    }

    check_below("context", message.context.len() as u64, MAX_CONTEXT as u64 + 1)?;
    // Only reads have no term. raft-rs treats other messages of term 0 as local, and obeys them.
    if (message.term == 0) != (message.get_msg_type() == MessageType::MsgReadIndex) {
        return Err(Refused::OutOfRange { what: "term", value: message.term });
    }
    Ok(())
}

const fn check_below(what: &'static str, value: u64, limit: u64) -> Result<(), Refused> {
    if value < limit { Ok(()) } else { Err(Refused::OutOfRange { what, value }) }
}

/// Checks that do not depend on this node's state.
fn check_shape(message: &Message) -> Result<(), Refused> {
    let kind = message.get_msg_type();
    let entries = message.get_entries();
    if message.has_snapshot() != (kind == MessageType::MsgSnapshot) {
        return Err(Refused::Malformed("a snapshot comes with MsgSnapshot, and only with it"));
    }

    match kind {
        MessageType::MsgAppend => check_entries(message),
        MessageType::MsgReadIndex | MessageType::MsgReadIndexResp => match entries {
            [one] if is_read_context(one) => Ok(()),
            _ => Err(Refused::Malformed("a read has one entry, which holds its id")),
        },
        _ if !entries.is_empty() => Err(Refused::Malformed("entries where none belong")),
        MessageType::MsgSnapshot => check_snapshot(message),
        MessageType::MsgAppendResponse if message.reject && message.reject_hint > message.index => {
            Err(Refused::Malformed("a hint beyond what was rejected"))
        }
        _ => Ok(()),
    }
}

fn is_read_context(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal
        && entry.context.is_empty()
        && !entry.data.is_empty()
        && entry.data.len() <= MAX_CONTEXT
}

fn check_entries(message: &Message) -> Result<(), Refused> {
    // raft-rs uses 0 as the term of an index beyond its log, which would match.
    if (message.log_term == 0) != (message.index == 0) {
        return Err(Refused::Malformed("only the beginning of the log is of term 0"));
    }

    let mut term = message.log_term;
    let mut index = message.index;
    for entry in message.get_entries() {
        index += 1;
        if entry.index != index {
            return Err(Refused::Malformed("entries do not follow one another"));
        }
        if entry.term < term || entry.term == 0 || entry.term > message.term {
            return Err(Refused::Malformed("an entry's term is not between its neighbours'"));
        }
        term = entry.term;
        if !entry.context.is_empty() {
            return Err(Refused::Malformed("an entry has a context"));
        }
        if entry.get_entry_type() != EntryType::EntryNormal
            && convert::check_conf_change(entry).is_err()
        {
            return Err(Refused::Malformed("a conf change does not decode"));
        }
    }
    Ok(())
}

fn check_snapshot(message: &Message) -> Result<(), Refused> {
    let metadata = message.get_snapshot().get_metadata();
    if metadata.index == 0 || metadata.index >= MAX_NUMBER {
        return Err(Refused::OutOfRange { what: "snapshot index", value: metadata.index });
    }
    if metadata.term == 0 || metadata.term > message.term {
        return Err(Refused::OutOfRange { what: "snapshot term", value: metadata.term });
    }
    check_conf_state(metadata.get_conf_state()).map_err(Refused::Malformed)
}

/// Checks against this node's state, for messages of its term or a later one, and for reads.
fn check_timing(message: &Message, view: &View<'_>) -> Result<(), Refused> {
    let same_term = message.term == view.term;
    let from_leader = same_term && message.from == view.leader;
    let lead = view.role == StateRole::Leader;
    let not_leader = Err(Refused::NotLeader { leader: view.leader });

    match message.get_msg_type() {
        MessageType::MsgAppend | MessageType::MsgHeartbeat | MessageType::MsgSnapshot => {
            if same_term && view.leader != 0 && !from_leader {
                return Err(Refused::RivalLeader {
                    from: message.from,
                    leader: view.leader,
                    term: view.term,
                });
            }
            if message.get_msg_type() == MessageType::MsgHeartbeat
                && message.commit > view.last_index
            {
                return Err(Refused::LogLost { commit: message.commit, last: view.last_index });
            }
            Ok(())
        }
        MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse if lead && same_term => {
            for (what, value) in [
                ("acknowledged index", message.index),
                ("acknowledged commit", message.commit),
                ("requested snapshot", message.request_snapshot),
            ] {
                if value > view.last_index {
                    return Err(Refused::OutOfRange { what, value });
                }
            }
            Ok(())
        }
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
            if view.persisted < view.last_index =>
        {
            // Requests for votes are sent only when the log is durable, so no member can have answered yet.
            Err(Refused::NotNow("a vote that was not requested yet"))
        }
        MessageType::MsgTimeoutNow if !from_leader || view.role != StateRole::Follower => {
            not_leader
        }
        MessageType::MsgTimeoutNow if view.applied + 1 < view.first_index => {
            Err(Refused::NotNow("a snapshot is being installed"))
        }
        MessageType::MsgReadIndex if !lead => not_leader,
        MessageType::MsgReadIndexResp if !from_leader => not_leader,
        _ => Ok(()),
    }
}

/// Checks whether raft-rs can start from a configuration. If not, raft-rs panics, or silently starts from another one.
///
/// # Errors
/// The reason.
pub fn check_conf_state(conf_state: &ConfState) -> Result<(), &'static str> {
    fn set(ids: &[u64]) -> Option<BTreeSet<u64>> {
        let set: BTreeSet<u64> = ids.iter().copied().collect();
        (set.len() == ids.len() && !set.contains(&0)).then_some(set)
    }

    let lists = [
        conf_state.get_voters(),
        conf_state.get_learners(),
        conf_state.get_voters_outgoing(),
        conf_state.get_learners_next(),
    ];
    let [Some(voters), Some(learners), Some(outgoing), Some(next)] = lists.map(set) else {
        return Err("an id is 0 or named twice");
    };

    if voters.is_empty() {
        return Err("there are no voters");
    }
    if !learners.is_disjoint(&voters) || !learners.is_disjoint(&outgoing) {
        return Err("a learner votes");
    }
    if !next.is_subset(&outgoing) || !next.is_disjoint(&voters) {
        return Err("a voter that becomes a learner is not an outgoing one only");
    }
    if conf_state.auto_leave && outgoing.is_empty() {
        return Err("a configuration that is not joint cannot be left");
    }
    Ok(())
}
