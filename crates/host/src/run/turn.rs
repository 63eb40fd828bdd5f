//! A group's task is never queued twice, and never runs on two threads at once.

use std::sync::atomic::{AtomicU8, Ordering::AcqRel};

const WOKEN: u8 = 1;
const RUNNING: u8 = 2;

/// The scheduling state of one task of a group. The task is queued exactly while it is woken and not running.
#[derive(Debug)]
pub(super) struct Turn(AtomicU8);

impl Turn {
    /// Creates a task that is not queued before the first [`end`](Self::end).
    pub(super) const fn running() -> Self {
        Self(AtomicU8::new(RUNNING))
    }

    /// Marks the task as woken. Returns whether the caller has to queue it.
    pub(super) fn wake(&self) -> bool {
        self.0.fetch_or(WOKEN, AcqRel) == 0
    }

    /// Like [`end`](Self::end), but only a later wake queues the task.
    pub(super) fn postpone(&self) {
        self.0.swap(0, AcqRel);
    }

    /// Marks the task as running, after it was taken from its queue.
    pub(super) fn begin(&self) {
        self.0.swap(RUNNING, AcqRel);
    }

    /// Ends the turn. Returns whether the task was woken meanwhile, in which case the caller has to queue it again.
    pub(super) fn end(&self) -> bool {
        self.0.fetch_and(!RUNNING, AcqRel) & WOKEN != 0
    }
}
