//! What can go wrong, who caused it, and what to do next.

use std::path::PathBuf;
use std::{fmt, io};

use oarlock_wal::{self as wal, snapshot};

/// Why the storage could not be opened or written. A refusal changes nothing, except that `persist` and `save` may
/// have stored the parts before the refused one.
#[non_exhaustive]
pub enum Error {
    /// The log refused, or the disk failed. Its error says what to do. Send no message of a `Ready` that failed.
    Log(wal::Error),
    /// A snapshot's file could not be written or read.
    Snapshot(snapshot::Error),
    /// The content of a snapshot's file could not be written or read.
    Io(io::Error),
    /// Another program, or a later version of this crate, wrote the directory.
    Foreign {
        /// The directory that was opened.
        dir: PathBuf,
    },
    /// The directory belongs to another member, whose votes and acknowledgements it holds.
    OtherMember {
        /// The id with which the directory was created.
        owner: u64,
        /// The id that was given, to the opening call or as `Config::id`.
        given: u64,
    },
    /// The directory has no log, although this is a restart, or there are snapshots.
    LogMissing {
        /// The directory that was opened.
        dir: PathBuf,
    },
    /// The state machine has applied entries, although the storage was created for a new member.
    NotNew {
        /// The directory that was given to `create`.
        dir: PathBuf,
        /// `Config::applied`.
        applied: u64,
    },
    /// raft-rs has refused its `Config`, or the first state of your own `Storage`.
    Config(raft::Error),
    /// An index that should be applied or committed lies beyond the log.
    BeyondLog {
        /// The index that was given.
        index: u64,
        /// The last entry of the log.
        last: u64,
    },
    /// The entries that the state machine needs next were compacted, and no snapshot replaces them.
    Compacted {
        /// `Config::applied`.
        applied: u64,
        /// The first entry of the log.
        first: u64,
    },
    /// A conf change was applied, and its result was never given to `set_conf_state`.
    ConfStateMissing {
        /// The index of the conf change.
        index: u64,
    },
    /// `set_conf_state` got the index of an entry that is no conf change.
    NoConfChange {
        /// The index that was given.
        index: u64,
    },
    /// A member applied a conf change without knowing the members before it, so its result names too few.
    NoInitialConfState {
        /// The index of the conf change.
        index: u64,
    },
    /// A snapshot is older than the log's beginning, the stored snapshot, or committed entries.
    SnapshotOutOfDate {
        /// The snapshot's index.
        index: u64,
        /// The lowest index allowed.
        lowest: u64,
    },
    /// `compact` would remove entries that no snapshot covers.
    NotCovered {
        /// The index that was given.
        index: u64,
    },
    /// The entries were taken out of a `Ready` before it was persisted.
    EntriesTaken,
    /// The directory has a log that is not empty, so none is created or imported there.
    LogExists {
        /// The directory that was given.
        dir: PathBuf,
    },
    /// An import was interrupted, so the directory holds only a part of the log.
    ImportUnfinished {
        /// The directory that was opened.
        dir: PathBuf,
    },
    /// The source of an import lacks an entry that is applied, committed, or in the snapshot.
    SourceBehind {
        /// The index of that entry.
        index: u64,
    },
    /// The call would remove or replace a committed entry. The caller's fault; nothing was written.
    Committed {
        /// The index of that entry.
        index: u64,
    },
    /// The log has another entry with this index and term, which Raft never replaces. Nothing was written.
    Occupied {
        /// The index of that entry.
        index: u64,
    },
    /// The call repeats one of an earlier term, whose entries a later leader has replaced. Nothing was written.
    Stale {
        /// The term of the given hard state.
        term: u64,
        /// The stored term.
        stored: u64,
    },
    /// The members at this index are not known, because the log was imported with a later applied index.
    MembersUnknown {
        /// The index that was given.
        index: u64,
    },
    /// The source of an import failed, or does not fit the other arguments. The import can be repeated.
    Source(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(error @ wal::Error::TooLarge { .. }) => {
                write!(f, "{error}, or for a single entry, set larger segments with Options::log")
            }
            Self::Log(error) => error.fmt(f),
            Self::Snapshot(error) => error.fmt(f),
            Self::Io(error) => write!(f, "cannot write or read a snapshot: {error}"),
            Self::Foreign { dir } => write!(
                f,
                "{} was written by another program, or by a later version: use that one, or another directory",
                dir.display()
            ),
            Self::OtherMember { owner, given } => write!(
                f,
                "the directory belongs to member {owner}, not {given}: give each member a directory of its own"
            ),
            Self::LogMissing { dir } => write!(
                f,
                "{} has no log: correct the path. Call create only for a new member, which has no state or snapshot. \
                 If the member has only ever run on another store, call import; that store is stale once it has run \
                 on this one. If the log is lost, remove the member, move its snapshots and its state aside, and add \
                 it under a new id",
                dir.display()
            ),
            Self::NotNew { dir, applied } => write!(
                f,
                "the state machine has applied index {applied}, but create has made a new log for it: delete {}. Then \
                 correct the path, and call open_existing. If the member has only ever run on another store, call \
                 import; that store is stale once it has run on this one. If its log is lost, remove the member, move \
                 its state aside, and add it under a new id",
                dir.join("wal").display()
            ),
            Self::Config(error) => write!(f, "raft-rs cannot build the node: {error}"),
            Self::BeyondLog { index, last } => write!(
                f,
                "index {index} is given as applied or committed, but the log ends at {last}: check that index, and \
                 store a Ready before you apply it. If both are right, this log is an older copy: remove the member, \
                 and add it under a new id"
            ),
            Self::Compacted { applied, first } => write!(
                f,
                "the state machine has applied index {applied}, but the log begins at {first}, and no snapshot \
                 covers the entries between: set Config::applied to the index in your database. To import a member \
                 whose state is in memory, pass your snapshot, the newest one. If the state is lost, remove the \
                 member, and add it under a new id"
            ),
            Self::ConfStateMissing { index } => write!(
                f,
                "no ConfState was stored for the conf change at index {index}: call set_conf_state after each conf \
                 change. Then restart with Config::applied = 0 if your state is in memory. If it is in a database, \
                 restart with Config::applied = {}, and apply the conf changes again, but skip the commands that it \
                 has already",
                index.saturating_sub(1)
            ),
            Self::NoConfChange { index } => write!(
                f,
                "the log has no conf change at index {index}: give set_conf_state the index of the entry that you \
                 have just applied. Name the first members on the Opened storage, before its start"
            ),
            Self::NoInitialConfState { index } => write!(
                f,
                "this member does not know the members before the conf change at index {index}, because the log \
                 that it got does not name the first ones: open the storage again, and call \
                 Opened::set_conf_state(0, ..) with them before its start"
            ),
            Self::SnapshotOutOfDate { index, lowest } => write!(
                f,
                "a snapshot at index {index} is out of date: the storage needs one at {lowest} or later. If \
                 apply_snapshot got it from a Ready, call persist with that Ready instead. If it only names the \
                 first members, call initialize before the start instead. To make a survivor a cluster of its own, \
                 apply all entries of its log, give a snapshot at the last one, and open the storage again. Otherwise \
                 you can go on without this one"
            ),
            Self::NotCovered { index } => write!(
                f,
                "no snapshot covers the entries before {index}: call create_snapshot first, or compact_applied if \
                 your state machine has them on disk"
            ),
            Self::LogExists { dir } => write!(
                f,
                "{} has a log already: start with open_existing. An import there has finished, and its source is \
                 stale once the member has run. Move the directory aside only if the member has never run on it",
                dir.display()
            ),
            Self::ImportUnfinished { dir } => {
                write!(f, "the import into {} has not finished: repeat it", dir.display())
            }
            Self::SourceBehind { index } => write!(
                f,
                "the source lacks entry {index}, which is given as applied or committed: check Config::applied, the \
                 snapshot and the path of the source. If the member has run on the imported log, the source is \
                 stale: start with open_existing, or if that log is lost, remove the member and add it under a new \
                 id. Otherwise let it catch up on the old store, stop it, and import again"
            ),
            Self::Committed { index } => write!(
                f,
                "entry {index} is committed, and cannot be removed or replaced: store only what Raft hands out"
            ),
            Self::Occupied { index } => write!(
                f,
                "the log has another entry {index} of the same term, which may be acknowledged: store only what Raft \
                 hands out"
            ),
            Self::Stale { term, stored } => write!(
                f,
                "these entries come with term {term}, but the stored term is {stored}: store each Ready once, and in \
                 order"
            ),
            Self::MembersUnknown { index } => write!(
                f,
                "the members at index {index} are not known, because the log was imported with a later applied index: \
                 use that one. If your state is in memory, import with Config::applied = 0 and the first members, or \
                 with a snapshot"
            ),
            Self::Source(reason) => write!(f, "cannot import the old store: {reason}"),
            Self::EntriesTaken => {
                f.write_str("the Ready's entries were taken out: call persist before take_entries")
            }
        }
    }
}

/// Shows the message and its causes, because `main` and `unwrap` print `Debug`.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(wal::Error::TooLarge { .. }) => fmt::Display::fmt(self, f),
            Self::Log(error) => fmt::Debug::fmt(error, f),
            Self::Snapshot(error) => fmt::Debug::fmt(error, f),
            other => fmt::Display::fmt(other, f),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Log(error) => error.source(),
            Self::Snapshot(error) => error.source(),
            _ => None,
        }
    }
}

impl From<wal::Error> for Error {
    fn from(error: wal::Error) -> Self {
        Self::Log(error)
    }
}

impl From<snapshot::Error> for Error {
    fn from(error: snapshot::Error) -> Self {
        Self::Snapshot(error)
    }
}
