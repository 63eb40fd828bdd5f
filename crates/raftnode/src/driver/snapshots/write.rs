//! Writes snapshots of this node's own state while entries are applied.
//!
//! Writing a snapshot gives way to the log, unless the snapshot is urgent. The file is synced every 256 KiB, so that
//! syncs of the log wait little. If a member waits for it, or the log grows by `snapshot_bytes` meanwhile, it is synced
//! every 4 MiB, because a slow snapshot keeps old entries on the disk and overwritten values in memory.

use std::io::{self, Write};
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
use crate::log;

/// Writes a snapshot of this node's state in a job. Unless the node stops, the outcome is reported, as
/// [`Control::SnapshotTaken`], [`Control::SnapshotFailed`] or [`Control::SnapshotAbandoned`], because no other snapshot
/// is begun before. Only a snapshot that `is_routine` is abandoned.
///
/// Without a view it writes a head without content, which announces a length of 0.
pub(crate) fn write(
    shared: &Arc<NodeState>,
    stop: &Arc<AtomicBool>,
    is_urgent: &Arc<AtomicBool>,
    is_routine: bool,
    head: SnapshotHead,
    view: Option<Box<dyn SnapshotView>>,
) {
    let own = OwnSnapshot {
        shared: Arc::clone(shared),
        index: head.mark.index,
        is_routine,
        is_abandoned: Arc::default(),
    };
    let view =
        view.map(|view| -> Box<dyn SnapshotView> { Box::new(UntilSuperseded(own.clone(), view)) });
    let stop = Arc::clone(stop);
    let is_urgent = Arc::clone(is_urgent);

    let spawned = shared.spawn(JobKind::Snapshot, move || own.write(head, view, &stop, &is_urgent));
    if let Err(error) = spawned {
        log::warn!(
            id:% = Hex(shared.id), error:%;
            "a snapshot could not be written, because no thread could be started; another attempt follows: {error}"
        );
        shared.snapshot_failed();
    }
}

/// A snapshot of this node's state that is being written.
#[derive(Clone)]
struct OwnSnapshot {
    shared: Arc<NodeState>,
    index: u64,
    is_routine: bool,
    /// Set by the first write that is refused.
    is_abandoned: Arc<AtomicBool>,
}

impl OwnSnapshot {
    /// Writes the snapshot on this thread, and reports the outcome.
    fn write(
        &self,
        head: SnapshotHead,
        mut view: Option<Box<dyn SnapshotView>>,
        stop: &Arc<AtomicBool>,
        is_urgent: &AtomicBool,
    ) {
        let shared = &self.shared;
        let index = self.index;
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            write_snapshot(shared.id, &*shared.snapshots, &head, view.as_mut(), stop, is_urgent)
        }));

        let is_bare = view.is_none();
        let fault = view.and_then(|view| view.fault());
        if fault.is_some() || matches!(outcome, Ok(Ok(_))) {
            shared.note_snapshot_fault(index, fault);
        }

        match outcome {
            Ok(Ok(announcement)) => {
                shared.counters.bare_heads.add(is_bare.into());
                shared.counters.snapshots_taken.add(1);
                let mark = Box::new(head.mark);
                shared.inbox.control(Control::SnapshotTaken { mark, announcement });
            }
            Ok(Err(_)) if stop.load(Ordering::Relaxed) => {} // the log keeps its entries for the next start
            Ok(Err(_)) if self.is_abandoned.load(Ordering::Relaxed) => {
                log::info!(
                    id:% = Hex(shared.id), index;
                    "gave up the snapshot of entry {index}, because a newer one arrives from the leader"
                );
                shared.inbox.control(Control::SnapshotAbandoned);
            }
            Ok(Err(error)) => {
                // Nothing is lost: the log is not compacted, and the next snapshot may succeed.
                let error = Chain(&error);
                log::warn!(
                    id:% = Hex(shared.id), index, error:%;
                    "the snapshot of entry {index} could not be written, so the log keeps its entries; another attempt \
                     follows: {error}"
                );
                shared.snapshot_failed();
            }
            Err(panic) => {
                let error = panicked("oarlock-snapshot", &*panic);
                shared.inbox.control(Control::Failed(error));
            }
        }
    }

    /// Whether a newer snapshot is arriving from the leader. This one would then be useless, and a third copy on the
    /// disk.
    fn is_superseded(&self) -> bool {
        self.is_routine && self.shared.incoming_snapshot.load(Ordering::Relaxed) > self.index
    }

    fn check(&self) -> io::Result<()> {
        if self.is_abandoned.load(Ordering::Relaxed) {
            return Err(io::Error::other("a newer snapshot arrives from the leader"));
        }
        Ok(())
    }
}

/// A view, or the writer that it is given, that fails once the snapshot is superseded.
struct UntilSuperseded<T>(OwnSnapshot, T);

impl SnapshotView for UntilSuperseded<Box<dyn SnapshotView>> {
    fn write_to(&mut self, to: &mut dyn Write) -> io::Result<()> {
        self.1.write_to(&mut UntilSuperseded(self.0.clone(), to))?;
        self.0.check() // B2: the view may have ignored the error, as a `BufWriter` does when it is dropped
    }

    fn fault(&self) -> Option<String> {
        self.1.fault()
    }
}

impl Write for UntilSuperseded<&mut dyn Write> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[io::IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
        if self.0.is_superseded() {
            self.0.is_abandoned.store(true, Ordering::Relaxed);
        }
        self.0.check()?;
        self.1.write_vectored(slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}

impl NodeState {
    fn note_snapshot_fault(&self, index: u64, fault: Option<String>) {
        if let Some(fault) = &fault {
            log::error!(id:% = Hex(self.id), index; "after entry {index}, {fault}");
        }
        self.publish(|published| published.snapshot_fault.clone_from(&fault));
        self.subscribers.update(|now| now.snapshot_fault = fault);
    }

    fn snapshot_failed(&self) {
        self.counters.snapshots_failed.add(1);
        self.inbox.control(Control::SnapshotFailed);
    }
}
