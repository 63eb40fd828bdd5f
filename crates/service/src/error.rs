//! [`Error`]: why a call fails, and whether it has had an effect.

use std::path::PathBuf;
use std::{fmt, io};

use oarlock_raftnode::chain::Chain;
use oarlock_raftnode::error::{ChangeMembersError, NodeError, StartError, WaitError};
use oarlock_raftnode::membership::NotReady;
use oarlock_raftnode::{Levels, NodeEnd, ProposeError, ReadError, SetupError};

/// Why a call has failed. `Debug` shows the message with all its causes, so `main` can return it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The member was not started.
    #[error(transparent)]
    Start(SetupError),
    /// The files given to [`Setup::tls`](crate::Setup::tls) cannot be used.
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Tls(#[from] oarlock_raftnode::transport::tls::TlsError),
    /// A URL is malformed, or has the wrong scheme. All URLs must be `https` if the member uses TLS, and `http`
    /// otherwise.
    #[error("the URL {url:?} must be {form}")]
    Url {
        /// The URL as it was given.
        url: String,
        /// The form that the URL must have.
        form: &'static str,
    },
    /// The data directory, the backup or the cluster has a newer [version](crate::Service::VERSION) than this program.
    #[error(
        "the service is at version {needed}, and this member has only version {own}: start a newer program"
    )]
    TooOld {
        /// The version that all members need.
        needed: u32,
        /// The version of this program, or its [`max_version`](crate::Setup::max_version).
        own: u32,
    },
    /// The command was not proposed, because encoding and decoding would change it, or because it is nested too deeply.
    /// Correct its type, or refuse the input.
    #[error("the command was not proposed, because no member could decode it unchanged: {reason}")]
    Encoding {
        /// The error from serde, or the version that the command needs.
        reason: String,
    },
    /// The command was not proposed, because some members did not reach its version before the timeout.
    #[error(
        "the command needs version {needed} on all members, and was not proposed: {}; upgrade, start or remove \
         them, or lift a limit that holds them back",
        held_back_by.join(", ")
    )]
    Version {
        /// The version of the command.
        needed: u32,
        /// The URL of each member that lacks the version, with the reason.
        held_back_by: Vec<String>,
    },
    /// The command has had no effect, and never will. If there is no leader, check that a majority of the members is
    /// running.
    #[error("the command has had no effect: {0}")]
    Refused(ProposeError),
    /// The command may have taken effect, or may still do so, at most once. A read does not settle that: the command
    /// can take effect even after a [`read`](crate::Node::read) has not found it. So a retry is safe only if the
    /// command has an id that `apply` remembers, as
    /// [the guide](https://github.com/oarlock-rs/oarlock/blob/main/docs/guide/service.md#retries) shows.
    #[error(
        "outcome unknown: {0}; the command may take effect even after a read, so retry it only if it has an id that \
         `apply` remembers"
    )]
    OutcomeUnknown(Unknown),
    /// An earlier attempt of the command has taken effect, but its answer is lost. The answer was longer than 16 KiB,
    /// or does not survive a round trip through serde, or this member was found to [differ](Self::Differs) meanwhile.
    #[error(
        "the command has taken effect, but its answer was too long to keep, does not decode, or comes from a state \
         that differs from the other members'"
    )]
    Answer,
    /// The read was not confirmed. Try again.
    #[error(
        "no majority of the members has confirmed the read, or this member has yet to catch up: {0}"
    )]
    Read(ReadError),
    /// The membership change failed, or its outcome is unknown. The call is safe to retry.
    #[error("cannot change the members: {0}")]
    Members(ChangeMembersError),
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
    /// The member did not reach the awaited state in time, such as the condition of a
    /// [`wait_for`](crate::Node::wait_for).
    #[error("the wait has ended without its result: {0}")]
    Wait(WaitError),
    /// A backup cannot be written or read.
    #[error("cannot {op} the backup {}: {source}", path.display())]
    Backup {
        /// `write` or `restore`.
        op: &'static str,
        /// The backup's file.
        path: PathBuf,
        /// The system's error, or what is wrong with the content.
        source: io::Error,
    },
    /// The member has ended. After a failure, remove the cause and start it again.
    #[error("the member has ended: {}{}", .0, advice(.0))]
    Ended(NodeEnd),
    /// The operating system could not start a thread.
    #[error("cannot start a thread")]
    Thread(#[source] io::Error),
    /// The service's own code has panicked, in `apply` or in an implementation of serde or `Default`.
    #[error("the service has panicked")]
    Panicked,
    /// The member was not started, because this version of the program cannot read data that an earlier version has
    /// stored, or would drop some of it. The earlier version can still be started.
    #[error("the upgrade is refused: {reason}")]
    Upgrade {
        /// The affected field or entry, and the possible remedies.
        reason: String,
    },
    /// The member was not started, because the replay of its log has built another state than it had before. Nothing
    /// was made final.
    #[error(
        "the replay of the log has built another state at entry {index} than this member had there before its start, \
         so answered commands would lose or change their effect. If `apply`, the initial state or the state's type has \
         changed, start the earlier program again, and make the change in a new version that keeps the old rule for \
         old commands. Otherwise `apply` is not deterministic, or depends on something that serde does not store: \
         correct it. To go on with the replayed state, start with `Setup::accept_replay({index})`"
    )]
    Replay {
        /// The entry at which the states were compared.
        index: u64,
    },
    /// A majority of the members has another state, or the leader has where no majority agrees. So this member answers
    /// no read or command. Ask another member.
    #[error(
        "this member's state differs from that of the majority, or of the leader where no majority agrees, so it \
         answers no read or command until they are equal again. The majority may be the wrong side: first back up \
         every member with `Node::backup`, and restart none. If only the leader answers, `apply` is probably not \
         deterministic: mend it, and `restore` the leader's backup on all members. \
         See https://github.com/oarlock-rs/oarlock/blob/main/docs/guide/service.md#when-members-differ"
    )]
    Differs,
    /// The member answers reads, but is not [ready](crate::Node::ready).
    #[error("this member is not ready, because {reason}")]
    NotReady {
        /// The cause, and what to do.
        reason: &'static str,
    },
    /// The [`Leadership`](crate::Leadership) has ended. A command with this error has no effect.
    #[error("this member no longer leads in term {term}")]
    LeadershipLost {
        /// The term of the leadership.
        term: u64,
    },
}

const fn advice(end: &NodeEnd) -> &'static str {
    match end {
        NodeEnd::Removed => {
            "; it can only join again as a new member, with an empty directory: move the old one aside"
        }
        _ => "",
    }
}

/// Why the outcome of a command is unknown.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Unknown {
    /// The [timeout](crate::Node::with_timeout) passed after the command had been proposed.
    #[error("no answer came in time, for example because no majority of the voters is running")]
    Deadline,
    /// The cluster has evicted this member's session and its stored answers, because there are 256 newer sessions.
    /// Later commands use a new session.
    #[error("the cluster has forgotten this member's session")]
    SessionForgotten,
    /// The member ended after the command had been proposed.
    #[error("the member has ended: {0}")]
    Ended(NodeEnd),
}

impl Error {
    /// Whether a command that failed with this error is certain to have no effect, now or later, and so is safe to
    /// retry.
    #[must_use]
    pub const fn is_definite(&self) -> bool {
        match self {
            Self::OutcomeUnknown(_) | Self::Answer | Self::Panicked => false,
            Self::Members(error) => error.is_definite(),
            _ => true,
        }
    }

    pub(crate) fn ended(end: NodeEnd) -> Self {
        let too_old = match end.error() {
            Some(NodeError::Level { needed, reads, .. }) => Self::too_old(*needed, *reads),
            _ => None,
        };
        too_old.unwrap_or(Self::Ended(end))
    }

    /// A service's version is its machine level.
    fn too_old(needed: Levels, reads: Levels) -> Option<Self> {
        let needed = needed.machine;
        let own = reads.machine;
        (needed > own).then_some(Self::TooOld { needed, own })
    }
}

impl From<SetupError> for Error {
    fn from(error: SetupError) -> Self {
        let too_old = match error {
            SetupError::Check(reason) => return Self::Upgrade { reason: reason.to_string() },
            SetupError::Level { needed, reads }
            | SetupError::Start(StartError::Level { needed, reads }) => {
                Self::too_old(needed, reads)
            }
            _ => None,
        };
        too_old.unwrap_or(Self::Start(error))
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&Chain(self), f)
    }
}
