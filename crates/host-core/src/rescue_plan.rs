//! [`RescuePlan`]: what a rescue would do, or has done.

use std::fmt;

/// What a rescue would do, or has done. `Display` prints a line for each group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RescuePlan {
    /// The hosts that are lost for good, including those that earlier rescues have named.
    pub lost: Vec<u32>,
    /// The groups that continue from one survivor, in ascending order. A plan does not list the children of splits that
    /// only the rescue commits.
    pub groups: Vec<GroupRescue>,
    /// The groups that cannot be rescued, in ascending order.
    pub refused: Vec<(u64, Obstacle)>,
}

/// The rescue of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRescue {
    /// The group.
    pub group: u64,
    /// The host of its most advanced survivor.
    pub host: u32,
    /// The term of that survivor's last entry.
    pub last_term: u64,
    /// The index of that entry. Later entries are lost.
    pub last_index: u64,
    /// The number of entries that are kept although they are not known to be committed.
    pub uncommitted: u64,
    /// The other hosts, which get new voters in place of their members.
    pub rejoining: Vec<u32>,
}

/// Why a group cannot be rescued. Its data stays as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Obstacle {
    /// No survivor has ever received anything from a leader.
    #[error(
        "its survivor on host {host} is empty: call `Host::remove` and `Host::discard_unapplied` there, and restore \
         the group from a backup, with a new id"
    )]
    Empty {
        /// The host of the most advanced survivor.
        host: u32,
    },
    /// No survivor is known to have a split, so the rescued group could own keys that a descendant owns too.
    #[error(
        "its survivor on host {host} may lack the split from which group {child} descends: back that survivor up \
         with `NodeHandle::backup`, or keep the copy of its directory if it is held, and call `Host::remove` and \
         `Host::discard_unapplied` there; then delete the keys of other groups from a backup, and restore that with a \
         new id"
    )]
    LacksSplit {
        /// The host of the most advanced survivor.
        host: u32,
        /// The child, or a later descendant, which has a survivor.
        child: u64,
    },
    /// A survivor's log, snapshot or own data cannot be used, and it may be the most advanced.
    #[error(
        "its survivor on host {host} cannot be read: fix the cause that the host logs, call `Host::restart` there \
         unless the member is held, and rescue again; `Host::remove` destroys its data, which may be the only copy"
    )]
    Unreadable {
        /// The survivor's host.
        host: u32,
    },
    /// The survivors belong to two different groups that have the same id.
    #[error(
        "its survivors on hosts {} and {} belong to two different groups with the same id: remove the wrong one",
        hosts[0], hosts[1]
    )]
    TwoHistories {
        /// The hosts of two survivors that belong to different groups.
        hosts: [u32; 2],
    },
    /// A member that the group needs does not run, or a removed member has failed before it has applied its log.
    #[error(
        "its member on host {host} is down: fix the cause, call `Host::restart` there, and rescue again; \
         `Host::remove` destroys its data, which may be the only copy"
    )]
    Down {
        /// The member's host.
        host: u32,
    },
    /// A survivor has not applied its log, or has not stopped, in time. Only a plan reports this obstacle. A rescue
    /// waits instead.
    #[error(
        "its survivor on host {host} is busy: wait, or restart that host if its state machine hangs"
    )]
    Busy {
        /// The survivor's host.
        host: u32,
    },
    /// A survivor was removed by `Host::remove` or a deletion, and waits for a majority. It may have the last copy of a
    /// split's data, or keep another member from starting.
    #[error(
        "its removed member on host {host} may have a split to apply: bring back a majority, or call \
         `Host::discard_unapplied` there, which gives up that split and may destroy the last copy of its keys"
    )]
    Leaving {
        /// The member's host.
        host: u32,
    },
    /// A survivor is paused at a split because the child's id is taken. Either the group's majority needs this
    /// survivor, or replacing it would destroy the only copy of the child's data.
    #[error("its survivor on host {host} is paused at a split: call `Host::rename_child` there")]
    Paused {
        /// The survivor's host.
        host: u32,
    },
    /// The group is a child that survives under both of its ids (see `Host::rename_child`), and only one may serve.
    #[error(
        "it is the same child as group {other}, which may be more advanced: once group {other} serves, call \
         `Host::remove` for the refused group on each host that has it"
    )]
    SameChild {
        /// The child's other id.
        other: u64,
    },
    /// A survivor has lost entries or has diverged, so it takes no part. One that has diverged may hold the only copy
    /// of acknowledged writes.
    #[error(
        "its survivor on host {host} is in quarantine: if its data is wanted, shut that host down, copy its \
         directory, and start it again; then call `Host::remove` there, and rescue again"
    )]
    Quarantined {
        /// The survivor's host.
        host: u32,
    },
    /// The group's majority needs a member that has not started while the rescue waited. A plan does not report this
    /// obstacle.
    #[error(
        "its majority needs a member on host {host}, which has not started: if that is a founder, create or restore \
         the group there; otherwise restart or remove the groups that are down or refused there, and check \
         `Machines::accept`; then rescue again"
    )]
    NotStarted {
        /// The member's host.
        host: u32,
    },
}

impl fmt::Display for RescuePlan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lost, groups, refused } = self;
        write!(
            f,
            "lost hosts: {lost:?}; groups that go on from one survivor: {}, refused: {}",
            groups.len(),
            refused.len()
        )?;

        if !groups.is_empty() {
            f.write_str("\nacknowledged writes that these survivors lack are lost")?;
        }
        for GroupRescue { group, host, last_term, last_index, uncommitted, rejoining } in groups {
            write!(
                f,
                "\ngroup {group} goes on from host {host} at index {last_index} of term {last_term}; uncommitted \
                 entries kept: {uncommitted}; hosts that rejoin: {rejoining:?}"
            )?;
        }
        for (group, obstacle) in refused {
            write!(f, "\ngroup {group} is refused: {obstacle}")?;
        }
        Ok(())
    }
}
