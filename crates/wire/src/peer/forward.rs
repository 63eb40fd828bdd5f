//! Proposals that followers forward to the leader, and its answers.
//!
//! They are not sent as `MsgPropose`, because raft-rs would forward one again and decode conf changes in it, and no
//! node would learn its outcome. Instead, each is sent to a leader for one term, repeated if no answer comes, and
//! answered. It goes to the next leader only when it was certainly not appended (O22).

use bytes::Bytes;
use oarlock_membership::ProposalId;
use raft::eraftpb::EntryType;

use super::WireError;
use super::message::expect_payloads;
use crate::proposal::header::APPLICATION;

/// A proposal that the leader is asked to append.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forward {
    /// The id of the proposal. `data` contains it, too.
    pub id: ProposalId,
    /// The kind of entry that it becomes.
    pub kind: ForwardKind,
    /// The entry's data, complete with its header.
    pub data: Bytes,
    /// The term of the leader that is asked. A leader of another term refuses it. So when an entry of a later term is
    /// committed, the outcome of this proposal is certain. 0 until it is forwarded.
    pub term: u64,
}

impl Forward {
    /// Whether it holds a command for the state machine. Reads only its kind.
    #[inline]
    #[must_use]
    pub fn is_command(&self) -> bool {
        self.kind == ForwardKind::Normal && self.data.first() == Some(&APPLICATION)
    }
}

/// The kinds of entries that may be forwarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ForwardKind {
    /// A normal entry: for the state machine, or a member's attributes.
    Normal,
    /// A conf change (V1).
    ConfChange,
    /// A conf change (V2).
    ConfChangeV2,
}

impl ForwardKind {
    /// The type of the entry that the leader appends.
    #[must_use]
    pub const fn entry_type(self) -> EntryType {
        match self {
            Self::Normal => EntryType::EntryNormal,
            Self::ConfChange => EntryType::EntryConfChange,
            Self::ConfChangeV2 => EntryType::EntryConfChangeV2,
        }
    }

    /// Whether the entry is a conf change.
    #[must_use]
    pub const fn is_change(self) -> bool {
        !matches!(self.entry_type(), EntryType::EntryNormal)
    }
}

/// The leader's answer to a forwarded proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardReply {
    /// The proposal was appended at this index and term. The log will show whether it is committed.
    Accepted {
        /// The id of the proposal.
        id: ProposalId,
        /// The index at which the leader appended the proposal.
        index: u64,
        /// The term, which is the one for which it was forwarded.
        term: u64,
    },
    /// The proposal was not appended.
    Refused {
        /// The id of the proposal.
        id: ProposalId,
        /// The term for which it was forwarded. It may be forwarded again for another one, and appended then.
        term: u64,
        /// Why the leader did not append it, which says whether to try again.
        reason: ForwardRefusal,
    },
}

/// Why a proposal was not appended. It has no effect in any of these cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ForwardRefusal {
    /// The node is not the leader.
    NotLeader {
        /// The leader that it knows; 0 if it knows none.
        leader: u64,
    },
    /// Too many requests are waiting. Try again later.
    Busy,
    /// The proposal is larger than the leader accepts.
    TooLarge,
    /// The leader is transferring its leadership.
    Transferring,
    /// An earlier conf change has not been applied yet.
    ConfChangePending,
    /// The proposal cannot be decoded, or is invalid.
    Invalid,
    /// The node is stopping.
    Stopping,
    /// The proposer is not a member.
    NotMember,
    /// A learner to be promoted has not caught up. Try again later. A member that does not know this reason reads it as
    /// [`Busy`](Self::Busy).
    LearnerBehind,
    /// The leader's disk is nearly full. A member that does not know this reason reads it as [`Busy`](Self::Busy).
    DiskFull,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ForwardHead {
    #[prost(message, optional, tag = "1")]
    id: Option<Id>,
    #[prost(uint32, tag = "2")]
    kind: u32,
    #[prost(uint32, tag = "3")]
    len: u32,
    #[prost(uint64, tag = "4")]
    term: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ReplyHead {
    #[prost(message, optional, tag = "1")]
    id: Option<Id>,
    /// 0 when refused.
    #[prost(uint64, tag = "2")]
    index: u64,
    #[prost(uint64, tag = "3")]
    term: u64,
    /// 0 when accepted.
    #[prost(uint32, tag = "4")]
    refusal: u32,
    #[prost(fixed64, tag = "5")]
    leader: u64,
    /// Whether the leader refused because the learner has not caught up.
    #[prost(bool, tag = "6")]
    learner_behind: bool,
    /// Whether the leader refused because its disk is nearly full.
    #[prost(bool, tag = "7")]
    disk_full: bool,
}

#[derive(Clone, Copy, PartialEq, prost::Message)]
struct Id {
    #[prost(fixed64, tag = "1")]
    origin: u64,
    #[prost(uint64, tag = "2")]
    incarnation: u64,
    #[prost(uint64, tag = "3")]
    sequence: u64,
}

impl Id {
    const fn of(id: ProposalId) -> Option<Self> {
        let ProposalId { origin, incarnation, sequence } = id;
        Some(Self { origin, incarnation, sequence })
    }

    fn checked(id: Option<Self>) -> Result<ProposalId, WireError> {
        match id {
            Some(Self { origin, incarnation, sequence }) if origin != 0 => {
                Ok(ProposalId { origin, incarnation, sequence })
            }
            _ => Err(WireError::Unknown { what: "origin of a proposal", number: 0 }),
        }
    }
}

impl Forward {
    /// A proposal that was not forwarded yet. `data` includes the header.
    #[must_use]
    pub const fn new(id: ProposalId, kind: ForwardKind, data: Bytes) -> Self {
        Self { id, kind, data, term: 0 }
    }

    pub(super) fn split(&self) -> (ForwardHead, Bytes) {
        let kind = match self.kind {
            ForwardKind::Normal => 1,
            ForwardKind::ConfChange => 2,
            ForwardKind::ConfChangeV2 => 3,
        };
        let len = u32::try_from(self.data.len()).unwrap_or(u32::MAX);
        (ForwardHead { id: Id::of(self.id), kind, len, term: self.term }, self.data.clone())
    }

    pub(super) fn join(head: ForwardHead, payloads: Vec<Bytes>) -> Result<Self, WireError> {
        let kind = match head.kind {
            1 => ForwardKind::Normal,
            2 => ForwardKind::ConfChange,
            3 => ForwardKind::ConfChangeV2,
            other => {
                let number = u64::from(other);
                return Err(WireError::Unknown { what: "kind of proposal", number });
            }
        };

        expect_payloads(&payloads, u64::from(head.len))?;
        let mut payloads = payloads.into_iter();
        let data = payloads.next().unwrap_or_default();
        expect_payloads(payloads.as_slice(), 0)?;
        Ok(Self { id: Id::checked(head.id)?, kind, data, term: head.term })
    }
}

impl ForwardReply {
    /// The id of the answered proposal.
    #[must_use]
    pub const fn id(&self) -> ProposalId {
        match self {
            Self::Accepted { id, .. } | Self::Refused { id, .. } => *id,
        }
    }

    /// The term for which the proposal was forwarded.
    #[must_use]
    pub const fn term(&self) -> u64 {
        match self {
            Self::Accepted { term, .. } | Self::Refused { term, .. } => *term,
        }
    }

    pub(super) fn head(&self) -> ReplyHead {
        let head = ReplyHead { id: Id::of(self.id()), term: self.term(), ..ReplyHead::default() };
        match *self {
            Self::Accepted { index, .. } => ReplyHead { index, ..head },
            Self::Refused { reason, .. } => {
                let (refusal, leader) = match reason {
                    ForwardRefusal::NotLeader { leader } => (1, leader),
                    ForwardRefusal::Busy
                    | ForwardRefusal::LearnerBehind
                    | ForwardRefusal::DiskFull => (2, 0),
                    ForwardRefusal::TooLarge => (3, 0),
                    ForwardRefusal::Transferring => (4, 0),
                    ForwardRefusal::ConfChangePending => (5, 0),
                    ForwardRefusal::Invalid => (6, 0),
                    ForwardRefusal::Stopping => (7, 0),
                    ForwardRefusal::NotMember => (8, 0),
                };
                let learner_behind = reason == ForwardRefusal::LearnerBehind;
                let disk_full = reason == ForwardRefusal::DiskFull;
                ReplyHead { refusal, leader, learner_behind, disk_full, ..head }
            }
        }
    }

    pub(super) fn from_head(head: ReplyHead) -> Result<Self, WireError> {
        let id = Id::checked(head.id)?;
        let reason = match head.refusal {
            0 if head.index == 0 || head.term == 0 => {
                return Err(WireError::Unknown { what: "place of a proposal", number: head.index });
            }
            0 => return Ok(Self::Accepted { id, index: head.index, term: head.term }),
            1 => ForwardRefusal::NotLeader { leader: head.leader },
            2 if head.learner_behind => ForwardRefusal::LearnerBehind,
            2 if head.disk_full => ForwardRefusal::DiskFull,
            2 => ForwardRefusal::Busy,
            3 => ForwardRefusal::TooLarge,
            4 => ForwardRefusal::Transferring,
            5 => ForwardRefusal::ConfChangePending,
            6 => ForwardRefusal::Invalid,
            7 => ForwardRefusal::Stopping,
            8 => ForwardRefusal::NotMember,
            other => {
                let number = u64::from(other);
                return Err(WireError::Unknown { what: "reason of a refusal", number });
            }
        };
        Ok(Self::Refused { id, term: head.term, reason })
    }
}
