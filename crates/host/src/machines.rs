//! [`Machines`]: the trait that users of a host implement.

use oarlock_raftnode::{ApplyError, NodeBuilder, StateMachine};

use crate::Group;

/// Opens and destroys the state machines of a host's groups.
///
/// A closure `Fn(Group) -> S` implements it, for state machines that begin empty and keep no files. The methods may
/// block. They are called on any thread. `open` and `destroy` are never called twice at a time for one group.
///
/// To read a group's state, let `open` share it with this value, which [`Host::machines`](crate::Host::machines)
/// returns, and call [`read_index`](crate::NodeHandle::read_index) first. Files may be named by the group's id alone,
/// and may lie in the host's directory: a member is destroyed before its successor is opened.
pub trait Machines: Send + Sync + 'static {
    /// The state machine of one group. If groups are of several kinds, use an enum.
    type Machine: StateMachine;

    /// Opens a group's state machine: when the group is created, and at each start. The one before has been dropped.
    /// Only a [founder](Group::is_founder) begins with the group's first state.
    ///
    /// # Errors
    /// The group is [down](crate::Error::Down), and the others run.
    fn open(&self, group: Group) -> Result<Self::Machine, ApplyError>;

    /// Deletes the data of a group that was removed from this host, durably. Its state machine has been dropped. The
    /// call may come again after a success, for a group that was never opened, and for the child of a
    /// [fork](Group::fork) that was cut short. The default does nothing.
    ///
    /// # Errors
    /// The call is repeated every second, also after a restart.
    fn destroy(&self, group: Group) -> Result<(), ApplyError> {
        let _ = group;
        Ok(())
    }

    /// Whether this host takes a new member whose state has this [descriptor](Group::describe). It is asked when the
    /// member is invited, and before its first snapshot. After `false`, the question comes again. The default takes
    /// all.
    ///
    /// The host itself defers a child whose parent here has yet to [fork](Group::fork). You need this if groups share
    /// their keys in one store. Refuse what overlaps another group here: an ancestor that lags, is down or is not
    /// destroyed yet, or a group that this host has yet to [create](crate::Host::create) by a call of its own. In the
    /// same atomic step, reserve what you accept, in addition to what you have accepted for the group before. That
    /// holds until its state machine is restored, opened with a state, or [destroyed](Self::destroy). Keep reservations
    /// in memory: after a restart, the host asks again for those that matter.
    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let _ = (group, descriptor);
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
