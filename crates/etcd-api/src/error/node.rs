//! The node's errors, as clients get them.

use oarlock_raftnode::error::{AskError, Busy, ChangeMembersError, TransferError};
use oarlock_raftnode::{ProposeError, ReadError};

use super::Error;

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NoLeader => Self::NoLeader,
            ProposeError::NotLeader { .. }
            | ProposeError::NotLeaderInTerm { .. }
            | ProposeError::Transferring => Self::LeaderChanged,
            ProposeError::Busy(Busy::LearnerBehind) => Self::LearnerNotReady,
            ProposeError::Busy(Busy::NoSuccessor) => Self::Unhealthy,
            ProposeError::Busy(Busy::DiskFull) => Self::DiskFull,
            ProposeError::Busy(_) => Self::TooManyRequests,
            ProposeError::TooLarge { .. } => Self::TooLarge,
            ProposeError::ConfChangePending => Self::ChangePending,
            ProposeError::Quarantined => Self::Corrupt,
            ProposeError::NotMember | ProposeError::Stopped => Self::Stopped,
            // "Timed out" promises no outcome, so it is also safe for variants of later versions.
            _ => Self::TimedOut,
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::NoLeader => Self::NoLeader,
            ReadError::NotLeader { .. } => Self::NotLeader,
            ReadError::Busy(_) => Self::TooManyRequests,
            ReadError::Quarantined => Self::Corrupt,
            ReadError::Stopped => Self::Stopped,
            _ => Self::TimedOut,
        }
    }
}

impl From<AskError> for Error {
    fn from(error: AskError) -> Self {
        match error {
            AskError::NoLeader => Self::NoLeader,
            AskError::Unanswered { .. } => Self::LeaderChanged, // the leader has just begun to serve
            AskError::TooLarge { .. } | AskError::TooLargeForLeader => Self::TooLarge,
            AskError::Busy(_) => Self::TooManyRequests,
            AskError::Stopped => Self::Stopped,
            _ => Self::TimedOut,
        }
    }
}

impl From<ChangeMembersError> for Error {
    fn from(error: ChangeMembersError) -> Self {
        match error {
            ChangeMembersError::Propose(error) => error.into(),
            ChangeMembersError::Refused(error) => error.into(),
            ChangeMembersError::PeerUrls(_) => Self::BadUrls,
            other => Self::Refused(other.to_string()),
        }
    }
}

impl From<TransferError> for Error {
    fn from(error: TransferError) -> Self {
        match error {
            TransferError::NotLeader { .. } => Self::NotLeader,
            TransferError::NotVoter { .. } | TransferError::Unreachable { .. } => {
                Self::BadTransferee
            }
            TransferError::NoTarget => Self::Unhealthy,
            TransferError::Busy(_) => Self::TooManyRequests,
            TransferError::Stopped => Self::Stopped,
            _ => Self::TransferTimedOut,
        }
    }
}

#[cfg(test)]
mod tests {
    use oarlock_membership::ChangeError;
    use oarlock_raftnode::error::{Busy, Unknown};
    use tonic::{Code, Status};

    use super::*;

    /// The error that etcd's clients get for each error of the node, and whether it promises that nothing was done.
    #[test]
    fn every_error_has_etcds_words() {
        let busy = || Busy::Requests;
        let pending =
            "oarlock: another membership change is in progress, try again when it is done";
        let cases: [(Error, Code, &str); 17] = [
            (ProposeError::NoLeader.into(), Code::Unavailable, "etcdserver: no leader"),
            (
                ProposeError::Busy(busy()).into(),
                Code::ResourceExhausted,
                "etcdserver: too many requests",
            ),
            (
                ProposeError::TooLarge { bytes: 2, max: 1 }.into(),
                Code::InvalidArgument,
                "etcdserver: request is too large",
            ),
            (ProposeError::Transferring.into(), Code::Unavailable, "etcdserver: leader changed"),
            (ProposeError::ConfChangePending.into(), Code::Unavailable, pending),
            (ProposeError::Stopped.into(), Code::Unavailable, "etcdserver: server stopped"),
            (ProposeError::Quarantined.into(), Code::DataLoss, "etcdserver: corrupt cluster"),
            (
                ProposeError::OutcomeUnknown(Unknown::Deadline).into(),
                Code::Unavailable,
                "etcdserver: request timed out",
            ),
            (ReadError::NoLeader.into(), Code::Unavailable, "etcdserver: no leader"),
            (ReadError::TimedOut.into(), Code::Unavailable, "etcdserver: request timed out"),
            (
                ReadError::Busy(busy()).into(),
                Code::ResourceExhausted,
                "etcdserver: too many requests",
            ),
            (
                TransferError::NotVoter { to: 1 }.into(),
                Code::FailedPrecondition,
                "etcdserver: bad leader transferee",
            ),
            (
                TransferError::Unreachable { to: 1 }.into(),
                Code::FailedPrecondition,
                "etcdserver: bad leader transferee",
            ),
            (
                TransferError::TimedOut.into(),
                Code::Unknown,
                "etcdserver: request timed out, leader transfer took too long",
            ),
            (
                ChangeMembersError::Refused(ChangeError::Exists { id: 1 }).into(),
                Code::FailedPrecondition,
                "etcdserver: member ID already exist",
            ),
            (
                ChangeMembersError::Refused(ChangeError::Removed { id: 1 }).into(),
                Code::NotFound,
                "etcdserver: member not found",
            ),
            (
                ChangeMembersError::RefusedByRaft("last voter".into()).into(),
                Code::FailedPrecondition,
                "oarlock: refused by raft: last voter",
            ),
        ];

        for (error, code, message) in cases {
            let status = Status::from(error);
            assert_eq!((status.code(), status.message()), (code, message));
        }
    }
}
