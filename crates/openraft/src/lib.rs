//! A durable log for [openraft](https://docs.rs/openraft): its `RaftLogStorage` on `oarlock-wal`.
//!
//! The module `v0_10` is for openraft 0.10. The feature `v0_9` adds the module of that name, for openraft 0.9. Both
//! work with any `RaftTypeConfig`, and need a tokio runtime. The README has the guarantees and the limits.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]
#![cfg(any(feature = "v0_10", feature = "v0_9"))]

pub use oarlock_wal as wal;

mod codec;

mod encoding;
pub use encoding::{Encoding, Json, MessagePack};

mod error;
pub use error::Error;

mod fingerprint;

mod log;

mod open;
pub use open::Options;

mod owner;

mod snapshots;
pub use snapshots::SnapshotBytes;

#[cfg(feature = "v0_10")]
pub mod v0_10;

#[cfg(feature = "v0_9")]
pub mod v0_9;

/// The README's example, compiled and run.
#[cfg(all(doctest, feature = "v0_10", feature = "v0_9"))]
#[doc = include_str!("../README.md")]
struct Readme;
