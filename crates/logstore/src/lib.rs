#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

#[cfg(all(feature = "protobuf-codec", feature = "prost-codec"))]
compile_error!(
    "features `protobuf-codec` and `prost-codec` exclude each other: raft-rs has one codec at a time"
);

pub use raft;

mod store;
pub use store::{
    LogBatch, LogReader, LogStore, SnapshotId, SnapshotMark, SnapshotSink, SnapshotSource,
    SnapshotStore, Space,
};

mod slog_bridge;
pub use slog_bridge::raft_logger;

// Shared with the crates above. No stable API.
#[doc(hidden)]
pub mod chain;
#[doc(hidden)]
pub mod log_scope;

mod error;
pub use error::{HeaderError, LogError, SnapshotError};

mod log_state;
pub use log_state::LogState;

pub mod convert;
pub mod encoding;

#[cfg(feature = "wal")]
mod on_wal;
#[cfg(feature = "wal")]
pub use on_wal::{SnapshotFiles, WalOptions, WalStore, WalStoreError, WalView};

#[cfg(feature = "testing")]
mod mem_store;
#[cfg(feature = "testing")]
pub use mem_store::{MemSnapshots, MemStore};

#[cfg(feature = "testing")]
pub mod testing;
