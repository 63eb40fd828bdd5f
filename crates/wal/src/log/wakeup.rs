//! Wakes the thread that maintains the log. It does not know what the work is.

use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// Callers that must not block call `notify`; the maintainer calls `wait`, and then does the work. A notification that
/// arrives while the maintainer is busy ends its next `wait` at once.
#[derive(Debug, Default)]
pub(crate) struct Wakeup {
    count: Mutex<u64>,
    changed: Condvar,
}

impl Wakeup {
    pub(crate) fn notify(&self) {
        *self.count.lock() += 1;
        self.changed.notify_all();
    }

    /// Waits until there are more than `seen` notifications, for at most `limit`, and updates `seen`. Returns whether a
    /// new one arrived.
    pub(crate) fn wait(&self, seen: &mut u64, limit: Duration) -> bool {
        let mut count = self.count.lock();
        if *count == *seen {
            self.changed.wait_for(&mut count, limit);
        }
        let new = *count != *seen;
        *seen = *count;
        new
    }
}
