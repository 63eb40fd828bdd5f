//! Which checkpoints the leader writes, and when.
//!
//! Expiry times refer to a replicated lease clock. They are rounded up and the clock is rounded down, so rounding never
//! shortens a lease. A checkpoint skips leases that were granted after it was made (T8).

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;

use super::{Deadline, Lessor};
use crate::{
    LeaseClock, command,
    store::checkpoint::{Checkpoint, LeaseEnd},
};

/// The most that a new leader adds to a lease. So shorter leases need no checkpoint, and each lease gets at least this
/// long, in which its client can find the new leader.
pub(super) const MAX_EXTENSION: Duration = Duration::from_secs(30);
/// A lease is recorded after this long without a renewal. Clients renew the common lease of a minute every 20 s, which
/// costs no entry. The rest of [`MAX_EXTENSION`] is for writing the records.
const RECORD_AFTER: Duration = Duration::from_secs(22);
/// The interval at which the lease clock advances while any lease is recorded.
const CLOCK_INTERVAL: Duration = Duration::from_secs(10);
/// The limit of leases that an entry records, and of those that it clears. It bounds the time under the store's lock.
const BATCH: usize = 4000;
/// The most bytes of an entry without leases, and those for a lease that it records and one that it clears.
const ENTRY_BYTES: usize = 64;
const PAIR_BYTES: usize = 40;

/// A lessor's knowledge of the checkpoints in the log.
#[derive(Debug, Default)]
pub(super) struct Checkpoints {
    /// When the lessor was created.
    begun: Duration,
    /// The lease clock at `begun`, known from the first call of `next_checkpoint` on.
    clock_at_begin: Option<u64>,
    /// When the last checkpoint was made.
    last: Duration,
    /// The last renewal and id of each long lease that is not recorded. `None` until leases are to be recorded.
    aging: Option<BTreeSet<(Duration, i64)>>,
    /// How many leases are recorded.
    recorded: usize,
    /// The recorded leases that were renewed since.
    outdated: BTreeSet<i64>,
    /// The leases that the checkpoint in flight clears. `None` if none is in flight.
    in_flight: Option<Vec<i64>>,
}

impl Checkpoints {
    pub(super) fn new(now: Duration, recorded: usize) -> Self {
        Self { begun: now, last: now, recorded, ..Self::default() }
    }

    /// Notes a new lease, or the new deadline of a [removed](Self::remove) one.
    pub(super) fn insert(&mut self, id: i64, lease: &Deadline) {
        if lease.is_recorded {
            self.recorded += 1;
        } else if let (Some(aging), Some(since)) = (&mut self.aging, lease.ages_since()) {
            aging.insert((since, id));
        }
    }

    pub(super) fn remove(&mut self, id: i64, lease: &Deadline) {
        if lease.is_recorded {
            self.recorded -= 1;
        } else if let (Some(aging), Some(since)) = (&mut self.aging, lease.ages_since()) {
            aging.remove(&(since, id));
        }
    }

    /// Notes that the record of the lease `id` has to be cleared.
    pub(super) fn outdate(&mut self, id: i64) {
        self.outdated.insert(id);
    }
}

impl Deadline {
    /// The time of the last renewal, if the lease is long enough for a checkpoint, and has none.
    fn ages_since(&self) -> Option<Duration> {
        let length = super::length(self.ttl);
        (length > MAX_EXTENSION && !self.is_recorded).then(|| self.end.saturating_sub(length))
    }
}

impl Lessor {
    /// Makes [`next_checkpoint`](Self::next_checkpoint) record the remaining time of leases from now on. Without this
    /// call, it only clears what earlier leaders recorded. Call it only at
    /// [`Level::LeaseCheckpoints`](crate::Level::LeaseCheckpoints): earlier versions stop at a checkpoint.
    pub fn enable_checkpoints(&mut self) {
        let aging = self.leases.iter().filter_map(|(id, lease)| Some((lease.ages_since()?, *id)));
        self.checkpoints.aging.get_or_insert_with(|| aging.collect());
    }

    /// Whether a renewal is waiting for a call of [`next_checkpoint`](Self::next_checkpoint).
    #[must_use]
    pub fn is_checkpoint_awaited(&self) -> bool {
        !self.checkpoints.outdated.is_empty()
    }

    /// The next entry that records or clears the remaining time of leases, if one is due. Call this every second, after
    /// each checkpoint, and when one [is awaited](Self::is_checkpoint_awaited). Read `clock` from the store before the
    /// lessor is locked for this call. The entry has at most `max_bytes`, if that is 128 or more.
    ///
    /// The entry has no effect in another term. Retry it until it is applied, but only after an attempt that certainly
    /// had no effect. No other checkpoint is made before [`checkpoint_applied`](Self::checkpoint_applied), so none is
    /// overtaken.
    pub fn next_checkpoint(
        &mut self,
        clock: LeaseClock,
        now: Duration,
        max_bytes: usize,
    ) -> Option<Bytes> {
        let state = &mut self.checkpoints;
        if state.in_flight.is_some() {
            return None;
        }
        let base = *state.clock_at_begin.get_or_insert(clock.millis);
        let batch = (max_bytes.saturating_sub(ENTRY_BYTES) / PAIR_BYTES).clamp(1, BATCH);

        let mut ends = Vec::new();
        while ends.len() < batch
            && let Some(aging) = &mut state.aging
            && aging.first().is_some_and(|(since, _)| now.saturating_sub(*since) >= RECORD_AFTER)
            && let Some((_, id)) = aging.pop_first()
            && let Some(lease) = self.leases.get_mut(&id)
        {
            lease.is_recorded = true; // from now on, since the entry may be committed at any time
            state.recorded += 1;
            // Ends are rounded up, and the clock down.
            let millis = lease.end.saturating_sub(state.begun).as_nanos().div_ceil(1_000_000);
            ends.push(LeaseEnd { id, end: on_clock(base, millis) });
        }
        let cleared: Vec<_> =
            std::iter::from_fn(|| state.outdated.pop_first()).take(batch).collect();

        let is_clock_due = state.aging.is_some()
            && state.recorded > 0
            && now.saturating_sub(state.last) >= CLOCK_INTERVAL;
        if ends.is_empty() && cleared.is_empty() && !is_clock_due {
            return None;
        }

        state.last = now;
        state.in_flight = Some(cleared.clone());
        let millis = on_clock(base, now.saturating_sub(state.begun).as_millis());
        let checkpoint = Checkpoint { clock: millis, grants: clock.grants, ends, cleared };
        Some(command::join_checkpoint(checkpoint, &self.envelope()))
    }

    /// Notes that the store has applied the entry of [`next_checkpoint`](Self::next_checkpoint). The leases that it
    /// cleared can be renewed now.
    pub fn checkpoint_applied(&mut self) {
        for id in self.checkpoints.in_flight.take().into_iter().flatten() {
            self.checkpoints.outdated.remove(&id);
            if let Some(lease) = self.leases.get_mut(&id) {
                self.checkpoints.remove(id, lease);
                lease.is_recorded = false;
                self.checkpoints.insert(id, lease);
            }
        }
    }

    /// Forgets the checkpoint of a lease that has ended.
    pub(super) fn forget_checkpoint(&mut self, id: i64, lease: &Deadline) {
        self.checkpoints.remove(id, lease);
        self.checkpoints.outdated.remove(&id);
    }
}

/// The lease clock `millis` after it showed `base`.
fn on_clock(base: u64, millis: u128) -> u64 {
    base.saturating_add(millis.try_into().unwrap_or(u64::MAX))
}
