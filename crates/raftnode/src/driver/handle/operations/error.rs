//! [`OperationError`].

use std::io;
use std::path::PathBuf;

use oarlock_core::{ChangeMembersError, ReadError, WaitError};
use oarlock_membership::NotReady;

use crate::waiter::Abandoned;

/// Why `ready`, `invite`, `remove` or `save_backup` of a [`NodeHandle`](crate::NodeHandle) has failed. Each of these
/// calls is safe to repeat.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OperationError {
    /// No majority has confirmed this member's state.
    #[error("no majority of the members answers, or this member has yet to catch up: {0}")]
    Read(#[from] ReadError),
    /// The member answers reads, but is not ready.
    #[error("this member is not ready, because {reason}")]
    NotReady {
        /// The cause, and what to do.
        reason: &'static str,
    },
    /// The membership change failed, or its outcome is unknown.
    #[error("cannot change the members: {0}")]
    Members(#[from] ChangeMembersError),
    /// No member has this URL.
    #[error("no member has the URL {url}")]
    NoMember {
        /// The URL as it was given.
        url: String,
    },
    /// After the removal, the running members would not form a majority.
    #[error(
        "the removal would stop the cluster: {0}; first start or remove the members that are down"
    )]
    Majority(NotReady),
    /// The state machine has given no view for the backup.
    #[error("cannot take the backup: {0}; see the node's warnings and status, and try again")]
    Wait(#[from] WaitError),
    /// The file of the backup cannot be written. An earlier file of that name is still whole.
    #[error("cannot write the backup {}: {source}", path.display())]
    Backup {
        /// The backup's file.
        path: PathBuf,
        /// The error of the system, or of the state machine's view.
        source: io::Error,
    },
    /// The operating system could not start a thread.
    #[error("cannot start a thread: raise the limit of threads, or try again later")]
    Thread(#[source] io::Error),
    /// The state machine's view has panicked.
    #[error("the call has panicked: the panic's own message names the code to correct")]
    Panicked,
}

impl OperationError {
    /// Whether the call is certain to change no members, now or later.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        match self {
            Self::Members(error) => error.is_definite(),
            _ => true,
        }
    }
}

impl Abandoned for OperationError {
    fn abandoned() -> Self {
        Self::Panicked
    }

    fn overdue() -> Self {
        Self::Wait(WaitError::TimedOut)
    }
}
