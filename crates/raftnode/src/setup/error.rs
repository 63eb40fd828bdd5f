//! Why [`NodeSetup`](super::NodeSetup) does not start a member.

use std::path::PathBuf;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{BootError, Unwelcome};
use oarlock_logstore::WalStoreError;
use oarlock_membership::{InitialError, Levels, UrlFault};
use oarlock_transport::{QueryError, TcpError};

/// Why a member was not started. `Debug` shows the message with all its causes, so `main` can return it.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SetupError {
    /// A URL is malformed.
    #[error("the URL {url:?} {fault}: write it as http://10.0.0.1:7001")]
    Url {
        /// The URL as it was given.
        url: String,
        /// What is wrong with it.
        fault: UrlFault,
    },
    /// The list of founders is empty, or has a URL twice.
    #[error("the founders cannot begin a cluster: {0}")]
    Founders(#[source] InitialError),
    /// The list of founders lacks this member's URL.
    #[error("{url} is not among the founders: list it on all of them, or join their cluster")]
    NotAFounder {
        /// This member's URL.
        url: String,
    },
    /// The path of the data directory is empty, as from a variable that is not set.
    #[error("the path of the data directory is empty: name one")]
    NoDirectory,
    /// The log cannot be opened or created.
    #[error("cannot open the data directory {}: {source}", dir.display())]
    Open {
        /// The data directory.
        dir: PathBuf,
        /// The log's error.
        source: WalStoreError,
    },
    /// The log is not one from which this member can start.
    #[error("cannot start from the data directory {}: {source}", dir.display())]
    Boot {
        /// The data directory.
        dir: PathBuf,
        /// The check that failed.
        source: Box<BootError>,
    },
    /// A backup is restored only into a directory without a member.
    #[error(
        "{} holds a member: restart it with `found` or `join`, or restore into an empty directory",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
    },
    /// The other founders object to this one.
    #[error("{objection}{}", advice(.0), objection = .0)]
    Unwelcome(Unwelcome),
    /// A running cluster has a member at this URL, and the directory is empty.
    #[error(
        "a running cluster has a member at {url}, and this directory is empty: use that member's directory; if it is \
         lost, remove the member on another one, invite it again, and let it join; for a new cluster, stop the old one"
    )]
    InUse {
        /// This member's URL.
        url: String,
    },
    /// The directory is that of a removed member, or of a founder that has begun again beside its cluster.
    #[error(
        "{} holds a member that has left the cluster, or never was in it: move the directory away, remove the member's \
         URL on another one if it is listed there, invite it again, and let it join",
        dir.display()
    )]
    Superseded {
        /// The data directory.
        dir: PathBuf,
    },
    /// A joiner was given no URL but its own.
    #[error("a joiner needs the URL of another member")]
    NoMembers,
    /// No member answered the joiner in time.
    #[error("no member of the cluster answers: {0}")]
    Unreachable(#[source] QueryError),
    /// The cluster has no member with the joiner's URL. [`add_voter`](crate::NodeHandle::add_voter) invites one.
    #[error("{url} was not invited: invite it on a running member first, with exactly this URL")]
    NotInvited {
        /// This member's URL.
        url: String,
    },
    /// The joiner cannot read what the cluster writes. Upgrade it, or raise its `max_levels`.
    #[error(
        "the cluster is at level {needed}, this member reads up to {reads}: start a newer version"
    )]
    Level {
        /// The levels of the cluster.
        needed: Levels,
        /// The levels that the joiner reads and is allowed.
        reads: Levels,
    },
    /// A member could not admit the joiner in time, for example without a leader. Try again.
    #[error("the member at {url} cannot admit this one now: {reason}")]
    NotAdmitted {
        /// The URL of the member that answered.
        url: String,
        /// What it answered.
        reason: String,
    },
    /// The joiner was admitted, and no leader has reached it. The directory holds the member: correct the cause, and
    /// start it again. To join under another URL, remove this one, and empty the directory.
    #[error("this member was admitted, but the leader does not reach it at {url}: {reason}")]
    NotReached {
        /// This member's URL.
        url: String,
        /// The refusals of connections, or how the node has ended.
        reason: String,
    },
    /// The port or the certificates cannot be used.
    #[error(transparent)]
    Listen(#[from] TcpError),
    /// The node does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The program's own [check](crate::NodeSetup::check) has refused the start.
    #[error(transparent)]
    Check(oarlock_core::ApplyError),
}

oarlock_logstore::debug_as_message!(SetupError);

/// What to do about an objection whose own text does not say so.
const fn advice(objection: &Unwelcome) -> &'static str {
    match objection {
        Unwelcome::MaxLearners { .. }
        | Unwelcome::OtherCluster { .. }
        | Unwelcome::OtherHistory { .. }
        | Unwelcome::NotJoined { .. } => "",
        _ => {
            "; if its directory is lost, remove the member on another one, invite it again, and let it join"
        }
    }
}
