//! What a node knows of a service's state, and how it finds that this state differs from the majority's (V13).
//!
//! A mismatch alone proves nothing, because equal states may have different hashes. So a member that is named asks for
//! another comparison at once, and tests whether its hash at that entry is steady.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use oarlock_core::driver::Hashes;
use oarlock_core::{ApplyError, SnapshotView};
use parking_lot::Mutex;

/// Computes the hashes of a state as it was. `None` if it has none.
pub type Hashing = Box<dyn FnOnce() -> Option<Hashes> + Send>;

/// Tests whether a state as it was has this hash without order, however often it is decoded.
pub type SteadinessTest = Box<dyn Fn(u64) -> bool + Send>;

/// The state of `oarlock-service`. The methods that look at it are called between two entries.
pub trait ServiceState: Send + Sync {
    /// Takes the place of [`StateMachine::fingerprint`](crate::StateMachine::fingerprint).
    fn hashing(&self) -> Option<Hashing>;

    /// Prepares the test, which may take long.
    fn steadiness_test(&self) -> SteadinessTest;

    /// Whether a snapshot may replace the log now.
    fn may_snapshot(&self) -> bool;

    /// Turns the view of a snapshot at this machine `level` into that of a backup.
    fn frame_backup(&self, view: Box<dyn SnapshotView>, level: u32) -> Box<dyn SnapshotView>;

    /// The replay will be checked at this entry, which is known to be committed.
    fn expect_replay_check(&self, index: u64);

    /// The replay has built another state at this entry.
    ///
    /// # Errors
    /// The reason with which the node ends, unless the program accepts that.
    fn replay_differs(&self, index: u64) -> Result<(), ApplyError>;

    /// Whether the state was found to differ from the majority's, also before this start.
    fn differs(&self) -> bool;

    /// Records that finding, or its end.
    fn set_differs(&self, differs: bool);
}

/// The node's side of a service.
pub(crate) struct ServiceWatch {
    /// Weak, so that a handle of an ended node does not keep the state in memory.
    state: Weak<dyn ServiceState>,
    /// Whether a command was applied since the last comparison began.
    pub(crate) has_uncompared_command: AtomicBool,
    /// Whether this member needs a comparison before the next regular one.
    pub(crate) wants_comparison: AtomicBool,
    /// Whether a test has failed. Such a state is tested again and again, and would pass one test by chance.
    was_unsteady: AtomicBool,
    suspicion: Mutex<Suspicion>,
}

#[derive(Clone, Copy, PartialEq)]
enum Suspicion {
    None,
    /// The member was named, and tests its hash at the next comparison.
    Named,
    /// The hash at the comparison `index` is tested. The verdict on it, or on a comparison that has overtaken it, may
    /// come before or after the result.
    Tested {
        index: u64,
        is_steady: Option<bool>,
        is_named: bool,
    },
}

impl ServiceWatch {
    pub(crate) fn new(state: &Arc<dyn ServiceState>, is_first_start: bool) -> Self {
        if is_first_start {
            state.set_differs(false); // the finding is that of a member which a repair has replaced
        }
        Self {
            state: Arc::downgrade(state),
            has_uncompared_command: AtomicBool::new(false),
            wants_comparison: AtomicBool::new(state.differs()), // its replay may have mended it
            was_unsteady: AtomicBool::new(false),
            suspicion: Mutex::new(Suspicion::None),
        }
    }

    pub(crate) fn state(&self) -> Option<Arc<dyn ServiceState>> {
        self.state.upgrade()
    }

    /// Begins to test the hash at the comparison `at`, if a test is due.
    pub(crate) fn begin_test(&self, at: u64) -> Option<SteadinessTest> {
        let state = self.state()?;
        let mut suspicion = self.suspicion.lock();
        (*suspicion == Suspicion::Named).then(|| {
            *suspicion = Suspicion::Tested { index: at, is_steady: None, is_named: false };
            let test = state.steadiness_test();
            let rounds = if self.was_unsteady.load(Ordering::Relaxed) { 3 } else { 1 };
            Box::new(move |hash| (0..rounds).all(|_| test(hash))) as SteadinessTest
        })
    }

    /// This member has not taken part in a comparison.
    pub(crate) fn note_missed_comparison(&self) {
        self.wants_comparison
            .fetch_or(*self.suspicion.lock() == Suspicion::Named, Ordering::Relaxed);
    }

    pub(crate) fn end_test(&self, at: u64, result: bool) {
        let mut suspicion = self.suspicion.lock();
        if let Suspicion::Tested { index, is_steady, .. } = &mut *suspicion
            && *index == at
        {
            *is_steady = Some(result);
            self.was_unsteady.fetch_or(!result, Ordering::Relaxed);
            self.conclude(*suspicion);
        }
    }

    /// Takes the verdict of the comparison `at`: whether this member has the state of the majority.
    pub(crate) fn judge(&self, at: u64, agrees: bool) {
        let Some(state) = self.state() else { return };
        let mut suspicion = self.suspicion.lock();
        match &mut *suspicion {
            _ if agrees => {
                *suspicion = Suspicion::None;
                state.set_differs(false);
            }
            _ if state.differs() => {}
            Suspicion::Named => {}
            Suspicion::Tested { index, is_steady: Some(false), .. } if *index < at => {
                *suspicion = Suspicion::Named;
            }
            Suspicion::Tested { index, is_named, .. } => *is_named |= *index <= at,
            Suspicion::None => {
                *suspicion = Suspicion::Named;
                self.wants_comparison.store(true, Ordering::Relaxed);
            }
        }
        self.conclude(*suspicion);
    }

    fn conclude(&self, suspicion: Suspicion) {
        if let Suspicion::Tested { is_steady: Some(true), is_named: true, .. } = suspicion
            && let Some(state) = self.state()
        {
            state.set_differs(true);
        }
    }
}
