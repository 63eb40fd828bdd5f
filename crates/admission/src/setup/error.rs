//! Why a member is not started.

use std::io;
use std::path::PathBuf;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{BootError, Remedy, Unwelcome};
use oarlock_logstore::WalStoreError;
use oarlock_membership::{InitialError, JoinError, Levels, UrlFault};
use oarlock_transport::{QueryError, TcpError};
use oarlock_wal::{Error as WalError, snapshot::Error as FileError};

use super::MemberList;
use crate::ReplayError;
use crate::{SurveyError, markers};

/// A refused rescue leaves its marker, so that a supervisor's repetitions rescue nothing (M18).
const RETRY: &str =
    "to repeat this order, first delete the file `rescued` in this member's directory";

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
    /// The list of initial members (founders) is empty, or contains a URL twice.
    #[error("the founders cannot bootstrap a cluster: {0}")]
    Founders(#[source] InitialError),
    /// The list of initial members lacks this member's URL.
    #[error("{url} is not among the founders: the list of peers has to include this member's URL")]
    NotAFounder {
        /// This member's URL.
        url: String,
    },
    /// The path of the data directory is empty, for example because an environment variable is not set.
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
    /// The log has failed a check, so this member cannot start from it.
    #[error("cannot start from the data directory {}: {source}", dir.display())]
    Boot {
        /// The data directory.
        dir: PathBuf,
        /// The check that failed.
        source: Box<BootError>,
    },
    /// The directory already holds a member. A backup is restored only into a directory without one.
    #[error(
        "{} holds a member: restart it with `start`, or restore into an empty directory",
        dir.display()
    )]
    NotEmpty {
        /// The data directory.
        dir: PathBuf,
    },
    /// The state machine has refused a backup, which is stored already.
    #[error(
        "the state machine has refused the backup, which {} now holds: {source}; if the backup is at fault, move that \
         directory aside before the next restore; otherwise remove the cause, and call `start`",
        dir.display()
    )]
    Backup {
        /// The data directory.
        dir: PathBuf,
        /// The state machine's error.
        source: oarlock_core::RestoreError,
    },
    /// The code of a start that was given to `NodeSetup::spawn` has panicked.
    #[error("the start has panicked: the panic's own message names the code to correct")]
    Panicked,
    /// The other initial members refuse this one.
    #[error("{objection}{}", advice(.0), objection = .0)]
    Unwelcome(Unwelcome),
    /// A running cluster has a member at this URL, and the directory is empty.
    #[error(
        "a running cluster has a member at {url}, and this directory is empty: use that member's directory; if it is \
         lost, remove the member on another one, invite it again, and let it join. It replaces itself only if all \
         members run with `StartMode::Replace` (a service's `replace_if_lost`), and their lists of peers have its URL. \
         For a new cluster, stop the old one; for a restore, give all founders the same backup"
    )]
    InUse {
        /// This member's URL.
        url: String,
    },
    /// The directory belongs to a removed member, or to an initial member that has bootstrapped a second cluster beside
    /// its real one.
    #[error(
        "{} holds a member that has left the cluster, or never was in it: move the directory away, remove the member's \
         URL on another one if it is listed there, invite it again, and let it join",
        dir.display()
    )]
    Superseded {
        /// The data directory.
        dir: PathBuf,
    },
    /// The member was told to join, but was given no URL except its own.
    #[error("a joiner needs the URL of another member")]
    NoMembers,
    /// No member answered the joining member in time.
    #[error("no member of the cluster answers: {0}")]
    Unreachable(#[source] QueryError),
    /// The cluster has no member with the joining member's URL. `NodeHandle::invite` adds one.
    #[error("{url} was not invited: invite it on a running member first, with exactly this URL")]
    NotInvited {
        /// This member's URL.
        url: String,
    },
    /// The joining member cannot read what the cluster writes. Upgrade it, or raise its `max_levels`.
    #[error(
        "the cluster is at level {needed}, this member reads up to {reads}: start a newer version"
    )]
    Level {
        /// The levels of the cluster.
        needed: Levels,
        /// The highest levels that the joining member can read and is allowed to use.
        reads: Levels,
    },
    /// A member could not admit the joining member in time, for example because there is no leader. Try again.
    #[error("the member at {url} cannot admit this one now: {reason}")]
    NotAdmitted {
        /// The URL of the member that answered.
        url: String,
        /// What it answered.
        reason: String,
    },
    /// The joining member was admitted, but no leader has reached it. The directory holds the member: correct the
    /// cause, and start it again. To join under another URL, remove this member from the cluster, and move the
    /// directory aside.
    #[error("this member was admitted, but the leader does not reach it at {url}: {reason}")]
    NotReached {
        /// This member's URL.
        url: String,
        /// Why connections were refused, or how the node has ended.
        reason: String,
    },
    /// The port or the certificates cannot be used.
    #[error(transparent)]
    Listen(#[from] TcpError),
    /// The node does not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The program's own check (`NodeSetup::check`) has refused the start.
    #[error(transparent)]
    Check(oarlock_core::ApplyError),
    /// A peer has another application's name (`NodeSetup::application`) at the same machine level.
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
        /// The name of the peer's application.
        theirs: String,
    },
    /// No member has admitted this one in time, and not all peers have answered that they are about to bootstrap with
    /// the same list. The directory still holds no member, so the call is safe to retry.
    #[error("no cluster was joined or bootstrapped in time: {}", reasons.join("; "))]
    #[non_exhaustive]
    NoCluster {
        /// The URLs of the peers that did not answer.
        silent: Vec<String>,
        /// The URL of each peer that prevents the start, with the reason; then any cause that they have in common.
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
    /// The member was not rescued, because a majority of the voters answers. This member counts towards that majority.
    #[error(
        "no rescue is needed, because this member forms a majority with {}: start it as usual, and replace the \
         members that are lost; {RETRY}",
        urls.join(", ")
    )]
    MajorityAnswers {
        /// The URLs of the members that answer.
        urls: Vec<String>,
    },
    /// The member was not rescued, because another survivor has a newer log, or has an equal log and is being rescued.
    #[error(
        "the survivor at {url} has a newer log, or is being rescued: rescue that one, move this directory aside, and \
         let this one join it with an empty directory"
    )]
    SurvivorAhead {
        /// The URL of that survivor.
        url: String,
    },
    /// The member was not rescued, because another member has already been rescued.
    #[error(
        "the member at {url} has been rescued already: move this directory away, and join it with an empty one"
    )]
    RescuedElsewhere {
        /// The URL of that member.
        url: String,
    },
    /// The previous start was also a rescue, even if a refused one, and no majority answers. The other members may just
    /// be starting late.
    #[error(
        "no majority answers, and the last start was a rescue too, so the call may have been left in the program: \
         start this member as usual; if the majority is lost again, delete {} and retry the rescue",
        marker.display()
    )]
    RescueRepeated {
        /// The file that records the last rescue. Every other kind of start deletes it.
        marker: PathBuf,
    },
    /// A file that records a rescue or a repair cannot be used, or the directory cannot be written.
    #[error("cannot use {}: {source}; correct that, and retry the call", path.display())]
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
    /// The member was not rescued, because a process that may be a member is running, but cannot be queried.
    #[error(
        "a process runs at {url}, and cannot be asked whether a rescue is needed ({reason}): correct that, for \
         example the certificates, or stop that process; {RETRY}"
    )]
    #[non_exhaustive]
    SurvivorNotAsked {
        /// The URL of that process.
        url: String,
        /// Why the process cannot be queried.
        reason: String,
    },
    /// The member was not rescued, because processes at its peers' URLs run a cluster of another history.
    /// They would go on beside it.
    #[error(
        "the members at {} are of another history, because the cluster was bootstrapped, restored or rescued twice: \
         {}; {RETRY}",
        urls.join(", "),
        Remedy::StopOthers
    )]
    #[non_exhaustive]
    OtherHistoryAnswers {
        /// The URLs of those members.
        urls: Vec<String>,
    },
    /// The data cannot be used, and the member may not repair itself. Nothing was set aside.
    #[error("{damage}; the member does not repair itself, because {reason}")]
    #[non_exhaustive]
    NotRepaired {
        /// Why the data cannot be used.
        #[source]
        damage: Box<Self>,
        /// What forbids the repair.
        reason: NoRepair,
    },
    /// A rule forbids the repair. The start turns this into [`NotRepaired`](Self::NotRepaired), so no call returns it.
    #[doc(hidden)]
    #[error("{0}")]
    RepairForbidden(String),
    /// The cluster's members are not those of the server's `--initial-cluster`. `NodeSetup` never returns this.
    #[doc(hidden)]
    #[error(transparent)]
    OtherMembers(JoinError),
    /// The member was not rescued, because it and another survivor may each have acknowledged writes that the other
    /// lacks. That happens after a majority has gone back to older copies of its directories.
    #[error(
        "this member, at {own}, and the survivor at {url} have diverged, so each may hold the only copy of \
         acknowledged writes: keep both directories. To go on with the data at {own}, stop the member at {url}, and \
         rescue this one; to go on with the data at {url}, leave this member stopped, and rescue that one, unless it \
         has a majority; {RETRY}"
    )]
    #[non_exhaustive]
    SurvivorDiverged {
        /// This member's URL.
        own: String,
        /// The URL of the other survivor.
        url: String,
    },
    /// The member was not rescued, because other survivors have diverged from each other.
    #[error(
        "the survivors at {} have diverged from each other, so each may hold the only copy of acknowledged writes: \
         keep their directories, stop them, and rescue the member whose data is wanted; {RETRY}",
        urls.join(", ")
    )]
    #[non_exhaustive]
    SurvivorsDiverged {
        /// The URLs of those survivors.
        urls: Vec<String>,
    },
    /// The member was not rescued, because a survivor that waits for its repair cannot tell where its log ends.
    #[error(
        "the survivor at {url} has damaged data, which may hold newer writes than this member's: stop it, repair a \
         copy of its log (oarlock wal repair), and rescue the member whose log then ends later; {RETRY}"
    )]
    #[non_exhaustive]
    SurvivorDamaged {
        /// The URL of that survivor.
        url: String,
    },
    /// The rescue was refused, and the member may be a copy, which must not restart. `NodeSetup` never returns this.
    #[error(
        "the rescue is refused, because {reason}. This directory may be a copy: it runs at {url}, and its log \
         records {}",
        recorded.join(", ")
    )]
    #[non_exhaustive]
    RescueOfCopy {
        /// This member's URL.
        url: String,
        /// The member's URLs in its log.
        recorded: Vec<String>,
        /// What forbids the rescue.
        reason: String,
    },
    /// A restored member has not begun to serve, because a second cluster could then acknowledge writes.
    #[error(
        "this member was restored, and does not serve beside the other cluster that runs, or was restored, at {}. To \
         get one cluster, stop all members, and restore each with its own name and URL and the same list of members; \
         or start only the member whose data is wanted, add the others to it, and start them with empty directories. \
         If that cluster has stopped for good, restart this member",
        urls.join(", ")
    )]
    #[non_exhaustive]
    RestoredBesideOther {
        /// The URLs of the other cluster's members.
        urls: Vec<String>,
    },
    /// The member has always been a cluster of one, and a peer of its list has another history. `NodeSetup` never
    /// returns this.
    #[error(
        "this member has always run alone, and does not serve beside the other cluster at {peers}, which its list \
         names. To keep this member's data, stop the members at {peers}, and start this one again; then add them to \
         it, and start them with empty directories",
        peers = urls.join(", ")
    )]
    #[non_exhaustive]
    AloneBesideOther {
        /// The URLs of the peers that have another history.
        urls: Vec<String>,
    },
    /// The order to rescue may be left over from an earlier rescue, and the member may be a copy. So it is neither
    /// rescued nor restarted. `NodeSetup` never returns this.
    #[error(
        "this member was rescued before, or was ordered to be, and is not rescued again. It does not restart either, \
         because this directory may be a copy: it runs at {url}, and does not reach itself at its recorded URL {}",
        recorded.join(", ")
    )]
    #[non_exhaustive]
    CopyAfterRescue {
        /// This member's URL.
        url: String,
        /// The member's URLs in its log.
        recorded: Vec<String>,
    },
    /// A name cannot be resolved, so the member does not know whether its cluster lists it. `NodeSetup` never returns
    /// this.
    #[error(
        "the host of {url} cannot be resolved, and without its address this member cannot compare its list with the \
         members of the cluster"
    )]
    #[non_exhaustive]
    Unresolved {
        /// The URL with that name.
        url: String,
    },
    /// The peers' cluster spells the list in this way. The start then asks again, so no call returns this.
    #[doc(hidden)]
    #[error("the cluster spells the URLs of the listed members in another way")]
    Respelled(MemberList),
}

oarlock_logstore::debug_as_message!(SetupError);

/// Why a member with unusable data does not repair itself. The message follows the word "because".
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NoRepair {
    /// A repair could lose data, for this reason.
    #[error("{0}")]
    Forbidden(String),
    /// A step of the repair has failed.
    #[error("of this error: {0}")]
    Failed(#[source] Box<SetupError>),
}

#[doc(hidden)]
impl From<markers::FileError> for SetupError {
    fn from(error: markers::FileError) -> Self {
        Self::Marker { path: error.path, source: error.source }
    }
}

impl From<SurveyError> for SetupError {
    fn from(error: SurveyError) -> Self {
        match error {
            SurveyError::Unwelcome(reason) => Self::Unwelcome(reason),
            SurveyError::Listen(error) => Self::Listen(error),
        }
    }
}

impl SetupError {
    /// What the operator does about a refusal by the peers, or of the data. `None` if the fault is in the call or in
    /// the machine.
    #[must_use]
    pub fn remedy(&self) -> Option<Remedy> {
        Some(match self {
            Self::Open { source, .. } => return remedy_for_store(source),
            Self::Boot { source, .. } => return source.remedy(),
            Self::Unwelcome(reason) => reason.remedy(),
            Self::InUse { .. } | Self::RestoredBesideOther { .. } => Remedy::Replace,
            Self::Superseded { .. } | Self::NotRepaired { .. } | Self::AloneBesideOther { .. } => {
                Remedy::SaveAndReplace
            }
            Self::OtherMembers(JoinError::AlreadyStarted { .. }) => Remedy::PutBack,
            Self::NotInvited { .. } | Self::OtherMembers(_) => Remedy::Join,
            Self::Level { .. } | Self::Start(StartError::Level { .. }) => Remedy::Upgrade,
            Self::Unreachable(_) | Self::NotAdmitted { .. } | Self::NoCluster { .. } => {
                Remedy::Wait
            }
            Self::MajorityAnswers { .. } => Remedy::StartAsUsual,
            Self::SurvivorAhead { .. } | Self::RescuedElsewhere { .. } => Remedy::JoinSurvivor,
            Self::SurvivorNotAsked { .. }
            | Self::SurvivorDiverged { .. }
            | Self::SurvivorsDiverged { .. }
            | Self::SurvivorDamaged { .. }
            | Self::OtherHistoryAnswers { .. } => Remedy::StopOthers,
            Self::RescueRepeated { .. }
            | Self::RescueOfCopy { .. }
            | Self::CopyAfterRescue { .. } => Remedy::Rescue,
            _ => return None,
        })
    }
}

/// What the operator does about a log that cannot be opened. `None` if the data is not at fault.
const fn remedy_for_store(error: &WalStoreError) -> Option<Remedy> {
    match error {
        WalStoreError::Log(WalError::Corrupt { .. })
        | WalStoreError::Snapshots(FileError::Corrupt { .. })
        | WalStoreError::LogMissing { .. } => Some(Remedy::Replace),
        WalStoreError::Log(WalError::UnknownVersion { .. })
        | WalStoreError::Snapshots(FileError::UnknownVersion { .. }) => Some(Remedy::Upgrade),
        _ => None,
    }
}

/// The remedy for an objection whose own text does not have it.
fn advice(objection: &Unwelcome) -> String {
    match objection {
        Unwelcome::MaxLearners { .. }
        | Unwelcome::OtherCluster { .. }
        | Unwelcome::OtherHistory { .. }
        | Unwelcome::NotJoined { .. }
        | Unwelcome::PeerHasData { .. }
        | Unwelcome::DirectoryVerdict { .. } => String::new(),
        _ => format!("; {}", objection.remedy()),
    }
}
