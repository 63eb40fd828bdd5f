//! Automatic compaction: the leader drops history that is older than the operator wants, or takes too much space.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use oarlock_kv::{
    Refusal, Shared,
    pb::{Compaction, command::Op},
};
use tokio::time::{MissedTickBehavior, interval};

use crate::{
    error::Error,
    node::Backend,
    replica::{Purger, own_command, quota},
};

/// How often the size of the history is looked at.
const TICK: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_hours(1);
/// The interval of compactions in the mode `revision`, as in etcd.
const BETWEEN_REVISIONS: Duration = Duration::from_mins(5);

/// How much history is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    /// The default, with the quota in bytes. History older than an hour is compacted once the history takes a quarter
    /// of the space that the live keys leave. At half of that space, newer history is compacted too.
    WithinQuota(u64),
    /// Everything, until a client compacts.
    All,
    /// The history of this period.
    Time(Duration),
    /// This number of revisions before the latest.
    Revisions(i64),
}

/// The store's revisions and the size of its history at one time.
#[derive(Clone, Copy, Debug)]
struct HistorySize {
    revision: i64,
    /// The first revision that can be read.
    compacted: i64,
    history_bytes: u64,
    /// What else counts towards the quota.
    live_bytes: u64,
}

/// Decides what to compact and when.
#[derive(Debug)]
struct Compactor {
    retention: Retention,
    /// Times, and the latest revision at each. Only the first may be older than the retention.
    samples: VecDeque<(Duration, i64)>,
    /// When this member last compacted.
    last: Duration,
}

impl Compactor {
    const fn new(retention: Retention) -> Self {
        Self { retention, samples: VecDeque::new(), last: Duration::ZERO }
    }

    /// The revision to compact at `now`, if any.
    fn due(&mut self, now: Duration, seen: HistorySize) -> Option<i64> {
        let since_last = now.saturating_sub(self.last);
        let revision = match self.retention {
            Retention::All => None,
            Retention::Revisions(kept) => {
                (since_last >= BETWEEN_REVISIONS).then_some(seen.revision.saturating_sub(kept))
            }
            Retention::Time(kept) => {
                let old = self.revision_before(now, kept, seen.revision);
                old.filter(|_| since_last >= kept.min(HOUR))
            }
            Retention::WithinQuota(quota) => {
                let headroom = quota.saturating_sub(seen.live_bytes);
                let old = self.revision_before(now, HOUR, seen.revision);
                if seen.history_bytes >= headroom / 2 {
                    // At this rate of writes the quota would soon be full. So the older half is compacted, whatever its
                    // age.
                    let half = seen.compacted.max(0).midpoint(seen.revision);
                    Some(old.map_or(half, |old| old.max(half)))
                } else {
                    old.filter(|_| seen.history_bytes >= headroom / 4)
                }
            }
        };
        revision.filter(|revision| *revision > seen.compacted.max(1))
    }

    /// The latest revision as it was `age` ago, within a tenth of `age` or six minutes. `None` if this member has not
    /// run for so long.
    fn revision_before(&mut self, now: Duration, age: Duration, latest: i64) -> Option<i64> {
        let between = age.min(HOUR) / 10;
        if self.samples.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= between) {
            self.samples.push_back((now, latest));
        }

        let is_old = |(at, _): &(Duration, i64)| now.saturating_sub(*at) >= age;
        while self.samples.get(1).is_some_and(is_old) {
            self.samples.pop_front();
        }
        self.samples.front().filter(|sample| is_old(sample)).map(|(_, revision)| *revision)
    }
}

/// Compacts while this member leads. Every member counts the time, so a new leader goes on where the former one
/// stopped.
pub(crate) async fn auto_compact(backend: impl Backend, retention: Retention) {
    let start = Instant::now();
    let mut compactor = Compactor::new(retention);
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;
        let now = start.elapsed();
        let seen = measure_history(backend.kv(), backend.purger()).await;
        let due = compactor.due(now, seen);
        let Some(revision) = due.filter(|_| backend.vitals().is_leader()) else { continue };
        let Ok(entry) = own_command(Op::Compaction(Compaction { revision })) else { continue };

        match backend.propose(entry).await {
            Ok(_) => {
                log::info!(
                    target: "oarlock_server::compaction",
                    "compacted the history before revision {revision}"
                );
            }
            Err(Error::Rejected(Refusal::Compacted)) => {} // a client was faster
            Err(error) => {
                log::warn!(
                    target: "oarlock_server::compaction",
                    "cannot compact the history before revision {revision}, will try again: {error}"
                );
                continue;
            }
        }
        compactor.last = now;
    }
}

/// Measures the history.
async fn measure_history(store: &Shared, purger: &Purger) -> HistorySize {
    // Otherwise compacted versions that are not freed yet would count as history, and cause another compaction.
    purger.free_all().await;
    store.with(|store| {
        let size = store.size();
        let history_bytes = size.history_bytes.saturating_sub(size.pinned_bytes);
        HistorySize {
            revision: store.revision(),
            compacted: store.compacted(),
            history_bytes,
            live_bytes: quota::used_bytes(store) - history_bytes,
        }
    })
}

/// Whether `command` is a compaction, which a member with a full disk still accepts. It looks at the first byte:
/// protobuf's key of field 4, which has a length.
#[must_use]
pub fn is_compaction(command: &[u8]) -> bool {
    command.first() == Some(&(4 << 3 | 2))
}

#[cfg(test)]
mod tests {
    use oarlock_kv::{Answer, Store, pb::PutRequest};

    use super::*;

    /// Simulates one revision a second and one check a minute. Returns the minute and the revision of each compaction.
    fn compactions(
        retention: Retention,
        minutes: u64,
        bytes: impl Fn(i64) -> u64,
    ) -> Vec<(u64, i64)> {
        let (mut compactor, mut compacted, mut found) = (Compactor::new(retention), -1, Vec::new());
        for minute in 0..=minutes {
            let (now, revision) = (Duration::from_secs(60 * minute), 60 * minute as i64 + 1);
            let history_bytes = bytes(revision - compacted);
            let seen = HistorySize { revision, compacted, history_bytes, live_bytes: 0 };
            if let Some(revision) = compactor.due(now, seen) {
                found.push((minute, revision));
                (compacted, compactor.last) = (revision, now);
            }
        }
        found
    }

    #[test]
    fn revisions_are_kept_by_number() {
        let found = compactions(Retention::Revisions(1000), 30, |_| 0);
        assert_eq!(found, [(17, 21), (22, 321), (27, 621)]);
        assert_eq!(compactions(Retention::All, 1000, |_| u64::MAX), []);
    }

    #[test]
    fn time_is_kept_and_compaction_comes_each_hour_at_most() {
        let found = compactions(Retention::Time(Duration::from_mins(10)), 32, |_| 0);
        assert_eq!(found, [(11, 61), (21, 661), (31, 1261)]);
        let found = compactions(Retention::Time(3 * HOUR), 320, |_| 0);
        assert_eq!(found, [(186, 361), (246, 3961), (306, 7561)]);
    }

    /// A revision takes a byte. After an hour there are 3600.
    #[test]
    fn without_a_retention_an_hour_is_kept_if_there_is_room() {
        assert_eq!(
            compactions(Retention::WithinQuota(1 << 20), 600, |revisions| revisions as u64),
            []
        );
        for (minute, revision) in
            compactions(Retention::WithinQuota(20_000), 600, |revisions| revisions as u64)
        {
            let age = 60 * minute as i64 + 1 - revision;
            assert!((3600..=3960).contains(&age), "{age} s kept after {minute} minutes");
        }
        let found = compactions(Retention::WithinQuota(4000), 60, |revisions| revisions as u64);
        let first: Vec<_> = found.into_iter().take(2).collect();
        assert_eq!(first, [(34, 1020), (51, 2040)], "the older half, though it is younger");
    }

    /// A cluster may have nine tenths of its quota in keys that it overwrites all day.
    #[test]
    fn history_does_not_fill_what_many_live_keys_leave_of_the_quota() {
        let (quota, live_bytes) = (10_000, 9_000);
        let (mut compactor, mut compacted) = (Compactor::new(Retention::WithinQuota(quota)), 0);
        for revision in (0..10_000).step_by(100) {
            let history_bytes = (revision - compacted) as u64;
            assert!(live_bytes + history_bytes < quota, "full at revision {revision}");
            let seen = HistorySize { revision, compacted, history_bytes, live_bytes };
            compacted = compactor.due(Duration::ZERO, seen).unwrap_or(compacted);
        }
    }

    #[tokio::test]
    async fn what_was_compacted_and_is_not_freed_yet_is_no_history() {
        let shared = Shared::new(Store::default(), 0);
        let put = PutRequest { key: "k".into(), value: vec![0; 1000].into(), ..Default::default() };
        for _ in 0..500 {
            shared.apply(&Op::Put(put.clone()), Answer::Unwanted).expect("a put");
        }
        let compaction = Op::Compaction(Compaction { revision: 500 });
        shared.apply(&compaction, Answer::Unwanted).expect("an earlier revision");
        let seen = measure_history(&shared, &Purger::new(shared.clone())).await;
        assert_eq!((seen.revision, seen.compacted), (501, 500));
        assert!(seen.history_bytes < 3000, "{seen:?}: more than two old versions");
    }
}
