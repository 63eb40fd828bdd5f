//! The stores of this crate, their encodings, the suites for implementers, and the bridge from slog.

mod conformance;
mod encoding;
mod log_stores;
#[cfg(feature = "wal")]
mod raft_loop;
mod slog_bridge;
