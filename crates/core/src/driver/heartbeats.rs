//! Detects late heartbeats.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Detects heartbeats that are sent late; etcd's `contention.TimeoutDetector`.
#[derive(Debug, Default)]
pub struct Heartbeats {
    last: BTreeMap<u64, Instant>,
    /// When late heartbeats to each peer were last logged.
    logged_at: BTreeMap<u64, Instant>,
}

impl Heartbeats {
    /// The pause between two log lines about the same peer, because a slow disk causes many late heartbeats.
    const LOG_INTERVAL: Duration = Duration::from_secs(10);

    /// Whether to log a late heartbeat to this peer now.
    pub fn should_log(&mut self, to: u64, now: Instant) -> bool {
        let is_due =
            self.logged_at.get(&to).is_none_or(|logged_at| now - *logged_at > Self::LOG_INTERVAL);
        if is_due {
            self.logged_at.insert(to, now);
        }
        is_due
    }

    /// Starts over, after a change of role.
    pub fn reset(&mut self) {
        self.last.clear();
    }

    /// A heartbeat to a peer is sent now. Returns the delay, if more than `expected` has passed since the last one.
    pub fn observe(&mut self, to: u64, now: Instant, expected: Duration) -> Option<Duration> {
        let last = self.last.insert(to, now)?;
        (now - last).checked_sub(expected).filter(|late| !late.is_zero())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_heartbeat_is_noticed_unless_the_role_changed() {
        let (start, expected) = (Instant::now(), Duration::from_millis(200));
        let at = |millis| start + Duration::from_millis(millis);
        let mut heartbeats = Heartbeats::default();
        assert_eq!(heartbeats.observe(2, at(0), expected), None, "the first is never late");
        assert_eq!(heartbeats.observe(2, at(200), expected), None);
        assert_eq!(
            heartbeats.observe(3, at(900), expected),
            None,
            "each peer has a clock of its own"
        );
        assert_eq!(heartbeats.observe(2, at(900), expected), Some(Duration::from_millis(500)));
        heartbeats.reset();
        assert_eq!(heartbeats.observe(2, at(9000), expected), None);
    }
}
