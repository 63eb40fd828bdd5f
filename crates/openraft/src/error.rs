//! Why the log could not be opened, read or written.

use std::fmt;
use std::path::PathBuf;

/// A failure of the log. openraft stops the node after any that it gets.
#[derive(thiserror::Error)]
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
    /// openraft has installed a leader's snapshot without the `DiskSnapshots` of the log. Nothing was purged.
    #[error(
        "no snapshot in {} covers entry {index}, so the log keeps its entries: give Raft::new the DiskSnapshots that \
         was opened with the log, and not the state machine inside it. Then start again",
        dir.display()
    )]
    SnapshotNotSaved {
        /// The directory of the snapshots.
        dir: PathBuf,
        /// The last entry that was to be purged.
        index: u64,
    },
    /// After `install_snapshot`, the state machine's `applied_state` lacks the snapshot's log id or members.
    #[error(
        "the state machine has installed a snapshot, but its applied_state does not report that snapshot's {field}: \
         store both fields of the meta in install_snapshot, and start again"
    )]
    SnapshotNotReported {
        /// The field of the snapshot's `meta` that is missing.
        field: &'static str,
    },
    /// The operating system cannot start a thread, or the runtime is shutting down.
    #[error("the log's work cannot be run: {0}")]
    Thread(#[from] std::io::Error),
    /// The directory has no log or an empty one, although this is a restart or the state machine has applied entries.
    #[error(
        "{} has no log: correct its path, and that of the snapshots. Call create only for a new member, which has no \
         state or snapshot. If the member has only ever run on another store, call import; that store is stale once \
         it has run on this one. If the log is lost, remove the member, move its snapshots and its state aside, and \
         add it under a new id",
        dir.display()
    )]
    LogMissing {
        /// The directory that was given.
        dir: PathBuf,
    },
    /// The log's vote is older than an entry that the state machine has applied, so the log has forgotten votes.
    #[error(
        "the log in {} is an old copy, or another member's: its vote is older than the applied entry {index}. \
         Correct the path. If the newer log is lost, remove the member, move its data aside, and add it under a new id",
        dir.display()
    )]
    LogStale {
        /// The directory that was opened.
        dir: PathBuf,
        /// The last entry that the state machine has.
        index: u64,
    },
    /// The directory has a log that is not empty, so none is created or imported there.
    #[error(
        "{} has a log already: start with open_existing. An import there has finished, and its source is \
         stale once the member has run. Move the directory aside only if the member has never run on it",
        dir.display()
    )]
    LogExists {
        /// The directory that was given.
        dir: PathBuf,
    },
    /// An import was interrupted, so the directory holds only a part of the log.
    #[error(
        "the import into {} has not finished: repeat it",
        dir.display()
    )]
    ImportUnfinished {
        /// The directory that was opened.
        dir: PathBuf,
    },
    /// The source of an import lacks an entry that is applied, committed, or in the snapshot.
    #[error(
        "the source lacks entry {index}, which is given as applied or committed: check that the source, the state \
         machine and its snapshots are this member's. If the member has run on the imported log, the source is \
         stale: start with open_existing, or if that log is lost, remove the member and add it under a new id. \
         Otherwise let it catch up on the old store, stop it, and import again"
    )]
    SourceBehind {
        /// The index of that entry.
        index: u64,
    },
    /// The call would remove or replace a committed entry. The caller's fault; nothing was written.
    #[error(
        "entry {index} is committed, and cannot be removed or replaced: write to the log only what Raft hands out"
    )]
    Committed {
        /// The index of that entry.
        index: u64,
    },
    /// The entries that the state machine needs next were purged, and no snapshot replaces them.
    #[error(
        "the log begins at entry {first}, and the state machine lacks earlier ones: restore it from its snapshot \
         first, as DiskSnapshots does. If that is lost, remove the member, and add it under a new id"
    )]
    Compacted {
        /// The first entry of the log.
        first: u64,
    },
    /// The log was written with another encoding. Nothing was changed.
    #[error(
        "the log is encoded as {stored}, not as {given}: choose that with Options::encoding, and call open_existing. \
         To change the encoding, import the log into a new directory"
    )]
    WrongEncoding {
        /// The name of the log's encoding.
        stored: String,
        /// The name of the encoding with which it was opened.
        given: &'static str,
    },
    /// A value does not come back from the encoding unchanged, or a program with other types wrote the log.
    #[error(
        "cannot store or read a value as {name} ({reason}): propose only requests that check_request accepts, and use \
         the types with which the log was written"
    )]
    Encoding {
        /// The name of the encoding.
        name: &'static str,
        /// What is wrong with the value.
        reason: String,
    },
    /// The source of an import failed, or does not fit the other arguments. The import can be repeated.
    #[error("cannot import the old store: {0}")]
    Source(String),
    /// Your state machine has returned an error.
    #[error("the state machine has failed: {0}")]
    StateMachine(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A snapshot's file could not be written or read, or its directory is in use.
    #[error("cannot write or read a snapshot in {}: {source}", dir.display())]
    Snapshot {
        /// The directory of the snapshots.
        dir: PathBuf,
        /// What went wrong there.
        source: std::io::Error,
    },
    /// The directory of the snapshots belongs to another log. Nothing in it was changed.
    #[error(
        "the snapshots in {} belong to another log, which was last opened as {owner}: correct the paths, so that \
         each log has a directory of its own. Only if this log replaces that one, for the same member of the same \
         group, delete the file .owner there. Also delete it if that log is an unfinished import of this one, as \
         after an interrupted change of the encoding; then repeat the import",
        dir.display()
    )]
    SnapshotsOfOtherLog {
        /// The directory of the snapshots.
        dir: PathBuf,
        /// The path at which their log was last opened.
        owner: String,
    },
}

impl Error {
    pub(crate) fn of_machine(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        Self::StateMachine(error.into())
    }

    pub(crate) fn of_source(error: impl fmt::Display) -> Self {
        Self::Source(format!("reading it fails with \"{error}\"; mend that, and import again"))
    }
}

/// Shows the message, because `main` and `unwrap` print `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wal(error) => fmt::Debug::fmt(error, f),
            other => fmt::Display::fmt(other, f),
        }
    }
}
