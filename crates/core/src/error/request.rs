//! Why a request to a node fails, and whether it may be repeated.

use oarlock_membership::{ChangeError, Levels};
use oarlock_transport::PeerError;
use serde::Serialize;

use crate::util::hex;

/// Why a proposal has no result.
///
/// All but [`OutcomeUnknown`](Self::OutcomeUnknown) are definite: the proposal has no effect and will never take
/// effect, so it is safe to try again ([`is_definite`](Self::is_definite)).
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProposeError {
    /// There was no leader until the deadline. Try again. If the error persists, a majority of the members is down or
    /// isolated.
    #[error("no leader")]
    NoLeader,
    /// The member that was asked as the leader is not the leader.
    #[error("member {asked:x} is not the leader")]
    NotLeader {
        /// The member that was asked.
        asked: u64,
        /// The leader that it knows; 0 if it knows none.
        leader: u64,
    },
    /// The proposal was bound to one term (`NodeHandle::propose_in_term`), and this member does not lead in that term,
    /// or lost the leadership before the proposal was committed. The proposal has no effect. The state on which it was
    /// based may have changed, so leave further decisions to the present leader.
    #[error("this member does not lead in term {term}")]
    NotLeaderInTerm {
        /// The term that the proposal names.
        term: u64,
        /// The leader that this member knows; 0 if it knows none.
        leader: u64,
    },
    /// A limit was reached. Try again later, with less.
    #[error("busy: {0}")]
    Busy(Busy),
    /// The proposal is larger than [`Config::max_request_bytes`](crate::Config::max_request_bytes).
    #[error("proposal of {bytes} bytes is too large{}", at_most(*.max))]
    TooLarge {
        /// The size of the proposal.
        bytes: usize,
        /// The limit; 0 if the leader refused, because its limit is lower than this node's.
        max: usize,
    },
    /// Leadership is being transferred. Try again in a moment. Only a proposal for one term gets this refusal. The
    /// others wait for the end of the transfer.
    #[error("leadership is being transferred")]
    Transferring,
    /// Another conf change is not committed yet, and only one can be in progress. Try again when it is applied.
    #[error("another conf change is pending")]
    ConfChangePending,
    /// This node, or the one that was asked, is no longer a member.
    #[error("not a member of the cluster")]
    NotMember,
    /// This node's log has lost entries or has diverged, so the node takes no part in the cluster: see
    /// [`Status::quarantined`](crate::Status::quarantined).
    #[error("the node is in quarantine: its log has lost entries, or has diverged")]
    Quarantined,
    /// The node has stopped, or was stopping when the proposal arrived. `NodeHandle::end`
    /// says why.
    #[error("the node has stopped")]
    Stopped,
    /// The proposal may have taken effect, may still do so, or may never do so. A read does not settle that: the
    /// proposal can take effect even after a linearizable read has not found it. So a retry is safe only in a session,
    /// or if the command has an id by which the state machine recognizes it.
    #[error("outcome unknown: {0}")]
    OutcomeUnknown(Unknown),
}

oarlock_logstore::debug_as_message!(ProposeError);

/// Which limit has caused a request to be refused (backpressure).
#[doc(alias = "backpressure")]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Busy {
    /// Too many proposals or reads are waiting in this node.
    #[error("too many requests are waiting")]
    Requests,
    /// Too many bytes are appended and not committed.
    #[error("too many bytes are uncommitted")]
    Uncommitted,
    /// Too many bytes are committed and not applied.
    #[error("the state machine lags behind")]
    ApplyLag,
    /// Too many bytes are written and not synced.
    #[error("too many bytes are unsynced")]
    Unsynced,
    /// The oldest write is older than an election timeout.
    #[error("the disk has stalled")]
    DiskStalled,
    /// The leader is busy, and gave no other reason.
    #[error("the leader is busy")]
    Leader,
    /// The learner to be promoted has less than nine tenths of the leader's log.
    #[error("the learner has not caught up yet")]
    LearnerBehind,
    /// The leader is to be demoted or removed, and no other voter has taken over.
    #[error("no other voter has taken over the leadership")]
    NoSuccessor,
    /// The disk of this member or of the leader is nearly full. Reads and changes of the members still work, and
    /// commands are taken again as soon as there is room. The same happens while the log cannot grow for lack of file
    /// descriptors. The warnings of that member tell which it is.
    #[error(
        "the disk is nearly full: free some space; or file descriptors have run out: raise their limit"
    )]
    DiskFull,
    /// The proposal's deadline passed while it waited in this node, for example for a sync of the log, or for the end
    /// of a transfer of the leadership. Allow more time.
    #[error("the deadline passed before the request was appended or sent to the leader")]
    Deadline,
}

/// Why this node cannot tell whether a proposal took effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unknown {
    /// The deadline passed after it was appended or sent to the leader.
    #[error("the deadline passed after the request had been handed on")]
    Deadline,
    /// The entry was committed after so many newer proposals of this node that its id is no longer in the window. It
    /// may have been applied before, so it was not applied now.
    #[error("the proposal was committed behind too many newer ones, and left out")]
    Stale,
    /// A snapshot replaced the part of the log with the proposal. It may be in the state, but its result is unknown.
    #[error("a snapshot replaced the part of the log that held the proposal")]
    Snapshot,
    /// The node stopped after it was appended or sent.
    #[error("the node stopped after the request had been handed on")]
    Stopped,
    /// The proposal was sent to the leader more than once, because the answer was late, and one copy was refused.
    /// Another one may have been appended.
    #[error("the leader refused to append the proposal again, and may have appended it before")]
    Repeated,
}

/// The end of the message of [`ProposeError::TooLarge`].
fn at_most(max: usize) -> String {
    match max {
        0 => " for the leader: max_request_bytes is to be the same on every member".to_string(),
        max => format!(": at most {max} are taken"),
    }
}

impl ProposeError {
    /// Whether another attempt may succeed, later or through another member. Whether it is *safe* is another question:
    /// see [`is_definite`](Self::is_definite).
    #[must_use]
    pub const fn may_retry(&self) -> bool {
        !matches!(self, Self::TooLarge { .. } | Self::NotLeaderInTerm { .. })
    }

    /// Whether it is certain that the proposal has no effect, now or later.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        !matches!(self, Self::OutcomeUnknown(_))
    }
}

/// Why a linearizable read, or the confirmation of this member's leadership, failed. Neither has an effect, so you can
/// try again.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// There was no leader until the deadline.
    #[error("no leader")]
    NoLeader,
    /// The leader did not confirm the read before the deadline, or this node had not applied enough entries by then.
    #[error("timed out")]
    TimedOut,
    /// This member does not lead, or lost the leadership before it was confirmed. Only
    /// `NodeHandle::confirm_leadership` returns this error.
    #[error("not the leader: {}", ask(*.leader))]
    NotLeader {
        /// The leader that this member knows; 0 if it knows none.
        leader: u64,
    },
    /// Too many reads are waiting.
    #[error("busy: {0}")]
    Busy(Busy),
    /// The node's log has lost entries or has diverged. Its state may stay outdated for ever.
    #[error("the node is in quarantine: its log has lost entries, or has diverged")]
    Quarantined,
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

oarlock_logstore::debug_as_message!(ReadError);

/// Why a question to the leader has no answer (`NodeHandle::ask_leader`).
///
/// With [`TimedOut`](Self::TimedOut), [`Unanswered`](Self::Unanswered), [`TooLargeForLeader`](Self::TooLargeForLeader)
/// and [`Stopped`](Self::Stopped), the leader's service may have seen the question. With the others, none has.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AskError {
    /// There was no leader until the deadline. Try again.
    #[error("no leader")]
    NoLeader,
    /// No answer came before the deadline. Try again, or allow more time.
    #[error("timed out")]
    TimedOut,
    /// The leader's service answers no questions, or not this one. Give every member a handler
    /// (`NodeBuilder::answer_questions`).
    #[error("the service of the leader, member {leader:x}, did not answer")]
    Unanswered {
        /// The id of the leader that was asked.
        leader: u64,
    },
    /// The question is larger than [`Config::max_request_bytes`](crate::Config::max_request_bytes).
    #[error("a question of {bytes} bytes is too large: at most {max} are taken")]
    TooLarge {
        /// The size of the question.
        bytes: usize,
        /// The value of `max_request_bytes` on this node.
        max: usize,
    },
    /// The question or its answer is larger than `max_request_bytes` of the leader. Ask for less, or raise it there.
    #[error("the question or its answer is too large for the leader")]
    TooLargeForLeader,
    /// Too many questions are waiting, here or at the leader. Try again later.
    #[error("busy: {0}")]
    Busy(Busy),
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

oarlock_logstore::debug_as_message!(AskError);

/// Why the members were not changed, or why that is unknown.
#[derive(Clone, thiserror::Error)]
#[non_exhaustive]
pub enum ChangeMembersError {
    /// The proposal failed; [`ProposeError::is_definite`] says whether that is certain.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The change was committed, but every member refused it when it was applied.
    #[error(transparent)]
    Refused(#[from] ChangeError),
    /// The change was committed, but raft-rs refused it on every member when it was applied, for instance because the
    /// last voter cannot be removed.
    #[error("refused by raft: {0}")]
    RefusedByRaft(String),
    /// The transport cannot dial the member's peer URLs. Correct them. Nothing was proposed.
    #[error(transparent)]
    PeerUrls(#[from] PeerError),
    /// The change is one that only a forced standalone restart may write, because it skips all checks. Use
    /// [`Boot::Standalone`](crate::bootstrap::Boot::Standalone). Nothing was proposed.
    #[error("the order of a rescue cannot be proposed")]
    RescueOrder,
}

oarlock_logstore::debug_as_message!(ChangeMembersError);

impl ChangeMembersError {
    /// Whether the same request may succeed later, as [`ProposeError::may_retry`].
    #[must_use]
    pub fn may_retry(&self) -> bool {
        match self {
            Self::Propose(error) => error.may_retry(),
            _ => false,
        }
    }

    /// Whether it is certain that this request does not change the members, now or later, as
    /// [`ProposeError::is_definite`].
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        match self {
            Self::Propose(error) => error.is_definite(),
            Self::Refused(_) | Self::RefusedByRaft(_) | Self::PeerUrls(_) | Self::RescueOrder => {
                true
            }
        }
    }
}

/// A request needs a level that the cluster has not reached. Nothing was proposed. Try again when the level is reached.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the cluster is at level {now}, and this takes {needed}{}", held_back(.held_back_by))]
#[non_exhaustive]
pub struct LevelError {
    /// The level that the request needs.
    pub needed: Levels,
    /// The levels in force when the request was refused.
    pub now: Levels,
    /// The members that block a level upgrade. Empty if it only took too long.
    pub held_back_by: Vec<HeldBack>,
}

oarlock_logstore::debug_as_message!(LevelError);

impl LevelError {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(needed: Levels, now: Levels, held_back_by: Vec<HeldBack>) -> Self {
        Self { needed, now, held_back_by }
    }
}

/// The end of the message of [`LevelError`].
fn held_back(by: &[HeldBack]) -> String {
    let why = by.iter().map(|HeldBack { id, reads }| match reads {
        Some(reads) => format!("member {id:x} reads up to {reads}"),
        None => format!("member {id:x} is not connected"),
    });
    let why = why.collect::<Vec<_>>().join(", ");
    if why.is_empty() { ", which it did not reach in time".into() } else { format!(": {why}") }
}

/// Why leadership was not transferred.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This node is not the leader. Ask the leader.
    #[error("not the leader: {}", ask(*.leader))]
    NotLeader {
        /// The leader that it knows; 0 if it knows none.
        leader: u64,
    },
    /// Only voters can lead.
    #[error("member {to:x} is not a voter")]
    NotVoter {
        /// The requested leader.
        to: u64,
    },
    /// The target has not answered the leader for an election timeout, so it could not take over. The request has
    /// had no effect.
    #[error(
        "member {to:x} does not answer this leader: check that it runs and is connected, or choose another voter"
    )]
    Unreachable {
        /// The requested leader.
        to: u64,
    },
    /// The target did not take over in time, or a later request has replaced it. The old leader continues, or another
    /// member was elected.
    #[error(
        "leadership was not taken over in time, or a later request chose another target: check which member leads, \
         and that the target keeps up"
    )]
    TimedOut,
    /// No other voter is connected.
    #[error("no other voter is connected")]
    NoTarget,
    /// Too many requests are waiting.
    #[error("busy: {0}")]
    Busy(Busy),
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

oarlock_logstore::debug_as_message!(TransferError);

/// Advice for [`TransferError::NotLeader`] and [`ReadError::NotLeader`].
fn ask(leader: u64) -> String {
    match leader {
        0 => "no leader is known, try again".to_string(),
        leader => format!("ask member {leader:x}"),
    }
}

/// Why a wait for a state of the node has failed. The state may still be reached later.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The time has passed. If the wait was for another member, [`Status::links`](crate::Status::links) says whether it
    /// is connected or refused, and the leader's [`Status::peers`](crate::Status::peers) how far it has come.
    #[error("timed out")]
    TimedOut,
    /// Only the leader knows the answer. Ask the leader.
    #[error("not the leader: {}", ask(*.leader))]
    NotLeader {
        /// The leader that this member knows; 0 if it knows none.
        leader: u64,
    },
    /// The member that was waited for has been removed.
    #[error("member {id:x} was removed")]
    Removed {
        /// The id of the removed member.
        id: u64,
    },
    /// The log cannot be compacted beyond its commit index. Name a lower index.
    #[error("entry {index} is not committed: the commit index is {commit}")]
    NotCommitted {
        /// The index that was named.
        index: u64,
        /// This member's commit index.
        commit: u64,
    },
    /// The snapshot could not be written, and the log is unchanged. A warning of the node names the cause.
    #[error("the snapshot could not be written")]
    SnapshotFailed,
    /// Too many requests are waiting. Try again later.
    #[error("busy: {0}")]
    Busy(Busy),
    /// The node has stopped.
    #[error("the node has stopped")]
    Stopped,
}

oarlock_logstore::debug_as_message!(WaitError);

/// A member that blocks a level upgrade.
#[doc(alias = "UpgradeBlocker")]
#[derive(Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct HeldBack {
    /// The id of the member that blocks the upgrade.
    #[serde(serialize_with = "hex::one")]
    pub id: u64,
    /// The levels that it says it reads. Upgrade it, or remove its limit. `None` if it is not connected.
    pub reads: Option<Levels>,
}

impl HeldBack {
    #[doc(hidden)]
    #[must_use]
    pub const fn new(id: u64, reads: Option<Levels>) -> Self {
        Self { id, reads }
    }
}
