//! Limits log lines about peers: each one is logged at most once a minute.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

const INTERVAL: Duration = Duration::from_mins(1);
/// The limit of different lines that are remembered. Beyond it, new ones are not logged.
const MAX_ENTRIES: usize = 1024;

/// When each line was last logged, by its label and the peer's id.
#[derive(Debug, Default)]
pub(super) struct LogLimiter(Mutex<BTreeMap<(&'static str, u64), Instant>>);

impl LogLimiter {
    /// Records the line as logged if it is due. Returns whether it is, and so whether the caller logs it.
    pub(super) fn claim(&self, label: &'static str, peer: u64) -> bool {
        let now = Instant::now();
        let mut logged = self.0.lock();
        if logged.len() >= MAX_ENTRIES {
            logged.retain(|_, at| now.duration_since(*at) < INTERVAL);
        }
        let is_due = match logged.get(&(label, peer)) {
            Some(at) => now.duration_since(*at) >= INTERVAL,
            None => logged.len() < MAX_ENTRIES,
        };
        if is_due {
            logged.insert((label, peer), now);
        }
        is_due
    }

    /// Makes all lines about a peer due again.
    pub(super) fn forget(&self, peer: u64) {
        self.0.lock().retain(|(_, id), _| *id != peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_logged_once_a_minute_and_the_table_is_bounded() {
        let log_limiter = LogLimiter::default();
        assert!(log_limiter.claim("checksum", 1));
        assert!(!log_limiter.claim("checksum", 1));
        assert!(log_limiter.claim("checksum", 2));
        assert!(log_limiter.claim("oversize", 1));
        let logged =
            (0..2 * MAX_ENTRIES as u64).filter(|peer| log_limiter.claim("flood", *peer)).count();
        assert_eq!(logged, MAX_ENTRIES - 3);
    }
}
