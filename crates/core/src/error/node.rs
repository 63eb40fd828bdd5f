//! Why a node does not start, and why it ends.

use std::fmt;
use std::sync::Arc;

use oarlock_logstore::{LogError, SnapshotError, SnapshotId};
use oarlock_membership::Levels;
use oarlock_wire::SnapshotHeadError;

use super::Unwelcome;
use crate::util::chain::Chain;
use crate::{ApplyError, ConfigError, RestoreError};

/// Why a node could not be started. Nothing has been written.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration cannot work.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The log could not be read.
    #[error("the log cannot be read")]
    Log(#[from] LogError),
    /// The snapshot that the log begins with could not be opened.
    #[error("the snapshot cannot be opened")]
    Snapshot(#[from] SnapshotError),
    /// The snapshot's head does not decode.
    #[error("the head of snapshot {id} is damaged")]
    SnapshotHead {
        /// The snapshot.
        id: SnapshotId,
        /// The fault of its head.
        source: SnapshotHeadError,
    },
    /// The state machine did not accept the snapshot.
    #[error("the state machine refused the snapshot")]
    Restore(#[source] RestoreError),
    /// The state machine has applied more than the log contains. The two do not belong together, or the log lost its
    /// end.
    #[error(
        "the state machine has applied {applied}, the log ends at {last_index}: they do not belong together, or the \
         log lost its end; if other members have the data, remove this member and add it again, after moving its \
         log and its data aside. If this is the only copy, keep it: pass its StateMachine::snapshot to \
         NodeSetup::restore, with an empty directory and a second, empty state machine"
    )]
    StateMachineAhead {
        /// The index that the state machine has applied.
        applied: u64,
        /// The last index of the log.
        last_index: u64,
    },
    /// The log contains entries or a snapshot that this program cannot read. A newer version wrote them, when every
    /// member could read them. Start a version that reads them.
    #[error(
        "the log is at level {needed}, this program reads up to {reads}: start a newer version"
    )]
    Level {
        /// The levels of the log, committed or not.
        needed: Levels,
        /// The levels that this program reads.
        reads: Levels,
    },
    /// The recovered state does not belong to this log: it is from another log, or the log was booted or written since.
    /// For each start, boot the log that the node is given.
    #[error(
        "the log is not the one that was booted, or a node was started with it since: boot the log again"
    )]
    NotRecovered,
    /// The snapshot with which the log begins is missing in the store that the node was given, or differs there. Give
    /// the node the store that was booted.
    #[error(
        "snapshot {needed} is missing in the node's snapshot store, or differs there: use the store that was booted"
    )]
    OtherSnapshots {
        /// The snapshot with which the log begins.
        needed: SnapshotId,
    },
    /// The store that the node was given contains snapshots of another cluster. Give the node the store that was
    /// booted.
    #[error(
        "snapshot {found} in the node's snapshot store is of cluster {cluster:x}: use the store that was booted"
    )]
    ForeignSnapshots {
        /// The newest snapshot in the store.
        found: SnapshotId,
        /// The id of its cluster.
        cluster: u64,
    },
    /// raft-rs refused the recovered state.
    #[error("raft refused to start: {0}")]
    Raft(String),
    /// The transport could not be started. The message includes the causes, such as the address that is in use.
    #[error("the transport cannot be started: {}", Chain(&**.0))]
    Transport(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The operating system could not start a thread.
    #[error("cannot start a thread")]
    Thread(#[source] std::io::Error),
    /// The state machine's own data is older than the log: it was lost, or replaced by an old copy. The entries in
    /// between were released after the state machine had flushed them.
    #[error(
        "the state machine's data ends at entry {applied}, and it was durable up to entry {snapshot}: put the right \
         data back, or remove this member and add it as a new one, after moving its log and its data aside"
    )]
    StateMachineBehind {
        /// The index that the state machine has applied.
        applied: u64,
        /// The index of the snapshot's head.
        snapshot: u64,
    },
    /// [`Recovered::set_max_learners`](crate::bootstrap::Recovered::set_max_learners) was given a limit that
    /// differs from the limit stored in the log. Replaying the log with the new limit would give this node other
    /// members than the rest of the cluster has.
    #[error(
        "max_learners is {kept} in this member's log, and Recovered::set_max_learners has set {given}: leave that \
         call out, and change the limit with Config::max_learners"
    )]
    MaxLearners {
        /// The limit of the log.
        kept: u64,
        /// The limit of this start.
        given: u64,
    },
    /// An earlier run found that this member had bootstrapped a second cluster beside its own.
    #[error(
        "this data directory holds a second cluster, which a founder began after it had lost its data: move the \
         directory away, and replace the member; to read what was written to it, delete {} and start it at other URLs",
        marker.display()
    )]
    Duplicate {
        /// The file that marks the directory.
        marker: std::path::PathBuf,
    },
}

oarlock_logstore::debug_as_message!(StartError);

/// Why a node ended by itself. Nothing acknowledged is lost. Remove the cause, and start the node again.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The log failed. It is poisoned, and only opening it again shows what the disk contains.
    #[error("the log failed")]
    Log(#[from] LogError),
    /// A snapshot that the log depends on could not be read or written.
    #[error("a snapshot failed")]
    Snapshot(#[from] SnapshotError),
    /// The state machine failed. This member stops, because it would diverge from the others.
    #[error("the state machine failed at index {index}")]
    Apply {
        /// The entry at which it failed.
        index: u64,
        /// The error of the state machine.
        source: ApplyError,
    },
    /// The state machine did not accept a snapshot.
    #[error("the state machine refused the snapshot at index {index}")]
    Restore {
        /// The snapshot's index.
        index: u64,
        /// The error of the state machine.
        source: RestoreError,
    },
    /// The apply loop left a step unapplied, or dropped its `ApplyQueue`.
    #[error("the apply loop has ended early")]
    ApplyLoopGone,
    /// The cluster is at a level that this program cannot read. Start a version that reads it.
    #[error(
        "entry {index} is of level {needed}, this program reads up to {reads}: start a newer version"
    )]
    Level {
        /// The index of the entry, or of the snapshot.
        index: u64,
        /// The level of the entry or snapshot.
        needed: Levels,
        /// The levels that this program reads.
        reads: Levels,
    },
    /// A committed entry cannot be read: another program, or a newer version, wrote it.
    #[error("entry {index} cannot be read: {reason}")]
    BadEntry {
        /// The index of the entry.
        index: u64,
        /// Why the entry cannot be decoded.
        reason: String,
    },
    /// A snapshot's head cannot be read: another program, or a newer version, wrote it.
    #[error("the head of snapshot {index} cannot be read")]
    BadSnapshot {
        /// The index of the snapshot.
        index: u64,
        /// The fault of the head.
        source: SnapshotHeadError,
    },
    /// The members as applied differ from raft-rs's configuration: a bug, in this or another version.
    #[error("after entry {index} the members and raft's configuration disagree: {reason}")]
    Disagreement {
        /// The index of the change after which they differ.
        index: u64,
        /// A description of the difference, for a bug report.
        reason: String,
    },
    /// The other members object to this one. The reason says what to do.
    #[error(transparent)]
    Unwelcome(#[from] Unwelcome),
    /// A thread panicked, because of a bug in the library, in raft-rs, or in the state machine. The process continues.
    #[error("{thread} panicked: {message}")]
    Panicked {
        /// The thread's name.
        thread: &'static str,
        /// The panic's message.
        message: String,
    },
}

oarlock_logstore::debug_as_message!(NodeError);

/// How a node ended.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum NodeEnd {
    /// The node was stopped on request.
    Stopped,
    /// The node was removed from the cluster. Move its data directory aside, and delete that only once the cluster is
    /// known to have its data.
    Removed,
    /// The node failed.
    Failed(Arc<NodeError>),
}

impl NodeEnd {
    /// The error, if there was one.
    #[must_use]
    pub fn error(&self) -> Option<&NodeError> {
        match self {
            Self::Failed(error) => Some(error),
            Self::Stopped | Self::Removed => None,
        }
    }
}

/// Formatted with the error and its causes, such as `failed: the log failed: cannot sync the log: input/output error`.
impl fmt::Display for NodeEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("stopped"),
            Self::Removed => f.write_str("removed from the cluster"),
            Self::Failed(error) => write!(f, "failed: {}", Chain(&**error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_reads_as_its_reason() {
        let panicked = NodeError::Panicked { thread: "oarlock-node", message: "no".into() };
        assert_eq!(
            NodeEnd::Failed(Arc::new(panicked)).to_string(),
            "failed: oarlock-node panicked: no"
        );
        assert_eq!(NodeEnd::Stopped.to_string(), "stopped");
        assert_eq!(NodeEnd::Removed.to_string(), "removed from the cluster");
    }

    #[test]
    fn a_failed_node_says_what_the_disk_said() {
        let source = std::io::Error::other("input/output error");
        let error = NodeError::Log(LogError::Io { op: "sync", source });
        assert_eq!(
            Chain(&error).to_string(),
            "the log failed: cannot sync the log: input/output error"
        );
    }
}
