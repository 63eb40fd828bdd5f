//! Small helpers that the crates above share with this one. No stable API.

pub mod chain;
pub mod failpoint;
pub mod hex;
pub mod random;
pub(crate) mod slog_bridge;
