//! Why the log could not be opened, read or written.

/// A failure of the log. openraft stops the node after any of them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The log refused, or the disk failed. Its error says what to do.
    #[error(transparent)]
    Wal(#[from] oarlock_wal::Error),
    /// A value has no JSON form, or a program with other types wrote the log.
    #[error(
        "cannot encode or decode a stored value ({0}): propose only values that JSON can hold, and use the types \
         with which the log was written"
    )]
    Codec(#[from] serde_json::Error),
    /// The entries do not continue the log. The caller's fault; nothing was written.
    #[error("entry {index} would leave a hole: the next index is {next}")]
    Hole {
        /// The index of the first entry that was given.
        index: u64,
        /// The index after the log's last entry.
        next: u64,
    },
    /// The state machine ended before it had installed the snapshot that a purge waited for. Nothing was purged.
    #[error("the state machine ended before it had entry {index}, so the log keeps it")]
    SnapshotNotInstalled {
        /// The last entry that was to be purged.
        index: u64,
    },
    /// The operating system cannot start a thread, or the runtime is shutting down.
    #[error("the log's work cannot be run: {0}")]
    Thread(#[from] std::io::Error),
}
