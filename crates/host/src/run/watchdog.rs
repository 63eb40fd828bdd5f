//! Notices a worker or the writer that is stuck in a turn.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Turns hold a clone of the token of the period in which they began.
#[derive(Default)]
pub(crate) struct Watchdog(Mutex<Periods>);

#[derive(Default)]
struct Periods {
    current: Arc<()>,
    previous: Arc<()>,
    current_ends: Option<Instant>,
}

impl Watchdog {
    /// A turn lasts until the result is dropped.
    pub(crate) fn enter(&self) -> Arc<()> {
        Arc::clone(&self.0.lock().current)
    }

    /// Whether a turn has lasted for a whole period.
    pub(crate) fn is_stalled(&self, now: Instant, period: Duration) -> bool {
        let periods = &mut *self.0.lock();
        if periods.current_ends.is_some_and(|ends| now < ends) {
            return false;
        }
        if Arc::strong_count(&periods.previous) > 1 {
            return true;
        }
        std::mem::swap(&mut periods.previous, &mut periods.current);
        periods.current_ends = Some(now + period);
        false
    }
}
