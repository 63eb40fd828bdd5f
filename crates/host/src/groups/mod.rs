//! The life of a host's groups: creating, starting, inviting and removing their members.

mod boot;
mod removal;

mod snapshots;
pub(crate) use snapshots::SnapshotDirs;

mod table;
pub(crate) use table::{Groups, Settings};

mod upkeep;
