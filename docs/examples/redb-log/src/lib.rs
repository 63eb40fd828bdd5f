//! A Raft log in [redb](https://docs.rs/redb), for `oarlock-raftnode`.
//!
//! [`RedbLog`] is the part to copy. [`Journal`] is a small state machine for the program and the tests.
#![forbid(unsafe_code)]
#![warn(missing_docs)]

mod store;
pub use store::RedbLog;

mod error;
mod reader;

mod journal;
pub use journal::Journal;
