//! Connects a start that waits for other founders with the owner of the member.

use std::sync::atomic::{AtomicBool, Ordering};

use oarlock_admission::setup::Watcher;
use tokio::sync::SetOnce;

/// What the thread of a start and its owner tell each other.
#[derive(Default)]
pub(super) struct FounderWait {
    /// Set once only silent founders hold the member up.
    pub(super) has_begun: SetOnce<()>,
    is_stopped: AtomicBool,
}

impl FounderWait {
    /// Lets the start end at its next round.
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Watcher for FounderWait {
    fn awaits_founders(&self) {
        let _ = self.has_begun.set(()); // an earlier round may have set it
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }
}
