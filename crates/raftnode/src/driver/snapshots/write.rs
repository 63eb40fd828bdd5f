//! Writes snapshots of this node's own state while entries are applied.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use oarlock_core::SnapshotView;
use oarlock_core::driver::snapshot::write_snapshot;
use oarlock_core::util::chain::Chain;
use oarlock_core::util::hex::Hex;
use oarlock_wire::SnapshotHead;

use crate::driver::inbox::input::Control;
use crate::driver::panicked;
use crate::driver::runtime::JobKind;
use crate::driver::state::NodeState;

/// Writes a snapshot of this node's state in a job. Unless the node stops, the outcome is reported, as
/// [`Control::SnapshotTaken`] or [`Control::SnapshotFailed`], because no other snapshot is begun before.
///
/// Without a view it writes a head without content, which announces a length of 0.
pub(crate) fn write(
    shared: &Arc<NodeState>,
    stop: &Arc<AtomicBool>,
    is_urgent: &Arc<AtomicBool>,
    head: SnapshotHead,
    mut view: Option<Box<dyn SnapshotView>>,
) {
    let (worker, stop, is_urgent) = (Arc::clone(shared), Arc::clone(stop), Arc::clone(is_urgent));
    let spawned = shared.spawn(JobKind::Snapshot, move || {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            write_snapshot(worker.id, &*worker.snapshots, &head, view.as_mut(), &stop, &is_urgent)
        }));
        let is_bare = view.is_none();
        drop(view);
        match outcome {
            Ok(Ok(announcement)) => {
                worker.counters.bare_heads.add(is_bare.into());
                worker.counters.snapshots_taken.add(1);
                worker.inbox.control(Control::SnapshotTaken { mark: head.mark, announcement });
            }
            Ok(Err(_)) if stop.load(Ordering::Relaxed) => {} // the log keeps its entries for the next start
            Ok(Err(error)) => {
                // Nothing is lost: the log is not compacted, and the next snapshot may succeed.
                let (index, error) = (head.mark.index, Chain(&error));
                log::warn!(
                    id:% = Hex(worker.id), index, error:%;
                    "the snapshot of entry {index} could not be written, so the log keeps its entries; another attempt \
                     follows: {error}"
                );
                worker.snapshot_failed();
            }
            Err(panic) => {
                let error = panicked("oarlock-snapshot", &*panic);
                worker.inbox.control(Control::Failed(error));
            }
        }
    });
    if let Err(error) = spawned {
        log::warn!(
            id:% = Hex(shared.id), error:%;
            "a snapshot could not be written, because no thread could be started; another attempt follows: {error}"
        );
        shared.snapshot_failed();
    }
}

impl NodeState {
    fn snapshot_failed(&self) {
        self.counters.snapshots_failed.add(1);
        self.inbox.control(Control::SnapshotFailed);
    }
}
