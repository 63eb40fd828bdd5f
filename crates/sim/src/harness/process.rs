//! The seam between a node and its front end.

use oarlock_core::bootstrap::{BootError, Recovered};
use oarlock_core::driver::apply::{Action, Command};
use oarlock_core::driver::snapshot::SnapshotNotice;
use oarlock_core::{ApplyError, Effects, Event, NodeError, StartError, StateMachine};
use oarlock_logstore::{LogError, LogStore, SnapshotError};
use oarlock_membership::{Cluster, ProposalId};
use oarlock_wire::{SnapshotHead, WireError};
use raft::eraftpb::Entry;

use super::model::LogModel;
use super::{Loss, Node, Transmission};
use crate::witness::Witness;

/// A front end's state for one start of a member, and its hooks into the steps of the node.
pub trait Process: Sized {
    type Machine: StateMachine;
    type Store: LogStore;
    /// The front end's state for a member, which outlasts a crash.
    type Host;
    /// The front end's state for the whole cluster.
    type Env;

    /// Jobs that may wait for the apply loop before the core keeps the next entries.
    const MAX_JOBS: usize = usize::MAX;

    /// Called in the middle of a step, for everything that the node does.
    fn notify(node: &mut Node<Self>, cx: &mut Context<'_, Self>, activity: Activity<'_, Self>);

    /// A hash of the machine's state, which the witness compares among the members.
    fn digest(node: &mut Node<Self>, env: &mut Self::Env) -> Result<u64, Error>;

    /// Whether reads of the log wait in [`Node::fetches`]. If not, each poll makes them.
    fn defers_fetches(env: &Self::Env) -> bool;

    /// Whether a caller waits for the output of a command.
    fn awaits(&self, _proposal: &ProposalId) -> bool {
        true
    }

    /// A chance to cut the power in the middle of a step. An error ends the step.
    fn crash_point(_cx: &mut Context<'_, Self>, _point: CrashPoint) -> Result<(), Error> {
        Ok(())
    }

    /// Whether a fault of the disk explains why a snapshot's file cannot be written. The node then goes on.
    fn excuses_snapshot(_cx: &Context<'_, Self>) -> bool {
        false
    }
}

/// Everything outside the node that a step may use.
pub struct Context<'a, P: Process> {
    pub witness: &'a mut Witness,
    pub env: &'a mut P::Env,
    pub host: &'a mut P::Host,
    pub model: &'a mut LogModel,
    pub loss: Option<Loss>,
}

/// What a node is doing.
pub enum Activity<'a, P: Process> {
    Started(&'a Recovered),
    /// The core is about to be polled.
    Polling,
    /// The core has nothing more to do.
    Idle,
    /// A Ready, before any of its stages is carried out.
    Ready(&'a Effects),
    /// An event of the core, except those that only send a packet.
    Event(Event),
    /// A packet leaves. The front end has to carry it.
    Sent(Transmission),
    Applying(&'a Entry),
    /// An entry was applied to the members `before`. `proposal` has taken effect by it, unless it is a conf change.
    Applied {
        entry: &'a Entry,
        before: &'a Cluster,
        action: Action,
        proposal: Option<ProposalId>,
    },
    /// The output of a command that a caller [awaits](Process::awaits).
    Answered(Command, <P::Machine as StateMachine>::Output),
    Restored(&'a SnapshotHead),
    /// The file of a snapshot is durable.
    SnapshotWritten(&'a SnapshotHead),
    /// The compactor tells the apply loop what has become of a snapshot.
    Notice(SnapshotNotice),
    /// A compaction keeps entries for a member that restores.
    LogKept,
    /// The read with this token can be answered from the present state.
    ReadServed {
        token: u64,
        index: u64,
    },
    /// The check with this token has ended: with the confirmed index, or `None` if the node no longer leads `term`.
    LeadershipChecked {
        token: u64,
        term: u64,
        index: Option<u64>,
    },
}

/// A place between two durable steps of a compaction or a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPoint {
    BeforeFlush,
    AfterFlush,
    AfterHead,
    AfterContent,
    AfterMark,
    AfterRelease,
    AfterPurge,
    AfterReceipt,
    AfterAcceptance,
    BeforeRestore,
    AfterRestore,
    AfterWithdrawal,
    AfterReplacement,
}

/// Why a node does not start or cannot go on. The front end knows whether one of its faults explains that.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Boot(#[from] BootError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Node(#[from] NodeError),
    #[error("{0}")]
    Machine(#[from] ApplyError),
    #[error("the state machine failed at index {index}: {source}")]
    Apply { index: u64, source: ApplyError },
    #[error("one of the {0}")]
    PowerCut(&'static str),
    /// The node has broken a contract.
    #[error("{0}")]
    Violation(String),
}
