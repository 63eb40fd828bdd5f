//! [`StartMode`].

#[cfg(doc)]
use super::NodeSetup;

/// What [`NodeSetup::start`] does about lost directories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StartMode {
    /// A member that has lost its directory is refused until its URL is removed from the cluster.
    #[default]
    Plain,
    /// A member with an empty directory replaces the one that had its URL, under a new id. Set this mode on all
    /// members, because the member that receives the request needs it too. That member removes the predecessor only if
    /// the predecessor is not connected, the new member answers at its URL, a majority runs without the predecessor, no
    /// other member is still joining, and the limit of learners leaves room for the new one. A permanent learner is
    /// replaced by a learner.
    ///
    /// The URL has to be in the list of the member that receives the request. A URL proves no identity: any process
    /// that takes over the address can read the state. With an `https` URL and [open joins](NodeSetup::open_joins), a
    /// trusted certificate admits the new member instead.
    Replace,
    /// The majority is lost for good, and this member continues alone with its whole log, including entries that are
    /// not known to be committed. Entries that only other members had are lost. The former members' URLs count as
    /// invited, like those of the list, which may be empty.
    ///
    /// During the [founding delay](NodeSetup::founding_delay), the member first queries the members that its log or the
    /// list names, the members that their answers name, and the members that dial it. The rescue is refused if a
    /// majority answers, if another survivor has a newer log or has been rescued, if a process at one of the URLs
    /// cannot be queried, or if the directory has no data. A member that is already the only voter just restarts.
    ///
    /// This mode may have been left in the program by mistake. So if the directory's previous start also had this mode,
    /// even a refused start, the call never rescues. It restarts the member once a majority answers, and otherwise
    /// fails after the [timeout](NodeSetup::join_timeout). One start of another kind allows the next rescue, and ends
    /// the invitation of the former members.
    Rescue,
    /// As [`Replace`](Self::Replace), and a member whose directory is damaged, or is an older copy, is replaced too.
    /// Set this mode on all members. Once the old id is removed, the data moves to `set-aside` in the directory. While
    /// that exists, a further repair is refused. Move it elsewhere when you know the cause, and delete it only once the
    /// cluster is known to have its data.
    ///
    /// An older copy shows only when the member runs. The node then ends, and the next start repairs it.
    ///
    /// Never repaired are data of a newer version, of another member or history, of a member that has diverged or was
    /// left out of a rescue, of a state machine with its own data, and a directory that has never run in this mode.
    /// Nor is an older copy without a history id, if its log holds the id of its directory.
    Repair,
}
