//! Writes snapshots while entries are applied, sends them to followers, and receives them from a leader.

use std::sync::Arc;
use std::time::Duration;

use oarlock_core::StartError;
use oarlock_core::bootstrap::{Recovered, newest_stored};
use oarlock_core::driver::snapshot::OpenError;
use oarlock_core::util::chain::Chain;
use oarlock_core::util::hex::Hex;
use oarlock_logstore::{SnapshotError, SnapshotId, SnapshotStore};
use oarlock_membership::rescued_cluster_id;
use oarlock_wire::SnapshotHead;

use super::inbox::input::Control;
use super::runtime::JobKind;
use super::state::NodeState;
use crate::log;

mod receive;
mod send;
mod wanted;
mod write;
pub(super) use receive::receive;
pub(super) use send::OutgoingSnapshots;
pub(super) use wanted::SnapshotRequests;
pub(super) use write::write;

/// The pause after a failed attempt to write or send a snapshot. It doubles with each consecutive failure, because
/// every attempt processes the whole state.
const PAUSE: Duration = Duration::from_secs(1);

/// The longest pause, which is also the longest wait after an operator has freed space on a full disk.
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

/// The pause after `failures` in a row.
fn pause(failures: u32) -> Duration {
    PAUSE.saturating_mul(1 << failures.saturating_sub(1).min(16)).min(LONGEST_PAUSE)
}

/// The head of a stored snapshot with or without content.
fn read_head(store: &dyn SnapshotStore, id: SnapshotId) -> Result<SnapshotHead, OpenError> {
    let read = SnapshotHead::read_any(&mut store.open(id).map_err(OpenError::Store)?.content);
    read.map(|(head, _)| head).map_err(|source| OpenError::Head { id, source })
}

/// Refuses a snapshot store other than the one that the member was booted with. The node could not send the snapshots
/// that this store lacks, and would purge those of another member.
///
/// A store may contain a snapshot that the log does not confirm, because a crash may happen between the file and its
/// mark (O5). So within a cluster, only the snapshot with which the log begins identifies the store.
pub(super) fn check(store: &dyn SnapshotStore, recovered: &Recovered) -> Result<(), StartError> {
    if let Some(expected) = &recovered.head {
        let needed = expected.id();
        return match read_head(store, needed) {
            Ok(head) if head == *expected => Ok(()),
            Ok(_) | Err(OpenError::Store(SnapshotError::NotFound(_))) => {
                Err(StartError::OtherSnapshots { needed })
            }
            Err(error) => Err(error.into()),
        };
    }

    let found = match store.newest(&|_| true)? {
        None => newest_stored(store)?, // the head of a skipped snapshot may still be readable
        intact => intact,
    };
    let Some(found) = found else { return Ok(()) };
    let Ok(SnapshotHead { cluster, .. }) = read_head(store, found) else { return Ok(()) };

    // A rescue leaves snapshots with the former cluster id, and an interrupted one may leave one with the next.
    let own = recovered.cluster.id();
    let next =
        [recovered.rescue_epoch + 1, cluster.epoch()].map(|epoch| rescued_cluster_id(own, epoch));
    if cluster.id() != own
        && !next.contains(&cluster.id())
        && cluster.epoch() >= recovered.rescue_epoch
    {
        return Err(StartError::ForeignSnapshots { found, cluster: cluster.id() });
    }
    Ok(())
}

/// Has a new snapshot written if the present one was deleted, because the next start needs it (W22).
pub(super) fn replace_lost(shared: &NodeState) {
    for SnapshotId { index, .. } in shared.snapshots.lost() {
        shared.inbox.control(Control::SnapshotLost { index });
    }
}

/// Removes older snapshots in a job, because removing a large file takes time, and the node thread must not wait for a
/// disk (O12).
pub(super) fn purge(shared: &Arc<NodeState>, keep_from: u64) {
    let id = shared.id;
    let snapshots = Arc::clone(&shared.snapshots);
    let purge = move || {
        if let Err(error) = snapshots.purge(keep_from) {
            let error = Chain(&error);
            log::warn!(
                id:% = Hex(id), error:%;
                "older snapshots could not be removed; the next attempt follows the next snapshot: {error}"
            );
        }
    };

    let spawned = shared.spawn(JobKind::Purge, purge);
    if let Err(error) = spawned {
        log::warn!(
            id:% = Hex(id), error:%;
            "older snapshots stay until the next one is complete, because no thread could be started: {error}"
        );
    }
}
