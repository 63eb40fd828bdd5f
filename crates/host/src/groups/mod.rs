//! The life of a host's groups: creating, starting, inviting, moving, forking and removing their members.

mod additions;
mod balance;
mod boot;
mod deletion;
mod drain;
mod fork;
mod hand_over;
mod invitations;
mod leaving;
mod log_space;
mod moves;
mod quotas;
mod removal;
mod reservations;
mod search;

mod snapshots;
pub(crate) use snapshots::SnapshotDirs;

mod summary;

mod table;
pub(crate) use table::{Groups, Settings};

mod upkeep;
