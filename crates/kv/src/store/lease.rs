//! Leases: their ids, lengths and keys. They end by a command; [`Lessor`](crate::Lessor) says when one is due.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Bound::{Excluded, Unbounded},
    time::Duration,
};

use rpds::RedBlackTreeMapSync;

use super::checkpoint::{Checkpoint, LeaseClock, LeaseEnd};
use crate::{Level, Refusal, Store, id::Id, pb::Grant, table::digest};

/// Leases that a list looks up at once.
const LIST_BATCH: usize = 256;

/// The leases that were granted and have not ended.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The map is cheap to clone. An image needs a clone, because leases change without a revision.
    by_id: RedBlackTreeMapSync<i64, StoredLease>,
    pub(crate) clock: LeaseClock,
    /// Which keys are attached to which lease.
    attached: BTreeSet<(i64, Id)>,
    digest: u64,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct StoredLease {
    /// The length in seconds.
    pub(crate) ttl: i64,
    /// The number of the grant, as [`LeaseClock::grants`] counts; 0 at lower levels.
    pub(crate) grant: u64,
    /// The end on the lease clock, in milliseconds; 0 without a checkpoint.
    pub(crate) end: u64,
}

impl StoredLease {
    fn digest(&self, id: i64) -> u64 {
        digest::lease(id, self.ttl).wrapping_add(digest::checkpoint(id, self.end))
    }

    fn at(&self, id: i64, clock: LeaseClock) -> Lease {
        let remaining = Duration::from_millis(self.end.saturating_sub(clock.millis));
        Lease { id, ttl: self.ttl, remaining: (self.end != 0).then_some(remaining) }
    }
}

impl Leases {
    pub(crate) fn digest(&self) -> u64 {
        self.digest.wrapping_add(digest::checkpoint(0, self.clock.millis))
    }

    pub(crate) fn contains(&self, id: i64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub(crate) fn grant(&mut self, grant: &Grant, level: Level) -> Result<(), Refusal> {
        let grants = self.clock.grants.saturating_add((level >= Level::LeaseCheckpoints).into());
        self.insert(grant.id, StoredLease { ttl: grant.ttl, grant: grants, end: 0 })?;
        self.clock.grants = grants;
        Ok(())
    }

    pub(crate) fn insert(&mut self, id: i64, lease: StoredLease) -> Result<(), Refusal> {
        if id == 0 {
            return Err(Refusal::LeaseNotFound); // 0 means none, everywhere
        }
        if self.contains(id) {
            return Err(Refusal::LeaseExists);
        }
        self.by_id.insert_mut(id, lease);
        self.digest = self.digest.wrapping_add(lease.digest(id));
        Ok(())
    }

    /// Applies `checkpoint`. Leases that have ended are skipped.
    pub(crate) fn record(&mut self, checkpoint: &Checkpoint) {
        self.clock.millis = self.clock.millis.max(checkpoint.clock);
        let cleared = checkpoint.cleared.iter().map(|id| LeaseEnd { id: *id, end: 0 });
        for LeaseEnd { id, end } in checkpoint.ends.iter().copied().chain(cleared) {
            if let Some(lease) = self.by_id.get_mut(&id)
                && lease.grant <= checkpoint.grants
            {
                self.digest = self.digest.wrapping_sub(digest::checkpoint(id, lease.end));
                self.digest = self.digest.wrapping_add(digest::checkpoint(id, end));
                lease.end = end;
            }
        }
    }

    /// A copy of the leases, which later changes do not affect.
    pub(crate) fn by_id(&self) -> RedBlackTreeMapSync<i64, StoredLease> {
        self.by_id.clone()
    }

    /// Takes the lease away, once no key is attached to it.
    pub(crate) fn end(&mut self, id: i64) {
        if let Some(lease) = self.by_id.get(&id).copied() {
            self.by_id.remove_mut(&id);
            self.digest = self.digest.wrapping_sub(lease.digest(id));
        }
    }

    /// Moves `key` from one lease to another; 0 is none.
    pub(crate) fn attach(&mut self, key: Id, from: i64, to: i64) {
        if from == to {
            return;
        }
        if from != 0 {
            self.attached.remove(&(from, key));
        }
        if to != 0 {
            self.attached.insert((to, key));
        }
    }

    /// The keys that are attached to the lease, by their ids from `from` on.
    pub(crate) fn keys(&self, id: i64, from: Id) -> impl Iterator<Item = Id> {
        self.attached.range((id, from)..=(id, Id::MAX)).map(|(_, key)| *key)
    }
}

/// A lease as the store knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Lease {
    /// The lease's id.
    pub id: i64,
    /// The lease's time to live without a renewal, in seconds.
    pub ttl: i64,
    /// The time that the lease had left at the last [`Checkpoint`]; `None` if it is not recorded.
    pub remaining: Option<Duration>,
}

impl Lease {
    /// The lease `id` of `ttl` seconds, for a [`Lessor`](crate::Lessor) whose leases do not come from a store.
    #[must_use]
    pub fn new(id: i64, ttl: i64) -> Self {
        Self { id, ttl, remaining: None }
    }
}

impl Store {
    /// Attaches every key to its lease, after the keys were loaded. Returns whether all these leases exist.
    pub(crate) fn attach_all(&mut self) -> bool {
        for (id, key) in self.table.keys.iter() {
            let lease = self.table.versions.get(key.newest).lease;
            if lease != 0 && !self.leases.contains(lease) {
                return false;
            }
            self.leases.attach(id, 0, lease);
        }
        true
    }

    /// Every lease that has not ended, ascending by id. Later changes of the store do not affect the iterator.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + use<> {
        let by_id = self.leases.by_id(); // a cheap clone
        let clock = self.leases.clock;
        let mut last = None;
        let mut next = VecDeque::new();
        std::iter::from_fn(move || {
            if next.is_empty() {
                // Fetches a batch, because one search in the tree takes longer than many steps.
                let after = last.map_or(Unbounded, Excluded);
                let found = by_id.range((after, Unbounded)).take(LIST_BATCH);
                next.extend(found.map(|(id, lease)| lease.at(*id, clock)));
                last = next.back().map(|lease: &Lease| lease.id);
            }
            next.pop_front()
        })
    }

    /// How many leases there are.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.leases.by_id.size()
    }

    /// The lease `id`.
    #[must_use]
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.leases.by_id.get(&id).map(|lease| lease.at(id, self.leases.clock))
    }

    /// The argument of [`Lessor::next_checkpoint`](crate::Lessor::next_checkpoint).
    #[must_use]
    pub fn lease_clock(&self) -> LeaseClock {
        self.leases.clock
    }

    /// The keys that are attached to the lease `id`, ascending.
    #[must_use]
    pub fn lease_keys(&self, id: i64) -> Vec<bytes::Bytes> {
        let mut keys: Vec<_> =
            self.leases.keys(id, Id::MIN).map(|key| self.table.keys[key].name.to_bytes()).collect();
        keys.sort_unstable();
        keys
    }
}
