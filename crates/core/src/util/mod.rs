//! Small helpers that the crates above share with this one. No stable API.

pub use oarlock_logstore::chain;

pub mod failpoint;
pub mod hex;
pub mod random;
pub(crate) mod slog_bridge;
