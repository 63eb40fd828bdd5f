//! Snapshots received from a leader.

use std::io::{self, Read};
use std::sync::atomic::Ordering;
use std::sync::mpsc::sync_channel;
use std::thread;
use std::time::{Duration, Instant};

use oarlock_core::StepError;
use oarlock_core::util::chain::Chain;
use oarlock_core::util::failpoint::fail_point;
#[cfg(feature = "failpoints")]
use oarlock_core::util::failpoint::injected;
use oarlock_core::util::hex::Hex;
use oarlock_logstore::{SnapshotError, SnapshotId};
use oarlock_transport::Refusal;
use oarlock_wire::{Refused, SnapshotHead, SnapshotHeadError};
use raft::eraftpb::Message;

use crate::driver::inbox::input::Control;
use crate::driver::state::{NodeState, Published};
use crate::log;

/// How long a received snapshot waits until older entries are applied. By default, its sender waits as long for an
/// answer (`TcpOptions::snapshot_timeout`).
const ACCEPT_TIMEOUT: Duration = Duration::from_mins(2);

/// The pause between two offers of a waiting snapshot to raft. It also limits how long a stopping node waits.
const OFFER_INTERVAL: Duration = Duration::from_millis(50);

/// Stores a snapshot that `from` sends, and offers it to raft. Then blocks until raft has accepted it, for at most
/// [`ACCEPT_TIMEOUT`]. If raft did not accept the last snapshot in time, that one is not downloaded again, and a
/// different one is downloaded only once raft could accept it (O47).
pub(crate) fn receive(
    shared: &NodeState,
    from: u64,
    message: Message,
    len: u64,
    content: &mut dyn Read,
) -> Result<(), Refusal> {
    let id = snapshot_id(&message);
    let index = id.index;
    let (commit, removed) =
        shared.read(|published| (published.vitals.commit, published.removed.contains(&from)));
    if removed {
        return Err(Refusal::Removed);
    }
    if index <= commit {
        // This log is already committed up to the snapshot. raft answers such a message without reading the content.
        return offer(shared, from, &message).map(|_| ());
    }

    shared.incoming_snapshot.store(index, Ordering::Relaxed);
    // A snapshot that raft has not accepted must not keep this node from writing its own.
    store_and_offer(shared, from, &message, len, content)
        .inspect_err(|_| shared.incoming_snapshot.store(0, Ordering::Relaxed))
}

fn store_and_offer(
    shared: &NodeState,
    from: u64,
    message: &Message,
    len: u64,
    content: &mut dyn Read,
) -> Result<(), Refusal> {
    let id = snapshot_id(message);
    let index = id.index;
    let sender = shared.member_label(from);

    let unaccepted = *shared.received.lock();
    if unaccepted != Some((id, len)) {
        // Snapshot files are purged only when this member makes progress, so they would pile up while its state machine
        // hangs.
        if unaccepted.is_some() && !shared.read(has_applied_all) {
            wait_applied(shared, index, Instant::now() + ACCEPT_TIMEOUT)?;
        }

        log::info!(
            id:% = Hex(shared.id), from:% = Hex(from), index, bytes = len;
            "receiving a snapshot of entry {index}, {len} bytes, from member {sender}"
        );
        let content = &mut WhileSenderLeads { shared, from, term: message.term, content };
        store(shared, message, len, content)
            .map_err(|error| Refusal::rejected(Chain(&error).to_string()))?;
        *shared.received.lock() = Some((id, len));
    }

    let deadline = Instant::now() + ACCEPT_TIMEOUT;
    while !offer(shared, from, message)? {
        // Earlier entries are being applied (O17). After a refusal, the leader would send the whole snapshot again.
        wait_applied(shared, index, deadline)?;
    }
    *shared.received.lock() = None;
    Ok(())
}

/// Offers a stored snapshot to raft. Returns whether raft has accepted it or does not need it. Otherwise it may accept
/// it later.
fn offer(shared: &NodeState, from: u64, message: &Message) -> Result<bool, Refusal> {
    let (reply, answer) = sync_channel(1);
    let message = Box::new(message.clone());
    shared.ask_node(Control::SnapshotArrived { from, message, reply });
    match answer.recv_timeout(shared.config.stop_timeout) {
        Ok(Ok(()) | Err(StepError::Stale)) => Ok(true), // stale: the log already has the entries
        Ok(Err(StepError::Refused(Refused::NotNow(_)))) => Ok(false),
        Ok(Err(error)) => Err(Refusal::rejected(error.to_string())),
        Err(_) => Err(Refusal::Stopping),
    }
}

/// Pauses, and waits until everything committed is applied. Refuses the snapshot at `index` if that takes too long,
/// or the node stops.
fn wait_applied(shared: &NodeState, index: u64, deadline: Instant) -> Result<(), Refusal> {
    if shared.is_hosted() {
        return Err(Refusal::Busy); // a wait would hold up the snapshots of the host's other nodes
    }

    thread::sleep(OFFER_INTERVAL);
    while Instant::now() < deadline && !shared.inbox.is_closed() {
        let applied =
            shared.wait(OFFER_INTERVAL, |published| has_applied_all(published).then_some(()));
        if applied.is_some() {
            return Ok(());
        }
    }
    Err(Refusal::rejected(format!("entries before snapshot {index} are still being applied")))
}

const fn has_applied_all(published: &Published) -> bool {
    published.vitals.applied >= published.vitals.commit
}

fn snapshot_id(message: &Message) -> SnapshotId {
    let metadata = message.get_snapshot().get_metadata();
    SnapshotId { index: metadata.index, term: metadata.term }
}

/// A reader of a snapshot's content that fails once another member leads a later term. raft would ignore the snapshot,
/// and a slow transfer would block the new leader's snapshot.
struct WhileSenderLeads<'a> {
    shared: &'a NodeState,
    from: u64,
    term: u64,
    content: &'a mut dyn Read,
}

impl Read for WhileSenderLeads<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let vitals = self.shared.vitals();
        if vitals.term > self.term && ![0, self.from].contains(&vitals.leader) {
            return Err(io::Error::other("another member leads now"));
        }
        self.content.read(buffer)
    }
}

/// Why a snapshot that a peer sends was not stored.
#[derive(Debug, thiserror::Error)]
enum NotStored {
    #[error(transparent)]
    Head(#[from] SnapshotHeadError),
    #[error(transparent)]
    Store(#[from] SnapshotError),
    #[error(transparent)]
    Copy(#[from] io::Error),
    #[error("snapshot {id} comes with the head of {found}")]
    OtherAnnouncement { id: SnapshotId, found: SnapshotId },
    #[error("the content of snapshot {id} says that it is {found}")]
    OtherContent { id: SnapshotId, found: SnapshotId },
    #[error("{copied} of {len} bytes arrived")]
    Incomplete { copied: u64, len: u64 },
}

/// Stores a snapshot that a peer sends, completely and durably (O25). The transport verifies each chunk. The head must
/// match the message that came with it.
fn store(
    shared: &NodeState,
    message: &Message,
    len: u64,
    content: &mut dyn Read,
) -> Result<(), NotStored> {
    let id = snapshot_id(message);
    let data = message.get_snapshot().data.clone();
    let (announced, announced_len) = SnapshotHead::parse_announcement(data)?;
    if announced.id() != id || announced_len != len {
        return Err(NotStored::OtherAnnouncement { id, found: announced.id() });
    }

    let mut sink = shared.snapshots.create(id)?;
    if !shared.is_hosted() {
        sink.hurry(); // this log takes no entries meanwhile, but those of a host's other nodes do
    }
    let copied = io::copy(content, &mut sink)?;
    if copied != len {
        return Err(NotStored::Incomplete { copied, len });
    }

    fail_point!("raftBeforeReceiveSnap", message.to, Err(injected().into()));
    sink.commit()?;
    fail_point!("raftAfterReceiveSnap", message.to, Err(injected().into()));

    let mut source = shared.snapshots.open(id)?;
    let head = SnapshotHead::read_from(&mut source.content)?;
    if head.id() != id {
        return Err(NotStored::OtherContent { id, found: head.id() });
    }
    Ok(())
}
