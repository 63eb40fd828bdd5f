//! [`Machines`]: the trait that users of a host implement.

use oarlock_raftnode::{ApplyError, NodeBuilder, StateMachine};

use crate::Group;

/// Opens and destroys the state machines of a host's groups.
///
/// A closure `Fn(Group) -> S` implements this trait, for state machines that begin empty and keep no files. Its `open`
/// fails for one that [keeps its own data](StateMachine::keeps_own_data).
///
/// The methods may block. They are called on any thread. `open` and `destroy` are never called concurrently for the
/// same group.
///
/// To read a group's state, let `open` make a new state, and store a shared reference to it in this `Machines` value,
/// which you can get from [`Host::machines`](crate::Host::machines). Call [`read_index`](crate::NodeHandle::read_index)
/// before each read. Files may be named by the group's id alone, and may lie in the host's directory, because a member
/// is destroyed before its successor is opened.
pub trait Machines: Send + Sync + 'static {
    /// The state machine of one group. If groups are of several kinds, use an enum.
    type Machine: StateMachine;

    /// Opens a group's state machine: when the group is created, and at each start. The previous state machine has been
    /// dropped by then. Only a [founder](Group::is_founder) begins with the group's initial state.
    ///
    /// **Make a new state in each call: one that is left in memory from an earlier start gets its commands twice.**
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use std::sync::{Arc, Mutex};
    /// # use oarlock_host::Group;
    /// # use oarlock_host::raftnode::ApplyError;
    /// # struct List(Arc<Mutex<Vec<u64>>>);
    /// # struct Lists { for_reads: Mutex<BTreeMap<u64, Arc<Mutex<Vec<u64>>>>> }
    /// # impl Lists {
    /// fn open(&self, group: Group) -> Result<List, ApplyError> {
    ///     let state = Arc::default();
    ///     let mut for_reads = self.for_reads.lock().map_err(|_| "poisoned")?;
    ///     for_reads.insert(group.id, Arc::clone(&state)); // not `entry(group.id).or_default()`
    ///     Ok(List(state))
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// After an error, the group is [down](crate::Error::Down). Other groups are not affected.
    fn open(&self, group: Group) -> Result<Self::Machine, ApplyError>;

    /// Deletes the data of a group that was removed from this host, durably. Its state machine has been dropped. The
    /// host may call this again after it has succeeded. The host may also call it for a group that was never opened,
    /// and for the child of a [fork](Group::fork) that was interrupted. If the state machines keep nothing outside
    /// themselves, return `Ok(())`.
    ///
    /// # Errors
    /// After an error, the host retries the call every second, also after a restart.
    fn destroy(&self, group: Group) -> Result<(), ApplyError>;

    /// Whether this host accepts a new member whose state has this [descriptor](Group::describe). The host calls this
    /// when the member is invited, and before its first snapshot. After `false`, the host asks again later. If each
    /// group has a store of its own, return `true`.
    ///
    /// **Accept a descriptor that overlaps only the group's own reservation, or its member never gets a snapshot.** The
    /// descriptor is empty if the group has not described itself. A panic counts as `false`.
    ///
    /// The host itself defers a child whose parent on this host has yet to [fork](Group::fork). If groups share their
    /// keys in one store, refuse a descriptor that overlaps another group on this host. That can be an ancestor that
    /// lags, is down or is not destroyed yet, or a group that this host has yet to
    /// [create](crate::Host::create) by a call of its own.
    ///
    /// In the same atomic step, reserve the keys that you accept, in addition to those that you have accepted for the
    /// group before. The reservation lasts until the group's state machine is restored, opened with a state, or
    /// [destroyed](Self::destroy). Keep reservations in memory: after a restart, the host calls this method again for
    /// the reservations that are still needed.
    fn accept(&self, group: Group, descriptor: &[u8]) -> bool;

    /// Sets the options that only a [`NodeBuilder`] has, such as an observer or a handler for `ask_leader`. An observer
    /// must not block, because it runs on threads that all groups share.
    fn customize(&self, group: Group, builder: NodeBuilder) -> NodeBuilder {
        let _ = group;
        builder
    }
}

impl<S: StateMachine, F: Fn(Group) -> S + Send + Sync + 'static> Machines for F {
    type Machine = S;

    fn open(&self, group: Group) -> Result<S, ApplyError> {
        let machine = self(group);
        if machine.keeps_own_data() {
            let advice = "a closure cannot destroy the data that a state machine keeps: implement `Machines`";
            return Err(advice.into());
        }
        Ok(machine)
    }

    fn destroy(&self, _: Group) -> Result<(), ApplyError> {
        Ok(())
    }

    fn accept(&self, _: Group, _: &[u8]) -> bool {
        true
    }
}

/// The result of a command in the groups of `M`.
pub(crate) type Output<M> = <<M as Machines>::Machine as StateMachine>::Output;
