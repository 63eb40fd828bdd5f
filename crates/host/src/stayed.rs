//! [`Stayed`]: why a drain has not moved a member.

use crate::Error;

/// Why a member is still on the host that is [drained](crate::Host::drain), and what to do before the next call.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Stayed {
    /// Each target has a member of the group already or is not known here, or the `targets` function has panicked.
    #[error("none of its targets is a known host without a member of the group: name another")]
    NoTarget,
    /// None of the targets that could take the member answers.
    #[error("its targets do not answer: start one, or name another")]
    TargetsSilent,
    /// The group's member on the calling host does not run.
    #[error("its member here is down: call `Host::restart`, or drain from another of its hosts")]
    Down,
    /// The calling host knows no leader of the group.
    #[error("it has no leader: check that a majority of its hosts runs")]
    NoLeader,
    /// The group has a learner or another move, and accepts only one new member at a time. The member to be drained may
    /// itself be the new member, and may already vote.
    #[error(
        "it has a learner, or another move under way: wait for that, or remove the new member with \
         `NodeHandle::change_members`"
    )]
    OtherChange,
    /// The call timed out before this member's move began.
    #[error("its move has not begun")]
    NotBegun,
    /// The member's move has begun, and may still continue. See [`Host::move_member`](crate::Host::move_member) for how
    /// to cancel it.
    #[error(
        "its move to host {to} is not complete: check that the host runs, and that its `Machines::accept` accepts the \
         group"
    )]
    Moving {
        /// The host of the new member.
        to: u32,
    },
    /// The member has left its group, but its data is still here.
    #[error("its data is not destroyed yet: if this persists, the host's log says why")]
    NotDestroyed,
    /// The member's move was refused or cancelled, or the only targets that are left are [lost](Error::LostHost).
    #[error(transparent)]
    Failed(Error),
}
