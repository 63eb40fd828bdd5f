//! etcd's data model as a deterministic state machine: keys with revisions and history, transactions, leases, alarms,
//! users.
//!
//! A [`Store`] is a value. The same commands in the same order give the same state, the same answers and the same
//! refusals everywhere, so the store can be used with any replicated log, or without one. Requests and answers are
//! etcd's messages ([`pb`]); [`txn`] builds the transactions.
//!
//! ```
//! use oarlock_kv::{Answer, Store, pb::{PutRequest, RangeRequest, command::Op}};
//!
//! let mut store = Store::default();
//! for value in ["hello", "good evening"] {
//!     let put = PutRequest { key: "greeting".into(), value: value.into(), ..Default::default() };
//!     store.apply(&Op::Put(put), Answer::Wanted)?;
//! }
//! let read = RangeRequest { key: "greeting".into(), ..Default::default() };
//! assert_eq!(store.range(&read)?.kvs[0].value, "good evening");
//! let earlier = store.range(&RangeRequest { revision: 2, ..read })?; // the first change made revision 2
//! assert_eq!(earlier.kvs[0].value, "hello");
//! # Ok::<(), oarlock_kv::Refusal>(())
//! ```
//!
//! # What this crate does not do
//! This crate has no log, no files, no sockets, no threads and no clock. The owner of the log keeps the commands, and
//! passes the time to a [`Lessor`], which then knows which leases have expired.
#![forbid(unsafe_code)]
#![warn(missing_debug_implementations)]

pub use oarlock_auth as auth;

pub mod backup;

mod chain;

pub mod command;
pub use command::check::{check_delete_range, check_put, check_range, check_txn};

mod id;

mod image;
pub use image::ImageError;

mod lessor;
pub use lessor::{Lessor, Renewal};

pub mod pb;

mod refusal;
pub use refusal::{Refusal, Rejection};

pub mod rights;

mod shared;
pub use shared::{
    ReadError, Reading, Shared, SharedImage,
    listing::{Listing, ListingParts, Measuring},
    read_txn::{Comparing, is_read_only},
    reply::{PendingReply, ReplyPin},
};

mod skip;
pub use skip::TooManyRevisions;

mod span;
pub use span::prefix_end;

mod store;
pub use store::{
    Answer, Level, Reply, Store,
    changes::Change,
    checkpoint::{Checkpoint, LeaseClock},
    hash::Fingerprint,
    lease::Lease,
    read::Part,
};

mod table;
pub use table::Size;

pub mod txn;

pub mod watch;

#[doc = include_str!("../README.md")]
#[cfg(doctest)]
struct Readme;
