//! The parts of a batch as plain values: entries, hard state and snapshot marks. They do not know their form on disk.

use std::fmt;

use bytes::Bytes;
use serde::Serialize;

/// One log entry. The log stores it and never looks into `data`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The position in the log. Entries are numbered from 1 without a gap.
    pub index: u64,
    /// The term it was proposed in; below 2^56.
    pub term: u64,
    /// A tag whose meaning the owner of the log defines. raft-rs has three: normal, and two kinds of configuration
    /// changes.
    pub kind: u8,
    /// The payload. After a read, it may be a slice of the segment's memory map, which it then keeps alive.
    pub data: Bytes,
}

impl Entry {
    /// The entry at `index`, proposed in `term`.
    #[must_use]
    pub fn new(index: u64, term: u64, kind: u8, data: impl Into<Bytes>) -> Self {
        Self { index, term, kind, data: data.into() }
    }

    /// The entry's term and index, which identify it across the cluster.
    #[must_use]
    pub const fn id(&self) -> EntryId {
        EntryId { term: self.term, index: self.index }
    }
}

/// An entry as [`Wal::visit`](crate::Wal::visit) shows it, without a copy of its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRef<'a> {
    /// The position in the log, from 1.
    pub index: u64,
    /// The term in which the entry was proposed.
    pub term: u64,
    /// The owner's tag, as [`Entry::kind`].
    pub kind: u8,
    /// The payload, in the segment's map or in a buffer of the read.
    pub data: &'a [u8],
}

impl<'a> EntryRef<'a> {
    /// The entry at `index`, proposed in `term`, with a borrowed payload.
    #[must_use]
    pub const fn new(index: u64, term: u64, kind: u8, data: &'a [u8]) -> Self {
        Self { index, term, kind, data }
    }
}

/// Identifies an entry across a cluster: two logs that agree on it agree on everything before (Raft thesis, 3.5).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize)]
pub struct EntryId {
    /// The term it was proposed in.
    pub term: u64,
    /// The entry's index.
    pub index: u64,
}

impl EntryId {
    /// The id of the entry with this index and term. The index comes first, as in [`Entry::new`].
    ///
    /// ```
    /// # use oarlock_wal::EntryId;
    /// assert_eq!(EntryId::new(42, 7), EntryId { index: 42, term: 7 });
    /// ```
    #[must_use]
    pub const fn new(index: u64, term: u64) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "index {} of term {}", self.index, self.term)
    }
}

/// What a Raft node must remember besides its entries. The latest one replaces all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct HardState {
    /// The highest term seen.
    pub term: u64,
    /// The node that got this node's vote in that term; 0 if none did.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
}

impl HardState {
    /// A hard state. `vote` is 0 if the node has not voted in `term`.
    #[must_use]
    pub const fn new(term: u64, vote: u64, commit: u64) -> Self {
        Self { term, vote, commit }
    }
}

/// The vote is in hexadecimal, as ids are everywhere.
impl fmt::Display for HardState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { term, vote, commit } = self;
        write!(f, "term {term} vote {vote:x} commit {commit}")
    }
}

/// Records that a durable snapshot covers all entries up to `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct SnapshotMark {
    /// The last entry that the snapshot covers.
    pub index: u64,
    /// That entry's term.
    pub term: u64,
    /// The configuration at that entry, in the owner's encoding. Serializes in hexadecimal.
    #[serde(serialize_with = "crate::dump::hex")]
    pub conf: Bytes,
}

impl SnapshotMark {
    /// The mark of a snapshot that ends at the entry with this index and term.
    #[must_use]
    pub fn new(index: u64, term: u64, conf: impl Into<Bytes>) -> Self {
        Self { index, term, conf: conf.into() }
    }

    /// The last entry that the snapshot covers.
    #[must_use]
    pub const fn id(&self) -> EntryId {
        EntryId { term: self.term, index: self.index }
    }
}

/// An atomic write: after a crash, the log contains either all of the batch or none of it.
///
/// The log stores the parts in the order of the fields, and reads them back in that order.
///
/// ```
/// use oarlock_wal::{Batch, Entry, HardState};
///
/// let entries = [Entry::new(1, 1, 0, "set x=1")];
/// let (term, vote, commit) = (1, 2, 0);
/// let batch = Batch::of(&entries).with_hard_state(HardState::new(term, vote, commit));
/// assert_eq!((batch.entries.len(), batch.hard_state), (1, Some(HardState { term, vote, commit })));
/// ```
#[derive(Clone, Debug, Default)]
pub struct Batch<'a> {
    /// The owner's metadata, opaque to the log. It replaces the previous metadata.
    pub metadata: Option<Bytes>,
    /// A snapshot that replaces the log. It removes every entry written before it, whatever its index, so that no stale
    /// tail can come back. The next entry is `index + 1`.
    pub install: Option<SnapshotMark>,
    /// Consecutive entries. If the log has the first index in [another term](crate::Wal::append), that entry and all
    /// after it are replaced.
    pub entries: &'a [Entry],
    /// Term, vote and commit.
    pub hard_state: Option<HardState>,
    /// A snapshot of the log's own contents. Entries after it stay; entries up to it may be released.
    pub compact: Option<SnapshotMark>,
}

impl<'a> Batch<'a> {
    /// A batch of these entries alone.
    #[must_use]
    pub fn of(entries: &'a [Entry]) -> Self {
        Self { entries, ..Self::default() }
    }

    /// A batch of this hard state alone.
    #[must_use]
    pub fn hard_state(state: HardState) -> Self {
        Self { hard_state: Some(state), ..Self::default() }
    }

    /// A mark for a snapshot that this member took.
    #[must_use]
    pub fn compact(mark: SnapshotMark) -> Self {
        Self { compact: Some(mark), ..Self::default() }
    }

    /// A mark for a snapshot that came from another member and replaces the log. It is
    /// [refused](crate::Wal::append) if the log continues it: record your own with [`compact`](Self::compact).
    #[must_use]
    pub fn install(mark: SnapshotMark) -> Self {
        Self { install: Some(mark), ..Self::default() }
    }

    /// A batch of the owner's metadata alone.
    #[must_use]
    pub fn metadata(metadata: impl Into<Bytes>) -> Self {
        Self::default().with_metadata(metadata)
    }

    /// This batch, with the owner's metadata.
    #[must_use]
    pub fn with_metadata(self, metadata: impl Into<Bytes>) -> Self {
        Self { metadata: Some(metadata.into()), ..self }
    }

    /// This batch, with the mark of a snapshot that replaces the log before the batch's entries.
    #[must_use]
    pub fn with_install(self, mark: SnapshotMark) -> Self {
        Self { install: Some(mark), ..self }
    }

    /// This batch, with a hard state.
    #[must_use]
    pub fn with_hard_state(self, state: HardState) -> Self {
        Self { hard_state: Some(state), ..self }
    }

    /// This batch, with the mark of a snapshot that this member took.
    #[must_use]
    pub fn with_compact(self, mark: SnapshotMark) -> Self {
        Self { compact: Some(mark), ..self }
    }

    /// Whether there is nothing to write.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.records() == 0
    }

    /// How many frames the batch takes.
    pub(crate) fn records(&self) -> usize {
        usize::from(self.metadata.is_some())
            + usize::from(self.install.is_some())
            + usize::from(!self.entries.is_empty())
            + usize::from(self.hard_state.is_some())
            + usize::from(self.compact.is_some())
    }
}
