//! Leases: their ids, lengths and keys. They end by a command; [`Lessor`](crate::Lessor) says when one is due.

use std::{
    collections::{BTreeSet, VecDeque},
    ops::Bound::{Excluded, Unbounded},
};

use rpds::RedBlackTreeMapSync;

use crate::{Refusal, Store, id::Id, table::digest};

/// Leases that a list looks up at once.
const LIST_BATCH: usize = 256;

/// The leases that were granted and have not ended.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// The length of each lease in seconds, by id. The map is cheap to clone. An image needs a clone, because leases
    /// change without a revision.
    ttls: RedBlackTreeMapSync<i64, i64>,
    /// Which keys are attached to which lease.
    attached: BTreeSet<(i64, Id)>,
    digest: u64,
}

impl Leases {
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn contains(&self, id: i64) -> bool {
        self.ttls.contains_key(&id)
    }

    pub(crate) fn grant(&mut self, id: i64, ttl: i64) -> Result<(), Refusal> {
        if id == 0 {
            return Err(Refusal::LeaseNotFound); // 0 means none, everywhere
        }
        if self.contains(id) {
            return Err(Refusal::LeaseExists);
        }
        self.ttls.insert_mut(id, ttl);
        self.digest = self.digest.wrapping_add(digest::lease(id, ttl));
        Ok(())
    }

    /// A copy of the leases' lengths in seconds, which later changes do not affect.
    pub(crate) fn ttls(&self) -> RedBlackTreeMapSync<i64, i64> {
        self.ttls.clone()
    }

    /// Takes the lease away, once no key is attached to it.
    pub(crate) fn end(&mut self, id: i64) {
        if let Some(ttl) = self.ttls.get(&id).copied() {
            self.ttls.remove_mut(&id);
            self.digest = self.digest.wrapping_sub(digest::lease(id, ttl));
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
    /// The lease's length without a renewal, in seconds.
    pub ttl: i64,
}

impl Lease {
    /// The lease `id` of `ttl` seconds, for a [`Lessor`](crate::Lessor) whose leases do not come from a store.
    #[must_use]
    pub fn new(id: i64, ttl: i64) -> Self {
        Self { id, ttl }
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

    /// Every lease that has not ended, ascending by id. Later changes of the store leave the list alone.
    pub fn leases(&self) -> impl Iterator<Item = Lease> + use<> {
        let ttls = self.leases.ttls(); // a cheap clone
        let (mut last, mut next) = (None, VecDeque::new());
        std::iter::from_fn(move || {
            if next.is_empty() {
                // Fetches a batch, because one search in the tree takes longer than many steps.
                let after = last.map_or(Unbounded, Excluded);
                let found = ttls.range((after, Unbounded)).take(LIST_BATCH);
                next.extend(found.map(|(id, ttl)| Lease { id: *id, ttl: *ttl }));
                last = next.back().map(|lease: &Lease| lease.id);
            }
            next.pop_front()
        })
    }

    /// How many leases there are.
    #[must_use]
    pub fn lease_count(&self) -> usize {
        self.leases.ttls.size()
    }

    /// The lease `id`.
    #[must_use]
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.leases.ttls.get(&id).map(|ttl| Lease { id, ttl: *ttl })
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
