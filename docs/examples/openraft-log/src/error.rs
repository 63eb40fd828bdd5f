//! Why the log or a snapshot could not be read or written.

use openraft::AnyError;

/// A failure of the storage. openraft stops the node after any of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The log refused. Its error says what to do.
    #[error(transparent)]
    Wal(#[from] oarlock_wal::Error),
    /// A snapshot file could not be created, opened or removed.
    #[error(transparent)]
    Snapshot(#[from] oarlock_wal::snapshot::Error),
    /// The content of a snapshot file could not be read or written.
    #[error(transparent)]
    Io(#[from] std::io::Error),
    /// A value has no JSON form, or a program with other types wrote the data.
    #[error("cannot encode or decode a stored value")]
    Codec(#[from] serde_json::Error),
    /// The entries do not continue the log. The caller's fault; nothing was written.
    #[error("entry {index} would leave a hole: the next index is {next}")]
    Hole { index: u64, next: u64 },
    /// The state machine ended before it had saved the snapshot that a purge waited for. Nothing was purged.
    #[error("no durable snapshot covers entry {index}")]
    SnapshotNotSaved { index: u64 },
    /// The blocking task panicked, or the runtime is shutting down.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Lets the constructors of openraft's `StorageIOError` take an [`Error`], with its chain of sources.
impl From<Error> for AnyError {
    fn from(error: Error) -> Self {
        Self::new(&error)
    }
}
