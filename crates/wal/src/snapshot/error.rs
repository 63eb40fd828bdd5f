//! What can go wrong with snapshot files.

use std::io;
use std::path::{Path, PathBuf};

use super::SnapshotId;
use crate::error::copy_io_error;

/// Why a snapshot could not be written, found or read.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// There is no such snapshot. `SnapshotStore::list` returns the existing ones.
    #[error("there is no snapshot {id}")]
    NotFound {
        /// The requested snapshot.
        id: SnapshotId,
    },
    /// A snapshot of this index and term is being written or purged: wait for that to end.
    #[error("snapshot {id} is being written or purged")]
    Busy {
        /// The snapshot to be created.
        id: SnapshotId,
    },
    /// The file is damaged, by the disk or by another program: use an older snapshot after which the log still has all
    /// entries, or get one from a peer.
    #[error("{}, offset {offset}: {damage}", path.display())]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// Where in the file.
        offset: u64,
        /// What is wrong there.
        damage: Damage,
    },
    /// A newer version wrote this file. This version neither reads it nor sets it aside.
    #[error("{} has format version {version}, this program reads version 1", path.display())]
    UnknownVersion {
        /// The file that cannot be read.
        path: PathBuf,
        /// The format version in the file's header.
        version: u32,
    },
    /// The received content differs from the announced one. Nothing was kept; request the transfer again.
    #[error(
        "snapshot {id}: announced {announced_len} bytes with checksum {announced_crc:08x}, got {len} with {crc:08x}"
    )]
    Mismatch {
        /// The snapshot being received.
        id: SnapshotId,
        /// The announced length of the content in bytes.
        announced_len: u64,
        /// The announced checksum of the content.
        announced_crc: u32,
        /// The length of the received content in bytes.
        len: u64,
        /// The checksum of the received content.
        crc: u32,
    },
    /// A file operation failed. No snapshot that was committed is lost; one being written is discarded.
    #[error("cannot {op} {}", path.display())]
    Io {
        /// The operation that failed.
        op: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error. [`NoRoom::of`](crate::NoRoom::of) tells whether it is a lack of space.
        source: io::Error,
    },
    /// An earlier write or sync failed, so the contents of the disk are unknown: those of this file for a writer, those
    /// of the directory for a store. Discard the writer, or open the store again.
    #[error("an earlier write or sync failed")]
    Poisoned,
}

crate::chain::debug_as_message!(Error);

/// What is wrong with a snapshot file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// The first bytes are not those of a snapshot file.
    #[error("not a snapshot file")]
    Magic,
    /// The header's checksum does not match.
    #[error("bad header")]
    Header,
    /// The header is valid, but names another snapshot than the file's name.
    #[error("this is snapshot {found}, by its header")]
    WrongId {
        /// What the header says.
        found: SnapshotId,
    },
    /// The length of the file differs from the one in its footer, or is impossible for a snapshot file.
    #[error("wrong length of {found} bytes")]
    Length {
        /// The length in bytes.
        found: u64,
    },
    /// The checksum of a chunk does not match, or the chunk belongs elsewhere.
    #[error("bad chunk")]
    Chunk,
    /// The last bytes are not a footer, for instance because the end is missing.
    #[error("bad or missing footer")]
    Footer,
    /// Every chunk is valid, but together they are not the content that the footer describes.
    #[error("the chunks are valid, but do not match the footer")]
    Content,
    /// The disk fails to read the 4 KiB at this offset each time, while it reads other blocks. The cause is a bad
    /// sector, or a mismatch of the file system's own checksum.
    #[error("the disk cannot read this block (input/output error)")]
    Unreadable,
}

impl Error {
    pub(super) fn io(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { op, path: path.to_owned(), source }
    }

    /// Whether the call that has failed must not be tried again.
    pub(super) fn is_lasting(&self) -> bool {
        use io::ErrorKind::{Interrupted, TimedOut, WouldBlock};
        let Self::Io { source, .. } = self else { return true };
        !matches!(source.kind(), Interrupted | WouldBlock | TimedOut)
    }

    /// A copy of the error of a read, for a later call.
    pub(super) fn repeat(&self) -> Self {
        match self {
            Self::Io { op, path, source } => Self::io(op, path)(copy_io_error(source)),
            Self::Corrupt { path, offset, damage } => {
                Self::Corrupt { path: path.clone(), offset: *offset, damage: *damage }
            }
            _ => Self::Poisoned,
        }
    }
}

impl From<Error> for io::Error {
    /// For `Read` and `Write`: keeps the error as the source, and the kind of the operating system's error if there is
    /// one.
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Io { source, .. } => source.kind(),
            Error::NotFound { .. } => io::ErrorKind::NotFound,
            Error::Busy { .. } => io::ErrorKind::ResourceBusy,
            Error::Corrupt { .. } | Error::UnknownVersion { .. } | Error::Mismatch { .. } => {
                io::ErrorKind::InvalidData
            }
            Error::Poisoned => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
