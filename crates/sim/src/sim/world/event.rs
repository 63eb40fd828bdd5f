//! Everything that can be scheduled.

use std::time::Duration;

use oarlock_core::Fetch;
use oarlock_logstore::LogError;
use raft::eraftpb::Entry;

use super::connections::Handshake;
use super::network::Link;
use crate::harness::{Task, Transmission};

pub(super) enum SimEvent {
    Tick(ProcessId),
    /// A packet arrives for this start of its receiver.
    PacketArrives(Box<Transmission>, u64),
    /// A step of a handshake arrives.
    HandshakeArrives(Box<Handshake>),
    /// The handshake with this number times out.
    HandshakeTimesOut(Link, u64),
    Write(ProcessId),
    Sync(ProcessId),
    Apply(ProcessId),
    /// Another thread of a member does a step of a compaction.
    RunTask(ProcessId, Task),
    Start(u64),
    /// A member that has just answered a change of the members loses power.
    PowerCut(u64),
    /// The log is read for the core of a member, which hears of it later.
    Fetch(ProcessId, Fetch),
    Fetched(ProcessId, Fetch, Result<Vec<Entry>, LogError>),
    /// The sender of a snapshot learns whether the receiver has accepted it.
    SnapshotSent(Link, bool),
    Unreachable(Link),
    /// Clients ask for something.
    ClientCall,
    /// A caller that was answered writes again, and then so many more times.
    CallerReturns(ProcessId, u64),
    /// A leader's clock reaches this reading, until which it holds commands back.
    HoldEnds(ProcessId, Duration),
    /// A leader's clock reaches this reading, until which a commit index waits for the next append.
    NoticeDue(ProcessId, Duration),
    /// A fault strikes a leader while it holds commands back.
    InterruptHold(ProcessId),
    /// A read reaches a member. The numbers: the highest index applied anywhere when the client asked, and the call.
    ReadArrives(ProcessId, u64, u64),
    /// The service on a member asks whether the member leads.
    LeadershipCheck(ProcessId),
    /// A service of the user's own has its turn on a member.
    ServiceTurn(ProcessId),
    /// The service on a member that led this term decides something for it.
    LeaderProposal(ProcessId, u64),
    /// A client asks the same member again, so many times.
    RepeatRead(ProcessId, u64),
    /// A member that stood still goes on.
    Resume(u64),
    /// The disturbance with this number.
    InjectFault(u64),
    HealLinks(Vec<Link>),
    /// Flapping links are cut or healed; with the number of changes that are left.
    FlapLinks(Vec<Link>, u64),
    /// An operator gives a member the newest program.
    Upgrade(u64),
    /// A member's disk has room again.
    FreeSpace(u64),
    /// The operator looks after the members.
    OperatorCheck,
    /// After the faults: members that have not written yet try again.
    RetryWrites,
}

/// A member's id, and the number of its start.
pub(super) type ProcessId = (u64, u64);

impl SimEvent {
    /// The running member that has to handle this event.
    pub(super) const fn concerns(&self) -> Option<u64> {
        match self {
            Self::PacketArrives(packet, _) => Some(packet.to),
            Self::HandshakeArrives(handshake) => Some(handshake.to()),
            Self::Tick((id, _))
            | Self::Write((id, _))
            | Self::Sync((id, _))
            | Self::Apply((id, _))
            | Self::RunTask((id, _), _)
            | Self::Fetch((id, _), _)
            | Self::Fetched((id, _), ..)
            | Self::HoldEnds((id, _), _)
            | Self::NoticeDue((id, _), _)
            | Self::ReadArrives((id, _), ..)
            | Self::LeadershipCheck((id, _))
            | Self::ServiceTurn((id, _))
            | Self::LeaderProposal((id, _), _)
            | Self::SnapshotSent((id, _), _)
            | Self::Unreachable((id, _)) => Some(*id),
            Self::Start(_)
            | Self::PowerCut(_)
            | Self::ClientCall
            | Self::CallerReturns(..)
            | Self::InterruptHold(_)
            | Self::RepeatRead(..)
            | Self::Resume(_)
            | Self::InjectFault(_)
            | Self::HandshakeTimesOut(..)
            | Self::HealLinks(_)
            | Self::FlapLinks(..)
            | Self::Upgrade(_)
            | Self::FreeSpace(_)
            | Self::OperatorCheck
            | Self::RetryWrites => None,
        }
    }

    /// The source of an event: another member's id, `u64::MAX` for a client, or 0 for the member's own threads.
    pub(super) const fn sender(&self) -> u64 {
        match self {
            Self::PacketArrives(packet, _) => packet.from,
            Self::ReadArrives(..) => u64::MAX,
            _ => 0,
        }
    }
}
