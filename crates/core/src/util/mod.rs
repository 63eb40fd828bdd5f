//! Small helpers that the crates above share with this one. No stable API.

pub use oarlock_logstore::chain;

pub mod failpoint;
pub mod hex;
pub mod ids;
pub mod random;
pub(crate) mod retry_timeout;
