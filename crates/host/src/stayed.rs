//! [`Stayed`]: why a drain has not moved a member.

use crate::Error;

/// Why a member is still on the host that is [drained](crate::Host::drain), and what to do before the next call.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Stayed {
    /// Each target has a member of the group already or is not known here, or the function has panicked.
    #[error("none of its targets is a known host without a member of the group: name another")]
    NoTarget,
    /// No target that could take it answers.
    #[error("its targets do not answer: start one, or name another")]
    TargetsSilent,
    /// The group's member on the calling host does not run.
    #[error("its member here is down: call `Host::restart`, or drain from another of its hosts")]
    Down,
    /// The calling host knows no leader of the group.
    #[error("it has no leader: check that a majority of its hosts runs")]
    NoLeader,
    /// The group has a learner or another move, and takes one new member at a time. The learner may be this member.
    #[error("it has a learner, or another move under way: wait for that, or remove the learner")]
    OtherChange,
    /// The time was over before its turn.
    #[error("its move has not begun")]
    NotBegun,
    /// Its move has begun, and may go on. See [`Host::move_member`](crate::Host::move_member) for how to cancel it.
    #[error(
        "its move to host {to} is not complete: check that the host runs, and that its `Machines::accept` takes the \
         group"
    )]
    Moving {
        /// The host of the new member.
        to: u32,
    },
    /// It has left its group, and its data is still here.
    #[error("its data is not destroyed yet: if that lasts, the log says why")]
    NotDestroyed,
    /// Its move was refused or cancelled, or the only targets that are left are [lost](Error::LostHost).
    #[error(transparent)]
    Failed(Error),
}
