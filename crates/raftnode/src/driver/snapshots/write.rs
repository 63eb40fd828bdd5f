//! Writes snapshots of this node's own state while entries are applied.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use oarlock_core::util::chain::Chain;
use oarlock_core::util::failpoint::fail_point;

use super::UntilStop;
use crate::driver::events::Control;
use crate::driver::panicked;
use crate::driver::shared::Shared;
use oarlock_core::SnapshotView;
#[cfg(feature = "failpoints")]
use oarlock_core::util::failpoint::injected;
use oarlock_core::util::hex::Hex;
use oarlock_logstore::{SnapshotError, SnapshotStore};
use oarlock_wire::SnapshotHead;

/// Writes a snapshot of this node's state on a new thread. Unless the node stops, the outcome is reported, as
/// [`Control::SnapshotTaken`] or [`Control::SnapshotFailed`], because no other snapshot is begun before.
///
/// Without a view it writes a head without content, which announces a length of 0.
pub(in crate::driver) fn write(
    shared: &Arc<Shared>,
    stop: &Arc<AtomicBool>,
    head: SnapshotHead,
    mut view: Option<Box<dyn SnapshotView>>,
) {
    let (worker, stop) = (Arc::clone(shared), Arc::clone(stop));
    let spawned = thread::Builder::new().name("oarlock-snapshot".into()).spawn(move || {
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            write_file(worker.id, &*worker.snapshots, &stop, &head, view.as_mut())
        }));
        let is_bare = view.is_none();
        drop(view);
        match outcome {
            Ok(Ok(len)) => {
                let announcement = head.announce(if is_bare { 0 } else { len });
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

impl Shared {
    fn snapshot_failed(&self) {
        self.counters.snapshots_failed.add(1);
        self.inbox.control(Control::SnapshotFailed);
    }
}

fn write_file(
    id: u64,
    store: &dyn SnapshotStore,
    stop: &Arc<AtomicBool>,
    head: &SnapshotHead,
    view: Option<&mut Box<dyn SnapshotView>>,
) -> Result<u64, SnapshotError> {
    let wrap = |source: io::Error| SnapshotError::io("write", source);
    let mut sink = store.create(head.id())?;
    {
        let mut buffered = BufWriter::with_capacity(1 << 16, UntilStop::new(&mut sink, stop));
        match view {
            Some(view) => {
                head.write_to(&mut buffered).map_err(wrap)?;
                view.write_to(&mut buffered).map_err(wrap)?;
            }
            None => head.write_bare(&mut buffered).map_err(wrap)?,
        }
        buffered.flush().map_err(wrap)?;
    }
    fail_point!("raftBeforeCommitSnap", id, Err(wrap(injected())));
    let len = sink.commit()?;
    fail_point!("raftAfterCommitSnap", id, Err(wrap(injected())));
    Ok(len)
}
