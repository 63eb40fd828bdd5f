//! The life of a host's groups: creating, starting, inviting, moving, forking and removing their members.

mod additions;
mod boot;
mod deletion;
mod fork;
mod hand_over;
mod invitations;
mod leaving;
mod moves;
mod removal;
mod reservations;

mod snapshots;
pub(crate) use snapshots::SnapshotDirs;

mod table;
pub(crate) use table::{Groups, Settings};

mod upkeep;
