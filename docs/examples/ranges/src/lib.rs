//! A key-value store in ranges. Each range is a Raft group of `oarlock-host`, with its data in redb.

pub mod bounds;
pub mod machine;
pub mod machines;
pub mod placement;
pub mod protocol;
pub mod router;
pub mod server;
pub mod store;

/// The error of a state machine, and of everything else here.
pub type Failure = oarlock_host::raftnode::ApplyError;
