//! [`SharedBackoff`]: lets the nodes that share a link back off together.

use std::time::Instant;

use oarlock_core::driver::RetryTimeout;
use parking_lot::Mutex;

/// The timeout of the group that has backed off last, and when. A group that seldom sends would otherwise begin at the
/// base each time, and many such groups would keep the link full.
#[derive(Debug, Default)]
pub struct SharedBackoff(Mutex<Option<(RetryTimeout, Instant)>>);

impl SharedBackoff {
    pub(crate) fn note(&self, timeout: RetryTimeout, now: Instant) {
        *self.0.lock() = Some((timeout, now));
    }

    /// The shortest timeout for any group. It returns to the base when no request has timed out for a while.
    pub(crate) fn min_timeout(&self, now: Instant) -> Option<RetryTimeout> {
        let last_backoff = *self.0.lock();
        let (mut timeout, since) = last_backoff?;
        timeout.note_idle(now.saturating_duration_since(since));
        Some(timeout)
    }
}
