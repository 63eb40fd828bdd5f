//! Small helpers that the crates above share with this one. No stable API.

pub use oarlock_logstore::{chain, hex};

pub mod failpoint;
pub mod ids;
pub mod random;
