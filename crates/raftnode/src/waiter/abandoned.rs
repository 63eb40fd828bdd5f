//! The error with which each kind of request ends if nobody answers it.

use oarlock_core::{
    AskError, ChangeMembersError, ProposeError, ReadError, TransferError, Unknown, WaitError,
};

/// The errors with which a [`Pending`](crate::Pending) can resolve without an answer. The errors of requests implement
/// this.
pub trait Abandoned {
    /// The resolver was dropped. For a proposal, the outcome is unknown.
    fn abandoned() -> Self;

    /// The deadline passed long ago without an answer, because the node thread is blocked.
    fn overdue() -> Self;
}

impl Abandoned for ProposeError {
    fn abandoned() -> Self {
        Self::OutcomeUnknown(Unknown::Stopped)
    }

    fn overdue() -> Self {
        Self::OutcomeUnknown(Unknown::Deadline)
    }
}

impl Abandoned for ReadError {
    fn abandoned() -> Self {
        Self::Stopped
    }

    fn overdue() -> Self {
        Self::TimedOut
    }
}

impl Abandoned for AskError {
    fn abandoned() -> Self {
        Self::Stopped
    }

    fn overdue() -> Self {
        Self::TimedOut
    }
}

impl Abandoned for ChangeMembersError {
    fn abandoned() -> Self {
        Self::Propose(ProposeError::abandoned())
    }

    fn overdue() -> Self {
        Self::Propose(ProposeError::overdue())
    }
}

impl Abandoned for TransferError {
    fn abandoned() -> Self {
        Self::Stopped
    }

    fn overdue() -> Self {
        Self::TimedOut
    }
}

impl Abandoned for WaitError {
    fn abandoned() -> Self {
        Self::Stopped
    }

    fn overdue() -> Self {
        Self::TimedOut
    }
}

#[cfg(feature = "wal")]
impl Abandoned for crate::SetupError {
    fn abandoned() -> Self {
        Self::Panicked
    }

    /// A start has no deadline of this kind.
    fn overdue() -> Self {
        Self::Panicked
    }
}

#[cfg(test)]
mod tests {
    use oarlock_core::Busy;

    use super::*;

    #[test]
    fn only_an_unknown_outcome_is_not_definite() {
        assert!(ProposeError::NoLeader.is_definite());
        assert!(ProposeError::Busy(Busy::Requests).is_definite());
        assert!(!ProposeError::abandoned().is_definite());
        assert!(!ProposeError::OutcomeUnknown(Unknown::Deadline).is_definite());
        assert!(!ChangeMembersError::overdue().is_definite());
        assert!(ChangeMembersError::from(ProposeError::NoLeader).is_definite());
        assert!(ChangeMembersError::RefusedByRaft("the last voter".into()).is_definite());
    }
}
