//! Opens and destroys the ranges of a host, and sees to it that no two of them cover the same key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use oarlock_host::{Group, Machines};
use parking_lot::Mutex;
use redb::Durability;

use crate::Failure;
use crate::bounds::Bounds;
use crate::machine::Range;
use crate::store::Store;

pub struct Ranges {
    pub store: Arc<Store>,
    /// The keys that are promised to new members, until their first snapshots are restored.
    reserved: Mutex<BTreeSet<(u64, Bounds)>>,
}

impl Ranges {
    pub fn new(store: Store) -> Self {
        Self { store: Arc::new(store), reserved: Mutex::default() }
    }

    /// Reserves the keys for `range`, unless another range has or awaits one of them.
    pub fn reserve(&self, range: u64, wanted: Bounds) -> Result<bool, Failure> {
        let mut reserved = self.reserved.lock();
        let stored = BTreeMap::from_iter(self.store.read()?.records()?);
        reserved.retain(|(id, _)| !stored.contains_key(id)); // a record takes the place of the reservations

        let owned = stored.iter().map(|(id, record)| (id, &record.bounds));
        let awaited = reserved.iter().map(|(id, bounds)| (id, bounds));
        let is_taken =
            owned.chain(awaited).any(|(id, bounds)| *id != range && bounds.overlaps(&wanted));
        if !is_taken {
            reserved.insert((range, wanted));
        }
        Ok(!is_taken)
    }
}

impl Machines for Ranges {
    type Machine = Range;

    fn open(&self, group: Group) -> Result<Range, Failure> {
        Range::open(Arc::clone(&self.store), group)
    }

    /// An overlap means that a range here has yet to apply a split, or to be destroyed. The host asks again.
    fn accept(&self, group: Group, descriptor: &[u8]) -> bool {
        let reserved = parse_bounds(descriptor).and_then(|bounds| self.reserve(group.id, bounds));
        reserved.unwrap_or_else(|error| {
            log::warn!("cannot take range {}: {error}", group.id);
            false
        })
    }

    fn destroy(&self, group: Group) -> Result<(), Failure> {
        self.store.write(Durability::Immediate, |tables| tables.delete_range(group.id))?;
        self.reserved.lock().retain(|(id, _)| *id != group.id);
        Ok(())
    }
}

fn parse_bounds(descriptor: &[u8]) -> Result<Bounds, Failure> {
    Ok(str::from_utf8(descriptor)?.parse()?)
}
