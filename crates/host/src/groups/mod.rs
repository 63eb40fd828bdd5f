//! The lifecycle of a host's groups: creating, starting, inviting, moving, forking and removing their members.

mod additions;
mod balance;

mod boot;
pub(crate) use boot::Bootstrap;

mod deletion;
mod drain;
mod fork;
mod fork_check;
mod hand_over;
mod pending_deletions;

mod hold;
pub(crate) use hold::adopt_copy;

mod inspect;
mod invitations;
mod leavers;
mod leaving;
mod log_space;
mod moves;
mod quotas;
mod removal;
mod rescues;
mod reservations;
mod search;

mod snapshots;
pub(crate) use snapshots::SnapshotDirs;

mod summary;
mod survivors;

mod table;
pub(crate) use table::{Groups, Settings};

mod periodic_work;
