//! Writes snapshots while entries are applied, sends them to followers, and receives them from a leader.

use std::io::Read;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use super::shared::Shared;
use crate::bootstrap::Recovered;
use crate::chain::Chain;
use crate::hex::Hex;
use crate::snapshot_head::{SnapshotHead, SnapshotHeadError};
use crate::{NodeError, SnapshotError, SnapshotId, SnapshotStore, StartError};

mod receive;
mod send;
mod wanted;
mod write;
pub(super) use receive::{Received, receive};
pub(super) use send::Sending;
pub(super) use wanted::Wanted;
pub(super) use write::write;

/// Each attempt to write or send a snapshot processes the whole state. The pause after a failure, which doubles after
/// each further failure in a row.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause, which is also the longest wait after an operator has freed space on a full disk.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The pause after `failures` in a row.
fn pause(failures: u32) -> Duration {
    PAUSE.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(LONGEST_PAUSE)
}

/// Opens a stored snapshot. Returns its verified head, and the rest as a reader for the state machine.
pub(super) fn open(
    store: &dyn SnapshotStore,
    id: SnapshotId,
) -> Result<(SnapshotHead, Box<dyn Read + Send>), NodeError> {
    let index = id.index;
    let mut source = store.open(id)?;
    let bad =
        |error: SnapshotHeadError| NodeError::BadSnapshot { index, reason: error.to_string() };
    let head = SnapshotHead::read_from(&mut source.content).map_err(bad)?;
    if head.id() != id {
        let reason = format!("it says that it is {}", head.id());
        return Err(NodeError::BadSnapshot { index, reason });
    }
    Ok((head, source.content))
}

/// As [`open`], while a node starts.
pub(super) fn open_at_start(
    store: &dyn SnapshotStore,
    id: SnapshotId,
) -> Result<(SnapshotHead, Box<dyn Read + Send>), StartError> {
    open(store, id).map_err(|error| match error {
        NodeError::Snapshot(error) => StartError::Snapshot(error),
        other => StartError::SnapshotHead(other.to_string()),
    })
}

/// The head of a stored snapshot with or without content, while a node starts.
fn head_at_start(store: &dyn SnapshotStore, id: SnapshotId) -> Result<SnapshotHead, StartError> {
    let read = SnapshotHead::read_any(&mut store.open(id)?.content);
    read.map(|(head, _)| head).map_err(|error| StartError::SnapshotHead(Chain(&error).to_string()))
}

/// Refuses another store of snapshots than the one that the member was booted with. The node could not send the
/// snapshots that it lacks, and would purge those of another member.
///
/// A store may contain a snapshot that the log does not confirm, because a crash may happen between the file and its
/// mark (O5). So within a cluster, only the snapshot with which the log begins identifies the store.
pub(super) fn check(store: &dyn SnapshotStore, recovered: &Recovered) -> Result<(), StartError> {
    if let Some(expected) = &recovered.head {
        let needed = expected.id();
        return match head_at_start(store, needed) {
            Ok(head) if head == *expected => Ok(()),
            Ok(_) | Err(StartError::Snapshot(SnapshotError::NotFound(_))) => {
                Err(StartError::OtherSnapshots { needed })
            }
            Err(error) => Err(error),
        };
    }
    let Some(found) = store.newest(&|_| true)? else { return Ok(()) };
    let Ok(SnapshotHead { cluster, .. }) = head_at_start(store, found) else { return Ok(()) };
    // A rescue leaves snapshots with the former cluster id.
    if cluster.id() != recovered.cluster.id() && cluster.epoch() >= recovered.rescue_epoch {
        return Err(StartError::ForeignSnapshots { found, cluster: cluster.id() });
    }
    Ok(())
}

/// Removes older snapshots on a new thread, because removing a large file takes time, and the node thread must not wait
/// for a disk (O12).
pub(super) fn purge(shared: &Arc<Shared>, keep_from: u64) {
    let (id, snapshots) = (shared.id, Arc::clone(&shared.snapshots));
    let purge = move || {
        if let Err(error) = snapshots.purge(keep_from) {
            let error = Chain(&error);
            log::warn!(id:% = Hex(id), error:%; "older snapshots could not be removed; the next attempt follows the next snapshot: {error}");
        }
    };
    let spawned = thread::Builder::new().name("oarlock-purge".into()).spawn(purge);
    if let Err(error) = spawned {
        log::warn!(id:% = Hex(id), error:%; "older snapshots stay until the next one is complete, because no thread could be started: {error}");
    }
}
