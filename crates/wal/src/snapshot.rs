//! Snapshot files: the content of a state machine, written and read as a stream. After a crash a file is complete or
//! absent.
//!
//! A [`SnapshotStore`] owns a directory. [`create`](SnapshotStore::create) writes under a temporary name;
//! [`commit`](SnapshotWriter::commit) syncs, renames and syncs the directory, so that a crash at any instant leaves
//! either no file or a complete one. The caller then appends its [`SnapshotMark`](crate::SnapshotMark) to the log, in
//! this order (Raft thesis, section 5; etcd #10219).
//!
//! ```
//! use std::io::{Read, Write};
//! use oarlock_wal::snapshot::SnapshotStore;
//!
//! # let tmp = tempfile::tempdir()?;
//! let store = SnapshotStore::open(tmp.path().join("snap"))?;
//! let mut writer = store.create(42, 7)?; // index and term of the last entry it replaces
//! writer.write_all(b"everything up to entry 42")?;
//! let file = writer.commit()?; // durable from here on
//!
//! let mut content = String::new();
//! store.open_file(42, 7)?.read_to_string(&mut content)?;
//! assert_eq!(content, "everything up to entry 42");
//! assert_eq!(store.newest(|_, _| true)?, Some(file.id));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Without this crate's log
//! The store does not know [`Wal`](crate::Wal). It works beside a log of your own, or without any log. Then three tasks
//! are yours:
//!
//! * **Number the snapshots.** Index and term are only a name and a sort key: snapshots are ordered by index, then by
//!   term. Without Raft, use a growing version as the index, and 0 as the term.
//! * **Keep other processes out.** The store takes no lock, and opening it removes unfinished files. Hold a
//!   [`Vfs::lock`](crate::Vfs::lock) on a file outside the store's directory.
//! * **Decide whether an older snapshot will do.** [`newest`](SnapshotStore::newest) passes over damaged files, and
//!   returns an older snapshot or `None`. If damage must be an error, open the first of [`list`](SnapshotStore::list).
//!
//! ```
//! use std::io::{self, Write};
//! use oarlock_wal::{RealVfs, Vfs, snapshot::SnapshotStore};
//!
//! # let tmp = tempfile::tempdir()?;
//! # let dir = tmp.path();
//! let _lock = RealVfs.lock(&dir.join("LOCK"))?;
//! let store = SnapshotStore::open(dir.join("snap"))?;
//! for version in 1..=3 {
//!     let mut writer = store.create(version, 0)?;
//!     write!(writer, "state {version}")?;
//!     writer.commit()?;
//!     store.purge(version)?; // only after the commit
//! }
//! drop(store);
//!
//! let store = SnapshotStore::open(dir.join("snap"))?; // as after a restart
//! let newest = *store.list().first().ok_or("nothing was saved")?;
//! assert_eq!(io::read_to_string(store.open_file(newest.index, newest.term)?)?, "state 3");
//! assert_eq!(store.list().len(), 1);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Sending a snapshot to a peer
//! Send the content, not the file: read it from a [`SnapshotReader`], write it into a [`SnapshotWriter`] there, and
//! finish with [`commit_expecting`](SnapshotWriter::commit_expecting), passing the length and checksum that the
//! sender's reader reported. Equal content for the same index and term produces the same file, byte for byte.
//!
//! # What is promised
//! * A checksum covers every byte, and is verified before the byte is returned.
//! * One `write` or `read` moves its whole buffer. After an error, no later call passes the file off as complete.
//! * Reader and writer each hold at most one 64 KiB chunk in memory, whatever lengths the file contains.
//! * While a [`SnapshotReader`] lives, its file is not purged.
//! * Files that the store did not write are reported and never touched.
//!
//! # What is not promised
//! Damaged files are not repaired. The checksums are CRC-32: they find accidents, not forgeries. Open only one store
//! for a directory. If the data directory also holds a log, open the log first: its lock keeps other processes out.
//!
//! # The file, version 1
//! Named `<index>-<term>.snap`, each as sixteen lower-case hexadecimal digits; `.snap.tmp` while it is being written,
//! `.snap.broken` once it is set aside. All integers are little-endian, all checksums CRC-32 (IEEE).
//!
//! | at | bytes | header |
//! |---:|---:|---|
//! | 0 | 8 | magic `"OARSNAP\n"` |
//! | 8 | 4 | version, 1 |
//! | 12 | 4 | chunk size, 65536 |
//! | 16 | 8 | index |
//! | 24 | 8 | term |
//! | 32 | 4 | zero |
//! | 36 | 4 | checksum of the 36 bytes before: the file's *key* |
//!
//! Every version has a header of this layout. Then the content in chunks of 65536 bytes, the last one shorter, none
//! empty:
//!
//! | at | bytes | chunk |
//! |---:|---:|---|
//! | 0 | 4 | checksum of key, offset in the file (8 bytes), `length`, and the checksum of the data |
//! | 4 | 4 | `length` of the data in bytes |
//! | 8 | `length` | data |
//!
//! The footer is at the very end, so that the length of the content is known before the first chunk is read:
//!
//! | at | bytes | footer |
//! |---:|---:|---|
//! | 0 | 4 | checksum of key, offset in the file (8 bytes), and the 16 bytes that follow |
//! | 4 | 4 | `0xffff_ffff`, which is no chunk's length |
//! | 8 | 8 | length of the content |
//! | 16 | 4 | checksum of the content: the chunks' data checksums combined |

mod error;
pub use error::{Damage, Error};

mod format;

mod name;
pub use name::SnapshotId;
pub(crate) use name::is_snapshot;

mod place;
#[doc(hidden)]
pub use place::Place;

mod reader;
pub use reader::SnapshotReader;

mod store;
pub use store::{Options, SnapshotStore};

mod writer;
pub use writer::{SnapshotFile, SnapshotWriter};
