//! [`Machines`]: the trait that users of a host implement.

use oarlock_raftnode::{ApplyError, NodeBuilder, StateMachine};

/// A group's member on this host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The id of the group.
    pub id: u64,
    /// The id of this host's member in it; see [`host_of`](crate::host_of).
    pub member: u64,
}

/// Opens and destroys the state machines of a host's groups.
///
/// A closure `Fn(Group) -> S` implements it, for state machines that begin empty and keep no files. The methods may
/// block. They are called on any thread, and never twice at a time for one group.
///
/// To read a group's state, let `open` share it with this value, which [`Host::machines`](crate::Host::machines)
/// returns, and call [`read_index`](crate::NodeHandle::read_index) first. Files may be named by the group's id alone,
/// and may lie in the host's directory: a member is destroyed before its successor is opened.
pub trait Machines: Send + Sync + 'static {
    /// The state machine of one group. If groups are of several kinds, use an enum.
    type Machine: StateMachine;

    /// Opens a group's state machine: when the group is created, and at each start. The one before has been dropped.
    ///
    /// # Errors
    /// The group is [down](crate::Error::Down), and the others run.
    fn open(&self, group: Group) -> Result<Self::Machine, ApplyError>;

    /// Deletes the data of a group that was removed from this host, durably. Its state machine has been dropped. The
    /// call may come again after a success, and for a group that was never opened. The default does nothing.
    ///
    /// # Errors
    /// The call is repeated every second, also after a restart.
    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        let _ = group;
        Ok(())
    }

    /// Whether this host takes a member that another host has [added](crate::Host::add_member). After `false`, the
    /// question comes again. The default takes all.
    fn accept(&self, group: Group) -> bool {
        let _ = group;
        true
    }

    /// Sets what only a [`NodeBuilder`] has, such as an observer or a handler of questions. An observer must not block,
    /// because it runs on threads that all groups share.
    fn customize(&self, group: Group, builder: NodeBuilder) -> NodeBuilder {
        let _ = group;
        builder
    }
}

impl<S: StateMachine, F: Fn(Group) -> S + Send + Sync + 'static> Machines for F {
    type Machine = S;

    fn open(&self, group: Group) -> Result<S, ApplyError> {
        Ok(self(group))
    }
}

/// The result of a command in the groups of `M`.
pub(crate) type Output<M> = <<M as Machines>::Machine as StateMachine>::Output;
