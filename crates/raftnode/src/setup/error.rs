//! Why [`NodeSetup`](super::NodeSetup) does not start a member.

use std::io;
use std::path::PathBuf;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{BootError, Unwelcome};
use oarlock_core::driver::replay::ReplayError;
use oarlock_logstore::WalStoreError;
use oarlock_membership::{InitialError, Levels, UrlFault};
use oarlock_transport::{QueryError, TcpError};

/// A refused rescue leaves its marker, so that a supervisor's repetitions rescue nothing (M18).
const RETRY: &str = "before another rescue, start this member as usual, or delete the file `rescued` in its directory";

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
        "{} holds a member: restart it with `found` or `join`, or with `start`; or restore into an empty directory",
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
         lost, remove the member on another one, invite it again, and let it join, or let all members replace \
         lost ones; for a new cluster, stop the old one; for a restore, give all founders the same backup"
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
    /// A peer has another [application's name](crate::NodeSetup::application) at the same machine level.
    #[error(
        "this program is {ours:?}, and the member at {url} runs {theirs:?}: check the URLs; if it is one application \
         that was renamed, give it the name {theirs:?} again, or a higher version"
    )]
    #[non_exhaustive]
    OtherApplication {
        /// The peer's URL.
        url: String,
        /// The name of this program's application.
        ours: String,
        /// The name of the peer's.
        theirs: String,
    },
    /// No member has admitted this one in time, and not all peers have answered as fellow founders. The directory
    /// still holds no member, so the call can be repeated.
    #[error(
        "no cluster was joined or founded in time: {}; to found one, start all peers together with the same list; to \
         join one, start a majority of its members, or rescue a survivor if that is lost",
        reasons.join("; ")
    )]
    #[non_exhaustive]
    NoCluster {
        /// The URLs of the peers that did not answer.
        silent: Vec<String>,
        /// For each peer that stands in the way, its URL and why.
        reasons: Vec<String>,
    },
    /// The directory is empty, or its member was still joining.
    #[error(
        "{} holds no data to rescue: rescue a member that has kept its directory, or restore a backup",
        dir.display()
    )]
    NothingToRescue {
        /// The data directory.
        dir: PathBuf,
    },
    /// The member was not rescued, because a majority of the voters answers, counting itself.
    #[error(
        "no rescue is needed, because this member is a majority with {}: start it as usual, and replace the members \
         that are lost; {RETRY}",
        urls.join(", ")
    )]
    MajorityAnswers {
        /// The URLs of the members that answer.
        urls: Vec<String>,
    },
    /// The member was not rescued, because another has a newer log, or an equal one that is being rescued.
    #[error(
        "the survivor at {url} has a newer log, or is being rescued: rescue that one, and let this one join it with an \
         empty directory; {RETRY}"
    )]
    SurvivorAhead {
        /// The URL of that survivor.
        url: String,
    },
    /// The member was not rescued, because another has been.
    #[error(
        "the member at {url} has been rescued already: move this directory away, and join it with an empty one; \
         {RETRY}"
    )]
    RescuedElsewhere {
        /// The URL of that member.
        url: String,
    },
    /// The last start was a rescue too, or a refused one, and no majority answers. The others may only start late.
    #[error(
        "no majority answers, and the last start was a rescue too, so the call may have been left in the program: \
         start this member as usual; if the majority is lost again, delete {} and repeat the rescue",
        marker.display()
    )]
    RescueRepeated {
        /// The file that records the last rescue. Every other kind of start deletes it.
        marker: PathBuf,
    },
    /// The file that records a rescue cannot be read, made or deleted.
    #[error("cannot use {}: {source}; correct that, and repeat the call", path.display())]
    Marker {
        /// The file.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
    /// The members cannot be read from the log, so nothing was rescued.
    #[error("cannot read the members in {}: {source}; try another survivor", dir.display())]
    Replay {
        /// The data directory.
        dir: PathBuf,
        /// What is wrong with the log.
        source: Box<ReplayError>,
    },
    /// The member was not rescued, because a process that may be a member runs, and cannot be asked.
    #[error(
        "a process runs at {url}, and cannot be asked whether a rescue is needed ({reason}): correct that, for \
         example the certificates, or stop that process; {RETRY}"
    )]
    #[non_exhaustive]
    SurvivorNotAsked {
        /// The URL of that process.
        url: String,
        /// Why it cannot be asked.
        reason: String,
    },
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
