//! The steps of an apply loop.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use oarlock_logstore::SnapshotId;
use oarlock_membership::{Cluster, ProposalId};

use crate::Committed;

/// One step of an apply loop. The enum is exhaustive on purpose: a loop must not skip a kind that it does not know, so
/// a new kind is a breaking change.
pub enum Step {
    /// A committed proposal, to be applied to the state.
    Command(Command),
    /// The new members: at the start, after a change, and after a snapshot.
    Members(Arc<Cluster>),
    /// Replace the state by this snapshot. Read the content to its end before you discard the old state. It is verified
    /// while it is read, so an error may come late.
    ///
    /// The snapshot is newer than the state, unless a start repeats a restore that may be incomplete. So never skip it.
    Snapshot {
        /// The snapshot: the last entry that it covers.
        id: SnapshotId,
        /// The output of [`SnapshotView::write_to`](crate::SnapshotView::write_to) on this or another member.
        content: Box<dyn Read + Send>,
    },
}

impl std::fmt::Debug for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Command(command) => f.debug_tuple("Command").field(command).finish(),
            Self::Members(cluster) => f.debug_tuple("Members").field(cluster).finish(),
            Self::Snapshot { id, .. } => {
                f.debug_struct("Snapshot").field("id", id).finish_non_exhaustive()
            }
        }
    }
}

/// A committed proposal; give it to `Apply::answer` with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Command {
    /// The index in the log. It grows with every command, with gaps for other kinds of entries.
    pub index: u64,
    /// The term of the leader that appended it.
    pub term: u64,
    /// The proposed data. See [`Committed::data`] for the memory that it keeps alive.
    pub data: Bytes,
    /// The proposal's id; its origin is the member that proposed it.
    pub id: ProposalId,
}

impl Command {
    /// The command in the form that [`StateMachine::apply`](crate::StateMachine::apply) takes.
    #[must_use]
    pub const fn committed(&self) -> Committed<'_> {
        Committed { index: self.index, term: self.term, data: &self.data }
    }
}
