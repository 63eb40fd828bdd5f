//! Everything that can wake the node thread, as two closed enums.

use std::sync::Arc;
use std::sync::mpsc::SyncSender;
use std::time::Instant;

use bytes::Bytes;
use oarlock_core::bootstrap::Unwelcome;
use oarlock_core::driver::apply::MembersEntry;
use oarlock_core::driver::entry_bytes;
use oarlock_core::{
    Fetch, MembersApplied, NodeError, ReadError, Status, StepError, TransferError, WaitError,
};
use oarlock_logstore::{LogError, SnapshotMark};
use oarlock_membership::Cluster;
use oarlock_transport::Refusal;
use oarlock_wire::{Forward, ForwardReply, Hello, SnapshotHead, is_acknowledgement};
use raft::eraftpb::{Entry, Message};

use crate::driver::requests::backup::BackupRequest;
use crate::driver::requests::conditions::{Condition, ConditionWaiter};
use crate::driver::requests::proposal::Proposal;
use crate::waiter::Resolver;

/// Reports of the node's own threads, and of the transport's callbacks. The inbox never refuses them. Large parts of
/// rare reports are boxed, since every report is moved several times.
#[derive(Debug)]
pub(crate) enum Control {
    /// Everything up to the Ready with this number is on disk.
    Persisted { number: u64 },
    /// The log failed (O13).
    WriteFailed(LogError),
    /// Entries were read for a follower or for the apply loop.
    Fetched { fetch: Fetch, entries: Result<Vec<Entry>, LogError> },
    /// The mark of a snapshot of this node's own state is durable (O6).
    Marked { mark: Box<SnapshotMark>, announcement: Bytes },
    /// Entries up to `index` are applied. `bytes` is the size of those that were applied since the last report.
    Applied { index: u64, bytes: u64 },
    /// A snapshot was restored.
    Restored { mark: Box<SnapshotMark>, head: Box<SnapshotHead>, announcement: Bytes },
    /// An apply loop of the user's own has restored the snapshot with which the node started.
    FirstRestoreEnded { index: u64 },
    /// The apply loop has reached an entry that the core has to apply.
    Members { entry: Box<MembersEntry>, reply: SyncSender<MembersApplied> },
    /// The apply thread or the snapshot thread failed, or a thread panicked. Ends the node.
    Failed(Arc<NodeError>),
    /// A snapshot of this node's own state is durable.
    SnapshotTaken { mark: Box<SnapshotMark>, announcement: Bytes },
    /// A snapshot of this node's own state could not be written.
    SnapshotFailed,
    /// A snapshot of this node's own state was given up, because a newer one arrives from the leader.
    SnapshotAbandoned,
    /// The snapshot at this index could not be read for a follower (O48).
    SnapshotDamaged { index: u64 },
    /// The file of the snapshot at this index was deleted (W22).
    SnapshotLost { index: u64 },
    /// Sending a snapshot ended (O10, O25).
    SnapshotSent { to: u64, index: u64, ok: bool },
    /// A leader's snapshot is on disk, complete and verified.
    SnapshotArrived { from: u64, message: Box<Message>, reply: SyncSender<Result<(), StepError>> },
    /// The hello of `peer`, which is in `term`, was admitted.
    Hello { peer: u64, hello: Box<Hello> },
    /// The host has learned that this entry is committed (H13).
    Committed { index: u64, term: u64 },
    /// The cluster has applied proposals of a run that this data directory does not know.
    LowIncarnation { needed: u64 },
    /// The fingerprint of this node's state at the entry `index` was computed (O30).
    Fingerprint { index: u64, value: oarlock_core::driver::Hashes },
    /// The clusters that other members know, asked while no leader was known.
    MemberLists(Vec<Cluster>),
    /// The other members object to this one.
    Unwelcome(Unwelcome),
    /// The settings have changed.
    Reconfigured,
    /// Stop the node. If a time is given, transfer leadership first, until then at the latest.
    Stop { transfer_until: Option<Instant> },
}

/// The kind of confirmation that a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadKind {
    /// An index for a linearizable read.
    Index,
    /// An index for a linearizable read, for which the leader's lease is sufficient.
    Lease,
    /// The term in which this node leads (O31).
    Leadership,
}

/// Messages of peers and requests of callers. The inbox refuses them when it is full.
#[derive(Debug)]
pub(crate) enum Data {
    /// The message has no box, which one thread would allocate and another free.
    Message {
        from: u64,
        message: Message,
    },
    /// A message to this peer was lost.
    Unreachable(u64),
    /// A peer refused this node.
    Refused {
        peer: u64,
        refusal: Refusal,
    },
    Forward {
        from: u64,
        forward: Forward,
    },
    ForwardReply {
        from: u64,
        reply: ForwardReply,
    },
    Propose {
        proposal: Proposal,
        deadline: Instant,
    },
    Read {
        resolver: Resolver<u64, ReadError>,
        deadline: Instant,
        kind: ReadKind,
    },
    Wait {
        condition: Condition,
        waiter: ConditionWaiter,
    },
    Backup(Arc<BackupRequest>),
    Transfer {
        /// `None` for the preferred leader.
        to: Option<u64>,
        resolver: Resolver<(), TransferError>,
        deadline: Instant,
    },
    Campaign,
    AdvanceTicks(u32),
    Status(Resolver<Status, WaitError>),
}

impl Data {
    /// The number of callers, on this member or on others, that this item serves.
    pub(crate) fn callers(&self) -> usize {
        match self {
            Self::Propose { .. } | Self::Forward { .. } | Self::Read { .. } => 1,
            Self::Message { message, .. } => message.entries.len(),
            _ => 0,
        }
    }

    /// The acknowledged index, if this is a successful `MsgAppendResponse`.
    pub(crate) fn acknowledged(&self) -> Option<u64> {
        let Self::Message { message, .. } = self else { return None };
        is_acknowledgement(message).then_some(message.index)
    }

    /// Whether it is a request of a caller on this node, and not a message of a peer.
    pub(crate) const fn is_request(&self) -> bool {
        matches!(
            self,
            Self::Propose { .. }
                | Self::Read { .. }
                | Self::Transfer { .. }
                | Self::Wait { .. }
                | Self::Backup(_)
                | Self::Campaign
                | Self::AdvanceTicks(_)
                | Self::Status(_)
        )
    }

    /// The approximate memory that it takes, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        const SMALL: usize = 256;
        match self {
            Self::Message { message, .. } => {
                let sizes = message.entries.iter().map(|entry| entry_bytes(entry) as usize);
                sizes.sum::<usize>() + SMALL
            }
            Self::Forward { forward, .. } => forward.data.len() + SMALL,
            Self::Propose { proposal, .. } => proposal.len() + SMALL,
            _ => SMALL,
        }
    }
}
