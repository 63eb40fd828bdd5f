//! [`RemovedMember`]: a member that was removed, and what it still waits for.

use std::fmt;

/// A member that was [removed](crate::Host::remove), and keeps its data until it has applied its committed entries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemovedMember {
    /// The member's group.
    pub group: u64,
    /// The number of entries in its log that it has not applied; `None` if the member did not start. One of them may be
    /// a split whose child is on no other host.
    pub unapplied: Option<u64>,
    /// What has to happen before the member leaves.
    pub waits_for: Awaited,
}

/// What a [`RemovedMember`] waits for. `Display` says what to do.
///
/// [`Host::discard_unapplied`](crate::Host::discard_unapplied) ends any of these waits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Awaited {
    /// The member needs a majority of the voters to learn which entries are committed, and another voter may need its
    /// vote.
    Majority {
        /// The hosts of the other voters that are not known to have left, in ascending order.
        hosts: Vec<u32>,
    },
    /// The member's state machine has committed entries to apply.
    Apply,
    /// The member has failed or did not start, and needs [`Host::restart`](crate::Host::restart).
    Restart,
    /// The member is paused at a split, and needs [`Host::rename_child`](crate::Host::rename_child).
    RenameChild,
    /// The member can commit nothing, because it is [held](crate::Error::Held) or in quarantine, or has a verdict.
    Discard,
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Majority { hosts } if hosts.is_empty() => f.write_str(
                "it waits for a majority, but the other voters have left: if its data is wanted, copy the host's \
                 directory while it is shut down; then call `Host::discard_unapplied`",
            ),
            Self::Majority { hosts } => write!(
                f,
                "it waits for a majority: start the hosts {hosts:?}, and restart their members of the group. If \
                 that majority is lost for good, copy this host's directory while it is shut down, and then call \
                 `Host::discard_unapplied`"
            ),
            Self::Apply => f.write_str(
                "it has committed entries to apply: wait, or restart the host if its state machine hangs",
            ),
            Self::Restart => f.write_str("it does not run: fix the cause, and call `Host::restart`"),
            Self::RenameChild => f.write_str("it is paused at a split: call `Host::rename_child`"),
            Self::Discard => f.write_str(
                "it can never run again: if its data is wanted, copy the host's directory while it is shut \
                 down; then call `Host::discard_unapplied`",
            ),
        }
    }
}
