//! Decides when to write a new snapshot for followers that need one.

use std::collections::BTreeSet;
use std::time::Instant;

use super::pause;

/// The followers that need a newer snapshot than the present ones. raft-rs asks again each time such a follower
/// answers, and one snapshot is enough for all of them.
#[derive(Debug, Default)]
pub(crate) struct SnapshotRequests {
    followers: BTreeSet<u64>,
    /// Consecutive failed snapshot writes, and the end of the backoff.
    failed: Option<(u32, Instant)>,
}

impl SnapshotRequests {
    /// raft-rs has no snapshot for `follower`. Returns whether to write one now, which is false if one is already being
    /// written for it.
    pub(crate) fn request(&mut self, follower: u64, now: Instant) -> bool {
        self.failed.is_none_or(|(_, until)| now >= until) && self.followers.insert(follower)
    }

    /// A snapshot is offered to all followers. A member that was added later is not in its configuration, and asks
    /// again.
    pub(crate) fn offered(&mut self) {
        *self = Self::default();
    }

    /// The snapshot that was being written has failed.
    pub(crate) fn failed(&mut self, now: Instant) {
        let times = self.failed.map_or(0, |(times, _)| times) + 1;
        *self = Self { followers: BTreeSet::new(), failed: Some((times, now + pause(times))) };
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_snapshot_is_written_once_for_all_who_ask_and_more_rarely_when_that_fails() {
        let (mut wanted, start) = (SnapshotRequests::default(), Instant::now());
        let at = |secs| start + Duration::from_secs(secs);
        assert!(wanted.request(2, start));
        assert!(wanted.request(3, start));
        assert!(!wanted.request(2, start) && !wanted.request(3, at(100)), "it is being written");
        wanted.offered();
        assert!(wanted.request(2, start), "it was not named in that one");

        wanted.failed(start);
        assert!(!wanted.request(2, start), "this soon it would fail again");
        assert!(wanted.request(2, at(1)));

        wanted.failed(at(1));
        assert!(!wanted.request(2, at(2)) && wanted.request(2, at(3)), "the pause doubles");
        for _ in 0..100 {
            wanted.failed(at(3));
        }
        assert!(!wanted.request(2, at(62)) && wanted.request(2, at(63)), "and has a bound");
        wanted.offered();
        assert!(wanted.request(2, at(63)));
    }
}
