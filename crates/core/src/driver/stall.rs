//! When a disk counts as stalled.

use std::time::Duration;

/// Whether a disk keeps its node waiting for too long: `waits` is how long the oldest write has taken so far, and the
/// read without which nothing more is applied.
pub fn has_stalled(waits: [Option<Duration>; 2], election_timeout: Duration) -> bool {
    waits.into_iter().flatten().any(|wait| wait > election_timeout)
}
