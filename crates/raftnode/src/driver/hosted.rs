//! [`Hosted`]: the event loop, the writer and the apply loop of a node, for threads of the caller.

use std::sync::{Arc, Weak};
use std::time::Instant;

use oarlock_core::Vitals;
use oarlock_membership::History;
use parking_lot::Mutex;

use super::disk::hosted::HostedWriter;
use super::inbox::EventLoop;
use super::inbox::input::Control;
use super::node::HostedLoop;
use super::runtime::Work;
use super::state::NodeState;
use super::state::shared_apply::ApplyTurn;

/// The work of a node without threads, from [`NodeBuilder::start_hosted`](crate::NodeBuilder::start_hosted).
///
/// Make the calls that [`Runtime::wake`](super::runtime::Runtime::wake) asks for, on any threads, until
/// [`is_finished`](Self::is_finished). A call without work does nothing. Calls for different [`Work`] may overlap; one
/// for the same work waits for the other. A panic ends the node, and does not reach the caller.
///
/// Dropping it early is like a crash: the log is not closed, and waiting callers learn that the outcome is unknown.
#[must_use = "dropping it ends the node like a crash"]
pub struct Hosted(Arc<Parts>);

struct Parts {
    shared: Arc<NodeState>,
    event_loop: Mutex<HostedLoop>,
    /// `None` once the writer has ended. The same holds for the apply loop below.
    writer: Mutex<Option<HostedWriter>>,
    apply: Mutex<Option<ApplyTurn>>,
}

impl std::fmt::Debug for Hosted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hosted").field("id", &self.0.shared.id).finish_non_exhaustive()
    }
}

impl Hosted {
    pub(super) fn new(
        shared: Arc<NodeState>,
        event_loop: HostedLoop,
        writer: HostedWriter,
        apply: ApplyTurn,
    ) -> Self {
        let parts = Arc::new(Parts {
            shared,
            event_loop: Mutex::new(event_loop),
            writer: Mutex::new(Some(writer)),
            apply: Mutex::new(Some(apply)),
        });

        parts.shared.set_hosted_loop(Arc::downgrade(&parts) as Weak<dyn EventLoop>);
        parts.shared.runtime.wake(Work::Pass);
        Self(parts)
    }

    /// Handles about 256 KiB of messages and requests, and the ticks and deadlines that are due. It waits for no disk,
    /// peer or state machine. Returns when the next pass is due without a wake; `None` once the node has ended.
    /// For a [sleeping](Self::is_asleep) node without a deadline, that is in a century.
    #[must_use = "without the next pass, no tick or deadline comes"]
    pub fn pass(&self) -> Option<Instant> {
        self.0.pass()
    }

    /// Appends about 256 KiB of the waiting batches to the log, and returns their size in bytes. Nothing is
    /// acknowledged before [`sync`](Self::sync), and until then further calls append nothing.
    pub fn write(&self) -> u64 {
        self.0.writer.lock().as_mut().map_or(0, HostedWriter::write)
    }

    /// Whether what [`write`](Self::write) has appended needs a sync. A new commit index alone does not.
    #[must_use]
    pub fn needs_sync(&self) -> bool {
        self.0.writer.lock().as_ref().is_some_and(HostedWriter::needs_sync)
    }

    /// Syncs the log if that is needed, and reports what [`write`](Self::write) has appended. If nodes share a log,
    /// write for all of them first, so that one sync covers all.
    pub fn sync(&self) {
        self.0.run(&self.0.writer, HostedWriter::sync);
    }

    /// Calls the state machine for some batches of committed entries, or for a snapshot. It blocks as long as that
    /// does. For a change of the members it also runs a pass.
    pub fn apply(&self) {
        self.0.run(&self.0.apply, |turn| turn());
    }

    /// Tells the node that the entry at `index`, of `term`, is committed in its history. The node commits it if it has
    /// that entry.
    #[doc(hidden)]
    pub fn report_committed(&self, index: u64, term: u64) {
        self.0.shared.inbox.control(Control::Committed { index, term });
    }

    /// As [`NodeHandle::vitals`](crate::NodeHandle::vitals).
    #[doc(hidden)]
    #[must_use]
    pub fn vitals(&self) -> Vitals {
        self.0.shared.vitals()
    }

    /// The history that the node knows to be committed, also after it has ended.
    #[doc(hidden)]
    #[must_use]
    pub fn history(&self) -> Option<History> {
        self.0.shared.read(|published| published.history.settled().or(published.cluster.history()))
    }

    /// Whether `member` was removed, and no half of the node's configuration needs it.
    #[doc(hidden)]
    #[must_use]
    pub fn is_gone(&self, member: u64) -> bool {
        self.0.shared.read(|published| published.removed.contains(&member))
    }

    /// The index and the term of the last applied entry of each recent term, in ascending order. The commands since
    /// the last other entry may be missing.
    #[doc(hidden)]
    #[must_use]
    pub fn term_ends(&self) -> Vec<(u64, u64)> {
        self.0.shared.read(|published| published.term_ends.to_vec())
    }

    /// Whether the last pass has left the node without ticks: see
    /// [`Runtime::liveness`](super::runtime::Runtime::liveness).
    #[must_use]
    pub fn is_asleep(&self) -> bool {
        self.0.shared.is_asleep()
    }

    /// The size of the node's log in bytes, as of the last [`sync`](Self::sync).
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.0.shared.log_bytes.load(std::sync::atomic::Ordering::Relaxed)
    }

    /// Whether the node has ended, and has dropped its log and its state machine. One that hangs is dropped later than
    /// the node ends. While another call is in progress, the answer may be `false`.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.0.shared.read(|published| published.end.is_some()) && self.0.is_released()
    }
}

impl Parts {
    fn pass(&self) -> Option<Instant> {
        self.event_loop.lock().pass(|| self.is_released())
    }

    /// Calls `work`, and drops the part if that returns `false`.
    fn run<T>(&self, part: &Mutex<Option<T>>, work: impl FnOnce(&mut T) -> bool) {
        let mut part = part.lock();
        let has_ended = part.as_mut().is_some_and(|part| !work(part));
        if !has_ended {
            return;
        }

        // The destructors of the log and of the state machine are user code, and may panic too.
        let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| drop(part.take())));
        drop(part);
        self.shared.runtime.wake(Work::Pass); // a node that stops waits for this
    }

    fn is_released(&self) -> bool {
        self.writer.try_lock().is_some_and(|writer| writer.is_none())
            && self.apply.try_lock().is_some_and(|apply| apply.is_none())
    }
}

impl EventLoop for Parts {
    fn run_iteration(&self) -> Option<Instant> {
        let due = self.pass();
        self.shared.runtime.wake(Work::Pass); // the owner learns of the next deadline only from its own pass
        due
    }
}
