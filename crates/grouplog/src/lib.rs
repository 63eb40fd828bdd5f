#![doc = include_str!("../README.md")]
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

/// The traits that a [`GroupStore`] implements, and raft-rs.
pub use oarlock_logstore::{
    self as logstore, LogBatch, LogError, LogReader, LogState, LogStore, raft,
};
/// The underlying write-ahead log, for its options and statistics.
pub use oarlock_wal as wal;

mod error;
pub use error::Error;

mod format;
pub use format::FORMAT_VERSION;

mod group;
mod journal;

mod log;
pub use log::{GroupLog, Stats};

mod options;
pub use options::Options;

mod reader;
mod replay;
mod shared;
mod space;

mod store;
pub use store::GroupStore;

mod sweep;
mod table;
