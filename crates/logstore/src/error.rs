//! Errors of logs and snapshots, with their cause.

use std::io;
use std::path::PathBuf;

use crate::SnapshotId;

/// Why a log could not be read or written.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum LogError {
    /// The entry was compacted away. Use a snapshot instead.
    #[error("entry {index} was compacted away, the log begins at {first}")]
    Compacted {
        /// The entry asked for.
        index: u64,
        /// The first one held.
        first: u64,
    },
    /// The entry was never appended. This is the caller's fault.
    #[error("entry {index} is not in the log, which ends at {last}")]
    Unavailable {
        /// The entry asked for.
        index: u64,
        /// The last one held.
        last: u64,
    },
    /// The entries do not continue the log. This is the caller's fault, and the log is unchanged.
    #[error("entry {found} cannot follow, index {expected} or lower is next")]
    Gap {
        /// The first index of the entries.
        found: u64,
        /// The highest index that the first entry may have.
        expected: u64,
    },
    /// The batch or entry exceeds the log's limits. This is the caller's fault, and the log is unchanged.
    #[error("batch of {bytes} bytes is beyond the log's limit")]
    TooLarge {
        /// The size of the batch.
        bytes: u64,
    },
    /// No durable snapshot mark covers the entries to be released.
    #[error("entries below {before} cannot be released: no durable snapshot mark covers them")]
    NoMark {
        /// The index that was given to the release.
        before: u64,
    },
    /// The disk is full, or a quota or a file size limit is reached. Nothing was written. Free some space and try
    /// again. A log that cannot grow for lack of file descriptors also returns this.
    #[error("no space left for the log")]
    NoSpace {
        /// The error of the store or the operating system. It names the file, if the store keeps files.
        source: io::Error,
    },
    /// Acknowledged data cannot be read. The log cannot repair this: replace the member.
    #[error("the log is damaged: {detail}")]
    Corrupt {
        /// The store's description of the damage.
        detail: String,
        /// The damaged file, relative to the log's directory, and the offset in it, if the store keeps files and knows
        /// them.
        place: Option<(PathBuf, u64)>,
    },
    /// The operating system reported an error. After a write or sync the log is poisoned.
    #[error("cannot {op} the log")]
    Io {
        /// The operation that failed.
        op: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// An earlier write or sync failed, so the contents of the disk are unknown. Open the log again to recover.
    #[error("the log is poisoned by an earlier i/o failure")]
    Poisoned {
        /// The first failure, if the store knows it: the operation and the file. The caller may not have seen it,
        /// because a log may have threads of its own.
        #[source]
        cause: Option<Box<dyn std::error::Error + Send + Sync>>,
    },
    /// Another error of the store.
    #[error("log store: {0}")]
    Other(#[source] Box<dyn std::error::Error + Send + Sync>),
}

crate::debug_as_message!(LogError);

/// Why a snapshot could not be read or written.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// There is no such snapshot.
    #[error("there is no snapshot {0}")]
    NotFound(SnapshotId),
    /// The snapshot is damaged. Use an older one, or get one from a peer.
    #[error("snapshot {id} is damaged: {detail}")]
    Corrupt {
        /// The damaged snapshot.
        id: SnapshotId,
        /// The store's description of the damage.
        detail: String,
    },
    /// The disk is full, or a quota or a file size limit is reached. Nothing is left behind. Free some space and try
    /// again.
    #[error("no space left for a snapshot")]
    NoSpace {
        /// The error of the store or the operating system. It names the file, if the store keeps files.
        source: io::Error,
    },
    /// The operating system reported an error.
    #[error("cannot {op} a snapshot")]
    Io {
        /// The operation that failed.
        op: &'static str,
        /// The operating system's error.
        source: io::Error,
    },
    /// Another error of the store.
    #[error("snapshot store: {0}")]
    Other(#[source] Box<dyn std::error::Error + Send + Sync>),
}

crate::debug_as_message!(SnapshotError);

impl SnapshotError {
    /// Wraps an error of the operating system during the operation `op`.
    #[doc(hidden)]
    #[must_use]
    pub fn io(op: &'static str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::StorageFull
            | io::ErrorKind::QuotaExceeded
            | io::ErrorKind::FileTooLarge => Self::NoSpace { source },
            _ => Self::Io { op, source },
        }
    }
}

/// Why an entry's data cannot be read. A newer version, or another program, wrote it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HeaderError {
    /// This version does not know the kind in the first byte.
    #[error("unknown kind of payload {0}")]
    UnknownKind(u8),
    /// The data ends within the header, or a number in it is too large.
    #[error("the payload's header is cut off or malformed")]
    Malformed,
    /// The proposer's id is 0.
    #[error("the payload names no proposer")]
    NoOrigin,
    /// The levels cannot be decoded.
    #[error("levels do not decode: {0}")]
    Levels(String),
    /// The attributes cannot be decoded.
    #[error("attributes do not decode: {0}")]
    Attributes(String),
    /// The step of a comparison cannot be decoded.
    #[error("a comparison does not decode: {0}")]
    Comparison(String),
    /// The entry has a context, which Oarlock's nodes never write.
    #[error("the entry has a context")]
    Context,
}
