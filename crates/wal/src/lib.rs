//! A segmented, checksummed write-ahead log for Raft.
//!
//! It stores entries, hard state and snapshot marks for one Raft group. It works with any Raft library, because it
//! makes no Raft decisions. Any number of threads can append and read. [`Wal::append`] returns a [`Ticket`];
//! [`Wal::wait`] returns once the ticket's batch is durable, and callers that wait together share one fdatasync.
//!
//! ```
//! # let tmp = tempfile::tempdir()?;
//! use oarlock_wal::{Batch, Entry, HardState, Options};
//!
//! let log = Options::new().create(tmp.path().join("wal"), b"member 1")?;
//! let entries = [Entry::new(1, 1, 0, "set x=1"), Entry::new(2, 1, 0, "set y=2")];
//! let state = HardState { term: 1, vote: 1, commit: 0 };
//! let ticket = log.append(&Batch { hard_state: Some(state), ..Batch::of(&entries) })?;
//! assert_eq!(log.entry(2)?.data, "set y=2"); // readable at once
//! log.wait(ticket)?; // durable from here on
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! At later starts, call [`Options::open`]. [`Options::open_or_create`] does either, so it would hide a lost
//! directory.
//!
//! # After a crash
//!
//! Every batch whose ticket was waited for survives a crash. A batch that was in flight survives completely or not at
//! all. A torn tail, the partial write that a crash leaves, is copied to a file, cut off, and reported in
//! [`Wal::recovery`]. To tell other damage from a torn tail, the log records how far it was known to be durable. Such
//! damage makes opening fail with its position ([`Error::Corrupt`]), with two limits:
//!
//! - Damage that begins after the last mark, and destroys everything up to the end of the log, looks like a torn tail.
//!   The log's [thread](Options::maintainer) writes marks, which limits this to about the last 600 ms of writes.
//! - Entries of sealed segments are checked when they are read. Opening checks them only with [`Options::verify`].
//!
//! # Where to go from here
//!
//! [`Wal`] lists its methods in the order in which you call them. The files of [`snapshot`] can be used with this log,
//! with another one, or alone. The only feature, `testing`, adds the module `testing` with a simulated disk for your
//! own crash tests.
//!
//! # What this crate does not do
//!
//! It starts no thread but one for each open log's [maintenance](Options::maintainer), and that of
//! [`PacedVfs::spawn`](vfs::PacedVfs::spawn).
//! Opening a log never repairs damage: [`repair`] plans a repair, and carries it out on request. The README gives the
//! reasons for the main promises; `docs/internals/formats/wal.md` in the repository describes the format.

#![deny(unsafe_code)] // allowed only for views of mapped files
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))] // docs.rs builds with nightly, and then says which items need a feature

mod commit;
pub use commit::Ticket;

mod dump;
pub use dump::{Content, Dump, Follow, FollowEvent, MarkSlot, Record};

mod chain;

mod error;
pub use error::{Damage, Error, NoRoom};

pub mod examine;

mod format;
pub use format::FORMAT_VERSION;

mod import;
#[doc(hidden)]
pub use import::ImportPace;

mod index;

mod log;
pub use log::{Released, Wal};

mod lsn;
pub use lsn::{Lsn, SegmentId};

mod maintain;

mod mmap;

mod options;
pub use options::Options;

mod read;

mod read_only;
pub use read_only::{ReadOnly, SegmentReport};

mod record;
pub use record::{Batch, Entry, EntryId, EntryRef, HardState, SnapshotMark};

mod recover;
pub use recover::{Recovery, TornTail};

pub mod repair;

mod scan;

mod segment;

pub mod snapshot;

mod state;

mod stats;
pub use stats::{Observer, Stats};

#[cfg(feature = "testing")]
pub mod testing;

pub mod vfs;
pub use vfs::{file_system::Vfs, real::RealVfs};

/// The README's example, compiled and run.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;
