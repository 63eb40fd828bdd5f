//! [`Group`]: a state machine's handle to its host.

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use oarlock_host_core::members::{GroupMember, generation_of};
use oarlock_raftnode::{ApplyError, Committed, SnapshotView, StateMachine};

use crate::Error;
use crate::peers::Descriptor;

/// A group's member on this host.
///
/// A state machine that wants to split its group keeps the `Group` that is passed to
/// [`Machines::open`](crate::Machines::open).
#[derive(Clone)]
pub struct Group {
    /// The id of the group.
    pub id: u64,
    /// The id of this host's member in it; see [`host_of`](crate::host_of).
    pub member: u64,
    /// `None` unless this value was passed to the state machine of a starting node.
    attachment: Option<Arc<Attachment>>,
}

/// What a state machine's [`Group`] shares with the host, for one start of the member.
pub(crate) struct Attachment {
    pub(crate) host: Weak<dyn Fork>,
    pub(crate) descriptor: Arc<Descriptor>,
    /// The error of the first fork that has failed, after which the member must not continue (H9).
    pub(crate) fork_error: OnceLock<String>,
}

/// The initial state of a forked group; `None` if its state machine stores that state itself.
pub(crate) type FirstState = Option<Box<dyn SnapshotView>>;

/// Builds a child's initial state at the given machine level.
pub(crate) type MakeChild<'a> = Box<dyn FnOnce(Group, u32) -> Result<FirstState, ApplyError> + 'a>;

pub(crate) trait Fork: Send + Sync {
    fn fork(
        self: Arc<Self>,
        parent: GroupMember,
        index: u64,
        child: u64,
        make: MakeChild<'_>,
    ) -> Result<bool, Error>;
}

impl Group {
    /// The index at which the log of a forked group begins.
    pub const FORK_INDEX: u64 = oarlock_host_core::members::FORK_INDEX;

    /// The longest [descriptor](Self::describe), in bytes.
    pub const MAX_DESCRIPTOR: usize = 16 << 10;

    pub(crate) fn attached(place: GroupMember, attachment: Arc<Attachment>) -> Self {
        Self { attachment: Some(attachment), ..place.into() }
    }

    /// Whether [`Host::create`](crate::Host::create) has created this member, so that it begins with the group's
    /// initial state. Any other member owns no keys until it has restored a snapshot, or has received its own data from
    /// a fork.
    #[must_use]
    pub const fn is_founder(&self) -> bool {
        generation_of(self.member) == 0
    }

    /// Sets the group's *descriptor*, which says what the state covers now, such as the bounds of its keys. Invitations
    /// and snapshots carry the descriptor to [`Machines::accept`](crate::Machines::accept) on other hosts.
    ///
    /// Call it in `open`, in [`restore`](StateMachine::restore), and after each [`fork`](Self::fork). The descriptor is
    /// empty until the first call. What a state covers must change only by a fork, and never grow.
    ///
    /// # Errors
    /// [`Error::LongDescriptor`].
    pub fn describe(&self, descriptor: impl Into<Bytes>) -> Result<(), Error> {
        let bytes = descriptor.into();
        if bytes.len() > Self::MAX_DESCRIPTOR {
            return Err(Error::LongDescriptor { group: self.id, bytes: bytes.len() });
        }
        if let Some(attachment) = &self.attachment {
            attachment.descriptor.set(bytes);
        }
        Ok(())
    }

    /// Splits this group: bootstraps the group `child` from a part of this group's state. Call it in
    /// [`StateMachine::apply`], for that `entry`, and remove that part from this group's state afterwards. Each member
    /// creates the child on its own host, so nothing is sent. The child has a member wherever this group has one at
    /// that entry, so the child continues a move that is under way. Take the child's id from
    /// [`Host::new_group_id`](crate::Host::new_group_id), and put it into the command.
    ///
    /// `make` returns a state machine with the child's state. It must use the id of the group that is passed to it,
    /// which differs from `child` after a [rename](crate::Host::rename_child). The host takes a snapshot of that state
    /// machine, or flushes it if it [keeps its own data](StateMachine::keeps_own_data). The host then drops it, and
    /// [opens](crate::Machines::open) the child as after a restart. The child is durable when this returns `true`.
    ///
    /// `false` means that `make` was not called. Either the entry is being applied again after a restart, or the
    /// child's member on this host was already started by an invitation, or was removed. Remove the part from this
    /// group's state in that case too, and keep only the data that belongs to another group on this host.
    ///
    /// **If the part is removed only inside `make`, or only after `true`, it returns to this group at a restart.**
    ///
    /// ```
    /// # use std::collections::BTreeMap;
    /// # use oarlock_host::raftnode::{ApplyError, Committed};
    /// # use oarlock_host::{Group, StateMachine};
    /// # struct Range<S> { group: Group, keys: BTreeMap<u64, String>, new: fn(Group, BTreeMap<u64, String>) -> S }
    /// # impl<S: StateMachine> Range<S> {
    /// fn split(&mut self, entry: &Committed<'_>, at: u64, child: u64) -> Result<(), ApplyError> {
    ///     let upper = self.keys.range(at..).map(|(key, value)| (*key, value.clone())).collect();
    /// #   let new_range = self.new;
    ///     self.group.fork(entry, child, |group| Ok(new_range(group, upper)))?;
    ///     self.keys.retain(|key, _| *key < at); // after `true` and after `false`
    ///     Ok(())
    /// }
    /// # }
    /// ```
    ///
    /// Hold no lock and no transaction of your store during the call, because the call may wait for
    /// [`Machines`](crate::Machines) on another thread, and opens the child on this one. So commit the open batch
    /// first.
    ///
    /// If the state machine keeps its own data, `make` must store the child with the applied index
    /// [`FORK_INDEX`](Self::FORK_INDEX). If groups share their keys in one database, the same commit must give the
    /// parent its new bounds, and `entry.index` as its applied index. The host completes a fork that a crash interrupts
    /// after that commit. Every other commit that changes bounds, after `false` or in a restore, needs a sync.
    ///
    /// # Errors
    /// Return the error from `apply` at once, and commit nothing, because this member cannot continue without the
    /// child. The host fails an `apply` that returns `Ok` instead. After [`Error::ChildExists`], the member keeps its
    /// data, and waits for [`Host::rename_child`](crate::Host::rename_child).
    ///
    /// [`Error::ZeroId`] is the exception: all members get it alike, and would never continue if `apply` returned it.
    /// Answer it as an invalid command, and keep the part.
    pub fn fork<S: StateMachine>(
        &self,
        entry: &Committed<'_>,
        child: u64,
        make: impl FnOnce(Self) -> Result<S, ApplyError>,
    ) -> Result<bool, Error> {
        let attachment = self.attachment.as_ref().ok_or(Error::NotFound { group: self.id })?;
        attachment.descriptor.changes_at(entry.index);

        let parent = GroupMember { id: self.id, member: self.member };
        let make = Box::new(|group, level| first_state(make(group)?, level));
        let host = attachment.host.upgrade().ok_or(Error::Stopped);
        let forked = host.and_then(|host| host.fork(parent, entry.index, child, make));

        // All members get `ZeroId` alike, so `apply` may answer it as an invalid command.
        if let Err(error) = &forked
            && !matches!(error, Error::ZeroId)
        {
            attachment.fork_error.get_or_init(|| format!("{error:?}"));
        }
        forked
    }
}

/// Snapshots or flushes a child's state machine, and drops the state machine.
pub(crate) fn first_state(
    mut machine: impl StateMachine,
    level: u32,
) -> Result<FirstState, ApplyError> {
    machine.level_changed(level);
    if !machine.keeps_own_data() {
        return machine.snapshot().map(Some);
    }
    if machine.applied_index() != Group::FORK_INDEX {
        return Err(
            "store the child's data together with the applied index `Group::FORK_INDEX`".into()
        );
    }
    machine.flush(Group::FORK_INDEX).map(|()| None)
}

impl From<GroupMember> for Group {
    fn from(GroupMember { id, member }: GroupMember) -> Self {
        Self { id, member, attachment: None }
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Group")
            .field("id", &self.id)
            .field("member", &self.member)
            .finish_non_exhaustive()
    }
}
