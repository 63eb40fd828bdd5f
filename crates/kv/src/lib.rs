//! etcd's data model as a deterministic state machine: keys with revisions and history, transactions, leases, alarms.
//!
//! A [`Store`] is a value. The same commands in the same order give the same state, the same answers and the same
//! refusals everywhere, so it can stand behind any replicated log, or behind none. Requests and answers are etcd's
//! messages ([`pb`]).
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
//! It has no log, no files, no sockets, no threads and no clock. The owner of the log keeps the commands, and says what
//! time it is: a [`Lessor`] then knows which leases have to end.
#![warn(missing_debug_implementations)]

mod abbreviations;
mod alarm;
pub mod backup;
mod borrowing;
mod changed_ranges;
mod changes;
mod check;
pub mod command;
mod cost;
mod depth;
mod digest;
mod events;
mod hash;
mod id;
mod image;
mod lease;
mod lessor;
mod listing;
mod name;
mod older;
mod order;
mod pages;
pub mod pb;
mod pins;
mod prefetch;
mod read;
mod read_txn;
mod refusal;
mod reply;
mod shared;
mod span;
mod store;
mod table;
mod txn;
mod version;
mod versions;
pub mod watch;

pub use borrowing::{ImageSource, ValueChanged};
pub use changes::Change;
pub use check::{check_delete_range, check_put, check_range, check_txn};
pub use hash::Fingerprint;
pub use image::ImageError;
pub use lease::Lease;
pub use lessor::{Lessor, Renewal};
pub use listing::{Listing, Measuring};
pub use pages::PAGE_BYTES;
pub use read::Part;
pub use read_txn::{Comparing, is_read_only};
pub use refusal::Refusal;
pub use reply::{PendingReply, ReplyPin};
pub use shared::{ReadError, Reading, Shared, SharedImage};
pub use span::prefix_end;
pub use store::{Answer, Level, Reply, Store};
pub use table::Size;

#[doc = include_str!("../README.md")]
#[cfg(doctest)]
struct Readme;
