//! Why a backup is not read.

use std::io;

/// Why the bytes could not be read as a backup. No data was taken from them.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The device or file failed: check it, and read the backup again.
    #[error("the backup cannot be read")]
    Io(#[from] io::Error),
    /// The file is not a backup, or its beginning is damaged: use another backup.
    #[error("this is not an etcd backup: no bbolt database begins here")]
    NotADatabase,
    /// bbolt changed its format: read the backup with a newer version, or restore it with etcd and save it with an
    /// older one.
    #[error("the backup's database has format {0}; this version reads format 2")]
    UnknownFormat(u32),
    /// The file is truncated. Copy it again, or use another backup.
    #[error(
        "the backup is cut off: its database has {expected} bytes, but only {found} were found"
    )]
    CutOff {
        /// The size that the database claims to have, in bytes.
        expected: u64,
        /// Bytes that were found.
        found: u64,
    },
    /// Bytes were lost or added in transit, for example by a transfer in text mode: copy the file again.
    #[error("the backup is damaged: no backup and no database has {0} bytes")]
    WrongLength(u64),
    /// The file has no checksum, so it was not written by `etcdctl snapshot save`. Read a database that was copied from
    /// a data directory with [`Checksum::Ignored`](super::Checksum::Ignored).
    #[error("the backup has no checksum; only a database copied from a data directory has none")]
    NoChecksum,
    /// The bytes changed after the backup was saved: copy the file again, or use another backup.
    #[error("the backup is damaged: its SHA-256 checksum does not match")]
    WrongChecksum,
    /// The pages contradict each other: use another backup.
    #[error("the backup is damaged at page {page}: {what}")]
    Damaged {
        /// The page of the database.
        page: u64,
        /// The rule that the content breaks.
        what: &'static str,
    },
    /// The pages are intact, but their entries are inconsistent: use another backup.
    #[error("the backup contradicts itself in bucket `{bucket}`, entry {entry}: {what}")]
    Contradiction {
        /// The name of etcd's bucket with the entry.
        bucket: &'static str,
        /// The number of the entry in the bucket, from 0 on.
        entry: u64,
        /// The rule that the entry breaks.
        what: &'static str,
    },
    /// The backup has authentication enabled, and the caller did not ask to restore its users and roles. Without them,
    /// everybody could read the data. Another [`UsersPolicy`](super::UsersPolicy) keeps them or leaves them out.
    #[error(
        "the backup has users enabled: restored without them, everybody could read and write its data"
    )]
    UsersEnabled,
}

crate::chain::debug_as_message!(BackupError);
