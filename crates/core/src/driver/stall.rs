//! When a disk counts as stalled.

use std::time::Duration;

/// Whether the disk has stalled. `waits` are the ages of the oldest write, and of the read that the apply loop waits
/// for.
pub fn has_stalled(waits: [Option<Duration>; 2], election_timeout: Duration) -> bool {
    waits.into_iter().flatten().any(|wait| wait > election_timeout)
}
