//! The other members, as a starting member sees them: bootstrapping with them, joining them, going on without them,
//! being replaced by them, and their addresses.

pub(crate) mod bootstrap;
pub(crate) mod force;
pub(crate) mod intent;
pub(crate) mod moved_members;
pub(crate) mod obstacles;
pub(crate) mod peers;
pub(crate) mod repair;
