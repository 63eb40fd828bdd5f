//! raft-rs's [`Storage`](raft::Storage) on disk: a durable replacement for its `MemStorage`.
//!
//! [`DiskStorage`] keeps entries, the `HardState`, the `ConfState` and snapshots in a write-ahead log. You keep your
//! ready loop. The README has a whole program, and the calls that differ from `MemStorage`'s.
//!
//! ```
//! # let dir = tempfile::tempdir()?;
//! # let logger = slog::Logger::root(slog::Discard, slog::o!());
//! use oarlock_raft_storage::DiskStorage;
//!
//! let opened = DiskStorage::create(&dir, 1)?; // `open_existing` at every later start
//! opened.initialize((vec![1], vec![]))?; // the first voters and learners; does nothing at a restart
//! let (mut node, snapshot) = opened.start(&raft::Config::new(1), &logger)?; // restore your state from a snapshot
//!
//! node.campaign()?;
//! let ready = node.ready();
//! node.store().persist(&ready)?; // its snapshot, entries and hard state are durable from here on
//! node.advance(ready);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # After a crash
//!
//! Whatever a call has made durable is there, and raft-rs accepts the state, also if the crash came in the middle of a
//! call. The `ConfState` is the one that was in force at the index that your state machine has applied.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

pub use oarlock_wal as wal;
pub use raft;

mod entry;

mod error;
pub use error::Error;

mod import;

mod metadata;

mod open;
pub use open::Options;

mod read;

mod snapshots;

mod start;
pub use start::Opened;

mod storage;
pub use storage::DiskStorage;

/// The README's example, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
