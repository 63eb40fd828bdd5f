//! The errors of a host, with their causes and remedies.

use std::sync::Arc;

use oarlock_raftnode::ApplyError;
use oarlock_raftnode::bootstrap::{BootError, Remedy};
use oarlock_raftnode::error::{Abandoned, ChangeMembersError, ConfigError, StartError};
use oarlock_raftnode::storage::LogError;
use oarlock_raftnode::transport::{PeerError, TcpError};

use crate::Obstacle;

/// Why a host does not start or has ended, or why a call about a group has failed.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Hosts and groups are numbered from 1.
    #[error("0 is not the id of a host or a group: count from 1")]
    ZeroId,
    /// The directory is the empty path, for example because an environment variable is not set.
    #[error("the path of the host's directory is empty: pass one to `HostBuilder::new`")]
    NoDirectory,
    /// This host knows no URL for the host that the call names.
    #[error(
        "host {host} is not known here: list it in `HostBuilder::hosts`, or call `Host::add_host`"
    )]
    UnknownHost {
        /// The host without a URL.
        host: u32,
    },
    /// A host's URL cannot be dialled.
    #[error(transparent)]
    Url(#[from] PeerError),
    /// Two hosts are listed with one URL.
    #[error("hosts {} and {} are both listed at {url}: give each a URL of its own", hosts[0], hosts[1])]
    SameUrl {
        /// Their ids.
        hosts: [u32; 2],
        /// The URL that both hosts have.
        url: String,
    },
    /// The settings of the groups do not fit together, or do not fit the log or the transport.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The host cannot listen at its URL.
    #[error(transparent)]
    Listen(#[from] TcpError),
    /// The log cannot be opened or written. A failed sync ends the host: fix the cause, and restart the host.
    #[error(transparent)]
    Log(#[from] oarlock_grouplog::Error),
    /// The host's own record cannot be written to the log.
    #[error("cannot write the host's record")]
    Record(#[from] LogError),
    /// Another program or a newer version wrote the directory. Nothing was changed.
    #[error(
        "the log has no record of a host that this version reads: check the directory, or use a newer version"
    )]
    Foreign,
    /// The directory belongs to another host. Nothing was changed.
    #[error("the directory is that of host {found}: check the id and the directory")]
    OtherHost {
        /// The id with which the directory was first used.
        found: u32,
    },
    /// The directory was first used with another token. Nothing was changed.
    #[error(
        "the directory was first used with another token: check `HostBuilder::token` and the directory"
    )]
    OtherToken,
    /// Another host knows this host by a different data directory, so the votes and acknowledgements in that directory
    /// are lost. Once a host has ended with this error, its directory is refused, like one that was [rolled
    /// back](Self::RolledBack).
    #[error(
        "host {by} knows this host by another directory: put the right one back, or move this one aside, start with a \
         new host id and an empty directory, and replace this host's members"
    )]
    Wiped {
        /// The host that noticed.
        by: u32,
    },
    /// Another host has seen a start of this host that the directory has no record of, so the directory is an old copy.
    /// The directory is refused from then on, unless you set
    /// [`HostBuilder::trust_directory`](crate::HostBuilder::trust_directory).
    #[error(
        "host {by} has seen a later start of this host, so the directory is an old copy: put the newest one back, or \
         move this one aside, start with a new host id and an empty directory, and replace this host's members"
    )]
    RolledBack {
        /// The host that noticed.
        by: u32,
    },
    /// This host is not among the founders, the hosts of the group's initial members.
    #[error(
        "this host is not among the founders of group {group}: add it to the group with `Host::add_member`"
    )]
    NotAFounder {
        /// The group.
        group: u64,
    },
    /// The group exists, but was bootstrapped with another list of founders, or from another backup.
    #[error(
        "group {group} was bootstrapped with other founders, or from another backup: pass the same ones each time, or \
         look the group up with `Host::group`; to restore a backup beside it, use a new id"
    )]
    OtherFounders {
        /// The group.
        group: u64,
    },
    /// The group has no member on this host.
    #[error("group {group} has no member on this host")]
    NotFound {
        /// The group.
        group: u64,
    },
    /// The group's member on this host was removed, and never returns.
    #[error(
        "group {group} was removed from this host: ask one of its other hosts, which can also add a member here; if \
         it was deleted, use a new id"
    )]
    Removed {
        /// The group.
        group: u64,
    },
    /// The group already has a member on that host.
    #[error(
        "group {group} has a member on host {host} already; if that member is gone, first remove it with \
         `NodeHandle::change_members`"
    )]
    HasMember {
        /// The group.
        group: u64,
        /// The host.
        host: u32,
    },
    /// The group has no voter on the host that the move is to start from.
    #[error("group {group} has no voter on host {host}")]
    NoVoter {
        /// The group.
        group: u64,
        /// The host.
        host: u32,
    },
    /// The group already has a learner or a move in progress, and accepts only one new member at a time.
    #[error(
        "group {group} has another move under way, or a learner: wait for that, or remove the new member with \
         `NodeHandle::change_members`"
    )]
    MoveUnderWay {
        /// The group.
        group: u64,
    },
    /// The group has refused the new member of a move.
    #[error("group {group} cannot accept a new member now")]
    Change {
        /// The group.
        group: u64,
        /// The reason for the refusal.
        source: ChangeMembersError,
    },
    /// A move was not complete in time.
    #[error(
        "the move in group {group} is not complete, and may still continue: check that a majority and the new host \
         are running, and that the new host's `Machines::accept` accepts the group; then retry the call"
    )]
    MoveTimedOut {
        /// The group.
        group: u64,
    },
    /// The new member of a move was removed.
    #[error("the new member of group {group} was removed before the move was seen to be complete")]
    MoveCancelled {
        /// The group.
        group: u64,
    },
    /// No other voter took over the leadership of these groups before the timeout.
    #[error("this host still leads {} groups: check that their other hosts run", groups.len())]
    StillLeads {
        /// Their ids.
        groups: Vec<u64>,
    },
    /// The id of a fork's child belongs, or once belonged, to another group on this host. The parent is paused.
    #[error(
        "group {group} exists or has existed here, and is not the child of this split: call `Host::rename_child` for \
         the parent, whose id is in the host's log and in `HostStatus::down`, and take ids from `Host::new_group_id`"
    )]
    ChildExists {
        /// The id that the child and the other group share.
        group: u64,
    },
    /// A descriptor exceeds [`Group::MAX_DESCRIPTOR`](crate::Group::MAX_DESCRIPTOR).
    #[error(
        "the descriptor of group {group} has {bytes} bytes, and {} are allowed",
        crate::Group::MAX_DESCRIPTOR
    )]
    LongDescriptor {
        /// The group.
        group: u64,
        /// Its length.
        bytes: usize,
    },
    /// The group's node, state machine or background jobs have not ended.
    #[error(
        "group {group} is still running: shut its node down, and try again when its state machine has returned"
    )]
    Running {
        /// The group.
        group: u64,
    },
    /// The group's log or snapshot cannot be used. Other groups are not affected.
    #[error("group {group} cannot boot")]
    Boot {
        /// The group.
        group: u64,
        /// What is wrong, and what to do.
        source: Box<BootError>,
    },
    /// The group's node cannot start. Other groups are not affected.
    #[error("group {group} cannot start")]
    Start {
        /// The group.
        group: u64,
        /// What is wrong, and what to do.
        source: Box<StartError>,
    },
    /// [`Machines::open`](crate::Machines::open) failed, the state machine panicked during the start, or the child of a
    /// fork could not be made.
    #[error("the state machine of group {group} cannot be opened")]
    Machine {
        /// The group.
        group: u64,
        /// The state machine's error.
        source: ApplyError,
    },
    /// The group exists, and its last start failed, or it is [held](Self::Held).
    #[error("group {group} is down{}", remedy(source))]
    Down {
        /// The group.
        group: u64,
        /// Why it did not start.
        source: Arc<Self>,
    },
    /// The host was shut down, or has [failed](crate::Host::wait_failure).
    #[error("the host has stopped")]
    Stopped,
    /// Code on one of the host's threads has panicked, outside a state machine. Nothing acknowledged is lost.
    #[error("the thread {thread} has panicked: {message}; start the host again")]
    Panicked {
        /// The thread's name.
        thread: &'static str,
        /// The text of the panic.
        message: String,
    },
    /// The operating system could not start a thread.
    #[error("cannot start a thread")]
    Thread(#[source] std::io::Error),
    /// The host's journal, in which it records decisions about its groups, cannot be read. Nothing was changed.
    #[error(
        "cannot read the host's journal: repair the disk, or replace this host by one with a new id"
    )]
    Journal(#[source] LogError),
    /// The group's member on this host is not paused at a split whose child's id is taken.
    #[error("group {group} is not paused at a split on this host")]
    NotPaused {
        /// The group.
        group: u64,
    },
    /// Some hosts have not confirmed a deletion in time. The deletion continues.
    #[error(
        "the hosts {hosts:?} have not confirmed the removal of group {group}: check that they run this version or a \
         later one, and retry the call on one of them"
    )]
    Unconfirmed {
        /// The group.
        group: u64,
        /// Their ids.
        hosts: Vec<u32>,
    },
    /// A drain has left members on the host. Fix the causes, and retry the call.
    #[error(
        "host {host} still has members of {} groups{}",
        stayed.len(),
        stayed.first().map(|(group, why)| format!(", such as group {group}, because {why}")).unwrap_or_default()
    )]
    NotDrained {
        /// The host that is drained.
        host: u32,
        /// Each remaining group with the reason why it has stayed, in ascending order of ids.
        stayed: Vec<(u64, crate::Stayed)>,
    },
    /// The leaders are not evenly distributed. Leadership transfers that have succeeded are not undone.
    #[error(
        "the leaders are not balanced, because {} groups have not changed their leader or have none: check that their \
         members are running, and that no host runs an older version; then retry the call",
        groups.len()
    )]
    NotBalanced {
        /// The groups whose leadership transfer did not happen, and the groups without a leader, in ascending order.
        groups: Vec<u64>,
    },
    /// A host that is named as lost is still running.
    #[error(
        "host {host} is named as lost, and answers: stop it for good, or do not name it; if another host has its \
         URL now, give it an unused one with `Host::add_host`"
    )]
    HostAnswers {
        /// The host.
        host: u32,
    },
    /// A host that is not named as lost does not take part in the rescue. That host may have the most advanced member
    /// of a group.
    #[error(
        "host {host} does not answer the rescue: start it, upgrade it, name it as lost, or start it with \
         `HostBuilder::restore_directory` if the others run on copies"
    )]
    HostSilent {
        /// The host.
        host: u32,
    },
    /// A rescue or its plan was interrupted. Members that the rescue has stopped stay [held](Self::Held).
    #[error(
        "the rescue was interrupted by another call, or by a host that has restarted or cannot write: retry it"
    )]
    RescueInterrupted,
    /// A rescue or its plan was not complete in time.
    #[error(
        "the rescue is not complete, and waits for {} groups: check that their state machines run, and that \
         `Machines::accept` accepts them; then retry the rescue",
        groups.len()
    )]
    RescueTimedOut {
        /// Their ids.
        groups: Vec<u64>,
    },
    /// A rescue has recovered all groups except these.
    #[error("{} groups were not rescued{}", groups.len(), first_obstacle(groups))]
    NotRescued {
        /// Their ids, each with the reason and the remedy.
        groups: Vec<(u64, Obstacle)>,
    },
    /// The member is stopped until a rescue has decided about its group. This error is the source of an
    /// [`Error::Down`].
    #[error("group {group} is held for a rescue, and cannot be restarted: call `Host::rescue`")]
    Held {
        /// The group.
        group: u64,
    },
    /// No group can be bootstrapped now, because some host is restarting from a
    /// [copy](crate::HostBuilder::restore_directory), which may already contain the group.
    #[error(
        "no group can be bootstrapped while the hosts restart from copies: call `Host::rescue` first"
    )]
    Restoring,
    /// A rescue has named this host as lost. Its directory is refused from then on, unless you set
    /// [`HostBuilder::trust_directory`](crate::HostBuilder::trust_directory).
    #[error(
        "host {by} knows that a rescue has declared this host lost: move its directory aside, and start with a new \
         host id and an empty directory"
    )]
    DeclaredLost {
        /// The host that reported the rescue.
        by: u32,
    },
    /// A host that is named as lost has no URL here, so the rescue cannot check that the host has stopped.
    #[error(
        "host {host} is named as lost, and is not listed here, so it may still run: check the id, or list it again by \
         `Host::add_host` with its last URL"
    )]
    NotListed {
        /// The host.
        host: u32,
    },
    /// The host on which a rescue is called is among those that are named as lost.
    #[error("host {host} is named as lost, and is this host: name only the hosts that are gone")]
    NamesItself {
        /// This host.
        host: u32,
    },
    /// A call names a host that a rescue has declared lost. No host accepts that id again.
    #[error("a rescue has declared host {host} lost: use another host, or one with a new id")]
    LostHost {
        /// The lost host.
        host: u32,
    },
    /// The call is only for a member that was removed.
    #[error("the member of group {group} on this host was not removed: call `Host::remove` first")]
    NotRemoved {
        /// The group.
        group: u64,
    },
}

/// Translates the library's remedy for a member that is down into calls of `Host` (M21).
fn remedy(cause: &Error) -> &'static str {
    let remedy = match cause {
        Error::Held { .. } => return " until `Host::rescue` is called",
        Error::Boot { source, .. } => source.remedy(),
        _ => None,
    };
    match remedy {
        Some(Remedy::Replace | Remedy::Join) => {
            ": if the group has another healthy member, call `Host::remove`, which destroys this one's data, and \
             replace it by `Host::move_member` on another of the group's hosts, or by `Host::rescue` if it has no \
             majority; otherwise this is the only copy, so keep it, and put its files back or call `Host::rescue`"
        }
        Some(Remedy::SaveAndReplace) => {
            ": it may hold the only copy of acknowledged writes, so copy the host's directory while it is shut down; \
             then call `Host::remove`, and replace the member by `Host::move_member` on another of its hosts"
        }
        Some(Remedy::Upgrade) => ": start a newer version",
        _ => ": fix the cause, and call `Host::restart`",
    }
}

fn first_obstacle(groups: &[(u64, Obstacle)]) -> String {
    groups.first().map(|(group, why)| format!(", such as group {group}: {why}")).unwrap_or_default()
}

oarlock_grouplog::logstore::debug_as_message!(Error);

impl Abandoned for Error {
    fn abandoned() -> Self {
        Self::Stopped
    }

    fn overdue() -> Self {
        Self::Stopped
    }
}
