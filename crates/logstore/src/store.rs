//! The storage traits: what a node needs from a durable log and from a snapshot store.
//!
//! One thread writes a [`LogStore`], and others read it through [`LogReader`]s. The trait is independent of raft-rs's
//! `Storage`, which panics on most errors; `LogView` of `oarlock-core` connects the two.

use std::io::{Read, Write};
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::{ConfState, Entry, HardState};
use serde::{Deserialize, Serialize};

use crate::{LogError, LogState, SnapshotError};

/// Identifies a snapshot by the last log entry that it covers.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct SnapshotId {
    /// Index of the last entry covered; never 0 for a snapshot that exists.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
}

impl SnapshotId {
    /// The id of the snapshot that ends with the entry at `index`, of `term`.
    #[must_use]
    pub const fn new(index: u64, term: u64) -> Self {
        Self { index, term }
    }
}

impl std::fmt::Display for SnapshotId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// The log's record of a snapshot: its last entry, and the configuration there.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SnapshotMark {
    /// Index of the last entry covered.
    pub index: u64,
    /// Term of that entry.
    pub term: u64,
    /// The configuration as of that entry. The order of the ids in it has no meaning.
    pub conf_state: ConfState,
}

impl SnapshotMark {
    /// The mark of the snapshot that ends with the entry at `index`, of `term`.
    #[must_use]
    pub const fn new(index: u64, term: u64, conf_state: ConfState) -> Self {
        Self { index, term, conf_state }
    }

    /// The id of the snapshot.
    #[must_use]
    pub const fn id(&self) -> SnapshotId {
        SnapshotId { index: self.index, term: self.term }
    }
}

/// A unit of writing: after a crash it is there completely, or not at all. Its parts take effect in the order of the
/// fields.
#[derive(Clone, Debug, Default)]
pub struct LogBatch<'a> {
    /// Replaces the owner's record.
    pub metadata: Option<Bytes>,
    /// A received snapshot. It removes all entries written before it, whatever their index.
    pub install: Option<SnapshotMark>,
    /// Consecutive entries that continue the log. If the log already has the first index, that entry and all after it
    /// are replaced.
    pub entries: &'a [Entry],
    /// Replaces term, vote and commit.
    pub hard_state: Option<HardState>,
    /// A durable snapshot of this node's own state. Entries up to it may be released, and are readable until then.
    pub compact: Option<SnapshotMark>,
}

impl<'a> LogBatch<'a> {
    /// A batch of only these entries.
    #[must_use]
    pub fn of(entries: &'a [Entry]) -> Self {
        Self { entries, ..Self::default() }
    }

    /// The part of [`LogStore::max_batch`] that an entry takes.
    #[must_use]
    pub fn cost(entry: &Entry) -> u64 {
        entry.data.len() as u64 + 32
    }

    /// Splits the batch into parts of at most `limit` bytes ([`LogStore::max_batch`]). Each part leaves a log that
    /// boots.
    #[doc(hidden)]
    pub fn parts(mut self, limit: u64) -> impl Iterator<Item = Self> {
        std::iter::from_fn(move || {
            if self.is_empty() {
                return None;
            }
            let (entries, later) = self.entries.split_at(fitting(self.entries, limit));
            let Some(last) = entries.last().filter(|_| !later.is_empty()) else {
                return Some(std::mem::take(&mut self));
            };

            self.entries = later;
            let mut hard_state = self.hard_state.clone();
            if let Some(hard_state) = &mut hard_state {
                // The new term goes with the first part, but the commit index must not be beyond the last entry
                // written.
                hard_state.commit = hard_state.commit.min(last.index);
            }
            let metadata = self.metadata.take();
            let install = self.install.take();
            Some(Self { metadata, install, entries, hard_state, compact: None })
        })
    }

    /// Whether the batch is empty.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.metadata.is_none()
            && self.install.is_none()
            && self.entries.is_empty()
            && self.hard_state.is_none()
            && self.compact.is_none()
    }
}

/// How many entries fit into `limit` bytes; at least one, if there is any.
fn fitting(entries: &[Entry], limit: u64) -> usize {
    let mut bytes = 0;
    for (count, entry) in entries.iter().enumerate() {
        bytes += LogBatch::cost(entry);
        if bytes > limit {
            return count.max(1);
        }
    }
    entries.len()
}

/// A durable log, for its only writer.
///
/// Implement it to keep the log in a store of your own. The suite `testing::log_store` (feature `testing`) checks this
/// contract, and the example `own_store` of `oarlock-raftnode` is an implementation that runs it. [`LogState::after`]
/// checks a batch and computes the next state, [`encoding`](crate::encoding) turns state and entries into bytes, and
/// `SnapshotFiles` (feature `wal`) keeps the snapshots beside such a log.
///
/// * `append` is atomic, and what it wrote is readable at once, through every reader, but not yet durable;
/// * once `sync` returns `Ok`, everything appended before survives power loss;
/// * after a crash the log holds a prefix of the appended batches, at least up to the last sync;
/// * a failed write or sync poisons the log for good: every later `append` and `sync` returns [`LogError::Poisoned`],
///   because the contents of the disk are unknown. Opening the log again recovers it.
///
/// The log never reduces term, vote, commit index and marks by itself. The caller must not write lower ones.
pub trait LogStore: Send + 'static {
    /// The present state of the log, durable or not.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if a stored configuration does not decode, or an I/O failure.
    fn state(&self) -> Result<LogState, LogError>;

    /// A reader for other threads, valid until the log is closed.
    fn reader(&self) -> Arc<dyn LogReader>;

    /// Writes a batch.
    ///
    /// # Errors
    /// [`LogError::Gap`] or [`LogError::TooLarge`] for a batch that breaks the rules, [`LogError::NoSpace`] when there
    /// is no room: these leave the log as it was. [`LogError::Io`] poisons it.
    fn append(&mut self, batch: &LogBatch<'_>) -> Result<(), LogError>;

    /// The limit for the entries of a batch, as the sum of [their costs](LogBatch::cost). The node splits larger
    /// batches, and refuses to start if the largest request would not fit.
    fn max_batch(&self) -> u64 {
        u64::MAX
    }

    /// Whether all calls return within microseconds, as those of a log in memory do. The answer must not change.
    /// Defaults to `false`.
    ///
    /// A node with its own threads then writes on the thread that runs its loop, which saves two wakes for each write.
    /// Never declare it for a disk: the node sends no heartbeats during a write.
    fn never_blocks(&self) -> bool {
        false
    }

    /// Makes everything appended so far durable.
    ///
    /// # Errors
    /// Any failure poisons the log for good and is never retried.
    fn sync(&mut self) -> Result<(), LogError>;

    /// Allows the log to free the storage of entries below `before`. It may keep more, and may go on freeing after the
    /// call. The caller must have made a mark at `before - 1` or later durable.
    ///
    /// # Errors
    /// As for [`append`](Self::append), and [`LogError::NoMark`] if no durable mark covers what would be freed.
    fn release(&mut self, before: u64) -> Result<(), LogError>;

    /// The approximate size of the log in bytes.
    fn size(&self) -> u64;

    /// Makes everything durable and closes the log.
    ///
    /// # Errors
    /// As for [`sync`](Self::sync).
    fn close(self: Box<Self>) -> Result<(), LogError>;
}

/// How much room a log has on its disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Space {
    /// The log can grow, as far as it knows.
    #[default]
    Enough,
    /// The disk is nearly full. The node refuses new commands, and still takes the entries of its leader.
    Low,
    /// The rest is needed for the writes in progress, for elections and for compaction. The node takes no more data.
    Exhausted,
}

/// Reads a log from any thread, also while it is written.
pub trait LogReader: Send + Sync + 'static {
    /// Entries `[low, high)`, cut off after `max_bytes` of data; at least one if the range holds any.
    ///
    /// # Errors
    /// [`LogError::Compacted`] if `low` is below the first index, [`LogError::Unavailable`] if `high - 1` is above the
    /// last, [`LogError::Corrupt`] if an entry does not read back as it was written.
    fn entries(&self, low: u64, high: u64, max_bytes: u64) -> Result<Vec<Entry>, LogError>;

    /// The term of an entry, of the newest mark's index, or of the entry before the first if it is known.
    ///
    /// The answer must come from memory, because the node thread asks, and must not wait for a disk. Terms never
    /// decrease along a log, so it is enough to store where each term begins.
    ///
    /// # Errors
    /// As for [`entries`](Self::entries).
    fn term(&self, index: u64) -> Result<u64, LogError>;

    /// Index of the first entry held.
    fn first_index(&self) -> u64;

    /// Index of the last entry held.
    fn last_index(&self) -> u64;

    /// How much room the log has. The node thread asks in each iteration, so the answer must come from memory.
    ///
    /// Defaults to [`Space::Enough`]. A full disk then ends the node with [`LogError::NoSpace`].
    fn space(&self) -> Space {
        Space::Enough
    }
}

/// A store of snapshots. Each snapshot is stored completely or not at all, verified while it is read, and written and
/// read as a stream.
///
/// The suite `testing::snapshot_store` (feature `testing`) checks this contract for any implementation.
pub trait SnapshotStore: Send + Sync + 'static {
    /// Starts to write a snapshot, which replaces one of the same id when it is committed. Dropping the sink abandons
    /// it. Snapshots of different ids are written at the same time, so each needs a temporary file of its own.
    ///
    /// # Errors
    /// An I/O failure; nothing is left behind.
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError>;

    /// Opens a snapshot for reading. It is not purged before the source is dropped.
    ///
    /// # Errors
    /// [`SnapshotError::NotFound`], [`SnapshotError::Corrupt`] or an I/O failure. Damage further on causes an
    /// `io::Error` of kind `InvalidData` while reading, because each byte is verified before it is returned.
    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError>;

    /// The newest complete snapshot for which `vouched` returns true. A damaged one is set aside, and the next older
    /// one is tried. One that the disk cannot read may be skipped, but must stay, because the disk may recover.
    ///
    /// Call `vouched` before you verify a snapshot. A bootstrap learns from these calls that the store is not empty.
    ///
    /// # Errors
    /// An I/O failure. If there is no snapshot, the result is `Ok(None)`.
    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError>;

    /// Removes snapshots with an index below `keep_from`, except pinned ones.
    ///
    /// # Errors
    /// An I/O failure. Snapshots removed before it stay removed.
    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError>;

    /// The snapshots that have vanished without a purge, and can be written again. A node asks once a second, and
    /// replaces the one that it needs. The default finds none.
    fn lost(&self) -> Vec<SnapshotId> {
        Vec::new()
    }
}

impl<S: SnapshotStore + ?Sized> SnapshotStore for Arc<S> {
    fn create(&self, id: SnapshotId) -> Result<Box<dyn SnapshotSink>, SnapshotError> {
        (**self).create(id)
    }

    fn open(&self, id: SnapshotId) -> Result<SnapshotSource, SnapshotError> {
        (**self).open(id)
    }

    fn newest(
        &self,
        vouched: &dyn Fn(SnapshotId) -> bool,
    ) -> Result<Option<SnapshotId>, SnapshotError> {
        (**self).newest(vouched)
    }

    fn purge(&self, keep_from: u64) -> Result<(), SnapshotError> {
        (**self).purge(keep_from)
    }

    fn lost(&self) -> Vec<SnapshotId> {
        (**self).lost()
    }
}

/// A snapshot being written.
#[must_use = "a sink that is dropped before `commit` leaves no snapshot"]
pub trait SnapshotSink: Write + Send {
    /// Makes the snapshot durable under its id, and returns the size of its content in bytes.
    ///
    /// # Errors
    /// An I/O failure. The store then has no snapshot with this id, or the earlier one.
    fn commit(self: Box<Self>) -> Result<u64, SnapshotError>;

    /// From now on, completing this snapshot matters more than the latency of a log on the same disk: a member waits
    /// for it, or the log grows fast. It may be called repeatedly. By default it does nothing.
    fn hurry(&mut self) {}
}

/// A snapshot being read.
pub struct SnapshotSource {
    /// The size of the content in bytes.
    pub len: u64,
    /// The content, which is verified while it is read.
    pub content: Box<dyn Read + Send>,
}

impl SnapshotSource {
    /// A snapshot whose `content` has `len` bytes.
    #[must_use]
    pub fn new(len: u64, content: impl Read + Send + 'static) -> Self {
        Self { len, content: Box::new(content) }
    }
}

impl std::fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotSource").field("len", &self.len).finish_non_exhaustive()
    }
}
